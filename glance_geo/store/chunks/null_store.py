# SPDX-License-Identifier: Apache-2.0
"""The chunk store of a node that has none: only an ``ipfs`` store."""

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
from glance_geo.core.images.manifest import (
    Coverage,
    Extent,
    Keeps,
    Manifest,
    SegmentRef,
    all_of,
)
from glance_geo.core.interfaces.chunks import ChunkView, StoredReplica
from glance_geo.core.placement.capacity import Capacity
from glance_geo.store.chunks.compact import Compacted
from glance_geo.store.chunks.gc import Collected
from glance_geo.store.chunks.mark import NOTHING
from glance_geo.store.chunks.scrub import Scrubbed


def _none() -> NoReturn:
    raise errors.StoreUnusable(
        'this node has no geo store (enabled_backends names none)'
    )


class _AbsentView:
    """Nothing of an image."""

    def missing(self, names: Iterable[bytes]) -> list[bytes]:
        return list(dict.fromkeys(names))

    def load(
        self, names: Sequence[bytes]
    ) -> tuple[dict[bytes, bytes], list[bytes]]:
        return {}, self.missing(names)

    def read(self, name: bytes) -> bytes:
        raise errors.ChunkMissing(f'chunk {name.hex()} is not here')

    def manifest(self) -> Manifest:
        raise errors.ChunkMissing('no manifest is here')

    def segment(self, ref: SegmentRef) -> list[Extent]:
        raise errors.ChunkMissing('no segment is here')

    def chunk_counts(self, keeps: Keeps = all_of) -> tuple[int, int, int]:
        return 0, 0, 0

    def coverage(self) -> Coverage:
        return Coverage()

    def verify(self, keeps: Keeps = all_of) -> bool:
        return False


class AbsentChunks:
    """Holds nothing, and takes nothing (a ``LocalChunks``)."""

    limit = awaited = 0

    def view(self, images: Collection[str], manifest: bytes) -> ChunkView:
        return _AbsentView()

    def session(self, project: str, copies: bool = False) -> NoReturn:
        _none()

    def compress(self, data: bytes) -> NoReturn:
        _none()

    def add_replica(
        self, image: str, manifest: bytes, project: str
    ) -> NoReturn:
        _none()

    def drop_replica(self, image: str, manifest: bytes) -> None:
        """There is none."""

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

    def lease(
        self, copies: Iterable[tuple[str, bytes]], node: str
    ) -> NoReturn:
        _none()

    def share(self, image: str, project: str) -> None:
        """There is nothing to share."""

    def release_obsolete(
        self, image: str, listed: Collection[tuple[bytes, str]], deleted: bool
    ) -> int:
        return 0

    def used_bytes(self) -> int:
        return 0

    live_bytes = used_bytes

    def capacity(self) -> Capacity:
        return Capacity(0, 0)

    def has_disk_pressure(self) -> bool:
        return False

    def statistics(self) -> dict[str, Any]:
        return {}

    def collect(
        self,
        evictable: Container[tuple[str, bytes]],
        always: bool,
        kept: Mapping[tuple[str, bytes], Keeps] = NOTHING,
    ) -> Collected:
        return Collected(ran=True)

    def mark_partial(self, image: str, manifest: bytes) -> None:
        """There is nothing to keep."""

    def scrub(self, most: int) -> Scrubbed:
        return Scrubbed()

    def compact(self, rate: float, stopped: Callable[[], bool]) -> Compacted:
        return Compacted()
