# SPDX-License-Identifier: Apache-2.0
"""Chooses the sites that store each image whose policy needs a replica set.

The image's home site runs ``core.placement.planner``. Another site takes over
while the home site is unreachable. The result is written to a placement
record, which all sites follow. An image is planned again when sites join or
leave, when a chosen site runs out of space, or when other sites are much
nearer.
"""

import logging
import threading
import time
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Mapping,
    Sequence,
    Set,
)
from typing import Any, NamedTuple

from glance_geo import logs
from glance_geo.core import coordinates, decisions, errors
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.placement import replica_set
from glance_geo.core.placement.planner import (
    Plan,
    Planner,
    PlannerImage,
    PlannerSite,
)
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records.record import Record
from glance_geo.core.replicas.model import Replica
from glance_geo.core.site_info import SiteInfo
from glance_geo.replication.cluster import distances, membership
from glance_geo.replication.placement.exclusions import ExclusionList
from glance_geo.replication.placement.planner_input import PlannerInput
from glance_geo.replication.replicas.coordinator import Coordinator
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

# Debounce period: images that change together are planned together.
_DEBOUNCE_SECONDS = 0.5
# Intervals for checking images without a complete replica set, and for
# replanning all images, because distances between sites change.
_CHECK_SECONDS = 60.0
_ALL_SECONDS = 600.0
# Round-trip time assumed for a site that has not been measured yet.
_UNKNOWN_SECONDS = 0.1
# Round-trip times below this are treated as equal. Such sites transfer equally
# fast, and the differences mostly reflect their load.
_NEAR_SECONDS = 0.02


def _needs_replica_set(image_info: ImageInfo) -> bool:
    """Return True if the image is not deleted and needs a replica set."""
    return image_info.needs_replica_set and not image_info.deleted


