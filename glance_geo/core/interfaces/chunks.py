# SPDX-License-Identifier: Apache-2.0
"""The chunks of a node.

Each interface is what one kind of work needs; ``LocalChunks`` is all of them.
What a method does not say: it may be repeated, and it raises
``StoreUnusable`` when the disk fails, or the node has no chunk store and the
work needs one.
"""

from __future__ import annotations

from collections.abc import (
    Callable,
    Collection,
    Container,
    Iterable,
    Mapping,
    Sequence,
)
from typing import Any, Protocol

from glance_geo.core.images.manifest import (
    Coverage,
    Extent,
    Keeps,
    Manifest,
    SegmentRef,
)
from glance_geo.core.placement.capacity import Capacity


class ChunkSession(Protocol):
    """A writer of the local chunk store: what it put is kept by ``commit``,
    or goes with ``abort``. A process that dies aborts."""

    def unknown(self, names: Sequence[bytes]) -> list[bytes]:
        """Return those of the chunks that must be put; keep the others."""

    def put(self, name: bytes, codec: int, stored: Any, raw: int) -> None:
        """Append a chunk whose bytes were verified against its name.

        :param codec: with ``stored``, as ``ChunkWriter.compress`` gave them
        :param raw: its size in bytes
        :raises StoreFull: no room; the session must be aborted
        """

    def flush(self) -> None:
        """Make what was put durable, and findable by everyone.

        :raises StoreFull: the session must be aborted
        """

    def commit(self) -> None:
        """Keep what was put: durable when this returns. Not repeatable.

        :raises StoreFull, StoreUnusable: the session must be aborted
        """

    def abort(self) -> None:
        """Give up what was not flushed. Raises nothing of the disk's."""


class ChunkView(Protocol):
    """One image in the local chunk store."""

    def missing(self, names: Iterable[bytes]) -> list[bytes]:
        """Return those of the chunks that are not here, each once."""

    def load(
        self, names: Sequence[bytes]
    ) -> tuple[dict[bytes, bytes], list[bytes]]:
        """Return (verified chunks, those that are missing or corrupt)."""

    def read(self, name: bytes) -> bytes:
        """Return a chunk's bytes, verified.

        :raises ChunkMissing: not here, or found corrupt
        """

    def manifest(self) -> Manifest:
        """Return the parsed root.

        :raises ChunkMissing: the root is not here
        :raises ManifestInvalid: it does not add up
        """

    def segment(self, ref: SegmentRef) -> list[Extent]:
        """Return a segment's extents; raises as ``manifest`` does."""

    def chunk_counts(self, keeps: Keeps = ...) -> tuple[int, int, int]:
        """Return (chunks here, chunks in all, stored bytes here), as the store
        knows; ``ChunkCounts.agree`` makes it look.

        :param keeps: which chunks are meant, beside the manifest's own parts
        """

    def coverage(self) -> Coverage:
        """Return how many of the image's bytes are here."""

    def verify(self, keeps: Keeps = ...) -> bool:
        """Read and verify all of it; say whether it is whole.

        :param keeps: which chunks are meant, beside the manifest's own parts
        """


class StoredReplica(Protocol):
    """A copy that was fetched from elsewhere.

    :ivar image: of which it is one
    :ivar manifest: the name of its manifest
    :ivar used: when it was read last, seconds since 1970
    """

    @property
    def image(self) -> str: ...

    @property
    def manifest(self) -> bytes: ...

    @property
    def used(self) -> int: ...


class ChunkReader(Protocol):
    """Reading the chunks that are kept here."""

    def view(self, images: Collection[str], manifest: bytes) -> ChunkView:
        """Return the part of a manifest that is here, as some image ids keep
        it."""

    def find_image_id(
        self, images: Collection[str], manifest: bytes
    ) -> str | None:
        """Return the id, among some, under which a manifest is kept."""

    def replicas(self) -> set[tuple[str, bytes]]:
        """Return (image, manifest) of everything that is kept."""

    def cached_replicas(
        self, image: str | None = ...
    ) -> Sequence[StoredReplica]:
        """Return the copies that are kept here only because they were fetched,
        of one image or of all."""

    def shareable(self, project: str, limit: int) -> Sequence[StoredReplica]:
        """Return images that were whole when they were counted last, and whose
        chunks a project may share; those that were read last first."""

    def images_after(self, image: str, limit: int) -> Sequence[str]:
        """Return images that are kept and follow one in their order."""


