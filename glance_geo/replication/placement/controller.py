# SPDX-License-Identifier: Apache-2.0
"""The placement controller, which decides where images are stored.

The controller runs on each site's leader node, for the images that the site
coordinates: those whose home it is, and those for which it substitutes for an
unreachable home site. A changed record only queues an image. One task then
reads the records of a batch of queued images, passes them to
``core.placement.plan.plan_placement``, and applies the resulting actions. All
sites follow the placement records that it writes.
"""

import collections
import dataclasses
import functools
import logging
import math
import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol, assert_never

from glance_geo import logs
from glance_geo.core import coordinates, decisions, errors, units
from glance_geo.core.images.image_info import ImageInfo, read_stored_image
from glance_geo.core.interfaces.records import LocalState, SiteRecords
from glance_geo.core.placement import plan, replica_set
from glance_geo.core.placement.planner import Planner, PlannerSite
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.rules import parse_rule
from glance_geo.core.records.families import PREFETCHES
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.core.replicas import lookup
from glance_geo.core.replicas.model import Replica, ReplicaState
from glance_geo.core.site_info import SiteInfo
from glance_geo.replication.cluster import distances, membership
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.placement.monitor import ReplicaMonitor
from glance_geo.replication.placement.under_replication import (
    needs_several_sites,
)
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import PeriodicTask

LOG = logging.getLogger(__name__)

# Images that change within this time are planned together.
_DEBOUNCE_SECONDS = 0.5
# Intervals for checking the images that have not converged, and for planning
# all images, because the distances between sites change.
_CHECK_SECONDS = 60.0
_SWEEP_SECONDS = 600.0
# Name under which the failure to place one image is reported.
_STEP = 'Placement of image {}'
# Number of images whose records are in memory at the same time.
_BATCH_SIZE = 1000
# Enough for a few policies at each of several hundred home sites.
_INTERNED_SUMMARIES = 2048
# Limit per pass, because each write is replicated to all sites.
_MAX_PREFETCH_REMOVALS = 1000
# Records arrive in any order, so the image of a placement record may follow.
_ORPHAN_SECONDS = 86_400.0
# Round-trip time assumed for a site that has not been measured yet.
_UNKNOWN_RTT_SECONDS = 0.1
# Round-trip times below this are treated as equal. Such sites transfer equally
# fast, and the differences mostly reflect their load.
_NEAR_SECONDS = 0.02
# How long a site is excluded for an image that did not fit. A disk may be full
# only briefly, so the period starts short.
_NO_SPACE_BACKOFF = Backoff(30.0, 3600.0)
# How long a site that replicated nothing is excluded.
_STALLED_SECONDS = 7 * 86_400
_STALLED_SITES_KEY = 'stalled_sites'

_Changes = dict[str, Any] | None


class Leadership(Protocol):
    """Knows whether this node acts for its site."""

    def is_leader(self) -> bool:
        """Return True if this node is its site's leader."""


class WriteNotifier(Protocol):
    """Announces local writes to the peers and to the record watcher."""

    def written(self) -> None:
        """Announce that this node has changed records; return at once."""


class _Summary(NamedTuple):
    """The facts that show, without a read, whether an image needs a plan.

    :ivar is_multi_site: the policy requires the image at several sites
    :ivar prefetch_expires_at: the earliest expiry of a prefetch request, in
        microseconds since 1970
    :ivar missing_since: monotonic time at which the placement record arrived,
        if the image record has not arrived
    """

    home: str | None = None
    is_deleted: bool = False
    is_multi_site: bool = False
    needs_replica_set: bool = False
    has_replica_set: bool = False
    has_shortfall: bool = False
    prefetch_expires_at: int | None = None
    missing_since: float | None = None

    @property
    def is_relevant(self) -> bool:
        """False for an image without any placement to manage."""
        return (
            self.is_multi_site
            or self.has_replica_set
            or self.prefetch_expires_at is not None
        )

    def is_orphan(self, monotonic_now: float) -> bool:
        """Return True if the image record is no longer expected to arrive."""
        return (
            self.missing_since is not None
            and monotonic_now - self.missing_since >= _ORPHAN_SECONDS
        )

    def is_unconverged(self, now: int, monotonic_now: float) -> bool:
        """Return True if the placement record is incomplete or obsolete."""
        if self.prefetch_expires_at is not None and (
            self.is_deleted or self.prefetch_expires_at <= now
        ):
            return True
        if self.missing_since is not None:
            return self.is_orphan(monotonic_now)
        return (
            self.has_shortfall
            or self.needs_replica_set != self.has_replica_set
        )


