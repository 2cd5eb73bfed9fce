# SPDX-License-Identifier: Apache-2.0
"""Checks the free space for downloads, and frees space by evicting replicas.

``core.replicas.eviction`` chooses the data to evict.

A replica is evicted only under leases (see ``leases``) from as many other
sites as the image requires. A disconnected node therefore evicts nothing.
The only exception is an early purge, which frees the data of an image that
this site or a core site has put into the trash. It is the last resort of an
upload, and never makes room for data that is also stored elsewhere.

Of an image that is split across sites (``core.placement.shards``), a site
keeps its shard, and caches other chunks while it has space. It trims the
replica to its shard after all other sites have granted leases on theirs.
"""

import contextlib
import dataclasses
import itertools
import logging
import math
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from typing import Protocol

import cachetools

from glance_geo import logs
from glance_geo.core import decisions, errors, units
from glance_geo.core.images.image_info import (
    ImageInfo,
    listed_locations,
    read_image_info,
    read_stored_image,
    users_of,
)
from glance_geo.core.images.manifest import Coverage
from glance_geo.core.interfaces.chunks import ChunkView, LocalChunks
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement.capacity import Capacity, stored_size
from glance_geo.core.placement.shards import Shard
from glance_geo.core.records import trash
from glance_geo.core.replicas.eviction import (
    EvictionCandidate,
    EvictionKind,
    check_replica_count,
    classify_replica,
    plan_eviction,
    rank_candidates,
)
from glance_geo.core.replicas.lookup import read_available_reports, reports_at
from glance_geo.core.replicas.model import Replica
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas.leases import (
    Grantor,
    LeaseClient,
    LeaseManager,
    LeaseNeed,
    LeasePending,
    ReplicaKey,
)
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.runtime.runtime import Runtime

LOG = logging.getLogger(__name__)

# Interval between estimates of reclaimable space. The evictable bytes change
# only with garbage collection, and counting dead bytes scans all packs.
_CHECK_SECONDS = 20.0
# How long unfreeable bytes are remembered. Other images that share the chunks
# may be removed later.
_UNFREEABLE_SECONDS = 3600.0
_UNFREEABLE_ENTRIES = 10_000
_TRASH = EvictionKind.TRASHED, EvictionKind.LAST_IN_TRASH


@dataclasses.dataclass
class EvictionStats:
    """Eviction totals since the agent started.

    :ivar replicas: number of replicas evicted
    :ivar bytes: stored bytes of those replicas
    :ivar blocked: why the latest eviction failed; None if it succeeded
    """

    replicas: int = 0
    bytes: int = 0
    blocked: str | None = None


class GrantorFinder(Protocol):
    """Knows the other nodes that may have an image's data."""

    def lease_grantors(self, image: str, manifest: bytes) -> Sequence[Grantor]:
        """Return the nodes to ask for a lease, best first."""


class EvictionReporter(Protocol):
    """Publishes the state of this node's replicas."""

    def report_evicted(self, image: str) -> None:
        """Tell other sites that the replica under an image ID is gone."""


def _task_name(image: str) -> str:
    return f'Eviction of image {image}'


def _surplus(view: ChunkView, shard: Shard) -> int:
    """Return the stored bytes of the local chunks outside a shard."""
    return view.chunk_counts()[2] - view.chunk_counts(shard.has)[2]


