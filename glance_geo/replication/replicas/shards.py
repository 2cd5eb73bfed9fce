# SPDX-License-Identifier: Apache-2.0
"""Evicts and leases the data of images that are sharded across sites.

Each site of the replica set keeps its shard (``core.placement.shards``), and
caches other chunks while it has space. A site evicts chunks outside its shard
only after all other sites have granted durable leases on their shards, so
every chunk keeps its required number of replicas. A site verifies its shard
before it grants a lease, and grants none while it is evicting; see
``eviction``.
"""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    find_by_manifest,
    read_image_info,
)
from glance_geo.core.interfaces.chunks import ChunkView, LocalChunks
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.shards import Shard, replicas_per_chunk
from glance_geo.core.records import fields
from glance_geo.replication.replicas.verifier import (
    WAIT_SECONDS,
    ReplicaVerifier,
    wait_for_verification,
)
from glance_geo.replication.rpc.peer_client import PeerClient

CALL = '/v1/share'
"""RPC path for requesting a lease on a node's shard."""
_SITES = 256
# How long unfreeable bytes are remembered. Other images that share the chunks
# may be removed later.
_UNFREEABLE_SECONDS = 3600.0
_NAME_BYTES = 32

Key = tuple[str, bytes]
"""(image ID under which the data is stored, manifest)"""


def read_shard_set(
    records: RecordReader, image_info: ImageInfo
) -> ReplicaSet | None:
    """Return the sites among which an image's chunks are split.

    :returns: None if placement stores the image as whole replicas
    """
    return decisions.Placement(
        records, image_info, include_prefetch=False
    ).spread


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