@functools.lru_cache(maxsize=_INTERNED_SUMMARIES)
def _intern(summary: _Summary) -> _Summary:
    """Return one shared object for equal summaries, to save memory.

    Most images with the same home site and policy have equal summaries.
    """
    return summary


class _Exclusion(NamedTuple):
    """The latest exclusion of a site for one image.

    :ivar expires_at: monotonic time at which the exclusion ends
    :ivar failures: number of times that the image did not fit
    """

    expires_at: float = -math.inf
    failures: int = 0


class _ExclusionList:
    """Sites that must not be selected, whatever free space they report.

    This limits the harm of false reports: a site that accepts more than it
    stores costs an image one replica, and only until the stall timeout.

    :ivar stalled_sites: sites that are assigned no new images. The list is
        stored, so that a restart does not move replicas back to them.
    """

    def __init__(self, clock: Clock, local_state: LocalState):
        self._clock = clock
        self._local_state = local_state
        # The watcher's task and the controller's task both change the list.
        self._lock = threading.Lock()
        # By image and site.
        self._by_image: dict[str, dict[str, _Exclusion]] = {}
        self.stalled_sites: Collection[str] = ()

    def add_full_site(self, image: str, site: str) -> None:
        """Exclude a site for an image that did not fit, with backoff."""
        now = self._clock.monotonic()
        with self._lock:
            sites = self._by_image.setdefault(image, {})
            expires_at, failures = sites.get(site, _Exclusion())
            if expires_at <= now:
                seconds = _NO_SPACE_BACKOFF.delay(failures + 1)
                sites[site] = _Exclusion(now + seconds, failures + 1)

    def add_stalled_site(self, site: str, images: Iterable[str]) -> None:
        """Exclude a site for a week, for some images and for all new ones."""
        until = self._clock.time_us() + _STALLED_SECONDS * 1_000_000
        self.stalled_sites = self._local_state.change(
            _STALLED_SITES_KEY, lambda present: {**present, site: until}
        )
        exclusion = _Exclusion(self._clock.monotonic() + _STALLED_SECONDS)
        with self._lock:
            for image in images:
                self._by_image.setdefault(image, {})[site] = exclusion

    def for_image(self, image: str) -> frozenset[str]:
        """Return the sites that are currently excluded for an image."""
        with self._lock:
            return frozenset(
                site
                for site, exclusion in self._by_image.get(image, {}).items()
                if exclusion.expires_at > self._clock.monotonic()
            )

    def discard(self, image: str) -> None:
        """Forget the exclusions of an image."""
        with self._lock:
            self._by_image.pop(image, None)

    def refresh(self, members: Collection[str]) -> None:
        """Load the stalled sites, and forget exclusions that have ended."""
        stored, now = (
            self._local_state.get(_STALLED_SITES_KEY),
            self._clock.time_us(),
        )
        # An expiry that is much too far ahead came from a wrong clock.
        latest = now + 2 * _STALLED_SECONDS * 1_000_000
        self.stalled_sites = current = {
            site: until
            for site, until in stored.items()
            if site in members and now < until <= latest
        }
        if current != stored:
            self._local_state.change(_STALLED_SITES_KEY, lambda _: current)
        # An expired exclusion is kept for a while, so that its backoff grows.
        ended = self._clock.monotonic() - _NO_SPACE_BACKOFF.maximum
        with self._lock:
            for image, sites in list(self._by_image.items()):
                if all(
                    site not in members or exclusion.expires_at < ended
                    for site, exclusion in sites.items()
                ):
                    del self._by_image[image]


class _Reservations(NamedTuple):
    """The space at one site that its last report does not account for.

    :ivar reported_free: the free bytes in the site's record
    :ivar by_image: bytes of each image that was assigned since that report
    """

    reported_free: int
    by_image: dict[str, int]