class Evictor:
    """Evicts a node's replicas, and trims sharded ones to this site's shard.

    :param in_trash: the IDs under which images in the trash are stored
    :param node: the name of this node
    :param is_urgent: returns True while a writer is waiting for space
    :ivar retained: image ID -> why the last run could not evict its replica
    :ivar sharded: image ID -> manifests, for the images of which this site
        must keep only a shard
    """

    def __init__(
        self,
        runtime: Runtime,
        site: str,
        records: RecordReader,
        store: LocalChunks,
        leases: LeaseManager,
        grantors: GrantorFinder,
        reporter: EvictionReporter,
        in_trash: Collection[str] = (),
        node: str = '',
        is_urgent: Callable[[], bool] = lambda: False,
    ):
        self._clock = runtime.clock
        self._site = site
        self._records = records
        self._store = store
        self._leases = leases
        self._client = LeaseClient(runtime, site)
        self._grantors = grantors
        self._reporter = reporter
        self._in_trash = in_trash
        self._node = node
        self._is_urgent = is_urgent
        self._incidents = logs.Incidents(LOG, self._clock.monotonic)
        self._one_at_a_time = runtime.limit(1)
        # The stored bytes outside a replica's shard that a trim did not free.
        self._unfreeable = cachetools.TTLCache[ReplicaKey, int](
            _UNFREEABLE_ENTRIES, _UNFREEABLE_SECONDS, self._clock.monotonic
        )
        self.stats = EvictionStats()
        self.retained: dict[str, str] = {}
        self.sharded: dict[str, Collection[bytes]] = {}

    def track_shard(self, image_info: ImageInfo) -> None:
        """Record whether this site must keep only part of an image's chunks.

        Chunks outside the shard are evicted first under disk pressure.
        """
        if (
            (image_info.ready or image_info.trashed)
            and image_info.may_have_shards
            and decisions.decide(self._records, image_info, self._site).shard
        ):
            self.sharded[image_info.image] = image_info.manifests
        else:
            self.sharded.pop(image_info.image, None)

    def evictable(self, images: Iterable[str]) -> list[EvictionCandidate]:
        """Return the replicas that placement does not require, in the order of
        eviction.

        :param images: image IDs to consider
        """
        return rank_candidates(self._candidates(images), self._clock.time())

    def _candidates(
        self, images: Iterable[str], unfit: Collection[str] = ()
    ) -> Iterator[EvictionCandidate]:
        """Yield the replicas that may be evicted as a whole."""
        for name in images:
            # Keep the data of an image whose record is unreadable.
            with contextlib.suppress(*errors.UNREADABLE_RECORD):
                for replica in self._store.cached_replicas(name):
                    if kind := self._classify(name, replica.manifest, unfit):
                        yield EvictionCandidate(
                            kind, name, replica.manifest, replica.used
                        )
                if name in self._in_trash:
                    yield from self._trash_candidates(name)

    def _classify(
        self, name: str, manifest: bytes, unfit: Collection[str]
    ) -> EvictionKind | None:
        """Return the kind of a live image's replica; None if it must stay."""
        # Data without a known image stays, because its record may arrive.
        users = users_of(self._records, name, manifest)
        if (
            not users
            or users[0].trashed
            or any(
                decisions.must_keep(self._records, other, self._site)
                for other in users[1:]
            )
        ):
            return None
        decision = decisions.decide(self._records, users[0], self._site)
        return classify_replica(
            users[0], self._site, decision.required, name in unfit
        )

    def _trash_candidates(self, name: str) -> Iterator[EvictionCandidate]:
        """Yield the replicas that only images in the trash use."""
        deleted_at = {
            manifest: receipt.at_us / 1e6
            for record in self._records.images_of(name)
            if (receipt := trash.receipt_of(record))
            for manifest in read_stored_image(self._records, record).manifests
            if self._store.find_image_id([name], manifest)
        }
        for manifest, at in deleted_at.items():
            users = users_of(self._records, name, manifest)
            if users and all(user.trashed for user in users):
                kind = (
                    EvictionKind.TRASHED
                    if self._is_stored_elsewhere(users)
                    else EvictionKind.LAST_IN_TRASH
                )
                yield EvictionCandidate(kind, name, manifest, at)

    def _is_stored_elsewhere(self, users: Sequence[ImageInfo]) -> bool:
        """Return True if another node reports data that could replace this
        node's replica of images in the trash.
        """
        deleters = decisions.deleting_edge_sites(self._records, *users)
        # The shards of other sites do not replace this site's shard.
        return any(
            report.is_complete or users[0].image not in self.sharded
            for report in self._healthy_reports(users[0])
            if report.node != self._node and report.site not in deleters
        )

    def _may_purge(self, users: Sequence[ImageInfo]) -> bool:
        """Return True if this site or a core site has deleted all images."""
        edge_sites = decisions.deleting_edge_sites(self._records, *users)
        is_trash = {user.trashed for user in users} == {True}
        return is_trash and edge_sites <= {self._site}

    def free_space(
        self,
        images: Iterable[str],
        unfit: Collection[str] = (),
        pending: int = 0,
    ) -> bool:
        """Evict data until the disk pressure ends or no more can be evicted.

        :param images: IDs of the images whose replicas may be evicted
        :param unfit: IDs of images that cannot be completed for lack of space
        :param pending: bytes to free for a download that is waiting for space
        :returns: True if data was evicted, or a lease is still pending
        """
        # Serialized, because concurrent runs would each free the full amount.
        with self._one_at_a_time.slot(self._clock):
            capacity = self._store.capacity().with_pending(pending)
            trims = [
                EvictionCandidate(EvictionKind.OUTSIDE_SHARD, image, manifest)
                for image, manifests in sorted(self.sharded.copy().items())
                for manifest in manifests
            ]
            candidates = self._candidates(
                dict.fromkeys([*unfit, *images]), set(unfit)
            )
            return self._shrink(
                capacity,
                capacity.target_size,
                itertools.chain(trims, candidates),
            )

    def purge_trash(self) -> bool:
        """Purge images from the trash early, until an upload can continue.

        The replicas that another node also reports are first, and then the
        oldest deletions.

        :returns: True if data was freed, or a lease is still pending
        """
        with self._one_at_a_time.slot(self._clock):
            capacity = self._store.capacity()
            return self._shrink(
                capacity,
                capacity.purge_target,
                self._candidates([*self._in_trash]),
                may_purge=True,
            )

    def _shrink(
        self,
        capacity: Capacity,
        target: int,
        candidates: Iterable[EvictionCandidate],
        may_purge: bool = False,
    ) -> bool:
        """Evict candidates until the store has at most ``target`` bytes."""
        # Use live bytes, not pack sizes: compaction reclaims the dead bytes.
        if (
            capacity.used <= target
            or (excess := self._store.live_bytes() - target) <= 0
        ):
            self.retained, self.stats.blocked = {}, None
            return False
        retained: dict[str, str] = {}
        is_pending, freed = False, 0
        plan = plan_eviction(
            candidates,
            capacity,
            self._store.manifests_being_read(),
            self._clock.time(),
        )
        for candidate in plan.evictions:
            image = candidate.image
            try:
                if candidate.kind is EvictionKind.OUTSIDE_SHARD:
                    freed += self.trim_to_shard(image, candidate.manifest)
                else:
                    freed += self.evict(candidate, may_purge)
            except errors.GeoError as error:
                is_pending |= isinstance(error, LeasePending)
                retained[image] = str(error)
                self.stats.blocked = f'image {image}: {error}'
                self._incidents.failed(_task_name(image), error)
            if freed >= excess:
                break
        else:
            for candidate in plan.deferred:
                retained[candidate.image] = 'the image is being read'
        self.retained = retained
        if not retained:
            self.stats.blocked = None
        return is_pending or freed > 0

    def evict_image(self, image: str) -> int:
        """Evict the local replica of an image at an operator's request.
        Idempotent.

        :returns: stored bytes of the replica; 0 if there was none
        :raises ReplicaRequired: this is the home site, placement requires the
            replica, or too few other sites granted a lease
        """
        prefix = f'cannot evict image {image} from site {self._site}'
        with self._one_at_a_time.slot(self._clock):
            record = self._records.get('image', image)
            if record is None:
                return 0
            image_info = read_image_info(record)
            decision = decisions.decide(self._records, image_info, self._site)
            if image_info.home == self._site:
                raise errors.ReplicaRequired(
                    f'{prefix}: the home site always keeps a replica'
                )
            if decision.required:
                raise errors.ReplicaRequired(
                    f'{prefix}: the placement policy requires it at this site '
                    f'({decision.reason}). Change its placement first, or run '
                    '"glance-geo prefetch cancel" if it was prefetched'
                )
            try:
                return sum(
                    self.evict(replica)
                    for replica in self.evictable(image_info.names)
                    if replica.manifest in image_info.manifests
                )
            except errors.ImageDataUnavailable as error:
                raise errors.ReplicaRequired(
                    f'{prefix}: {error}. Try again when the other sites are '
                    'reachable and have complete replicas'
                ) from error

    def evict(
        self, replica: EvictionCandidate, may_purge: bool = False
    ) -> int:
        """Delete a local replica after enough other sites commit to keep
        theirs.

        :param may_purge: no lease is needed for an image that this site or a
            core site has put into the trash
        :returns: stored bytes of the replica
        :raises ImageDataUnavailable: too few sites granted a lease; the
            replica is kept
        """
        name, manifest = key = replica.image, replica.manifest
        if self._store.find_image_id([name], manifest) is None:
            return 0  # It was released meanwhile.
        with self._leases.evicting(key):
            present, total, size = self._store.view(
                [name], manifest
            ).chunk_counts()
            users = users_of(self._records, name, manifest)
            is_trash = all(user.trashed for user in users)
            if replica.kind in _TRASH and not is_trash:
                return 0  # The image was restored meanwhile.
            if may_purge and self._may_purge(users):
                level = logging.WARNING
                result = 'it was purged early from the trash'
            else:
                # A partial or damaged replica does not count for the policy.
                need = self._lease_need(key, users, present == total > 0)
                grantors = ', '.join(self._acquire(need, users))
                level, result = (
                    logging.INFO,
                    f'site {grantors} keeps a replica',
                )
            uploads = [
                nonce for _, nonce in listed_locations(users) if is_trash
            ]
            self._store.drop_replica(name, manifest, uploads)
        self._incidents.ended(_task_name(name))
        LOG.log(
            level,
            'Image %s: evicted the local replica of %d bytes; %s',
            name,
            size,
            result,
        )
        self.stats.replicas += 1
        self.stats.bytes += size
        self.stats.blocked = None
        self._reporter.report_evicted(name)
        return size

    def _acquire(
        self, need: LeaseNeed, users: Sequence[ImageInfo]
    ) -> list[str]:
        """Obtain leases such that no chunk depends on one edge site, unless
        that site is the image's origin (P10). Return the granting sites.

        :param users: the images that use the data
        :raises ImageDataUnavailable: too few sites granted a lease
        """
        deleters = decisions.deleting_edge_sites(self._records, *users)
        nodes = [
            node
            for node in self._grantors.lease_grantors(
                need.image, need.manifest
            )
            if node.site not in deleters
        ]
        if users and users[0].trashed:
            # The trash has many last replicas, so do not ask every site.
            holders = {r.site for r in self._healthy_reports(users[0])}
            nodes = [node for node in nodes if node.site in holders]
        origins = {user.origin for user in users}
        untrusted = frozenset(
            site
            for site in {node.site for node in nodes} - {self._site}
            if origins != {site}
            and not decisions.is_core_site(self._records, site)
        )
        if need.shard_set is None:
            need = dataclasses.replace(need, untrusted=untrusted)
        elif need.shard_set.chunk_replicas < 2 and (
            sole_holders := untrusted.intersection(need.shard_set.sites)
        ):
            raise errors.ImageDataUnavailable(
                f'the edge site {min(sole_holders)} would have the only '
                f'replica of some chunks of image {need.image}: spread the '
                'image over at least three sites with geo_replicas=2'
            )
        # The filter is lazy, because a writer may begin to wait at any time.
        return self._client.acquire(
            need,
            (
                n
                for n in nodes
                if not (self._is_urgent() and n.is_unresponsive)
            ),
        )

    def _healthy_reports(self, image_info: ImageInfo) -> list[Replica]:
        """Return the reports of complete replicas and complete shards."""
        nodes = membership.nodes_at(self._records.list('site'))
        reports = reports_at(self._records, image_info, nodes)
        return [report for report in reports if report.is_healthy]

    def _lease_need(
        self, key: ReplicaKey, users: Sequence[ImageInfo], is_complete: bool
    ) -> LeaseNeed:
        """Return the leases that the eviction of a whole replica needs.

        :raises ImageDataUnavailable: no leases can make the eviction safe
        """
        if not users:
            return LeaseNeed(*key)
        image_info = users[0]
        placement = decisions.Placement(self._records, image_info)
        if (shard_set := placement.spread) is not None:
            if self._site not in shard_set.sites:
                if placement.denial(self._site) is None:
                    check_replica_count(image_info, shard_set)
                return LeaseNeed.for_shards(
                    image_info.image, key[1], shard_set, self._site
                )
            if not image_info.trashed:
                # Leases on the other sites' shards do not cover this shard.
                raise errors.ImageDataUnavailable(
                    f'image {image_info.image} is split across sites, and '
                    'evicting it here would lose required data: site '
                    f'{self._site} must keep its shard (its assigned part of '
                    'the image)'
                )
        if not is_complete:
            return LeaseNeed(*key)
        members = membership.members(self._records, ())
        return LeaseNeed(
            *key, placement.required_other_replicas(self._site, members)
        )

    # -- shards -----------------------------------------------------------
    def trim_to_shard(self, image: str, manifest: bytes) -> int:
        """Evict the chunks of an image that are not assigned to this site.

        Applies only to an image that is split into shards.

        :returns: stored bytes that the next garbage collection frees
        :raises ImageDataUnavailable: another site did not commit to keep its
            shard, or chunks would have too few replicas
        """
        record = self._records.get('image', image)
        if record is None:
            return 0
        image_info = read_stored_image(self._records, record)
        shard_set = decisions.read_shard_set(self._records, image_info)
        stored_id = self._store.find_image_id(image_info.names, manifest)
        if (
            shard_set is None
            or self._site not in shard_set.sites
            or manifest not in image_info.manifests
            or stored_id is None
            or len(users_of(self._records, stored_id, manifest)) > 1
        ):
            return 0
        key = stored_id, manifest
        shard = Shard(self._site, shard_set.sites, shard_set.chunk_replicas)
        view = self._store.view(image_info.names, manifest)
        surplus = _surplus(view, shard) - self._unfreeable.get(key, 0)
        if surplus <= 0:
            return 0
        check_replica_count(image_info, shard_set)
        with self._leases.evicting(key):
            self._acquire(
                LeaseNeed.for_shards(image, manifest, shard_set, self._site),
                [image_info],
            )
            self._leases.schedule_trim(key, shard)
            self._store.mark_partial(stored_id, manifest)
        return surplus

    def scheduled_trims(self) -> dict[ReplicaKey, Shard]:
        """Return the only shard that garbage collection must keep of each
        trimmed replica.
        """
        return self._leases.scheduled_trims()

    def finish_trims(self, trims: Mapping[ReplicaKey, Shard]) -> None:
        """Record that garbage collection has reduced replicas to their shards.

        Chunks that other local images share remain, and are not counted as
        evictable for the next hour.

        :param trims: the result of ``scheduled_trims`` before the collection
        """
        if not trims:
            return
        with self._one_at_a_time.slot(self._clock):
            for (stored_id, manifest), shard in trims.items():
                self._unfreeable[stored_id, manifest] = _surplus(
                    self._store.view([stored_id], manifest), shard
                )
        self._leases.finish_trims(trims)


