# SPDX-License-Identifier: Apache-2.0
"""The status page's rows: an image at all sites, and conflicts.

They are read from this site's records, so watching puts nothing on a link.
"""

import heapq
import itertools
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.progress import PULL_STATES, State
from glance_geo.core.images.replica_reports import ReplicaReport
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import image_fields
from glance_geo.core.records.families import PROPERTIES
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import conflicts, resolved_values
from glance_geo.core.topology import NodeName, incarnation_site
from glance_geo.replication.monitoring.catalogue import PAGE, Catalogue
from glance_geo.replication.replicas import replica_status
from glance_geo.replication.replicas.replica_status import Place

_RANK = {state: rank for rank, state in enumerate(State)}
_SECOND = 1_000_000
# A site that has reported no step for so long may have stopped.
_STALLED = 300 * _SECOND
_PACES_MAXIMUM = 20_000
_NAMED = 5


class Paces:
    """Estimates how fast images reach other sites, from the steps that they
    report. Times are in microseconds since 1970."""

    def __init__(self) -> None:
        self._steps: dict[object, tuple[int, int, int | None]] = {}

    def speed(self, key: object, held: int, told: int, now: int) -> int | None:
        """Return bytes a second between the last two reports; None: unknown.

        :param key: names one transfer
        :param held: bytes that were there when the site ``told``
        """
        before, then, speed = self._steps.pop(key, (held, told, None))
        if told > then:
            speed = max(0, held - before) * _SECOND // (told - then) or None
        self._steps[key] = held, told, speed
        if len(self._steps) > _PACES_MAXIMUM:
            del self._steps[next(iter(self._steps))]
        return speed if now - told < _STALLED else None


class Rows:
    """Reads rows. For one thread; raises what the records raise.

    :param live: returns what this node has of an image at this moment
    :ivar nodes: site -> nodes, of those that take part
    """

    def __init__(
        self,
        log: SiteRecords,
        catalogue: Catalogue,
        live: Callable[[str], Iterable[ReplicaReport]],
    ):
        self._log = log
        self._catalogue = catalogue
        self._live = live
        self._paces = Paces()
        self.nodes: Mapping[str, Collection[NodeName]] = {}

    def image(self, image: str) -> dict[str, Any]:
        """Return an image and its ``cells``; sites at which all is the same
        share one."""
        news = self._catalogue.news(image)
        record = self._log.get('image', image)
        if record is None or self._log.is_deleted_or_expired(record):
            self._catalogue.forget(image)
            self._catalogue.settled(image, news)
            return {'name': '(deleted)', 'cells': []}
        bits = read_image_info(record)
        found = _furthest(
            replica_status.of_image(
                self._log, bits, self.nodes, self._live(image)
            )
        )
        if found and not any(
            its.progress.state in PULL_STATES for its in found
        ):
            self._catalogue.settled(image, news)
        cells: dict[tuple[Any, ...], list[str]] = {}
        for place in found:
            cell = tuple(self._cell(image, place).items())
            cells.setdefault(cell, []).append(place.site)
        return {
            'name': bits.name,
            'size': bits.size,
            'home': bits.home,
            'policy': bits.properties.get('geo_policy', 'on-demand'),
            'cells': [
                {**dict(cell), 'sites': sites} for cell, sites in cells.items()
            ],
        }

    def _cell(self, image: str, place: Place) -> dict[str, Any]:
        its = place.progress
        cell = {
            'state': its.state,
            'percent': int(its.percent),
            'reason': place.why,
            'error': its.error,
        }
        if its.state is not State.PULLING:
            return cell
        speed = self._speed(image, place)
        return {
            **cell,
            'source': its.source,
            'bytes_per_s': speed,
            'seconds_left': (
                (its.total_bytes - its.present_bytes) // speed
                if speed and its.total_bytes
                else None
            ),
        }

    def _speed(self, image: str, place: Place) -> int | None:
        its = place.progress
        if its.stats is not None:
            return its.stats.speed or None
        return self._paces.speed(
            (image, place.node, its.since),
            its.present_bytes,
            place.told or 0,
            time.time_ns() // 1000,
        )

    def conflicts(self) -> list[dict[str, Any]]:
        """Return a page of records with conflicts. The values are left out:
        properties may hold secrets."""
        keys = heapq.nsmallest(PAGE, self._catalogue.conflicts())
        return [
            {
                'kind': record.kind,
                'id': record.id,
                'name': resolved_values(record).get('name'),
                'fields': list(itertools.islice(_fields(record), _NAMED)),
            }
            for record in self._log.states(keys)
            if isinstance(record, Record)
        ]


def _furthest(found: Iterable[Place]) -> list[Place]:
    """Return of each site the node and store at which an image is furthest."""
    best: dict[str, Place] = {}
    for place in sorted(
        found,
        key=lambda its: (
            _RANK[its.progress.state],
            -its.progress.present_bytes,
        ),
    ):
        best.setdefault(place.site, place)
    return list(best.values())


def _fields(record: Record) -> Iterator[str]:
    """Yield each field that has a conflict, with the sites that wrote it."""
    if image_fields.is_displaced(record):
        yield 'id (created at two sites)'
    for field, values in conflicts(record).items():
        sites = {incarnation_site(its['incarnation']) for its in values}
        yield f'{PROPERTIES.name(field)} ({", ".join(sorted(sites))})'
