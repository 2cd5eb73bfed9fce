# SPDX-License-Identifier: Apache-2.0
"""Monitors whether images have as many healthy replicas as required.

Repair is automatic and happens elsewhere: the chunk backend pulls a damaged
replica again, and the placement controller replaces a lost site. This module
determines which images are still under-replicated, since when, and why. It
also has dead sites and sites that replicate nothing excluded from placement.

Each image is monitored by the site that coordinates it.
"""

import collections
import dataclasses
import itertools
import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from glance_geo.core import errors, units
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.placement import policy
from glance_geo.core.records.record import Record
from glance_geo.core.replicas.model import Replica
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.placement.under_replication import (
    Nodes,
    UnderReplication,
    find_under_replication,
)
from glance_geo.replication.replicas.coordinator import Coordinator
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)

# Checks are not urgent, so reports are processed in batches.
_CHECK_SECONDS = 60.0
# Maximum duration of one check. Checks use at most a tenth of the time.
_TIME_SLICE_SECONDS = 0.5
_PART = 10
# A site that reports progress gets this multiple of the timeout per image.
_SLOWEST = 7
# An image under-replicated for less time may simply be in transfer.
_LONG_SECONDS = 3600
# Maximum number of images listed in the status.
_MAX_LISTED = 100


def _now() -> int:
    return time.time_ns() // 1000