class PlacementController(ImageController):
    """Chooses the sites that must store each image (its replica set).

    Each site plans only the images that it coordinates: those whose home it
    is, and those for which it substitutes for an unreachable home site.
    Thread-safe.

    :ivar dead_sites: sites that have been unreachable for so long that their
        replicas no longer count
    """

    def __init__(self, coordinator: Coordinator):
        self._coordinator = coordinator
        self._records = coordinator.records
        self._peers = coordinator.peers
        self._lock = threading.Lock()
        # Image ID -> home site, for images that need or needed a replica set.
        self._homes: dict[str, str | None] = {}
        # Image ID -> whether its replica set has a site for every replica.
        self._decided: dict[str, bool] = {}
        self._due: set[str] = set()
        self._all_due = 0.0
        self._facts: dict[str, Any] = {}
        self._exclusions = ExclusionList()
        self.dead_sites: Collection[str] = ()
        # Site -> its reported free space, and the bytes of each image that was
        # assigned to the site since that report.
        self._planned: dict[str, tuple[int, dict[str, int]]] = {}
        self._planner: _CachedPlanner | None = None
        self.worker = Worker(
            'placement', self._run, debounce=_DEBOUNCE_SECONDS
        )

    @property
    def workers(self) -> Sequence[Worker]:
        return [self.worker]

    def is_needed(self) -> bool:
        """Whether any image's policy needs its sites chosen automatically."""
        return bool(self._homes)

    # -- change notifications ---------------------------------------------
    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        if record.sealed:
            return
        with self._lock:
            if (
                not _needs_replica_set(image_info)
                and image_info.image not in self._decided
            ):
                self._homes.pop(image_info.image, None)
                self._exclusions.clear_image(image_info.image)
                return
            self._homes[image_info.image] = image_info.home
            self._due.add(image_info.image)
        self.worker.wake()

    def record_changed(self, record: Record) -> None:
        if record.kind == 'placement':
            stored_set = decisions.replica_set_of(record)
            with self._lock:
                self._decided.pop(record.id, None)
                if stored_set is not None:
                    self._decided[record.id] = not stored_set.shortfall
            return
        facts = (
            decisions.zone_of(record),
            membership.leaving(record),
            bool(membership.retired(record)),
        )
        if self._facts.get(record.id) != facts:
            self._facts[record.id] = facts
            self._replan_all()

    def _replan_all(self) -> None:
        self._all_due = 0.0
        self.worker.wake()

    def set_dead_sites(self, dead_sites: Collection[str]) -> None:
        """Set the long-unreachable sites, and replan where images are stored.

        All images are scheduled for replanning in the background.

        :param dead_sites: all sites that have been unreachable for so long
            that their replicas no longer count
        """
        self.dead_sites = dead_sites
        self._replan_all()

    def report_changed(self, report: Replica | None) -> None:
        """Choose an image's sites again if a node has no space for it.

        :param report: a node's new or changed report on its replica of the
            image; None (a removed report) is ignored
        """
        if report is None:
            return
        image = report.image
        if image in self._homes and self._exclusions.record_report(report):
            self._replan(report.image)

    def exclude_site(self, image: str, site: str) -> None:
        """Exclude a site that failed to replicate an image, and replan the
        image.
        """
        self._exclusions.exclude_site(image, site)
        self._replan(image)

    def _replan(self, image: str) -> None:
        with self._lock:
            self._due.add(image)
        self.worker.wake()

    # -- worker -----------------------------------------------------------
    def _run(self) -> float:
        if self._coordinator.can_act:
            self.run_once()
        return _CHECK_SECONDS

    def _take_due(self) -> dict[str, str | None]:
        """Dequeue the images that need planning; return image ID -> home
        site.
        """
        with self._lock:
            # Space may have become available for incomplete replica sets.
            due = self._due | {
                image for image in self._homes if not self._decided.get(image)
            }
            self._due = set()
            if time.monotonic() >= self._all_due:
                self._all_due = time.monotonic() + _ALL_SECONDS
                due = set(self._homes)
            return {
                image: self._homes[image]
                for image in due
                if image in self._homes
            }

    def run_once(self) -> int:
        """Choose and record the storing sites of images queued for planning.

        Handles only the images for which this site is responsible, as their
        home site or its substitute. Idempotent.

        :returns: the number of images whose list of sites was created or
            changed
        """
        due = self._take_due()
        if not due:
            return 0
        sites = self._coordinator.sites()
        unreachable = self._coordinator.unreachable_sites(sites)
        self._probe_homes(due, sites.keys(), unreachable)
        coordinated_keys = [
            f'image/{image}'
            for image, home in due.items()
            if self._coordinator.coordinates(image, home, sites, unreachable)
        ]
        to_plan = []
        for record in self._records.states(coordinated_keys):
            if not isinstance(record, Record) or record.sealed:
                continue  # its placement policy cannot be read
            image_info = read_image_info(record)
            if not _needs_replica_set(image_info):
                self._write(image_info.image, None)
                self._reserve_space(image_info.image, ())
            elif image_info.ready and (
                image_info.manifests or image_info.files
            ):
                to_plan.append(image_info)
        return self._plan(to_plan, sites) if to_plan else 0

    def _probe_homes(
        self,
        due: Mapping[str, str | None],
        sites: Set[str],
        unreachable: Collection[str],
    ) -> None:
        """Probe the home sites of unplanned images for which this site is the
        fallback.

        In a large cluster a site gossips with few peers, so it would not
        otherwise notice that a home site is down.
        """
        late = {
            home
            for image, home in due.items()
            if home
            and home in self._peers
            and image not in self._decided
            and self._coordinator.coordinates(
                image, None, sites - {home}, unreachable
            )
        }
        for home in late:
            if not self._peers[home].is_gossip_peer:
                self._peers[home].schedule_probe()

    def _plan(
        self, images: Iterable[ImageInfo], sites: Mapping[str, Record]
    ) -> int:
        """Plan the images and return the number of changed replica sets."""
        planner = self._get_planner(sites)
        # Most replica sets do not change. Read replica reports only for the
        # images whose set would change.
        inputs = {
            image_info.image: PlannerInput(image_info, self._records)
            for image_info in images
        }
        new = [
            inputs[image.id].with_reports(self._records, sites.values())
            for image, plan in planner.plan_all(
                planner_input.from_replica_set(
                    sites,
                    self._exclusions.excluded_sites(name),
                    self._is_fallback(planner_input, sites),
                )
                for name, planner_input in inputs.items()
            )
            if _to_replica_set(image, plan).replaces(inputs[image.id].before)
        ]
        return sum(
            self._apply_plan(image, plan)
            for image, plan in planner.plan_all(new)
        )

    def _is_fallback(
        self, planner_input: PlannerInput, sites: Collection[str]
    ) -> bool:
        """Return True if this site coordinates the image only as a fallback.

        The regular coordinator may still be reachable from other sites, and
        may plan the same image concurrently.
        """
        return not self._coordinator.coordinates(
            planner_input.image_info.image,
            planner_input.image_info.home,
            sites,
        )

    def _apply_plan(self, image: PlannerImage, plan: Plan) -> bool:
        """Store the plan as the image's replica set; return True if it
        changed.
        """
        if not self._write(image.id, _to_replica_set(image, plan)):
            return False
        new = {*plan.sites} - image.complete_at - {*image.decided}
        self._reserve_space(image.id, plan.sites, new, plan.bytes_per_site)
        return True

    def _reserve_space(
        self,
        image: str,
        sites: Collection[str],
        new: Collection[str] = (),
        size: int = 0,
    ) -> None:
        """Record the space that an image will use at its assigned sites.

        :param sites: the whole replica set; reservations at other sites are
            released
        :param new: the sites that this plan adds to the replica set
        :param size: bytes to reserve at each new site
        """
        for site, (_, planned) in self._planned.items():
            if site in new:
                planned[image] = size
            elif site not in sites:
                planned.pop(image, None)

    def _write(self, image: str, new_set: ReplicaSet | None) -> bool:
        """Store an image's replica set and return True if it changed.

        :param new_set: None clears the stored replica set
        """
        is_new = False

        def change(present: Record | None) -> dict[str, Any] | None:
            nonlocal is_new
            before = decisions.replica_set_of(present)
            is_new = (
                before is not None
                if new_set is None
                else new_set.replaces(before)
            )
            if not is_new:
                return None
            return {
                replica_set.FIELD: None
                if new_set is None
                else replica_set.to_document(new_set)
            }

        try:
            self._records.update('placement', image, change)
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            INCIDENTS.failed(f'Placement of image {image}', error)
            return False
        if is_new:
            if new_set is not None:
                LOG.info(
                    'Image %s is assigned to %s: %s',
                    image,
                    ', '.join(new_set.sites) or 'no site',
                    new_set.reason,
                )
            self._coordinator.on_write()
        return is_new

    # -- planner input ----------------------------------------------------
    def _get_planner(self, sites: Mapping[str, Record]) -> Planner:
        """Return a planner for the current sites and their free space.

        Distances between sites are cached for one minute. With hundreds of
        sites, computing them costs as much as hundreds of plans.
        """
        planner_sites = [
            self._planner_site(record) for record in sites.values()
        ]
        topology = {
            (site.name, site.zone, site.draining) for site in planner_sites
        }
        last, now = self._planner, time.monotonic()
        if last and last.topology == topology and now < last.expires_at:
            return last.planner.with_free_space(planner_sites)
        planner = Planner(planner_sites, self._distance(sites))
        self._planner = _CachedPlanner(planner, topology, now + _CHECK_SECONDS)
        return planner

    def _planner_site(self, record: Record) -> PlannerSite:
        """Convert a site record to planner input.

        A site that has not reported its free space is given no replicas.
        """
        free = SiteInfo.from_record(record).free_bytes or 0
        last_free, planned = self._planned.get(record.id, (free, {}))
        if last_free != free:
            planned = {}  # the new report includes the reserved space
        self._planned[record.id] = free, planned
        return PlannerSite(
            record.id,
            decisions.zone_of(record) or record.id,
            0
            if self._exclusions.is_site_excluded(record.id)
            else max(0, free - sum(planned.values())),
            draining=membership.leaving(record)
            or record.id in self.dead_sites,
        )

    def _distance(
        self, sites: Mapping[str, Record]
    ) -> Callable[[str, str], float]:
        """Return a function that estimates the round-trip time between two
        sites.

        The estimate is in seconds and uses network coordinates. If either site
        has not published coordinates, it is the sum of both round-trip times
        from this site.
        """
        positions = {
            site: distances.position(record) for site, record in sites.items()
        }
        local_rtts = {
            site: peer.distance or _UNKNOWN_SECONDS
            for site, peer in self._peers.items()
        }
        local_rtts[self._coordinator.site] = 0.0

        def distance(first: str, second: str) -> float:
            a, b = positions[first], positions[second]
            if a is not None and b is not None:
                rtt = coordinates.distance(a, b)
            else:
                rtt = local_rtts.get(first, _UNKNOWN_SECONDS) + local_rtts.get(
                    second, _UNKNOWN_SECONDS
                )
            return max(_NEAR_SECONDS, rtt)

        return distance


class _CachedPlanner(NamedTuple):
    """A cached planner with its precomputed distances between sites.

    :ivar topology: (name, zone, is leaving) of each site
    :ivar expires_at: monotonic time at which the cache entry expires
    """

    planner: Planner
    topology: set[tuple[str, str, bool]]
    expires_at: float


def _to_replica_set(image: PlannerImage, plan: Plan) -> ReplicaSet:
    return ReplicaSet(
        plan.sites,
        plan.reason,
        image.rule.replicas,
        plan.shortfall,
        plan.replicas if plan.primary else 0,
    )
