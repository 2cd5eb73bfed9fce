# SPDX-License-Identifier: Apache-2.0
"""Checks the free space for downloads, and frees space by evicting replicas.

``core.replicas.eviction`` chooses the data to evict.

A replica is evicted only under leases (see ``leases``) from as many other
sites as the image requires. A disconnected node therefore evicts nothing.

Of an image that is split across sites (``core.placement.shards``), a site
keeps its shard, and caches other chunks while it has space. It trims the
replica to its shard after all other sites have granted leases on theirs.
"""

import contextlib
import dataclasses
import logging
import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Protocol

import cachetools

from glance_geo import logs
from glance_geo.core import decisions, errors, units
from glance_geo.core.images.image_info import (
    ImageInfo,
    find_by_manifest,
    other_users,
    read_image_info,
)
from glance_geo.core.images.manifest import Coverage
from glance_geo.core.interfaces.chunks import ChunkView, LocalChunks
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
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
from glance_geo.core.replicas.lookup import read_reports
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas.leases import (
    Grantor,
    LeaseClient,
    LeaseManager,
    LeaseNeed,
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
    ):
        self._clock = runtime.clock
        self._site = site
        self._records = records
        self._store = store
        self._leases = leases
        self._client = LeaseClient(runtime, site)
        self._grantors = grantors
        self._reporter = reporter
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

        Placement can split an image across sites, assigning each a subset of
        the chunks (a shard). Chunks outside the shard are evicted first under
        disk pressure.
        """
        if (
            image_info.ready
            and image_info.properties.get('geo_policy') == policy.SPREAD
            and decisions.decide(self._records, image_info, self._site).shard
        ):
            self.sharded[image_info.image] = image_info.manifests
        else:
            self.sharded.pop(image_info.image, None)

    def evictable(
        self, images: Iterable[str] | None = None
    ) -> list[EvictionCandidate]:
        """Return the replicas that placement does not require, in the order of
        eviction.

        :param images: image IDs to consider; None considers all
        """
        return rank_candidates(self._candidates(images), self._clock.time())

    def _candidates(
        self, images: Iterable[str] | None, unfit: Collection[str] = ()
    ) -> Iterator[EvictionCandidate]:
        """Yield the downloaded replicas that may be evicted as a whole."""
        for image in [None] if images is None else images:
            for replica in self._store.cached_replicas(image):
                # Keep data without a known image, whose record may still
                # arrive, and data whose record is unreadable.
                try:
                    records = self._records.images_of(replica.image)
                except (errors.RecordCorrupt, errors.RecordTooNew):
                    continue
                image_info = find_by_manifest(records, replica.manifest)
                if image_info is None or any(
                    decisions.must_keep(self._records, other, self._site)
                    for other in other_users(
                        records, image_info.image, replica.manifest
                    )
                ):
                    continue
                # A pending_delete image can be in the trash.
                if not image_info.ready and any(
                    trash.is_kept(record, 0, self._site) for record in records
                ):
                    continue
                decision = decisions.decide(
                    self._records, image_info, self._site
                )
                if kind := classify_replica(
                    image_info,
                    self._site,
                    decision.required,
                    replica.image in unfit,
                ):
                    yield EvictionCandidate(
                        kind, replica.image, replica.manifest, replica.used
                    )

    def free_space(
        self,
        images: Iterable[str],
        unfit: Collection[str] = (),
        pending: int = 0,
    ) -> None:
        """Evict data until the disk pressure ends or no more can be evicted.

        :param images: IDs of the images whose replicas may be evicted
        :param unfit: IDs of images that cannot be completed for lack of space
        :param pending: bytes to free for a download that is waiting for space
        """
        # Serialized, because concurrent runs would each free the full amount.
        with self._one_at_a_time.slot(self._clock):
            self.retained = self._free_space(images, set(unfit), pending)

    def _free_space(
        self, images: Iterable[str], unfit: Collection[str], pending: int
    ) -> dict[str, str]:
        """Evict data; return image ID -> why its replica stays."""
        capacity = self._store.capacity().with_pending(pending)
        if not capacity.is_under_pressure:
            return {}
        # Use live bytes, not pack sizes: compaction reclaims the dead bytes.
        excess = self._store.live_bytes() - capacity.target_size
        if excess <= 0:
            return {}
        trims = [
            EvictionCandidate(EvictionKind.OUTSIDE_SHARD, image, manifest)
            for image, manifests in sorted(self.sharded.copy().items())
            for manifest in manifests
        ]
        plan = plan_eviction(
            [
                *trims,
                *self._candidates(dict.fromkeys([*unfit, *images]), unfit),
            ],
            capacity,
            self._store.manifests_being_read(),
            self._clock.time(),
        )
        retained: dict[str, str] = {}
        for candidate in plan.evictions:
            with self._recording_failure(candidate.image, retained):
                if candidate.kind is EvictionKind.OUTSIDE_SHARD:
                    excess -= self.trim_to_shard(
                        candidate.image, candidate.manifest
                    )
                else:
                    excess -= self.evict(candidate)
            if excess <= 0:
                return retained
        for candidate in plan.deferred:
            retained[candidate.image] = 'the image is being read'
        return retained

    @contextlib.contextmanager
    def _recording_failure(
        self, image: str, retained: dict[str, str]
    ) -> Iterator[None]:
        """Catch an eviction error, log it and record it in ``retained``."""
        try:
            yield
        except errors.GeoError as error:
            retained[image] = str(error)
            self.stats.blocked = f'image {image}: {error}'
            self._incidents.failed(_task_name(image), error)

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

    def evict(self, replica: EvictionCandidate) -> int:
        """Delete a local replica after enough other sites commit to keep
        theirs.

        :returns: stored bytes of the replica
        :raises ImageDataUnavailable: too few sites granted a lease; the
            replica is kept
        """
        with self._leases.evicting((replica.image, replica.manifest)):
            view = self._store.view([replica.image], replica.manifest)
            present, total, size = view.chunk_counts()
            # A partial or damaged replica does not count towards the policy.
            is_complete = total > 0 and present == total
            grantors = self._acquire(
                replica.image, self._lease_need(replica, is_complete)
            )
            self._store.drop_replica(replica.image, replica.manifest)
        self._incidents.ended(_task_name(replica.image))
        LOG.info(
            'Image %s: evicted the local replica of %d bytes; site %s keeps '
            'a replica',
            replica.image,
            size,
            ', '.join(grantors),
        )
        self.stats.replicas += 1
        self.stats.bytes += size
        self.stats.blocked = None
        self._reporter.report_evicted(replica.image)
        return size

    def _acquire(self, image: str, need: LeaseNeed) -> list[str]:
        """Obtain leases such that no chunk depends on one edge site, unless
        that site is the image's home (P10). Return the granting sites.

        :raises ImageDataUnavailable: too few sites granted a lease
        """
        nodes = self._grantors.lease_grantors(image, need.manifest)
        image_info = find_by_manifest(
            self._records.images_of(image), need.manifest
        )
        home = image_info.home if image_info else None
        untrusted = frozenset(
            site
            for site in {node.site for node in nodes} - {self._site, home}
            if not decisions.is_core_site(self._records, site)
        )
        if need.shard_set is None:
            need = dataclasses.replace(need, untrusted=untrusted)
        elif need.shard_set.chunk_replicas < 2 and (
            sole_holders := untrusted.intersection(need.shard_set.sites)
        ):
            raise errors.ImageDataUnavailable(
                f'the edge site {min(sole_holders)} would have the only '
                f'replica of some chunks of image {image}: spread the image '
                'over at least three sites with geo_replicas=2'
            )
        return self._client.acquire(need, nodes)

    def _lease_need(
        self, replica: EvictionCandidate, is_complete: bool
    ) -> LeaseNeed:
        """Return the leases that the eviction of a whole replica needs.

        :raises ImageDataUnavailable: no leases can make the eviction safe
        """
        image_info = find_by_manifest(
            self._records.images_of(replica.image), replica.manifest
        )
        shard_set = (
            None
            if image_info is None
            else decisions.read_shard_set(self._records, image_info)
        )
        if image_info is not None and shard_set is not None:
            if self._site in shard_set.sites:
                # Leases on the other sites' shards do not cover this shard.
                raise errors.ImageDataUnavailable(
                    f'image {image_info.image} is split across sites, and '
                    'evicting it here would lose required data: site '
                    f'{self._site} must keep its shard (its assigned part of '
                    'the image)'
                )
            if decisions.decide(self._records, image_info, self._site).allowed:
                check_replica_count(image_info, shard_set)
            return LeaseNeed.for_shards(
                image_info.image, replica.manifest, shard_set, self._site
            )
        if image_info is None or not is_complete:
            return LeaseNeed(replica.image, replica.manifest)
        minimum = decisions.Placement(
            self._records, image_info
        ).required_other_replicas(
            self._site, membership.members(self._records, ())
        )
        return LeaseNeed(replica.image, replica.manifest, minimum)

    # -- shards -----------------------------------------------------------
    def trim_to_shard(self, image: str, manifest: bytes) -> int:
        """Evict the chunks of an image that are not assigned to this site.

        Applies only to an image that is split across sites, each of which
        keeps a subset of the chunks (its shard).

        :returns: stored bytes that the next garbage collection frees
        :raises ImageDataUnavailable: another site did not commit to keep its
            shard, or chunks would have too few replicas
        """
        record = self._records.get('image', image)
        if record is None:
            return 0
        image_info = read_image_info(record)
        shard_set = decisions.read_shard_set(self._records, image_info)
        stored_id = self._store.find_image_id(image_info.names, manifest)
        if (
            shard_set is None
            or self._site not in shard_set.sites
            or manifest not in image_info.manifests
            or stored_id is None
            or other_users(self._records.images_of(stored_id), image, manifest)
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
                image,
                LeaseNeed.for_shards(image, manifest, shard_set, self._site),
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
                for timed in read_reports(
                    self._records, image_info, membership.nodes_at(group)
                )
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