class ReplicaHealthMonitor(ImageController):
    """Detects and tracks images that have fewer replicas than required.

    Each site monitors the images for which it is responsible, as their home
    site or its substitute. Thread-safe.

    :param detector: detects dead sites, which have been unreachable for longer
        than the configured timeout
    :param on_dead_sites_changed: called with the new set of dead sites
    :param exclude_site: called with (image ID, site) if the site has made no
        progress on its missing replicas within the same timeout
    """

    def __init__(
        self,
        coordinator: Coordinator,
        peers: PeerTable,
        on_dead_sites_changed: Callable[[Collection[str]], None],
        exclude_site: Callable[[str, str], None],
    ):
        self._coordinator = coordinator
        self._records = coordinator.records
        self._peers = peers
        self._on_dead_sites_changed = on_dead_sites_changed
        self._exclude_site = exclude_site
        # Image ID -> home site, for images that need replicas at several
        # sites.
        self._watched: dict[str, str | None] = {}
        # Images to check, in order. An image that is requeued goes last.
        self._due = collections.OrderedDict[str, None]()
        # All nodes and the dead sites, as of the previous check.
        self._sites: tuple[frozenset[str], frozenset[str]] | None = None
        self._missing: dict[str, UnderReplication] = {}
        # Site -> (time of its last progress, time when it last completed an
        # image), for sites that are missing replicas.
        self._idle: dict[str, tuple[float, float]] = {}
        self.worker = Worker('replicas', self._run)

    @property
    def workers(self) -> Sequence[Worker]:
        return [self.worker]

    # -- change notifications ---------------------------------------------
    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        properties = image_info.properties
        if (
            properties.get('geo_policy') in policy.MULTI_SITE_POLICIES
            and not image_info.deleted
        ):
            self._watched[image_info.image] = image_info.home
            self._due[image_info.image] = None
        else:
            self._watched.pop(image_info.image, None)
            self._missing.pop(image_info.image, None)

    def report_changed(self, report: Replica | None) -> None:
        if report and report.image in self._watched:
            self._due[report.image] = None

    # -- worker -----------------------------------------------------------
    def _run(self) -> float:
        if not self._coordinator.can_act:
            self._missing.clear()
            self._sites = None
            return _CHECK_SECONDS
        if not self._watched:
            return _CHECK_SECONDS
        began = time.monotonic()
        self.run_once()
        took = time.monotonic() - began
        return max(_PART * took, 0.0 if self._due else _CHECK_SECONDS)

    def run_once(self) -> None:
        """Check queued images for missing replicas, for at most half a second.

        Also reports changes of the dead sites, and excludes stalled sites from
        placement. Safe to call repeatedly.
        """
        nodes = self._nodes()
        dead_sites = self._peers.update_downtimes(nodes.keys())
        # Compare nodes too: a node can leave while its site remains.
        sites = (
            frozenset(itertools.chain.from_iterable(nodes.values())),
            frozenset[str](dead_sites),
        )
        if sites != self._sites:
            if sites[1] != (self._sites or ((), frozenset()))[1]:
                self._on_dead_sites_changed(sites[1])
            self._sites = sites
            self._due.update(dict.fromkeys(self._watched))
        unreachable = self._coordinator.unreachable_sites(nodes)
        deadline = time.monotonic() + _TIME_SLICE_SECONDS
        while self._due and time.monotonic() < deadline:
            # Dequeue first, so that a concurrent report requeues the image.
            image, _ = self._due.popitem(last=False)
            shortfall = self._check_image(
                image, nodes, unreachable, dead_sites
            )
            self._record_result(image, shortfall)
        self._exclude_stalled_sites(dead_sites)

    def _nodes(self) -> Nodes:
        return {
            site: membership.nodes_of(record, site)
            for site, record in self._coordinator.sites().items()
        }

    def _placed(self, image: str) -> ImageInfo | None:
        """Return the image if it currently needs replicas, otherwise None."""
        try:
            record = self._records.get('image', image)
        except (errors.RecordCorrupt, errors.RecordTooNew):
            return None  # already logged; must not block other images
        image_info = None if record is None else read_image_info(record)
        return (
            image_info
            if image_info is not None
            and image in self._watched
            and image_info.ready
            and (image_info.manifests or image_info.files)
            else None
        )

    def _check_image(
        self,
        image: str,
        nodes: Nodes,
        unreachable: Collection[str],
        dead_sites: Mapping[str, float],
    ) -> UnderReplication | None:
        """Return an image's missing replicas.

        :returns: None if there are none, or another site monitors the image
        """
        home = self._watched.get(image)
        if not self._coordinator.coordinates(image, home, nodes, unreachable):
            return None
        image_info = self._placed(image)
        if image_info is None:
            return None
        return find_under_replication(
            self._records, image_info, nodes, dead_sites, _now()
        )

    def _record_result(
        self, image: str, shortfall: UnderReplication | None
    ) -> None:
        before = self._missing.get(image)
        for site, present in before.sites.items() if before else ():
            if shortfall is None or site not in shortfall.sites:
                self._idle.pop(site, None)  # the site completed its replica
            elif shortfall.sites[site] > present and site in self._idle:
                self._idle[site] = time.monotonic(), self._idle[site][1]
        if shortfall is None:
            self._missing.pop(image, None)
            return
        if before is not None:
            shortfall = dataclasses.replace(
                shortfall, since=min(before.since, shortfall.since)
            )
        self._missing[image] = shortfall

    def _exclude_stalled_sites(self, dead_sites: Mapping[str, float]) -> None:
        """Exclude sites that have not replicated their images in time."""
        now, missing_by_site = time.monotonic(), dict[str, list[str]]()
        local_site = self._coordinator.site
        for image, shortfall in dict(self._missing).items():
            for site in shortfall.sites:
                # A site is not at fault if no healthy source exists.
                if (
                    shortfall.healthy
                    and site not in dead_sites
                    and site != local_site
                ):
                    missing_by_site.setdefault(site, []).append(image)
        self._idle = {
            site: self._idle.get(site, (now, now)) for site in missing_by_site
        }
        timeout = self._peers.dead_after
        for site, images in missing_by_site.items():
            idle, unfinished = (now - since for since in self._idle[site])
            if not timeout or (
                idle < timeout and unfinished < _SLOWEST * timeout
            ):
                continue
            LOG.warning(
                'Site %s has replicated none of its %d missing images in '
                '%s: choosing other sites where the placement policy allows '
                'it',
                site,
                len(images),
                units.span(unfinished),
            )
            del self._idle[site]
            for image in images:
                self._exclude_site(image, site)

    # -- status -----------------------------------------------------------
    def describe_missing(self, image: str) -> str | None:
        """Return one line that describes an image's missing replicas.

        Works for any image, including one that another site monitors.

        :returns: None if the image has all required replicas
        """
        image_info = self._placed(image)
        if image_info is None:
            return None
        shortfall = find_under_replication(
            self._records,
            image_info,
            self._nodes(),
            self._peers.dead_sites(),
            _now(),
        )
        return None if shortfall is None else shortfall.text()

    def status(self) -> dict[str, Any]:
        """Return counts of under-replicated images, and details of the oldest
        100.

        ``overdue`` counts images that have been under-replicated for over an
        hour, and ``unavailable`` those among them with no healthy replica.
        """
        shortfalls = dict(self._missing)
        before = _now() - _LONG_SECONDS * 1_000_000
        oldest = sorted(
            shortfalls, key=lambda image: (shortfalls[image].since, image)
        )
        return {
            'images': len(shortfalls),
            'overdue': sum(
                shortfall.since <= before for shortfall in shortfalls.values()
            ),
            'unavailable': sum(
                not shortfall.healthy and shortfall.since <= before
                for shortfall in shortfalls.values()
            ),
            'oldest': {
                image: shortfalls[image].as_fields()
                for image in oldest[:_MAX_LISTED]
            },
        }
