# SPDX-License-Identifier: Apache-2.0
"""Finds the images that have fewer healthy replicas than required.

This decides when to repair, not whether an image is safe (see
``core.replicas.safety``). A short outage must not start a repair, so a healthy
replica counts until its site is dead. The replica controller downloads a
damaged replica again, and the placement controller replaces a lost or stalled
site. This module determines which images are still under-replicated, since
when, and why. Each image is monitored by the site that coordinates it.
"""

import collections
import dataclasses
import threading
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from glance_geo.core import errors, units
from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.placement.plan import Coordination, SiteBacklog
from glance_geo.core.records.record import Record
from glance_geo.core.replicas import lookup
from glance_geo.core.replicas.model import (
    PullStatus,
    ReplicaState,
    representative,
)
from glance_geo.core.status import UnderReplicatedImage, UnderReplicationStatus
from glance_geo.core.topology import NodeName
from glance_geo.core.user_messages import shorten
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.runtime.clock import Clock

# Maximum duration of one check, which delays the planning of new images.
_TIME_SLICE_SECONDS = 0.5
# An image under-replicated for less time may simply be in transfer.
_OVERDUE_SECONDS = 3600
# Maximum number of images listed in the status.
_MAX_LISTED = 100
# Maximum number of sites named in one reason.
_MAX_NAMED_SITES = 5

Nodes = Mapping[str, Collection[NodeName]]
"""Member site name -> names of its nodes."""


@dataclasses.dataclass(frozen=True)
class UnderReplication:
    """Describes an image that has fewer healthy replicas than required.

    :ivar healthy: number of healthy replicas
    :ivar required: number of replicas that the placement policy requires
    :ivar since: earliest known time at which a replica was missing, in
        microseconds since the Unix epoch
    :ivar reason: short explanation for operators
    :ivar sites: site -> number of chunks present, for required sites that have
        space but no healthy replica
    """

    healthy: int
    required: int
    since: int
    reason: str
    sites: Mapping[str, int]

    def text(self) -> str:
        """Return the replica counts, start time and reason as one line."""
        return (
            f'{self.healthy} of {self.required} replicas are healthy, since '
            f'{units.moment(self.since)}: {self.reason}'
        )

    def to_status(self) -> UnderReplicatedImage:
        """Return the replica counts, start time and reason for the status."""
        return UnderReplicatedImage(
            healthy_replicas=self.healthy,
            required_replicas=self.required,
            since=units.moment(self.since),
            reason=self.reason,
        )


class _Tracked(NamedTuple):
    """An under-replicated image's home site and missing replicas."""

    home: str | None
    shortfall: UnderReplication


class _StallTimer(NamedTuple):
    """The monotonic times at which a site with a backlog last reported
    progress, and last completed an image.
    """

    progressed_at: float
    completed_at: float