class ChunkWriter(ChunkReader, Protocol):
    """Taking chunks in, and giving copies up."""

    def session(self, project: str, copies: bool = ...) -> ChunkSession:
        """Begin writing; ``commit`` or ``abort`` the session.

        :param project: whose chunks it may share; '' for what all share
        :param copies: from other sites: they leave room for uploads
        :raises StoreFull: there is no room
        """

    def compress(self, data: bytes) -> tuple[int, Any]:
        """Return (codec, stored bytes) for ``ChunkSession.put``."""

    def add_replica(self, image: str, manifest: bytes, project: str) -> str:
        """Keep the chunks of a manifest for an image whose bits come here.

        :param project: whose chunks it may share; '' for what all share
        :returns: the project under which it is kept, perhaps since long
        """

    def drop_replica(self, image: str, manifest: bytes) -> None:
        """Give up a copy that was fetched from elsewhere."""

    def share(self, image: str, project: str) -> None:
        """Let an image's chunks be shared with a project ('': with all)."""

    def lease(self, copies: Iterable[tuple[str, bytes]], node: str) -> None:
        """Promise another node, durably, to keep the copies of some images.

        :param copies: (image, manifest) of each
        """


class ChunkCounts(ChunkReader, Protocol):
    """Counting how much of each image is here."""

    def cached_count(
        self, image: str, manifest: bytes
    ) -> tuple[int, int, int] | None:
        """Return the last result of ``count``, if the image was whole, and no
        chunk was set aside or taken back since."""

    def count(
        self, images: Collection[str], manifest: bytes
    ) -> tuple[int, int, int]:
        """Return the same as ``ChunkView.held``, and remember it if the image
        is whole."""

    def damage_count(self) -> int:
        """Return how often chunks were set aside or taken back; less than 0 if
        that is not known."""

    def check_consistency(self) -> bool:
        """Hold what the store knows against what lies on the disk.

        :returns: whether something was lost, or found again
        :raises StoreUnusable: they disagree; the text says what to do
        """


class ChunkMaintenance(Protocol):
    """Freeing space in the chunk store.

    :ivar limit: bytes that the store may take; 0: all of the disk
    :ivar awaited: bytes that are to come and have no room yet
    """

    limit: int
    awaited: int

    def take_unchecked(self, limit: int) -> Sequence[str]:
        """Return images to be checked, each once: they got references, or
        a deletion was asked for."""

    def release_obsolete(
        self, image: str, listed: Collection[tuple[bytes, str]], deleted: bool
    ) -> int:
        """Drop an image's references that metadata has given up.

        :param listed: (manifest, nonce) of the locations in the records
        :param deleted: every image that the id stands for is deleted for
            good
        :returns: how many references went
        """

    def collect(
        self,
        evictable: Container[tuple[str, bytes]],
        always: bool,
        kept: Mapping[tuple[str, bytes], Keeps] = ...,
    ) -> Any:
        """Remove what no reference and no writer needs; return figures.

        :param evictable: (image, manifest) of copies that could go, for the
            statistics
        :param always: also if nothing became garbage since the last time
        :param kept: (image, manifest) of those of which only some chunks are
            needed -> which
        """

    def mark_partial(self, image: str, manifest: bytes) -> None:
        """Have an image's data count as a copy, of which a part may be here:
        others keep the rest from now on."""

    def compact(self, rate: float, stopped: Callable[[], bool]) -> Any:
        """Rewrite packs that are partly dead; return figures.

        :param rate: in bytes per second; 0: as fast as the disk goes
        :param stopped: asked often; True ends it, and nothing is lost
        """

    def scrub(self, most: int) -> Any:
        """Read and verify what the packs hold, from where the last call ended,
        also after a restart; set aside what is damaged. For one thread.

        :param most: about how many bytes
        :returns: figures of all that was read so far, in this round
        """

    def used_bytes(self) -> int:
        """Return the bytes that the packs take on the disk."""

    def live_bytes(self) -> int:
        """Return the bytes that the packs would take without their dead
        chunks, as counted by the last collection."""

    def capacity(self) -> Capacity:
        """Return the room that the store takes and may take."""

    def has_disk_pressure(self) -> bool:
        """Say whether the packs take nearly what they may."""

    def statistics(self) -> dict[str, Any]:
        """Return the figures of the last collection."""


class LocalChunks(ChunkWriter, ChunkCounts, ChunkMaintenance, Protocol):
    """The node's chunk store, as its agent sees it."""