class ShardManager:
    """Evicts chunks outside this site's shards, and grants leases on the
    shards.

    A shard is the subset of an image's chunks that placement assigns to one
    site. A lease is a durable commitment to keep it. Thread-safe.

    :param order: returns the peers that may have an image's data, best first
    :param lock: held while a lease is granted or an eviction starts
    :ivar trimmed: replica -> the only shard that the next garbage collection
        keeps of it
    """

    def __init__(
        self,
        site: str,
        records: RecordReader,
        store: LocalChunks,
        order: Callable[[str, bytes], Sequence[PeerClient]],
        lock: threading.Lock,
        verifier: ReplicaVerifier,
    ):
        self._site = site
        self._records = records
        self._store = store
        self._order = order
        self._lock = lock
        self._evicting: set[Key] = set()
        self._verifier = verifier
        self.trimmed: dict[Key, Shard] = {}
        # Replica -> (stored bytes that could not be freed, expiry time).
        self._unfreeable: dict[Key, tuple[int, float]] = {}

    # -- eviction ---------------------------------------------------------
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
            else read_shard_set(self._records, image_info)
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
            unfreeable, until = self._unfreeable.get(
                (stored_id or '', manifest), (0, 0.0)
            )
            if time.monotonic() < until:
                surplus -= unfreeable
            if stored_id is None or surplus <= 0:
                continue
            check_replica_count(image_info, shard_set)
            with self.evicting((stored_id, manifest)):
                self.acquire_leases(image_info, manifest, shard_set)
                with self._lock:
                    self.trimmed[stored_id, manifest] = shard
                self._store.mark_partial(stored_id, manifest)
            freed += surplus
        return freed

    def mark_freed(self, trimmed: Mapping[Key, Shard]) -> None:
        """Record that garbage collection finished these partial evictions.

        Each replica was reduced to its shard, the subset of chunks assigned to
        this site, and can be leased again. Chunks that other local images
        share remain, and are not counted as evictable for the next hour.

        :param trimmed: (image ID, manifest hash) -> the shard that was kept
        """
        for (stored_id, manifest), shard in trimmed.items():
            self._unfreeable[stored_id, manifest] = (
                _surplus(self._store.view([stored_id], manifest), shard),
                time.monotonic() + _UNFREEABLE_SECONDS,
            )
        with self._lock:
            for key, shard in trimmed.items():
                # Skip a replica trimmed again since; the next run frees it.
                if self.trimmed.get(key) is shard:
                    del self.trimmed[key]

    @contextlib.contextmanager
    def evicting(self, key: Key) -> Iterator[None]:
        """Refuse leases on a replica while the enclosed block evicts from it.

        :param key: (image ID, manifest hash) of the replica, which may be
            evicted in whole or in part
        """
        with self._lock:
            self._evicting.add(key)
        try:
            yield
        finally:
            with self._lock:
                self._evicting.discard(key)

    def is_evicting(self, key: Key) -> bool:
        """Return True if a replica is being evicted, in whole or in part.

        A partial eviction lasts until garbage collection has freed the chunks.
        The caller must hold the lock that was passed to the constructor.

        :param key: (image ID, manifest hash) of the replica
        """
        return key in self._evicting or key in self.trimmed

    def acquire_leases(
        self, image_info: ImageInfo, manifest: bytes, shard_set: ReplicaSet
    ) -> list[str]:
        """Ask the other sites to commit to keeping their share of an image.

        For an image whose chunks are split across sites, these leases make it
        safe to evict the local chunks that are assigned to other sites.

        :param shard_set: the sites that share the image's chunks
        :returns: the names of the other sites, all of which granted a lease
        :raises ImageDataUnavailable: a site did not grant the lease
        """
        others = [site for site in shard_set.sites if site != self._site]
        request = {
            'image': image_info.image,
            'manifest': manifest,
            'sites': list(shard_set.sites),
            'each': shard_set.chunk_replicas,
        }
        causes: dict[str, str] = {}
        remaining = set(others)
        for peer in self._order(image_info.image, manifest):
            if peer.site not in remaining:
                continue  # not needed, or another of its nodes granted it
            try:
                answer = peer.ask(CALL, request).get('kept')
            except errors.GeoError as error:
                causes[peer.site] = str(error)
                continue
            if answer is True:
                remaining.remove(peer.site)
        if remaining:
            site = min(remaining)
            raise errors.ImageDataUnavailable(
                f'site {site} did not grant a lease on its shard of image '
                f'{image_info.image}: '
                f'{causes.get(site, "the site cannot be reached")}'
            )
        return others

    # -- granting leases --------------------------------------------------
    def grant_lease(
        self, caller: str, request: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Verify this site's share of an image, and commit durably to keep it.

        The share (shard) is the subset of chunks that placement assigns to
        this site. The lease lets the requesting site evict its own copies of
        those chunks.

        :param caller: name of the requesting site
        :param request: ``image``, ``manifest``, the ``sites`` that share the
            image, and the replicas per chunk in ``each``
        :returns: ``{'kept': True}``
        :raises PeerMisbehaved: the request is malformed
        :raises PeerRefused: the shard is incomplete, unverified or being
            evicted
        """
        image, manifest, sites, per_chunk = _parse_request(request)
        image_info = find_by_manifest(self._records.images_of(image), manifest)
        if image_info is None:
            raise errors.PeerRefused(
                f'site {self._site} cannot commit to keeping its shard of '
                f'image {image}: its metadata does not list the requested '
                'data'
            )
        shard = Shard(self._site, sites, per_chunk)
        is_verified = wait_for_verification(
            self._verifier.begin(image_info.names, manifest, shard),
            time.monotonic() + WAIT_SECONDS,
        )
        with self._lock:
            stored_id = self._store.find_image_id(image_info.names, manifest)
            key = stored_id or '', manifest
            if self.is_evicting(key):
                raise errors.PeerRefused(
                    f'site {self._site} cannot commit to keeping its shard '
                    f'of image {image}: it is evicting part of the image'
                )
            present, total, _ = self._store.view(
                image_info.names, manifest
            ).chunk_counts(shard.has)
            if (
                stored_id is None
                or not is_verified
                or not present == total > 0
            ):
                raise errors.PeerRefused(
                    f'site {self._site} has no complete, verified shard of '
                    f'image {image}'
                )
            self._store.lease([(stored_id, manifest)], caller)
        return {'kept': True}


def _parse_request(
    request: Mapping[str, Any],
) -> tuple[str, bytes, tuple[str, ...], int]:
    """Return (image ID, manifest, sites, replicas per chunk) of a lease
    request.

    :raises PeerMisbehaved: the request is malformed
    """
    image, manifest = request.get('image'), request.get('manifest')
    sites, per_chunk = request.get('sites'), request.get('each')
    if (
        not fields.is_name(image)
        or not isinstance(manifest, bytes)
        or len(manifest) != _NAME_BYTES
        or not isinstance(sites, list)
        or len(sites) > _SITES
        or not all(map(fields.is_name, sites))
        or type(per_chunk) is not int
        or not 0 < per_chunk <= len(sites)
    ):
        raise errors.PeerMisbehaved(
            'invalid shard lease request: a field is missing or malformed'
        )
    assert isinstance(image, str)
    return image, manifest, tuple(sites), per_chunk
