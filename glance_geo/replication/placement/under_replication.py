# SPDX-License-Identifier: Apache-2.0
"""Compares an image's healthy replicas with its placement policy.

A replica is healthy if it would count when another site is retired: its node
is reachable, its site is not draining, and the site may keep the image.

Under-replication does not start a repair. The placement controller replaces a
site only when the site is dead, or has stalled on the images that it lacks.
"""

import collections
import dataclasses
import threading
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from typing import NamedTuple

from glance_geo.core import units
from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.placement.plan import SiteBacklog
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.replicas import lookup, safety
from glance_geo.core.replicas.model import (
    PullStatus,
    ReplicaState,
    representative,
)
from glance_geo.core.status import UnderReplicatedImage, UnderReplicationStatus
from glance_geo.core.user_messages import shorten
from glance_geo.replication.cluster import retirement
from glance_geo.replication.runtime.clock import Clock

# An image under-replicated for less time may simply be in transfer.
_OVERDUE_SECONDS = 3600
# Maximum number of images listed in the status.
_MAX_LISTED = 100
# Maximum number of sites named in one reason.
_MAX_NAMED_SITES = 5


class Members(NamedTuple):
    """The member sites, as one node sees them.

    :ivar nodes: site -> names of its nodes
    :ivar reachable: names of the nodes that respond, except at dead sites
    :ivar draining: the draining sites. Like retired sites, they neither
        provide nor require a replica.
    :ivar dead: dead site -> its downtime in seconds
    """

    nodes: Mapping[str, Sequence[str]]
    reachable: Set[str]
    draining: Set[str]
    dead: Mapping[str, float]