class CapacityChecker:
    """Checks that images fit into the chunk store before their download.

    A download that cannot fit is not started. It would fill the store, evict
    other replicas and leave no space for uploads.

    :ivar space_needed: image ID -> bytes needed, for images that do not fit
    """

    def __init__(
        self, clock: Clock, records: RecordReader, store: LocalChunks
    ):
        self._clock = clock
        self._records = records
        self._store = store
        self.space_needed: dict[str, int] = {}
        self._due = -math.inf
        self._reclaimable = 0

    def capacity(self) -> Capacity:
        """Return the store's capacity, including the space to free for the
        smallest rejected image that would fit after eviction.

        The pending space is computed on each call. A remembered value would
        count a download twice once it has started, and evict too much.
        """
        capacity = self._store.capacity()
        return capacity.with_pending(
            min(
                (
                    need
                    for need in list(self.space_needed.values())
                    if capacity.free_for_replicas < need <= self._reclaimable
                ),
                default=0,
            )
        )

    def check(
        self, image_info: ImageInfo, manifest: bytes, fraction: float = 1.0
    ) -> None:
        """Raise an error unless the store has space for an image's missing
        chunks.

        Until the manifest is stored locally, the missing size is unknown,
        because other images may share chunks. In that case an image is
        rejected only if it could never fit.

        :param fraction: share of the image to download, from 0 to 1
        :raises InsufficientSpace: the message gives the needed and free space
        """
        capacity = self._store.capacity()
        if not capacity.limit:
            return  # the store accepts no data and raises its own error
        need, coverage, stored = self._needed(image_info, manifest)
        need = int(fraction * need)
        if not coverage.size:
            # Never trust a reported size above the image's own size.
            full_size = int(
                fraction
                * min(image_info.size or 0, stored or image_info.size or 0)
            )
            if (
                capacity.free_for_replicas <= 0
                or full_size > capacity.limit - capacity.reserve
            ):
                need = max(1, full_size)
        if need <= capacity.free_for_replicas:
            self.space_needed.pop(image_info.image, None)
            return
        self.space_needed[image_info.image] = need
        raise errors.InsufficientSpace(_describe_shortage(need, capacity))

    def _needed(
        self, image_info: ImageInfo, manifest: bytes
    ) -> tuple[int, Coverage, int | None]:
        """Estimate the space that an image's missing chunks need.

        :returns: (bytes needed, local coverage, stored size at another node or
            None)
        """
        coverage = self._store.view(image_info.names, manifest).coverage()
        stored = self._stored_elsewhere(image_info, manifest)
        return (
            stored_size(coverage.missing, coverage.data, stored),
            coverage,
            stored,
        )

    def check_free(
        self, image_info: ImageInfo | None = None, manifest: bytes = b''
    ) -> None:
        """Raise an error if a download would force other replicas to be
        evicted.

        :param image_info: the image whose missing chunks must fit; None checks
            only the data that is already stored
        :raises InsufficientSpace: the message gives the store's usage
        """
        need = (
            0 if image_info is None else self._needed(image_info, manifest)[0]
        )
        capacity = self.capacity()
        if need > capacity.free:
            raise errors.InsufficientSpace(
                'not enough free space without evicting other replicas: '
                f'{_describe_usage(capacity)}'
            )

    def _stored_elsewhere(
        self, image_info: ImageInfo, manifest: bytes
    ) -> int | None:
        """Return the stored bytes of a reported complete replica, or None."""
        sites = list(self._records.list('site'))
        # The home site usually has one, which saves reading the other reports.
        home = [record for record in sites if record.id == image_info.home]
        others = [record for record in sites if record.id != image_info.home]
        return next(
            (
                int(timed.report.stored_bytes)
                for group in (home, others)
                for timed in read_available_reports(
                    self._records, image_info, membership.nodes_at(group)
                )[0]
                if timed.report.manifest == manifest.hex()
                and timed.report.is_complete
            ),
            None,
        )

    def find_fitting(self) -> list[str]:
        """Return the IDs of previously rejected images that now fit.

        Also refreshes the estimate of the space that eviction can free.
        """
        if not self.space_needed:
            return []
        if self._clock.monotonic() >= self._due:
            self._due = self._clock.monotonic() + _CHECK_SECONDS
            self._reclaimable = self._reclaimable_bytes()
        free = self._store.capacity().free_for_replicas
        return [
            image
            for image, need in self.space_needed.copy().items()
            if need <= free
        ]

    def _reclaimable_bytes(self) -> int:
        """Return the bytes available for replicas after all possible
        evictions.
        """
        capacity = self._store.capacity()
        return int(
            capacity.limit
            - capacity.reserve
            - self._store.live_bytes()
            + self._store.statistics().get('evictable_bytes', 0)
        )

    def may_fit(self, image: str) -> bool:
        """Return True if a rejected image would fit after evicting other
        replicas.
        """
        return (
            self.space_needed.get(image, math.inf) <= self._reclaimable_bytes()
        )

    def discard(self, image: str) -> None:
        """Stop tracking an image that is complete or no longer required."""
        self.space_needed.pop(image, None)


def _describe_shortage(need: int, capacity: Capacity) -> str:
    return (
        f'the image needs {units.size(need)} more, but only '
        f'{units.size(max(0, capacity.free_for_replicas))} is free for '
        f'replicas: {_describe_usage(capacity)}'
    )


def _describe_usage(capacity: Capacity) -> str:
    return (
        f'the chunk store uses {units.size(capacity.used)} of '
        f'{units.size(capacity.limit)}, of which '
        f'{units.size(capacity.reserve)} is reserved for uploads'
    )