class _CachedPlanner(NamedTuple):
    """A planner with its precomputed distances between sites.

    :ivar has_coordinates: the distances come from the site records alone
    :ivar expires_at: monotonic time at which the distances are outdated
    """

    planner: Planner
    has_coordinates: bool
    expires_at: float


class PlacementController(ImageController):
    """Keeps the placement records in line with the placement policies.

    Thread-safe. ``ImageWatcher`` feeds the queue, and ``task`` does the rest.

    :param records: record store that applies updates only while this node is
        its site's leader
    :param monitor: counts the replicas of this site's images
    """

    def __init__(
        self,
        runtime: Runtime,
        records: SiteRecords,
        peers: PeerTable,
        leadership: Leadership,
        notifier: WriteNotifier,
        monitor: ReplicaMonitor,
    ):
        self._clock = runtime.clock
        self._records = records
        self._peers = peers
        self._leadership = leadership
        self._notifier = notifier
        self._monitor = monitor
        self._incidents = logs.Incidents(LOG, self._clock.monotonic)
        # Guards the updates of ``_summaries`` and ``_queue``.
        self._lock = threading.Lock()
        self._summaries: dict[str, _Summary] = {}
        self._queue = collections.OrderedDict[str, None]()
        self._exclusions = _ExclusionList(self._clock, records.local_state)
        self._reservations: dict[str, _Reservations] = {}
        # The sites as of the last pass: their records, (zone, is draining),
        # and the downtime in seconds of the dead ones.
        self._sites: Mapping[str, Record] = {}
        self._topology: Mapping[str, tuple[str, bool] | None] = {}
        self._dead_sites: Mapping[str, float] = {}
        self._planner: _CachedPlanner | None = None
        self._prefetch_removals = 0
        self._check_at = self._sweep_at = -math.inf
        self.task = runtime.task(
            'placement', self.reconcile, debounce=_DEBOUNCE_SECONDS
        )

    @property
    def workers(self) -> Sequence[PeriodicTask]:
        return [self.task]

    # -- change notifications ---------------------------------------------

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        image = image_info.image
        is_deleted = (
            record.is_marker or image_info.deleted or image_info.trashed
        )
        is_multi_site = needs_several_sites(image_info)
        if not is_multi_site and image not in self._summaries:
            return  # the common case
        before, after = self._update_summary(
            image,
            home=image_info.home,
            is_deleted=is_deleted,
            is_multi_site=is_multi_site,
            needs_replica_set=is_multi_site and image_info.needs_replica_set,
            missing_since=None,
        )
        if not after.needs_replica_set:
            self._exclusions.discard(image)
        if (
            before.needs_replica_set
            or after.needs_replica_set
            or after.is_unconverged(
                self._clock.time_us(), self._clock.monotonic()
            )
        ):
            self._enqueue([image])
            self.task.wake()

    def record_changed(self, record: Record) -> None:
        if record.kind == 'site':
            if self._topology.get(record.id) != _site_topology(record):
                self.task.wake()
            return
        # If the image exists, ``image_changed`` follows.
        stored = decisions.replica_set_of(record)
        requests = decisions.prefetch_requests(record).values()
        self._update_summary(
            record.id,
            has_replica_set=stored is not None,
            has_shortfall=stored is not None and stored.shortfall > 0,
            prefetch_expires_at=min(
                (request.until for request in requests), default=None
            ),
        )

    def report_changed(self, report: Replica | None) -> None:
        summary = self._summaries.get(report.image) if report else None
        if (
            report
            and summary
            and summary.needs_replica_set
            and report.pull
            and report.pull.state == ReplicaState.DOES_NOT_FIT
            and not report.pull.fill  # a required download could evict
        ):
            self._exclusions.add_full_site(report.image, report.site)
            self._enqueue([report.image])
            self.task.wake()

    def _update_summary(
        self, image: str, **facts: Any
    ) -> tuple[_Summary, _Summary]:
        """Change fields of an image's summary; return the old and new one."""
        with self._lock:
            before = self._summaries.get(image) or _Summary(
                missing_since=self._clock.monotonic()
            )
            after = _intern(before._replace(**facts))
            if after.is_relevant:
                self._summaries[image] = after
            else:
                self._summaries.pop(image, None)
        return before, after

    def _enqueue(self, images: Iterable[str]) -> None:
        with self._lock:
            self._queue.update(dict.fromkeys(images))

    def _dequeue_batch(self) -> list[str]:
        with self._lock:
            count = min(len(self._queue), _BATCH_SIZE)
            batch = [self._queue.popitem(last=False)[0] for _ in range(count)]
            if not self._queue:
                self._queue.clear()  # releases the hash table
            return batch

    # -- the reconcile loop -----------------------------------------------
    def reconcile(self) -> float:
        """Plan the queued images, and run the periodic checks that are due.

        :returns: seconds until the next periodic check
        """
        if (
            not self._leadership.is_leader()
            or self._records.replication.stale_reason
        ):
            self._stand_by()
            return _CHECK_SECONDS
        if not (self._summaries or self._queue):
            self.task.errors.clear()
            self._monitor.coordinate(None, {})
            return _CHECK_SECONDS
        now = self._clock.monotonic()
        is_check_due = now >= self._check_at
        self._observe_sites(is_check_due)
        self._monitor.coordinate(self._coordination(), self._dead_sites)
        if is_check_due:
            self._check_at = now + _CHECK_SECONDS
            self.task.attempt('Checking placement', self._check)
        if now >= self._sweep_at:
            self._sweep_at = now + _SWEEP_SECONDS
            self._sweep()
        self._prefetch_removals = 0
        while not self.task.stopping and (batch := self._dequeue_batch()):
            self._reconcile_batch(batch)
        return max(0.0, self._check_at - self._clock.monotonic())

    def _stand_by(self) -> None:
        """Drop the pending work, and check everything after a takeover."""
        with self._lock:
            self._queue.clear()
        self._reservations.clear()
        self.task.errors.clear()
        self._monitor.coordinate(None, {})
        self._check_at = self._sweep_at = -math.inf

    def _check(self) -> None:
        """Act on stalled sites, and queue unconverged images."""
        summaries = dict(self._summaries)
        now, monotonic_now = self._clock.time_us(), self._clock.monotonic()
        self._enqueue(
            image
            for image, summary in summaries.items()
            if summary.is_unconverged(now, monotonic_now)
        )
        ignored = {self._peers.site, *self._dead_sites}
        if backlogs := self._monitor.under_replicated.backlogs(ignored):
            self._execute(
                plan.Observation(
                    self._cluster_state(),
                    backlogs=backlogs,
                    stall_timeout=self._peers.dead_after,
                )
            )

    def _sweep(self) -> None:
        """Queue all images that need a replica set, and forget the placement
        records that garbage collection has removed without a notification.
        """
        summaries = dict(self._summaries)
        self._enqueue(
            image
            for image, summary in summaries.items()
            if summary.needs_replica_set
        )
        for image, summary in summaries.items():
            if (
                summary.is_deleted or summary.missing_since is not None
            ) and not any(self._records.states([f'placement/{image}'])):
                with self._lock:
                    if self._summaries.get(image) is summary:
                        del self._summaries[image]

    def _reconcile_batch(self, batch: Collection[str]) -> None:
        for image in batch:
            self.task.errors.pop(_STEP.format(image), None)
        summaries = self._coordinated(batch)
        if not summaries:
            return
        images, infos = self._observe_images(summaries)
        cluster = self._cluster_state()
        unread = self._execute(plan.Observation(cluster, images))
        if unread:
            nodes = membership.nodes_at(self._sites.values())
            images = [
                dataclasses.replace(
                    image,
                    # The first plan has already removed the expired requests.
                    prefetch_requests={},
                    replicas=self._complete_replicas(infos[image.id], nodes),
                )
                for image in images
                if image.id in unread
            ]
            self._execute(plan.Observation(cluster, images))

    def _coordinated(self, batch: Iterable[str]) -> dict[str, _Summary]:
        """Return the images of a batch that this site has to plan."""
        coordination = self._coordination()
        coordinated, doubtful_homes = {}, set[str]()
        for image in batch:
            summary = self._summaries.get(image)
            if summary is None or not summary.needs_replica_set:
                self._release_space(image, ())
            if summary is None:
                continue
            if coordination.coordinates(image, summary.home):
                coordinated[image] = summary
            elif (
                summary.needs_replica_set
                and not summary.has_replica_set
                and summary.home
                and coordination.is_next_coordinator(image, summary.home)
            ):
                doubtful_homes.add(summary.home)
        # In a large cluster a site gossips with few peers, so it would not
        # otherwise notice that the home of an unplanned image is down.
        for home in sorted(doubtful_homes):
            self._probe(home)
        return coordinated

    # -- observation ------------------------------------------------------
    def _observe_sites(self, is_check_due: bool) -> None:
        """Read the sites, and schedule a sweep if the eligible ones
        changed.
        """
        self._sites = {
            record.id: record
            for record in self._records.list('site')
            if not membership.retired(record)
        }
        dead_sites = self._dead_sites
        if is_check_due:
            self._exclusions.refresh(self._sites)
            # Measuring downtime sends probes, which only replicas justify.
            dead_sites = (
                self._peers.update_downtimes(self._sites)
                if any(
                    summary.is_multi_site
                    for summary in list(self._summaries.values())
                )
                else self._peers.dead_sites()
            )
        topology = {
            site: _site_topology(record)
            for site, record in self._sites.items()
        }
        if (
            topology != self._topology
            or dead_sites.keys() != self._dead_sites.keys()
        ):
            self._planner, self._sweep_at = None, -math.inf
        self._topology, self._dead_sites = topology, dead_sites
        self._reservations = {
            site: self._current_reservations(record)
            for site, record in self._sites.items()
        }

    def _current_reservations(self, site: Record) -> _Reservations:
        # A site that has not reported its free space is given no replicas.
        free = SiteInfo.from_record(site).free_bytes or 0
        last = self._reservations.get(site.id)
        # A new report includes the space that was reserved before.
        return (
            last
            if last is not None and last.reported_free == free
            else _Reservations(free, {})
        )

    def _peers_with(self, reachable: bool | None) -> frozenset[str]:
        return frozenset(
            site
            for site, peer in self._peers.items()
            if site in self._sites
            and peer.reachable is reachable
            and not peer.relay
        )

    def _cut_off_sites(self, image_info: ImageInfo) -> frozenset[str]:
        """Return the sites behind a core site that may not relay an image."""
        placement = decisions.Placement(self._records, image_info)
        return frozenset(
            site
            for site, peer in self._peers.items()
            if peer.relay and placement.denial(peer.relay)
        )

    def _coordination(self) -> plan.Coordination:
        return plan.Coordination(
            self._peers.site,
            frozenset(self._sites),
            self._peers_with(False),
            decisions.successor_of(self._sites.values()),
        )

    def _cluster_state(self) -> plan.ClusterState:
        """Return the sites with their current free space.

        The distances are cached for one minute. With hundreds of sites,
        computing them costs as much as hundreds of plans.
        """
        sites = [self._planner_site(record) for record in self._sites.values()]
        now = self._clock.monotonic()
        if self._planner is None or now >= self._planner.expires_at:
            positions = {
                site.name: distances.position(self._sites[site.name])
                for site in sites
                if not site.draining
            }
            self._planner = _CachedPlanner(
                Planner(sites, self._distance_function(positions)),
                None not in positions.values(),
                now + _CHECK_SECONDS,
            )
        return plan.ClusterState(
            self._coordination(),
            decisions.member_zones(self._sites.values()),
            self._planner.planner.with_free_space(sites),
            self._planner.has_coordinates,
            self._peers_with(None),
        )

    def _planner_site(self, record: Record) -> PlannerSite:
        free, reserved = self._reservations[record.id]
        return PlannerSite(
            record.id,
            decisions.zone_of(record) or record.id,
            0
            if record.id in self._exclusions.stalled_sites
            else max(0, free - sum(reserved.values())),
            draining=membership.leaving(record)
            or record.id in self._dead_sites,
        )

    def _distance_function(
        self, positions: Mapping[str, coordinates.Position | None]
    ) -> Callable[[str, str], float]:
        """Return a function that estimates the round-trip time between two
        sites, in seconds.

        If either site has not published network coordinates, the estimate is
        the sum of both round-trip times from this site.
        """
        local_rtts = collections.defaultdict(
            lambda: _UNKNOWN_RTT_SECONDS,
            {
                site: peer.distance or _UNKNOWN_RTT_SECONDS
                for site, peer in self._peers.items()
            },
        )
        local_rtts[self._peers.site] = 0.0

        def distance(first: str, second: str) -> float:
            a, b = positions[first], positions[second]
            if a is not None and b is not None:
                rtt = coordinates.distance(a, b)
            else:
                rtt = local_rtts[first] + local_rtts[second]
            return max(_NEAR_SECONDS, rtt)

        return distance

    def _observe_images(
        self, summaries: Mapping[str, _Summary]
    ) -> tuple[list[plan.ImageState], dict[str, ImageInfo]]:
        """Read the image and placement records of some images.

        :returns: the state of each image, and the readable images by ID
        """
        placements = {
            record.id: record
            for record in self._records.states(
                [f'placement/{image}' for image in summaries]
            )
            if isinstance(record, Record)
        }
        # Large image records are released as soon as they are decoded.
        infos, frozen, deleted, present = {}, set(), set(), set()
        for record in self._records.states(
            [f'image/{image}' for image in summaries]
        ):
            present.add(record.key)
            if isinstance(record, Record):
                infos[record.id] = read_stored_image(self._records, record)
                # A sealed policy cannot be read, and an image in the trash
                # keeps the sites that it has.
                if record.sealed or infos[record.id].trashed:
                    frozen.add(record.id)
                if record.is_marker or infos[record.id].deleted:
                    deleted.add(record.id)
        now = self._clock.monotonic()
        return [
            plan.ImageState(
                image,
                _image_spec(infos[image])
                if image in infos and image not in frozen
                else None,
                is_deleted=image in deleted,
                is_orphan=summary.is_orphan(now)
                and f'image/{image}' not in present,
                replica_set=decisions.replica_set_of(placements.get(image)),
                prefetch_requests={}
                if summary.prefetch_expires_at is None
                else decisions.prefetch_requests(placements.get(image)),
                excluded_sites=self._exclusions.for_image(image),
                cut_off_sites=self._cut_off_sites(infos[image])
                if image in infos
                else frozenset(),
            )
            for image, summary in summaries.items()
        ], infos

    def _complete_replicas(
        self, image_info: ImageInfo, nodes: Sequence[str]
    ) -> plan.CompleteReplicas:
        complete = [
            timed.report
            for timed in lookup.read_reports(self._records, image_info, nodes)
            if timed.report.is_complete
        ]
        return plan.CompleteReplicas(
            frozenset(report.site for report in complete),
            max((report.stored_bytes for report in complete), default=0),
        )

    # -- actions ----------------------------------------------------------
    def _execute(self, observation: plan.Observation) -> set[str]:
        """Plan an observation, and apply the actions.

        :returns: the images that must be planned again with their replicas
        """
        unread = set()
        for action in plan.plan_placement(observation, self._clock.time_us()):
            match action:
                case plan.ReadReports(image):
                    unread.add(image)
                case plan.AssignSites():
                    self._assign_sites(action)
                case plan.ClearReplicaSet(image):
                    self._write(image, _clear_replica_set)
                case plan.RemovePrefetches(image, expired_at):
                    self._remove_prefetches(image, expired_at)
                case plan.ClearOrphan(image):
                    self._clear_orphan(image)
                case plan.ExcludeSite(backlog):
                    self._exclude_site(backlog)
                case plan.ProbeSite(site):
                    self._probe(site)
                case _:
                    assert_never(action)
        return unread

    def _write(
        self, image: str, change: Callable[[Record | None], _Changes]
    ) -> _Changes:
        """Update a placement record atomically, and return the changes made.

        :param change: checks the current record again, which may be newer than
            the observation, and returns the changes or None
        """
        changes: _Changes = None

        def tracked(present: Record | None) -> _Changes:
            nonlocal changes
            changes = change(present)
            return changes

        try:
            self._records.update('placement', image, tracked)
        except errors.BackendUnavailable:
            raise
        except errors.GeoError as error:
            # The other images of the batch must still be placed.
            self.task.errors[_STEP.format(image)] = str(error)
            self._incidents.failed(_STEP.format(image), error)
            return None
        if changes:
            self._notifier.written()
        return changes

    def _assign_sites(self, action: plan.AssignSites) -> None:
        image, selected = action.image, action.replica_set
        if not self._write(
            image, lambda present: _store_replica_set(present, selected)
        ):
            return
        LOG.info(
            'Image %s is assigned to %s: %s',
            image,
            ', '.join(selected.sites) or 'no site',
            selected.reason,
        )
        self._release_space(image, selected.sites)
        for site in action.new_sites:
            self._reservations[site].by_image[image] = action.bytes_per_site

    def _release_space(self, image: str, kept: Collection[str]) -> None:
        """Release an image's reservations, except at the ``kept`` sites."""
        for site, reservations in self._reservations.items():
            if site not in kept:
                reservations.by_image.pop(image, None)

    def _remove_prefetches(self, image: str, expired_at: int | None) -> None:
        if expired_at is not None:
            expired_at = self._records.observed.read().confirm(expired_at)
        if self._prefetch_removals >= _MAX_PREFETCH_REMOVALS:
            return  # The next check queues the image again.
        removed = self._write(
            image, lambda present: _remove_requests(present, expired_at)
        )
        self._prefetch_removals += bool(removed)
        if removed and expired_at is not None:
            LOG.info(
                'Image %s: the prefetch request for %s has expired, so the '
                'replica can be evicted when space is needed',
                image,
                ', '.join(sorted(site for site, _ in PREFETCHES.of(removed))),
            )

    def _clear_orphan(self, image: str) -> None:
        # A deletion marker normally clears the placement record. An image that
        # never existed, such as one invented by a faulty peer, has no marker.
        if self._write(image, _clear_placement):
            LOG.info(
                'Cleared the placement record of image %s, which does not '
                'exist',
                image,
            )

    def _exclude_site(self, backlog: plan.SiteBacklog) -> None:
        LOG.warning(
            'Site %s has replicated none of its %d missing images in %s: '
            'choosing other sites where the placement policy allows it',
            backlog.site,
            len(backlog.images),
            units.span(backlog.unfinished_seconds),
        )
        self._exclusions.add_stalled_site(backlog.site, backlog.images)
        self._monitor.under_replicated.restart_stall_timer(backlog.site)
        self._enqueue(backlog.images)

    def _probe(self, site: str) -> None:
        peer = self._peers.get(site)
        if peer is not None and not peer.is_gossip_peer:
            peer.schedule_probe()