@dataclasses.dataclass(frozen=True)
class UnderReplication:
    """Describes an image that has fewer healthy replicas than required.

    :ivar healthy: number of healthy replicas; for a spread image, the number
        of copies of each chunk
    :ivar required: number of replicas that the placement policy requires
    :ivar since: earliest known time at which a replica was missing, in
        microseconds since the Unix epoch
    :ivar reason: short explanation for operators
    :ivar sites: site -> number of chunks present, for the required sites that
        have space and a source, but have not completed their download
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


class ReplicaCount(NamedTuple):
    """The result of counting an image's replicas.

    :ivar nodes: the nodes that report a complete replica or shard
    :ivar shortfall: None if the image has all required replicas
    """

    nodes: frozenset[str] = frozenset()
    shortfall: UnderReplication | None = None


class _StallTimer(NamedTuple):
    """The monotonic times at which a site with a backlog last reported
    progress, and last completed an image.
    """

    progressed_at: float
    completed_at: float


class UnderReplicatedImages:
    """The under-replicated images that this site coordinates, and the progress
    of the sites that should download them. Thread-safe.
    """

    def __init__(self, clock: Clock):
        self._clock = clock
        self._lock = threading.Lock()
        self._shortfalls: dict[str, UnderReplication] = {}
        self._stall_timers: dict[str, _StallTimer] = {}

    def update(self, image: str, count: ReplicaCount | None) -> None:
        """Store an image's latest count, and credit the sites' progress.

        :param count: None if this node no longer counts the image's replicas
        """
        with self._lock:
            before = self._shortfalls.pop(image, None)
            after = count and count.shortfall
            if count and before:
                self._credit(before.sites, after.sites if after else {})
            if after:
                self._shortfalls[image] = dataclasses.replace(
                    after, since=min(after.since, (before or after).since)
                )
            if not self._shortfalls:
                self._stall_timers.clear()

    def _credit(
        self, before: Mapping[str, int], after: Mapping[str, int]
    ) -> None:
        timers = self._stall_timers
        for site in before.keys() & timers.keys():
            if site not in after:
                del timers[site]  # The site has completed its replica.
            elif after[site] > before[site]:
                timers[site] = timers[site]._replace(
                    progressed_at=self._clock.monotonic()
                )

    def backlogs(self, ignored: Collection[str]) -> list[SiteBacklog]:
        """Return the images that each site should be replicating, and start
        the stall timers of the sites that had none.

        :param ignored: names of the sites to omit
        """
        now = self._clock.monotonic()
        images = collections.defaultdict[str, list[str]](list)
        with self._lock:
            for image, shortfall in self._shortfalls.items():
                for site in shortfall.sites.keys() - ignored:
                    images[site].append(image)
            self._stall_timers = {
                site: self._stall_timers.get(site, _StallTimer(now, now))
                for site in sorted(images)
            }
            return [
                SiteBacklog(
                    site,
                    images[site],
                    now - timer.progressed_at,
                    now - timer.completed_at,
                )
                for site, timer in self._stall_timers.items()
            ]

    def restart_stall_timer(self, site: str) -> None:
        """Give a site the full stall timeout again."""
        with self._lock:
            self._stall_timers.pop(site, None)

    def status(self) -> UnderReplicationStatus:
        """Return counts of under-replicated images, and details of the oldest
        100.
        """
        with self._lock:
            shortfalls = self._shortfalls.copy()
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


def count_replicas(
    records: RecordReader, image_info: ImageInfo, members: Members, now: int
) -> ReplicaCount:
    """Compare an image's healthy replicas with its placement policy.

    Reads the reports of the required sites, and those of the other sites only
    if they could make up for a missing replica.

    :param now: current time in microseconds since the Unix epoch
    :raises BackendUnavailable: a replica report cannot be read
    """
    if not (image_info.ready and (image_info.manifests or image_info.files)):
        return ReplicaCount()
    # A temporary prefetched replica does not replace a required one.
    placement = Placement(records, image_info, include_prefetch=False)
    selected = placement.required_at(members.nodes)
    required = selected - members.draining
    reports = _read_reports(records, image_info, members, selected)
    copies = _count_copies(records, image_info, members, reports)
    count = len(required)
    if spread := placement.spread:
        count = spread.chunk_replicas
    elif image_info.needs_replica_set:
        requested = image_info.properties.get('geo_replicas')
        count = policy.parse_replica_count(requested) or count
        if copies < count:
            others = members.nodes.keys() - selected
            reports |= _read_reports(records, image_info, members, others)
            copies = _count_copies(records, image_info, members, reports)
    sources = frozenset(
        timed.report.node
        for group in reports.values()
        for timed in group
        if timed.report.is_healthy
    )
    healthy = sources & members.reachable
    lacking = [
        _diagnose(site, reports[site], members, now)
        for site in sorted(required)
        if healthy.isdisjoint(members.nodes[site])
    ]
    # No other replica can take the place of a shard.
    if copies >= count and not (spread and lacking):
        return ReplicaCount(sources)
    # A site is not at fault if no source exists.
    downloads = {
        each.site: each.present_chunks
        for each in lacking
        if healthy and each.present_chunks is not None
    }
    since = min((each.since for each in lacking), default=now)
    reason = _explain(lacking, placement.selected_replicas)
    return ReplicaCount(
        sources, UnderReplication(copies, count, since, reason, downloads)
    )


def _read_reports(
    records: RecordReader,
    image_info: ImageInfo,
    members: Members,
    sites: Iterable[str],
) -> dict[str, list[lookup.TimedReport]]:
    """Return site -> the reports of its nodes."""
    reports: dict[str, list[lookup.TimedReport]] = {s: [] for s in sites}
    nodes = [node for site in reports for node in members.nodes[site]]
    for timed in lookup.read_reports(records, image_info, nodes):
        reports.setdefault(timed.report.site, []).append(timed)
    return reports


def _count_copies(
    records: RecordReader,
    image_info: ImageInfo,
    members: Members,
    reports: Mapping[str, Sequence[lookup.TimedReport]],
) -> int:
    replicas = lookup.replicas_of(
        records,
        image_info,
        [timed.report for group in reports.values() for timed in group],
    )
    sites = retirement.keeping_sites(records, replicas) - members.draining
    nodes = {n for site in sites & reports.keys() for n in members.nodes[site]}
    return safety.find_sources(replicas, nodes & members.reachable).copies


class _MissingReplica(NamedTuple):
    """Why a required site has no healthy replica.

    :ivar since: microseconds since the Unix epoch
    :ivar present_chunks: None if the site cannot be expected to download
    """

    site: str
    reason: str
    since: int
    present_chunks: int | None = None


def _diagnose(
    site: str,
    reports: Sequence[lookup.TimedReport],
    members: Members,
    now: int,
) -> _MissingReplica:
    if site in members.dead:
        since = now - int(members.dead[site] * 1_000_000)
        reason = 'site has been unreachable for too long'
        return _MissingReplica(site, reason, since)
    report = representative(reports).report if reports else None
    if report and report.is_healthy:
        return _MissingReplica(site, f'node {report.node} is unreachable', now)
    pull = (report and report.pull) or PullStatus(ReplicaState.WAITING)
    present_chunks = report.present_chunks if report else 0
    return _MissingReplica(
        site,
        shorten(f'{pull.state} ({pull.error})' if pull.error else pull.state),
        # The reporting node's clock may be wrong.
        int(pull.since) if pull.since and 0 < pull.since < now else now,
        None if pull.state == ReplicaState.DOES_NOT_FIT else present_chunks,
    )


def _explain(
    lacking: Sequence[_MissingReplica], chosen: ReplicaSet | None
) -> str:
    reasons = [f'{e.site}: {e.reason}' for e in lacking[:_MAX_NAMED_SITES]]
    if len(lacking) > _MAX_NAMED_SITES:
        reasons.append(f'and {len(lacking) - _MAX_NAMED_SITES} more sites')
    if chosen and (chosen.shortfall or not reasons):
        reasons.append(chosen.reason)
    return '; '.join(reasons) or 'no site has been chosen yet'
