# SPDX-License-Identifier: Apache-2.0
"""Evicts replicas that placement does not require, without losing an image.

A replica is evicted only under leases (see ``leases``) from as many other
sites as the image requires. A disconnected node therefore evicts nothing.

Of an image that is split across sites (``core.placement.shards``), a site
keeps its shard, and caches other chunks while it has space. It trims the
replica to its shard after all other sites have granted leases on theirs.
"""

import contextlib
import dataclasses
import logging
import threading
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)

import cachetools

from glance_geo import logs
from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    find_by_manifest,
    read_image_info,
)
from glance_geo.core.interfaces.chunks import (
    ChunkView,
    LocalChunks,
    StoredReplica,
)
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.shards import Shard, replicas_per_chunk
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas.leases import (
    Grantor,
    LeaseClient,
    LeaseManager,
    LeaseNeed,
    ReplicaKey,
)
from glance_geo.replication.runtime.runtime import Runtime

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

# A surplus replica of a multi-site image is evicted before replicas of
# on-demand images, unless it was read within this period.
_IN_USE_SECONDS = 86_400
# How long unfreeable bytes are remembered. Other images that share the chunks
# may be removed later.
_UNFREEABLE_SECONDS = 3600.0
_UNFREEABLE_ENTRIES = 10_000
_POLL_SECONDS = 0.05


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


def _task_name(image: str) -> str:
    return f'Eviction of image {image}'


def _surplus(view: ChunkView, shard: Shard) -> int:
    """Return the stored bytes of the local chunks outside a shard."""
    return view.chunk_counts()[2] - view.chunk_counts(shard.has)[2]


def check_replica_count(image_info: ImageInfo, shard_set: ReplicaSet) -> None:
    """Check that an image split across sites has enough chunk replicas.

    Each chunk must be assigned to as many sites as the image requests. There
    can be fewer if the cluster has too few sites with free space. Sites must
    then also keep the chunks that are not assigned to them.

    :param shard_set: the sites that share the image's chunks, and the number
        of replicas per chunk
    :raises ImageDataUnavailable: each chunk is assigned to too few sites
    """
    requested = (
        policy.parse_replica_count(image_info.properties.get('geo_replicas'))
        or 1
    )
    named = {*policy.parse_list(image_info.properties.get('geo_sites'))}
    # Sharding across two named sites means one replica of each chunk.
    minimum = replicas_per_chunk(requested, len(named)) if named else requested
    if shard_set.chunk_replicas < minimum:
        raise errors.ImageDataUnavailable(
            f'each chunk of image {image_info.image} needs replicas at '
            f'{minimum} sites, but is assigned to only '
            f'{shard_set.chunk_replicas}: {shard_set.reason}'
        )