class ReplicaHealthMonitor:
    """Tracks the under-replicated images that this site coordinates.

    Any thread may queue or discard images and read the status. The other
    methods belong to the placement controller's task.
    """

    def __init__(self, clock: Clock, records: RecordReader, peers: PeerTable):
        self._clock = clock
        self._records = records
        self._peers = peers
        # Protects ``_queue`` and ``_tracked``.
        self._lock = threading.Lock()
        # The images to check, in order, with their home sites.
        self._queue = collections.OrderedDict[str, str | None]()
        self._nodes: Nodes = {}
        self._dead_sites: Mapping[str, float] = {}
        self._tracked: dict[str, _Tracked] = {}
        self._stall_timers: dict[str, _StallTimer] = {}

    def enqueue(self, image: str, home: str | None) -> None:
        """Count an image's replicas again in one of the next checks."""
        with self._lock:
            self._queue[image] = home

    def discard(self, image: str) -> None:
        """Stop reporting an image that no longer needs several sites."""
        with self._lock:
            self._tracked.pop(image, None)
        # A check that is running now could still add the image.
        self.enqueue(image, None)

    def reset(self) -> None:
        """Forget all images, because this node has none to monitor."""
        with self._lock:
            self._queue.clear()
            self._tracked, self._stall_timers, self._nodes = {}, {}, {}

    def set_sites(
        self, sites: Mapping[str, Record], dead_sites: Mapping[str, float]
    ) -> bool:
        """Set the sites whose replicas count.

        :param sites: the record of each member site
        :param dead_sites: the downtime in seconds of each dead site
        :returns: True if all images must be checked again
        """
        nodes = _nodes_by_site(sites.values())
        # Compare the nodes, because a node can leave while its site remains.
        has_changed = (
            dead_sites.keys() != self._dead_sites.keys()
            or nodes != self._nodes
        )
        self._nodes, self._dead_sites = nodes, dead_sites
        return has_changed

    def check(self, coordination: Coordination) -> bool:
        """Count the replicas of the queued images, for at most half a second.

        :returns: True if the queue is now empty
        """
        with self._lock:
            for image, (home, _) in list(self._tracked.items()):
                if not coordination.coordinates(image, home):
                    del self._tracked[image]  # The home site is back.
        deadline = self._clock.monotonic() + _TIME_SLICE_SECONDS
        while self._queue and self._clock.monotonic() < deadline:
            # Dequeue first, so that a concurrent report requeues the image.
            with self._lock:
                image, home = self._queue.popitem(last=False)
            shortfall = (
                self._find(image, self._nodes, self._dead_sites)
                if coordination.coordinates(image, home)
                else None
            )
            self._track(image, home, shortfall)
        return not self._queue

    def _find(
        self, image: str, nodes: Nodes, dead_sites: Mapping[str, float]
    ) -> UnderReplication | None:
        try:
            record = self._records.get('image', image)
        except (errors.RecordCorrupt, errors.RecordTooNew):
            return None  # already logged; must not block other images
        if record is None:
            return None
        image_info = read_image_info(record)
        if not (
            needs_several_sites(image_info)
            and image_info.ready
            and (image_info.manifests or image_info.files)
        ):
            return None
        return find_under_replication(
            self._records, image_info, nodes, dead_sites, self._clock.time_us()
        )

    def _track(
        self, image: str, home: str | None, shortfall: UnderReplication | None
    ) -> None:
        """Store the result of a check, and credit the sites' progress."""
        with self._lock:
            tracked = self._tracked.get(image)
        for site, present in (
            tracked.shortfall.sites.items() if tracked else ()
        ):
            if shortfall is None or site not in shortfall.sites:
                self.restart_stall_timer(site)  # It completed its replica.
            elif (
                shortfall.sites[site] > present and site in self._stall_timers
            ):
                self._stall_timers[site] = self._stall_timers[site]._replace(
                    progressed_at=self._clock.monotonic()
                )
        if shortfall is None:
            with self._lock:
                self._tracked.pop(image, None)
            return
        if tracked is not None:
            since = min(tracked.shortfall.since, shortfall.since)
            shortfall = dataclasses.replace(shortfall, since=since)
        with self._lock:
            self._tracked[image] = _Tracked(home, shortfall)

    def _shortfalls(self) -> dict[str, UnderReplication]:
        with self._lock:
            return {
                image: tracked.shortfall
                for image, tracked in self._tracked.items()
            }

    def backlogs(self) -> list[SiteBacklog]:
        """Return the images that each other site should be replicating, and
        start the stall timers of the sites that had none.
        """
        images_by_site = collections.defaultdict[str, list[str]](list)
        for image, shortfall in self._shortfalls().items():
            # A site is not at fault if no healthy source exists.
            for site in shortfall.sites if shortfall.healthy else ():
                if site not in self._dead_sites and site != self._peers.site:
                    images_by_site[site].append(image)
        now = self._clock.monotonic()
        self._stall_timers = {
            site: self._stall_timers.get(site, _StallTimer(now, now))
            for site in images_by_site
        }
        return [
            SiteBacklog(
                site,
                images_by_site[site],
                now - timer.progressed_at,
                now - timer.completed_at,
            )
            for site, timer in self._stall_timers.items()
        ]

    def restart_stall_timer(self, site: str) -> None:
        """Give a site the full stall timeout again."""
        self._stall_timers.pop(site, None)

    # -- status -----------------------------------------------------------
    def describe_missing(self, image: str) -> str | None:
        """Return one line that describes an image's missing replicas.

        Works for any image, including one that another site monitors.

        :returns: None if the image has all required replicas
        """
        shortfall = self._find(
            image,
            _nodes_by_site(self._records.list('site')),
            self._peers.dead_sites(),
        )
        return None if shortfall is None else shortfall.text()

    def status(self) -> UnderReplicationStatus:
        """Return counts of under-replicated images, and details of the oldest
        100.
        """
        shortfalls = self._shortfalls()
        now = self._clock.time_us()
        # A time in the future came from a wrong clock, and must not suppress
        # the warning.
        overdue = [
            each
            for each in shortfalls.values()
            if abs(now - each.since) >= _OVERDUE_SECONDS * 1_000_000
        ]
        oldest = sorted(
            shortfalls, key=lambda image: (shortfalls[image].since, image)
        )
        return UnderReplicationStatus(
            images=len(shortfalls),
            overdue=len(overdue),
            oldest={
                image: shortfalls[image].to_status()
                for image in oldest[:_MAX_LISTED]
            },
        )


