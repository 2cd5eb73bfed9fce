# SPDX-License-Identifier: Apache-2.0
"""Decides which sites hold the images that ask for copies.

An image's home does, by ``core.placement.planner``, and another site while the
home does not answer. The decision is a record, which all sites follow. It is
made anew when sites come or go, when one has no room, or when others are much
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
from glance_geo.core.images.replica_reports import ReplicaReport
from glance_geo.core.placement import replica_set
from glance_geo.core.placement.planner import (
    Plan,
    Planner,
    PlannerImage,
    PlannerSite,
)
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.cluster import distances, membership
from glance_geo.replication.placement.coordinator import Coordinator
from glance_geo.replication.placement.exclusions import Refusals
from glance_geo.replication.placement.planner_input import Planned
from glance_geo.replication.replicas.watcher import Holder
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

# Images that come together are planned together.
_GATHER_SECONDS = 0.5
# What another site should have decided is looked at so often, and all images
# of this site: distances change.
_LOOK_SECONDS = 60.0
_ALL_SECONDS = 600.0
# A site that nobody has measured yet is taken to be so far.
_UNKNOWN_SECONDS = 0.1
# Nearer ones are all as good: an image comes as fast from each of them, and
# what they differ by is mostly how busy they were.
_NEAR_SECONDS = 0.02


def _asks(bits: ImageInfo) -> bool:
    """Say whether sites are to be chosen for an image."""
    return bits.needs_replica_set and not bits.deleted


class Decider(Holder):
    """Decides for one site. Safe for several threads.

    :ivar absent: the sites whose copies do not count: they are silent for long
    """

    def __init__(self, coordinator: Coordinator):
        self._coordinator = coordinator
        self._log = coordinator.log
        self._syncs = coordinator.syncs
        self._lock = threading.Lock()
        # Image -> home, of those that ask for copies, or did.
        self._homes: dict[str, str | None] = {}
        # Image -> whether all its copies have a place, of those decided.
        self._decided: dict[str, bool] = {}
        self._due: set[str] = set()
        self._all_due = 0.0
        self._facts: dict[str, Any] = {}
        self._refusals = Refusals()
        self.absent: Collection[str] = ()
        # Site -> the room that it told, and the bytes of each image that was
        # planned there since.
        self._planned: dict[str, tuple[int, dict[str, int]]] = {}
        self._planner: _Measured | None = None
        self.worker = Worker('placement', self._run, debounce=_GATHER_SECONDS)

    @property
    def workers(self) -> Sequence[Worker]:
        return [self.worker]

    def is_needed(self) -> bool:
        """Say whether any image asks for copies, of whatever site."""
        return bool(self._homes)

    # -- news -------------------------------------------------------------
    def image_changed(self, record: Record, bits: ImageInfo) -> None:
        if record.sealed:
            return
        with self._lock:
            if not _asks(bits) and bits.image not in self._decided:
                self._homes.pop(bits.image, None)
                self._refusals.forget(bits.image)
                return
            self._homes[bits.image] = bits.home
            self._due.add(bits.image)
        self.worker.wake()

    def record_changed(self, record: Record) -> None:
        if record.kind == 'placement':
            found = decisions.replica_set_of(record)
            with self._lock:
                self._decided.pop(record.id, None)
                if found is not None:
                    self._decided[record.id] = not found.shortfall
            return
        facts = (
            decisions.zone_of(record),
            membership.leaving(record),
            bool(membership.retired(record)),
        )
        if self._facts.get(record.id) != facts:
            self._facts[record.id] = facts
            self._look_at_all()

    def _look_at_all(self) -> None:
        self._all_due = 0.0
        self.worker.wake()

    def absence_changed(self, absent: Collection[str]) -> None:
        """Other sites than before are silent for long."""
        self.absent = absent
        self._look_at_all()

    def holding_changed(self, holding: ReplicaReport | None) -> None:
        """Choose another site if an image does not fit at one."""
        image = (holding or {}).get('image')
        if holding and image in self._homes and self._refusals.told(holding):
            self._look_again(holding['image'])

    def give_up(self, image: str, site: str) -> None:
        """Choose another site for an image that one does not bring."""
        self._refusals.give_up(image, site)
        self._look_again(image)

    def _look_again(self, image: str) -> None:
        with self._lock:
            self._due.add(image)
        self.worker.wake()

    # -- the work ---------------------------------------------------------
    def _run(self) -> float:
        if self._coordinator.may_act:
            self.once()
        return _LOOK_SECONDS

    def _take(self) -> dict[str, str | None]:
        """Return image -> home of those that are due."""
        with self._lock:
            # There may be room by now for what had none.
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

    def once(self) -> int:
        """Decide what is due, and this site's to decide; return how many
        decisions are new. May be repeated."""
        due = self._take()
        if not due:
            return 0
        sites = self._coordinator.sites()
        silent = self._coordinator.silent(sites)
        self._ask_homes(due, sites.keys(), silent)
        mine = [
            f'image/{image}'
            for image, home in due.items()
            if self._coordinator.sees_to(image, home, sites, silent)
        ]
        wanted = []
        for record in self._log.states(mine):
            if not isinstance(record, Record) or record.sealed:
                continue  # what it asks for is not known
            bits = read_image_info(record)
            if not _asks(bits):
                self._write(bits.image, None)
                self._plan_room(bits.image, ())
            elif bits.ready and (bits.manifests or bits.files):
                wanted.append(bits)
        return self._plan(wanted, sites) if wanted else 0

    def _ask_homes(
        self,
        due: Mapping[str, str | None],
        sites: Set[str],
        silent: Collection[str],
    ) -> None:
        """Find out whether those homes answer that have not decided, and for
        which this site is the next: among many it exchanges with few."""
        late = {
            home
            for image, home in due.items()
            if home
            and home in self._syncs
            and image not in self._decided
            and self._coordinator.sees_to(image, None, sites - {home}, silent)
        }
        for home in late:
            if not self._syncs[home].is_partner:
                self._syncs[home].ask_soon()

    def _plan(
        self, images: Iterable[ImageInfo], sites: Mapping[str, Record]
    ) -> int:
        """Plan some images; return how many decisions are new."""
        planner = self._measured(sites)
        # Most decisions stay. Who holds what is read of the others alone.
        found = {bits.image: Planned(bits, self._log) for bits in images}
        new = [
            found[image.id].with_holdings(self._log, sites.values())
            for image, plan in planner.plan_all(
                its.as_decided(
                    sites,
                    self._refusals.of_image(name),
                    self._stands_in(its, sites),
                )
                for name, its in found.items()
            )
            if _chosen(image, plan).replaces(found[image.id].before)
        ]
        return sum(
            self._follow(image, plan) for image, plan in planner.plan_all(new)
        )

    def _stands_in(self, its: Planned, sites: Collection[str]) -> bool:
        """Say whether another site would decide if it answered this one. It
        may answer others, and decide at the same time."""
        return not self._coordinator.sees_to(
            its.bits.image, its.bits.home, sites
        )

    def _follow(self, image: PlannerImage, plan: Plan) -> bool:
        """Write what was planned, if it is another decision."""
        if not self._write(image.id, _chosen(image, plan)):
            return False
        new = {*plan.sites} - image.complete_at - {*image.decided}
        self._plan_room(image.id, plan.sites, new, plan.bytes_per_site)
        return True

    def _plan_room(
        self,
        image: str,
        sites: Collection[str],
        new: Collection[str] = (),
        size: int = 0,
    ) -> None:
        """Note which room an image is to take.

        :param sites: all that should hold it; at others it takes none
        :param new: those of them that are to get it by this decision
        :param size: bytes that it takes at each
        """
        for site, (_, planned) in self._planned.items():
            if site in new:
                planned[image] = size
            elif site not in sites:
                planned.pop(image, None)

    def _write(self, image: str, found: ReplicaSet | None) -> bool:
        """Write a decision, if it is another one; None: none is needed."""
        is_new = False

        def change(present: Record | None) -> dict[str, Any] | None:
            nonlocal is_new
            before = decisions.replica_set_of(present)
            is_new = (
                before is not None if found is None else found.replaces(before)
            )
            if not is_new:
                return None
            return {
                replica_set.FIELD: None
                if found is None
                else replica_set.to_document(found)
            }

        try:
            self._log.update('placement', image, change)
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            INCIDENTS.failed(f'Decision on image {image}', error)
            return False
        if is_new:
            if found is not None:
                LOG.info(
                    'Image %s is to be at %s: %s',
                    image,
                    ', '.join(found.sites) or 'no site',
                    found.reason,
                )
            self._coordinator.written()
        return is_new

    # -- what is known ----------------------------------------------------
    def _measured(self, sites: Mapping[str, Record]) -> Planner:
        """Return the planner for the sites as they are.

        How far they are from each other is worked out once for all images of
        a minute: with hundreds of sites that takes as long as hundreds of
        plans.
        """
        found = [self._standing(record) for record in sites.values()]
        places = {(site.name, site.zone, site.draining) for site in found}
        last, now = self._planner, time.monotonic()
        if last and last.places == places and now < last.ends:
            return last.planner.with_free_space(found)
        planner = Planner(found, self._distance(sites))
        self._planner = _Measured(planner, places, now + _LOOK_SECONDS)
        return planner

    def _standing(self, record: Record) -> PlannerSite:
        """Return a site as the planner has it. A site that has not reported
        its free space is given no replicas."""
        free = (resolved_values(record).get('site') or {}).get('free') or 0
        told, planned = self._planned.get(record.id, (free, {}))
        if told != free:
            planned = {}  # it is among what the site has taken by now
        self._planned[record.id] = free, planned
        return PlannerSite(
            record.id,
            decisions.zone_of(record) or record.id,
            0
            if self._refusals.of_all(record.id)
            else max(0, free - sum(planned.values())),
            draining=membership.leaving(record) or record.id in self.absent,
        )

    def _distance(
        self, sites: Mapping[str, Record]
    ) -> Callable[[str, str], float]:
        """Return what tells the seconds of a round trip between two sites: by
        their positions, or as long as one tells none, by way of this site."""
        positions = {
            site: distances.position(record) for site, record in sites.items()
        }
        here = {
            site: sync.distance or _UNKNOWN_SECONDS
            for site, sync in self._syncs.items()
        }
        here[self._coordinator.site] = 0.0

        def distance(one: str, other: str) -> float:
            a, b = positions[one], positions[other]
            if a is not None and b is not None:
                found = coordinates.distance(a, b)
            else:
                found = here.get(one, _UNKNOWN_SECONDS) + here.get(
                    other, _UNKNOWN_SECONDS
                )
            return max(_NEAR_SECONDS, found)

        return distance


class _Measured(NamedTuple):
    """A planner that knows how far sites are from each other.

    :ivar places: the name of each, its zone, and whether it leaves
    :ivar ends: until when that counts, by the monotonic clock
    """

    planner: Planner
    places: set[tuple[str, str, bool]]
    ends: float


def _chosen(image: PlannerImage, plan: Plan) -> ReplicaSet:
    return ReplicaSet(
        plan.sites,
        plan.reason,
        image.rule.replicas,
        plan.shortfall,
        plan.replicas if plan.primary else 0,
    )
