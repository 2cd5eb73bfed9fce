# SPDX-License-Identifier: Apache-2.0
"""Decides the actions of the placement controller for a batch of images.

``plan_placement`` compares an observation of the records with the placement
policies. It selects sites with ``planner``, removes expired prefetch requests
and orphaned placement records, and excludes sites that do not replicate their
images.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Iterator, Mapping, Sequence

from glance_geo.core.placement.planner import Plan, Planner, PlannerImage
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.placement.replica_set import ReplicaSet, coordinator_site
from glance_geo.core.placement.rules import PlacementRule

# A site that reports progress gets this multiple of the stall timeout to
# complete one image.
_SLOW_SITE_FACTOR = 7


# -- observation -------------------------------------------------------------
@dataclasses.dataclass(frozen=True)
class Coordination:
    """Decides which images the local site makes the placement decisions for.

    :ivar unreachable: the members that the local site cannot reach, not even
        through a core site
    :ivar successor: the core site that takes the place of a retired home site
    """

    local_site: str
    members: frozenset[str]
    unreachable: frozenset[str] = frozenset()
    successor: str | None = None

    def _current(self, home: str | None) -> str | None:
        return home if home is None or home in self.members else self.successor

    def coordinates(self, image: str, home: str | None) -> bool:
        """Return True if the local site is an image's home site, or the
        substitute for its unreachable or retired home site.
        """
        return self.local_site == coordinator_site(
            image, self._current(home), self.members, self.unreachable
        )

    def is_regular_coordinator(self, image: str, home: str | None) -> bool:
        """Return True if the local site coordinates an image even while all
        sites are reachable.
        """
        return self.local_site == coordinator_site(
            image, self._current(home), self.members, ()
        )

    def is_next_coordinator(self, image: str, home: str) -> bool:
        """Return True if the local site would take over from the home site."""
        return self.local_site == coordinator_site(
            image, None, self.members - {home}, self.unreachable
        )


@dataclasses.dataclass(frozen=True)
class ClusterState:
    """The member sites, as the local site sees them.

    :ivar zones: the zone of each member site, or '' if it has none
    :ivar planner: knows the distances and free space, and treats draining and
        dead sites as ineligible
    :ivar has_coordinates: every eligible site has published its network
        coordinates, so no distance depends on this process's measurements
    :ivar uncontacted: the members that this process has not contacted yet
    """

    coordination: Coordination
    zones: Mapping[str, str]
    planner: Planner
    has_coordinates: bool
    uncontacted: frozenset[str] = frozenset()

    @functools.cached_property
    def unconfirmed(self) -> frozenset[str]:
        """The members that are not known to be reachable."""
        return self.coordination.unreachable | self.uncontacted


@dataclasses.dataclass(frozen=True)
class CompleteReplicas:
    """The complete replicas of an image, according to the replica reports.

    :ivar stored_bytes: disk space of the largest one, or 0 if there is none
    """

    sites: frozenset[str] = frozenset()
    stored_bytes: int = 0


@dataclasses.dataclass(frozen=True)
class ImageSpec:
    """The facts in an image record that determine its replica set.

    :ivar size: logical size in bytes
    :ivar rule: None if the image's policy calls for no replica set
    :ivar has_data: the upload has finished, so the image can be replicated
    """

    home: str | None
    size: int
    rule: PlacementRule | None
    has_data: bool


@dataclasses.dataclass(frozen=True)
class ImageState:
    """An image that the local site coordinates, and its placement record.

    :ivar spec: None if the image record is missing or unreadable, or if the
        image is in the trash
    :ivar is_orphan: the image record has been missing for so long that it is
        no longer expected
    :ivar prefetch_requests: the requests by site name
    :ivar excluded_sites: sites that must not be selected for this image
    :ivar cut_off_sites: sites to which no allowed path carries the image, so
        that they are selected only if no other site can replace them
    :ivar replicas: None if the replica reports were not read
    """

    id: str
    spec: ImageSpec | None
    is_deleted: bool = False
    is_orphan: bool = False
    replica_set: ReplicaSet | None = None
    prefetch_requests: Mapping[str, PrefetchRequest] = dataclasses.field(
        default_factory=dict
    )
    excluded_sites: frozenset[str] = frozenset()
    replicas: CompleteReplicas | None = None
    cut_off_sites: frozenset[str] = frozenset()


@dataclasses.dataclass(frozen=True)
class SiteBacklog:
    """The under-replicated images that one site could replicate, but has not.

    :ivar idle_seconds: time since the site last reported progress
    :ivar unfinished_seconds: time since the site last completed an image
    """

    site: str
    images: Sequence[str]
    idle_seconds: float
    unfinished_seconds: float


@dataclasses.dataclass(frozen=True)
class Observation:
    """The input of ``plan_placement``.

    :ivar stall_timeout: seconds without progress after which a site with a
        backlog is excluded; 0 means never
    """

    cluster: ClusterState
    images: Sequence[ImageState] = ()
    backlogs: Sequence[SiteBacklog] = ()
    stall_timeout: float = 0.0


# -- actions -----------------------------------------------------------------
@dataclasses.dataclass(frozen=True)
class AssignSites:
    """Store a new replica set.

    :ivar new_sites: the sites that must now download the image
    :ivar bytes_per_site: disk space that the image will use at each of them
    """

    image: str
    replica_set: ReplicaSet
    new_sites: frozenset[str]
    bytes_per_site: int


@dataclasses.dataclass(frozen=True)
class ReadReports:
    """Plan an image again with ``ImageState.replicas``.

    Most replica sets do not change, so the reports of all nodes are read only
    for the images whose replica set would change without them.
    """

    image: str


@dataclasses.dataclass(frozen=True)
class ClearReplicaSet:
    """Remove the replica set of an image that no longer needs one."""

    image: str


@dataclasses.dataclass(frozen=True)
class RemovePrefetches:
    """Remove prefetch requests from a placement record.

    :ivar expired_at: remove the requests that expire no later than this time,
        in microseconds since 1970; None to remove all
    """

    image: str
    expired_at: int | None


@dataclasses.dataclass(frozen=True)
class ClearOrphan:
    """Empty the placement record of an image that does not exist."""

    image: str


@dataclasses.dataclass(frozen=True)
class ExcludeSite:
    """Replace a stalled site in its backlog, and assign it no new images."""

    backlog: SiteBacklog


@dataclasses.dataclass(frozen=True)
class ProbeSite:
    """Contact a site, because a decision depends on its reachability."""

    site: str


Action = (
    AssignSites
    | ReadReports
    | ClearReplicaSet
    | RemovePrefetches
    | ClearOrphan
    | ExcludeSite
    | ProbeSite
)


def plan_placement(observation: Observation, now: int) -> list[Action]:
    """Return the actions that bring the records in line with the policies.

    The result is empty if nothing has to change. Replica sets are planned
    largest image first, and the space that one of them uses is not available
    to the following ones.

    :param now: current time in microseconds since 1970
    """
    return [
        *_exclude_stalled_sites(observation),
        *(
            action
            for image in observation.images
            for action in _remove_obsolete(observation.cluster, image, now)
        ),
        *_select_sites(observation.cluster, observation.images),
    ]


def _exclude_stalled_sites(observation: Observation) -> Iterator[Action]:
    timeout = observation.stall_timeout
    for backlog in observation.backlogs:
        if timeout and (
            backlog.idle_seconds >= timeout
            or backlog.unfinished_seconds >= _SLOW_SITE_FACTOR * timeout
        ):
            yield ExcludeSite(backlog)


def _remove_obsolete(
    cluster: ClusterState, image: ImageState, now: int
) -> Iterator[Action]:
    """Remove the parts of a placement record that no longer apply."""
    requests = image.prefetch_requests.values()
    if image.is_orphan:
        if image.replica_set or requests:
            yield ClearOrphan(image.id)
        return
    if image.replica_set and image.is_deleted:
        yield ClearReplicaSet(image.id)
    elif image.replica_set and image.spec and image.spec.rule is None:
        # Until the home has a complete replica again, only the assignment of
        # the shards shows that all chunks exist.
        complete = image.replicas.sites if image.replicas else frozenset()
        if (
            not image.replica_set.chunk_replicas
            or image.spec.home in complete
            or (complete and image.spec.home not in cluster.zones)
        ):
            yield ClearReplicaSet(image.id)
        elif image.replicas is None:
            yield ReadReports(image.id)
    if requests and image.is_deleted:
        yield RemovePrefetches(image.id, None)
    elif any(request.until <= now for request in requests):
        yield RemovePrefetches(image.id, now)


def _select_sites(
    cluster: ClusterState, images: Iterable[ImageState]
) -> Iterator[Action]:
    states = {image.id: image for image in images}
    changing: list[PlannerImage] = []
    assigned: list[PlannerImage] = []
    for image in _planner_images(cluster, states.values()):
        (assigned if states[image.id].replica_set else changing).append(image)
    probes = set[str]()
    for image, plan in cluster.planner.plan_all(assigned):
        current = states[image.id].replica_set
        if not _to_replica_set(image, plan).replaces(current):
            continue
        added = {*plan.sites}.difference(image.decided)
        if added & cluster.unconfirmed:
            probes |= added & cluster.uncontacted
            cautious = _avoid_unconfirmed_sites(cluster, image)
            other = _to_replica_set(cautious, cluster.planner.plan(cautious))
            if not other.replaces(current):
                continue  # The change can wait until the site responds.
            if other.shortfall <= plan.shortfall:
                changing.append(cautious)
                continue
        changing.append(image)
    yield from map(ProbeSite, sorted(probes))
    for image in changing:
        if states[image.id].replicas is None:
            yield ReadReports(image.id)
    # Plan again, so that only the changes that are made use up free space.
    for image, plan in cluster.planner.plan_all(
        image for image in changing if states[image.id].replicas is not None
    ):
        replica_set = _to_replica_set(image, plan)
        if replica_set.replaces(states[image.id].replica_set):
            yield AssignSites(
                image.id,
                replica_set,
                frozenset(plan.sites) - image.complete_at - {*image.decided},
                plan.bytes_per_site,
            )


def _planner_images(
    cluster: ClusterState, images: Iterable[ImageState]
) -> Iterator[PlannerImage]:
    """Yield the images that have data and need a replica set."""
    for image in images:
        spec = image.spec
        if image.is_deleted or not (spec and spec.rule and spec.has_data):
            continue
        replicas = image.replicas or CompleteReplicas()
        # The home site has or will have the image, and never evicts it.
        home = spec.home if spec.home in cluster.zones else None
        planned = PlannerImage(
            image.id,
            # Use the logical size until a complete replica exists.
            replicas.stored_bytes or spec.size,
            spec.home,
            spec.rule,
            complete_at=replicas.sites.union([home] if home else []),
            decided=image.replica_set.sites if image.replica_set else (),
            full_sites=image.excluded_sites,
            pinned_site=home,
            # Local measurements are lost in a restart, so they never justify
            # a move. Neither does a substitute's view: the regular
            # coordinator may still be planning the same image.
            keep_in_place=not cluster.has_coordinates
            or not cluster.coordination.is_regular_coordinator(
                image.id, spec.home
            ),
        )
        if avoided := image.cut_off_sites - planned.complete_at:
            cautious = dataclasses.replace(
                planned, full_sites=planned.full_sites | avoided
            )
            if not cluster.planner.plan(cautious).shortfall:
                planned = cautious
        yield planned


def _avoid_unconfirmed_sites(
    cluster: ClusterState, image: PlannerImage
) -> PlannerImage:
    """Return the image with a ban on new sites that may be disconnected."""
    avoided = cluster.unconfirmed.difference(image.decided)
    return dataclasses.replace(
        image, full_sites=image.full_sites | avoided, keep_in_place=True
    )


def _to_replica_set(image: PlannerImage, plan: Plan) -> ReplicaSet:
    return ReplicaSet(
        plan.sites,
        plan.reason,
        image.rule.replicas,
        plan.shortfall,
        plan.replicas if plan.primary else 0,
    )