class Evictor:
    """Evicts a node's replicas, and trims sharded ones to this site's shard.

    :param order: returns the peers to ask for a lease on (image ID, manifest),
        best first
    :ivar on_evicted: called with the image ID of each evicted replica
    :ivar retained: image ID -> why the last run could not evict its replica
    :ivar sharded: IDs of the images of which this site must keep only a subset
        of the chunks
    """

    def __init__(
        self,
        runtime: Runtime,
        site: str,
        records: RecordReader,
        store: LocalChunks,
        leases: LeaseManager,
        order: Callable[[str, bytes], Sequence[Grantor]],
    ):
        self._clock = runtime.clock
        self._site = site
        self._records = records
        self._store = store
        self._leases = leases
        self._client = LeaseClient(runtime, site)
        self._order = order
        self._turn = threading.Lock()
        # The stored bytes outside a replica's shard that a trim did not free.
        self._unfreeable = cachetools.TTLCache[ReplicaKey, int](
            _UNFREEABLE_ENTRIES, _UNFREEABLE_SECONDS, self._clock.monotonic
        )
        self.stats = EvictionStats()
        self.retained: dict[str, str] = {}
        self.sharded: set[str] = set()
        self.on_evicted: Callable[[str], None] = lambda image: None

    @contextlib.contextmanager
    def _taking_turns(self) -> Iterator[None]:
        """Run one block at a time. A block includes lease requests, so others
        wait for it on the clock, which a simulation can advance.
        """
        while not self._turn.acquire(blocking=False):
            self._clock.sleep(_POLL_SECONDS)
        try:
            yield
        finally:
            self._turn.release()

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
            self.sharded.add(image_info.image)
        else:
            self.sharded.discard(image_info.image)

    def evictable(
        self, images: Iterable[str] | None = None
    ) -> list[StoredReplica]:
        """Return the local replicas that may be evicted, in eviction order.

        Surplus replicas of multi-site images come first, then the least
        recently read.

        :param images: image IDs to consider; None considers all
        """
        before = self._clock.time() - _IN_USE_SECONDS
        ranked = [
            (
                replica.used >= before
                or image_info.properties.get('geo_policy')
                not in policy.MULTI_SITE_POLICIES,
                replica.used,
                replica,
            )
            for image_id in ([None] if images is None else images)
            for replica in self._store.cached_replicas(image_id)
            if (image_info := self._evictable_image(replica)) is not None
        ]
        return [
            replica
            for *_, replica in sorted(ranked, key=lambda entry: entry[:2])
        ]

    def _evictable_image(
        self, replica: StoredReplica, required: bool = False
    ) -> ImageInfo | None:
        """Return the image of a replica if it may be evicted, otherwise None.

        :param required: select replicas that placement requires, instead of
            those that it does not
        """
        # Keep data without a known image, whose record may still arrive, and
        # data whose record is unreadable.
        try:
            image_info = find_by_manifest(
                self._records.images_of(replica.image), replica.manifest
            )
        except (errors.RecordCorrupt, errors.RecordTooNew):
            return None
        if (
            image_info is None
            or image_info.home == self._site
            or decisions.decide(self._records, image_info, self._site).required
            is not required
        ):
            return None
        return image_info

    def _partial_replicas(
        self, images: Collection[str]
    ) -> list[StoredReplica]:
        """Return the partial replicas of required images that do not fit."""
        return [
            replica
            for image in list(images)
            for replica in self._store.cached_replicas(image)
            if self._evictable_image(replica, True) is not None
        ]

    def free_space(
        self, images: Iterable[str] | None = None, unfit: Collection[str] = ()
    ) -> None:
        """Evict replicas until the disk pressure ends or no more can be
        evicted.

        :param images: IDs of the images that may be evicted; None allows all
        :param unfit: IDs of images that cannot be completed for lack of space.
            Their partial replicas are evicted first if the store is full.
        """
        # Serialized, because concurrent runs would each free the full amount.
        with self._taking_turns():
            self.retained = self._free_space(images, unfit)

    def _free_space(
        self, images: Iterable[str] | None, unfit: Collection[str]
    ) -> dict[str, str]:
        """Evict replicas; return image ID -> reason for each failed
        eviction.
        """
        retained: dict[str, str] = {}
        capacity = self._store.capacity()
        # Use live bytes, not pack sizes: compaction reclaims the dead bytes.
        excess = (
            self._store.live_bytes() - capacity.target_size
            if capacity.is_under_pressure
            else 0
        )
        if excess <= 0:
            return retained
        full = dataclasses.replace(capacity, pending=0).is_under_pressure
        for image in sorted(self.sharded):
            if excess <= 0:
                break
            with self._recording_failure(image, retained):
                excess -= self.trim_to_shard(image)
        for replica in [
            *self._partial_replicas(unfit if full else ()),
            *self.evictable(images),
        ]:
            if excess <= 0:
                break
            with self._recording_failure(replica.image, retained):
                excess -= self.evict(replica)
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
            INCIDENTS.failed(_task_name(image), error)

    def evict_image(self, image: str) -> int:
        """Evict the local replica of an image at an operator's request.
        Idempotent.

        :returns: stored bytes of the replica; 0 if there was none
        :raises ReplicaRequired: this is the home site, placement requires the
            replica, or too few other sites granted a lease
        """
        prefix = f'cannot evict image {image} from site {self._site}'
        with self._taking_turns():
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

    def evict(self, replica: StoredReplica) -> int:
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
            grantors = self._client.acquire(
                self._lease_need(replica, is_complete),
                self._order(replica.image, replica.manifest),
            )
            self._store.drop_replica(replica.image, replica.manifest)
        INCIDENTS.ended(_task_name(replica.image))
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
        self.on_evicted(replica.image)
        return size

    def _lease_need(
        self, replica: StoredReplica, is_complete: bool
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
    def trim_to_shard(self, image: str) -> int:
        """Evict the chunks of an image that are not assigned to this site.

        Applies only to an image that is split across sites, each of which
        keeps a subset of the chunks (its shard).

        :returns: stored bytes that the next garbage collection frees
        :raises ImageDataUnavailable: another site did not commit to keep its
            shard, or chunks would have too few replicas
        """
        freed = 0
        record = self._records.get('image', image)
        image_info = None if record is None else read_image_info(record)
        shard_set = (
            None
            if image_info is None
            else decisions.read_shard_set(self._records, image_info)
        )
        if (
            image_info is None
            or shard_set is None
            or self._site not in shard_set.sites
        ):
            return 0
        shard = Shard(self._site, shard_set.sites, shard_set.chunk_replicas)
        for manifest in image_info.manifests:
            stored_id = self._store.find_image_id(image_info.names, manifest)
            view = self._store.view(image_info.names, manifest)
            surplus = _surplus(view, shard)
            if stored_id is None:
                continue
            key = stored_id, manifest
            surplus -= self._unfreeable.get(key, 0)
            if surplus <= 0:
                continue
            check_replica_count(image_info, shard_set)
            with self._leases.evicting(key):
                self._client.acquire(
                    LeaseNeed.for_shards(
                        image_info.image, manifest, shard_set, self._site
                    ),
                    self._order(image_info.image, manifest),
                )
                self._leases.schedule_trim(key, shard)
                self._store.mark_partial(stored_id, manifest)
            freed += surplus
        return freed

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
        with self._taking_turns():
            for (stored_id, manifest), shard in trims.items():
                self._unfreeable[stored_id, manifest] = _surplus(
                    self._store.view([stored_id], manifest), shard
                )
        self._leases.finish_trims(trims)
