# SPDX-License-Identifier: Apache-2.0
"""A null chunk store, for nodes that have no usable ``geo`` store."""

from __future__ import annotations

from collections.abc import (
    Callable,
    Collection,
    Container,
    Iterable,
    Mapping,
    Sequence,
)
from typing import Any, NoReturn

from glance_geo.core import errors
from glance_geo.core.images.compression import StoredChunk
from glance_geo.core.images.manifest import (
    ChunkFilter,
    Coverage,
    Manifest,
    all_chunks,
)
from glance_geo.core.interfaces.chunks import ChunkView, StoredReplica
from glance_geo.core.placement.capacity import Capacity
from glance_geo.store.chunks.compact import CompactionResult
from glance_geo.store.chunks.gc import ChunkGCResult
from glance_geo.store.chunks.mark import NOTHING
from glance_geo.store.chunks.scrub import ScrubProgress


class _NullView:
    """A view in which every chunk is missing."""

    def missing(self, names: Iterable[bytes]) -> list[bytes]:
        return list(dict.fromkeys(names))

    def load(
        self, names: Sequence[bytes]
    ) -> tuple[dict[bytes, bytes], list[bytes]]:
        return {}, self.missing(names)

    def load_stored(self, names: Sequence[bytes]) -> dict[bytes, StoredChunk]:
        return {}

    def locate(self, names: Iterable[bytes]) -> dict[bytes, Any]:
        return {}

    def load_unverified(
        self, locations: Mapping[bytes, Any]
    ) -> dict[bytes, StoredChunk]:
        return {}

    def read(self, name: bytes) -> bytes:
        raise errors.ChunkMissing(
            f'chunk {name.hex()} is not stored on this node'
        )

    def manifest(self) -> Manifest:
        raise errors.ChunkMissing(
            'the manifest is not stored on this node, which has no geo store'
        )

    def chunk_counts(
        self, chunk_filter: ChunkFilter = all_chunks
    ) -> tuple[int, int, int]:
        return 0, 0, 0

    def coverage(self) -> Coverage:
        return Coverage()

    def verify(self, chunk_filter: ChunkFilter = all_chunks) -> bool:
        return False


class NullChunkStore:
    """An always empty placeholder for a node without a chunk store.

    Attempts to write raise StoreUnusable.

    :param failure: why the node's store could not be opened, if it has one
    """

    limit = 0
    cache_directory = None

    def __init__(self, failure: str = ''):
        self._failure = failure

    def _refuse(self) -> NoReturn:
        raise errors.StoreUnusable(
            self._failure
            or 'this node has no geo store: add one to enabled_backends in '
            'glance-api.conf'
        )

    def view(self, images: Collection[str], manifest: bytes) -> ChunkView:
        return _NullView()

    def session(self, project: str, is_replica: bool = False) -> NoReturn:
        self._refuse()

    def add_replica(
        self, image: str, manifest: bytes, project: str
    ) -> NoReturn:
        self._refuse()

    def drop_replica(
        self, image: str, manifest: bytes, uploads: Collection[str] = ()
    ) -> None:
        """Do nothing, because this store has no replicas."""

    def replicas(self) -> set[tuple[str, bytes]]:
        return set()

    def shareable(self, project: str, limit: int) -> Sequence[StoredReplica]:
        return ()

    def images_after(self, image: str, limit: int) -> Sequence[str]:
        return ()

    def take_unchecked(self, limit: int) -> Sequence[str]:
        return ()

    def cached_count(self, image: str, manifest: bytes) -> None:
        return None

    def count(
        self, images: Collection[str], manifest: bytes
    ) -> tuple[int, int, int]:
        return 0, 0, 0

    def has_lost_chunks(self, image: str, manifest: bytes) -> bool:
        return False

    def damage_count(self) -> int:
        return 0

    def check_consistency(self) -> bool:
        return False

    def cached_replicas(
        self, image: str | None = None
    ) -> Sequence[StoredReplica]:
        return ()

    def find_image_id(self, images: Collection[str], manifest: bytes) -> None:
        return None

    def sync(self) -> None:
        """Do nothing, because this store has no chunks."""

    def share(self, image: str, project: str) -> None:
        """Do nothing, because this store has no chunks."""

    def has_removal_request(self, image: str) -> bool:
        return False

    def release_obsolete(
        self, image: str, listed: Collection[tuple[bytes, str]], deleted: bool
    ) -> int:
        return 0

    def is_exposed_to_gc(self, image: str, manifest: bytes) -> bool:
        return False

    def manifests_being_read(self) -> Collection[bytes]:
        return ()

    def used_bytes(self) -> int:
        return 0

    live_bytes = used_bytes

    def capacity(self) -> Capacity:
        return Capacity(0, 0)

    def probe(self) -> None:
        if self._failure:
            self._refuse()

    def statistics(self) -> dict[str, Any]:
        return {}

    def collect(
        self,
        evictable: Container[tuple[str, bytes]],
        always: bool,
        chunk_filters: Mapping[tuple[str, bytes], ChunkFilter] = NOTHING,
    ) -> ChunkGCResult:
        return ChunkGCResult(ran=True)

    def mark_partial(self, image: str, manifest: bytes) -> None:
        """Do nothing, because this store has no images."""

    def scrub(self, max_bytes: int) -> ScrubProgress:
        return ScrubProgress()

    def compact(
        self, rate: float, stopped: Callable[[], bool], pending: int = 0
    ) -> CompactionResult:
        return CompactionResult()