def needs_several_sites(image_info: ImageInfo) -> bool:
    """Return True if an image exists, and its policy asks for replicas."""
    return image_info.properties.get(
        'geo_policy'
    ) in policy.MULTI_SITE_POLICIES and not (
        image_info.deleted or image_info.trashed
    )


def _nodes_by_site(sites: Iterable[Record]) -> Nodes:
    return {
        record.id: membership.nodes_of(record, record.id)
        for record in sites
        if not membership.retired(record)
    }


def find_under_replication(
    records: RecordReader,
    image_info: ImageInfo,
    nodes: Nodes,
    dead_sites: Mapping[str, float],
    now: int,
) -> UnderReplication | None:
    """Compare an image's healthy replicas with its placement policy.

    :param nodes: member site -> its nodes
    :param dead_sites: site -> seconds for which it has been unreachable, for
        sites whose replicas no longer count
    :param now: current time in microseconds since the Unix epoch
    :returns: the shortfall, or None if the image has enough replicas
    """
    # A temporary prefetched replica does not replace a required one.
    placement = Placement(records, image_info, include_prefetch=False)
    required = placement.required_at(nodes.keys())
    reports = _best_reports(records, image_info, nodes, required)
    healthy = _healthy_sites(reports, dead_sites)
    chosen = placement.selected_replicas
    count = len(required)
    if image_info.needs_replica_set and not (chosen and chosen.chunk_replicas):
        count = (
            policy.parse_replica_count(
                image_info.properties.get('geo_replicas')
            )
            or count
        )
        if len(healthy) < count:
            # Until there are enough, a replica at any allowed site counts.
            others = _best_reports(
                records, image_info, nodes, nodes.keys() - required
            )
            healthy |= {
                site
                for site in _healthy_sites(others, dead_sites)
                if placement.at(site).allowed
            }
    if len(healthy) >= count:
        return None
    lacking = sorted(required - healthy)
    reasons = [
        f'{site}: {_reason(reports.get(site), dead_sites.get(site))}'
        for site in lacking[:_MAX_NAMED_SITES]
    ]
    if len(lacking) > _MAX_NAMED_SITES:
        reasons.append(f'and {len(lacking) - _MAX_NAMED_SITES} more sites')
    if chosen is None and not reasons:
        reasons.append('no site has been chosen yet')
    elif chosen is not None and (chosen.shortfall or not reasons):
        reasons.append(chosen.reason)
    return UnderReplication(
        len(healthy),
        count,
        min(
            (
                _since(reports.get(site), dead_sites.get(site), now)
                for site in lacking
            ),
            default=now,
        ),
        '; '.join(reasons),
        {
            site: reports[site].report.present_chunks if site in reports else 0
            for site in lacking
            if _pull(reports.get(site)).state != ReplicaState.DOES_NOT_FIT
        },
    )


def _best_reports(
    records: RecordReader,
    image_info: ImageInfo,
    nodes: Nodes,
    sites: Iterable[str],
) -> dict[str, lookup.TimedReport]:
    """Return site -> the report of the node that represents the site."""
    by_site: dict[str, list[lookup.TimedReport]] = {}
    for timed in lookup.read_reports(
        records, image_info, [node for site in sites for node in nodes[site]]
    ):
        by_site.setdefault(timed.report.site, []).append(timed)
    return {site: representative(group) for site, group in by_site.items()}


def _healthy_sites(
    reports: Mapping[str, lookup.TimedReport], dead_sites: Collection[str]
) -> set[str]:
    return {
        site
        for site, timed in reports.items()
        if timed.report.is_healthy and site not in dead_sites
    }


def _pull(timed: lookup.TimedReport | None) -> PullStatus:
    """Return the download in a report; an unreported one is waiting."""
    return (timed and timed.report.pull) or PullStatus(ReplicaState.WAITING)


def _reason(
    timed: lookup.TimedReport | None, dead_seconds: float | None
) -> str:
    """Return a short reason why a site has no healthy replica."""
    if dead_seconds is not None:
        return 'site has been unreachable for too long'
    pull = _pull(timed)
    state = str(pull.state)
    error = pull.error
    return shorten(f'{state} ({error})' if error else state)


def _since(
    timed: lookup.TimedReport | None, dead_seconds: float | None, now: int
) -> int:
    """Return since when a site has lacked a healthy replica (Unix
    microseconds).
    """
    if dead_seconds is not None:
        return now - int(dead_seconds * 1_000_000)
    since = _pull(timed).since or now
    # The reporting node's clock may be wrong.
    return int(since) if 0 < since < now else now
