# SPDX-License-Identifier: Apache-2.0
"""Builds the status page rows: each image's replicas, and the conflicts.

The rows are read from local records, so the page causes no traffic between
sites.
"""

import heapq
import itertools
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import image_fields
from glance_geo.core.records.families import PROPERTIES
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import conflicts, resolved_values
from glance_geo.core.replicas.model import PULL_STATES, Replica, ReplicaState
from glance_geo.core.topology import NodeName, incarnation_site
from glance_geo.replication.monitoring.catalogue import PAGE, Catalogue
from glance_geo.replication.replicas import replica_status
from glance_geo.replication.replicas.replica_status import ReplicaStatus

_SECOND = 1_000_000
# A transfer with no progress report for this long may have stalled.
_STALLED = 300 * _SECOND
_MAX_ESTIMATES = 20_000
_NAMED = 5


class ReportedRateEstimator:
    """Estimates download rates at other sites from their progress reports."""

    def __init__(self) -> None:
        self._steps: dict[object, tuple[int, int, int | None]] = {}

    def speed(
        self, key: object, present_bytes: int, reported_at: int, now: int
    ) -> int | None:
        """Record a progress report and return the rate since the previous one.

        :param key: identifies the transfer
        :param present_bytes: bytes that the site had at the time of the report
        :param reported_at: time of the report, in microseconds since the epoch
        :param now: current time, in the same unit
        :returns: bytes per second, or None if unknown or the report is five
            minutes old
        """
        previous_bytes, previous_at, speed = self._steps.pop(
            key, (present_bytes, reported_at, None)
        )
        if reported_at > previous_at:
            speed = (
                max(0, present_bytes - previous_bytes)
                * _SECOND
                // (reported_at - previous_at)
                or None
            )
        self._steps[key] = present_bytes, reported_at, speed
        if len(self._steps) > _MAX_ESTIMATES:
            del self._steps[next(iter(self._steps))]
        return speed if now - reported_at < _STALLED else None


class Rows:
    """Builds the image and conflict table rows of the status page.

    The rows are built from the local metadata records. Not thread-safe. Errors
    of the record store are propagated.

    :param catalogue: in-memory index of images, downloads and conflicts
    :param live: given an image ID, returns the current state and download
        progress of this node's replicas of the image
    :ivar nodes: maps each member site to its node names
    """

    def __init__(
        self,
        records: SiteRecords,
        catalogue: Catalogue,
        live: Callable[[str], Iterable[Replica]],
    ):
        self._records = records
        self._catalogue = catalogue
        self._live = live
        self._rates = ReportedRateEstimator()
        self.nodes: Mapping[str, Collection[NodeName]] = {}

    def image(self, image: str) -> dict[str, Any]:
        """Return the status page's table row for one image.

        :param image: the image ID
        :returns: the image's ``name``, ``size``, ``home`` site and placement
            ``policy``, and ``cells``, which lists each distinct replica state
            with the ``sites`` that are in that state. A deleted image has only
            a placeholder name and no cells.
        """
        sequence = self._catalogue.transfer_sequence(image)
        record = self._records.get('image', image)
        if record is None or self._records.gc.is_deleted_or_expired(record):
            self._catalogue.forget(image)
            self._catalogue.finish_transfer(image, sequence)
            return {'name': '(deleted)', 'cells': []}
        image_info = read_image_info(record)
        replicas = replica_status.by_site(
            replica_status.list_replicas(
                self._records, image_info, self.nodes, self._live(image)
            )
        )
        if replicas and not any(
            candidate.progress.state in PULL_STATES for candidate in replicas
        ):
            self._catalogue.finish_transfer(image, sequence)
        cells: dict[tuple[Any, ...], list[str]] = {}
        for replica in replicas:
            cell = tuple(self._cell(image, replica).items())
            cells.setdefault(cell, []).append(replica.site)
        return {
            'name': image_info.name,
            'size': image_info.size,
            'home': image_info.home,
            'policy': image_info.properties.get('geo_policy', 'on-demand'),
            'cells': [
                {**dict(cell), 'sites': sites} for cell, sites in cells.items()
            ],
        }

    def _cell(self, image: str, replica: ReplicaStatus) -> dict[str, Any]:
        progress = replica.progress
        cell = {
            'state': progress.state,
            'percent': int(progress.percent),
            'reason': replica.reason,
            'error': progress.error,
        }
        if progress.state is not ReplicaState.PULLING:
            return cell
        speed = self._speed(image, replica)
        return {
            **cell,
            'source': progress.source,
            'bytes_per_s': speed,
            'seconds_left': (
                (progress.total_bytes - progress.present_bytes) // speed
                if speed and progress.total_bytes
                else None
            ),
        }

    def _speed(self, image: str, replica: ReplicaStatus) -> int | None:
        progress = replica.progress
        if progress.stats is not None:
            return progress.stats.speed or None
        return self._rates.speed(
            (image, replica.node, progress.since),
            progress.present_bytes,
            replica.reported_at or 0,
            time.time_ns() // 1000,
        )

    def conflicts(self) -> list[dict[str, Any]]:
        """Return up to ``PAGE`` records with conflicts, for the status page.

        The conflicting values are omitted, because properties may contain
        secrets.
        """
        keys = heapq.nsmallest(PAGE, self._catalogue.conflicts())
        return [
            {
                'kind': record.kind,
                'id': record.id,
                'name': resolved_values(record).get('name'),
                'fields': list(itertools.islice(_fields(record), _NAMED)),
            }
            for record in self._records.states(keys)
            if isinstance(record, Record)
        ]


def _fields(record: Record) -> Iterator[str]:
    """Yield each field in conflict, with the sites that wrote its values."""
    if image_fields.is_displaced(record):
        yield 'id (created at two sites)'
    for field, values in conflicts(record).items():
        sites = {
            incarnation_site(sibling['incarnation']) for sibling in values
        }
        yield f'{PROPERTIES.name(field)} ({", ".join(sorted(sites))})'