def _image_spec(image_info: ImageInfo) -> plan.ImageSpec:
    return plan.ImageSpec(
        image_info.home,
        image_info.size or 0,
        parse_rule(image_info.properties)
        if image_info.needs_replica_set
        else None,
        image_info.ready and bool(image_info.manifests or image_info.files),
    )


def _site_topology(site: Record) -> tuple[str, bool] | None:
    """Return a site's zone and whether it is draining, or None if retired."""
    if membership.retired(site):
        return None
    return decisions.zone_of(site), membership.leaving(site)


# -- record changes ----------------------------------------------------------
def _store_replica_set(placement: Record | None, new: ReplicaSet) -> _Changes:
    if not new.replaces(decisions.replica_set_of(placement)):
        return None
    return {replica_set.FIELD: replica_set.to_document(new)}


def _clear_replica_set(placement: Record | None) -> _Changes:
    if decisions.replica_set_of(placement) is None:
        return None
    return {replica_set.FIELD: None}


def _remove_requests(
    placement: Record | None, expired_at: int | None
) -> _Changes:
    return {
        PREFETCHES.field(site): REMOVED
        for site, request in decisions.prefetch_requests(placement).items()
        if expired_at is None or request.until <= expired_at
    } or None


def _clear_placement(placement: Record | None) -> _Changes:
    return {
        **(_remove_requests(placement, None) or {}),
        **(_clear_replica_set(placement) or {}),
    } or None
