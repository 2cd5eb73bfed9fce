# SPDX-License-Identifier: Apache-2.0
"""Interfaces of a node's chunk store, which holds image data.

Image data is split into chunks, each named by the hash of its content. A
manifest lists the chunks of an image. Each interface covers one kind of use,
and ``LocalChunks`` combines them.

Unless stated otherwise, a method is safe to retry, and raises
``StoreUnusable`` if the disk fails or if it needs a chunk store and the node
has none.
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

from glance_geo.core.images.compression import StoredChunk
from glance_geo.core.images.manifest import ChunkFilter, Coverage, Manifest
from glance_geo.core.placement.capacity import Capacity


class ChunkSession(Protocol):
    """A write session of the local chunk store.

    ``commit`` keeps the chunks that were written and ``abort`` discards them.
    The session is aborted if its process dies.
    """

    def unknown(self, names: Sequence[bytes]) -> list[bytes]:
        """Return the hashes among ``names`` of chunks that the store lacks.

        The caller must write those chunks with ``put``. The chunks that are
        already stored are protected from garbage collection during the
        session.
        """

    def put(self, name: bytes, codec: int, stored: Any, raw: int) -> None:
        """Append a chunk that the caller has verified against its name (its
        content hash).

        :param codec: compression codec, as returned by
            ``compression.compress``
        :param stored: the encoded bytes, as returned by
            ``compression.compress``
        :param raw: uncompressed size in bytes
        :raises StoreFull: no space is left; the session must be aborted
        """

    def flush(self) -> None:
        """Make the chunks written so far durable and visible to all readers.

        :raises StoreFull: no space is left; the session must be aborted
        """

    def commit(self) -> None:
        """Make all chunks of the session durable and end it. Call this only
        once.

        :raises StoreFull, StoreUnusable: the session must be aborted
        """

    def abort(self) -> None:
        """End the session and discard chunks that were not flushed. Disk
        errors are ignored.
        """


class ChunkPlace(Protocol):
    """The index entry of a stored chunk."""

    @property
    def stored(self) -> int:
        """The size of the chunk on disk, in bytes."""


class ChunkView(Protocol):
    """Read access to the chunks of one image in the local chunk store."""

    def missing(self, names: Iterable[bytes]) -> list[bytes]:
        """Return the names of those chunks that are not stored locally,
        without duplicates.
        """

    def load(
        self, names: Sequence[bytes]
    ) -> tuple[dict[bytes, bytes], list[bytes]]:
        """Read and verify several chunks.

        :returns: a mapping from name to content of the intact chunks, and the
            names of the missing or corrupt chunks
        """

    def load_stored(self, names: Sequence[bytes]) -> dict[bytes, StoredChunk]:
        """Read and verify several chunks; return the stored form of the intact
        ones by name.
        """

    def locate(self, names: Iterable[bytes]) -> Mapping[bytes, ChunkPlace]:
        """Look up chunks in the index; omit those that are not stored."""

    def load_unverified(
        self, locations: Mapping[bytes, Any]
    ) -> dict[bytes, StoredChunk]:
        """Read chunks for a node that verifies them; omit unreadable ones.

        :param locations: entries of the result of ``locate``
        """

    def read(self, name: bytes) -> bytes:
        """Return the content of a chunk after verifying it against its name
        (its content hash).

        :raises ChunkMissing: the chunk is not stored locally, or is corrupt
        """

    def manifest(self) -> Manifest:
        """Read and parse the top level (root) of the image's manifest.

        The root refers to the segments of the chunk list.

        :raises ChunkMissing: the root is not stored locally
        :raises ManifestInvalid: the root is malformed or inconsistent
        """

    def chunk_counts(
        self, chunk_filter: ChunkFilter = ...
    ) -> tuple[int, int, int]:
        """Count how many of the image's chunks are stored locally.

        The counts come from the store's index; the files on disk are not
        examined.

        :param chunk_filter: selects the data chunks to count; the chunks that
            hold the manifest itself are always counted
        :returns: (chunks present, total chunks, stored bytes of the present
            chunks)
        """

    def coverage(self) -> Coverage:
        """Return how many of the image's bytes are stored locally and how many
        are missing.
        """

    def verify(self, chunk_filter: ChunkFilter = ...) -> bool:
        """Read and verify the image's chunks, and return True if all are
        present and intact.

        :param chunk_filter: selects the data chunks to verify; the manifest's
            own chunks are always verified
        """


class StoredReplica(Protocol):
    """A local replica of an image that was downloaded from another node.

    :ivar image: ID of the image
    :ivar manifest: name (content hash) of the image's manifest
    :ivar used: time of the last read, in seconds since the Unix epoch
    """

    @property
    def image(self) -> str: ...

    @property
    def manifest(self) -> bytes: ...

    @property
    def used(self) -> int: ...


class ChunkReader(Protocol):
    """Read access to the images in the local chunk store."""

    def view(self, images: Collection[str], manifest: bytes) -> ChunkView:
        """Return a view for reading the locally stored chunks of an image.

        :param images: the image IDs under which the data may be stored
        :param manifest: name (content hash) of the image's manifest
        """

    def find_image_id(
        self, images: Collection[str], manifest: bytes
    ) -> str | None:
        """Return the ID among ``images`` under which a manifest is stored, or
        None if there is none.
        """

    def replicas(self) -> set[tuple[str, bytes]]:
        """Return (image ID, manifest name) of every replica in the store,
        whether uploaded or downloaded.
        """

    def cached_replicas(
        self, image: str | None = ...
    ) -> Sequence[StoredReplica]:
        """Return the replicas that were downloaded from other nodes rather
        than uploaded here.

        :param image: return only the replicas of this image; None for all
            images
        """

    def shareable(self, project: str, limit: int) -> Sequence[StoredReplica]:
        """Return local replicas whose chunks a project is allowed to reuse.

        These are the project's own images and those that all projects share,
        most recently read first. Only replicas that were complete when their
        chunks were last counted are returned.

        :param limit: maximum number of replicas
        """

    def images_after(self, image: str, limit: int) -> Sequence[str]:
        """Return up to ``limit`` IDs of stored images that sort after
        ``image``, for paging through the store.
        """


class ChunkWriter(ChunkReader, Protocol):
    """Write access to the local chunk store: adding chunks, and adding or
    removing replicas.
    """

    def session(self, project: str, is_replica: bool = ...) -> ChunkSession:
        """Start a write session, which the caller must commit or abort.

        :param project: ID of the project within which chunks are deduplicated,
            or '' to deduplicate across all projects
        :param is_replica: the data comes from other sites, so it must not use
            the space that is reserved for uploads
        :raises StoreFull: no space is left
        """

    def capacity(self) -> Capacity:
        """Return the store's used space and its limits."""

    def add_replica(self, image: str, manifest: bytes, project: str) -> str:
        """Register a replica that is being downloaded.

        Garbage collection then keeps the replica's chunks.

        :param manifest: content hash of the image's manifest
        :param project: ID of the project within which chunks are deduplicated,
            or '' to deduplicate across all projects
        :returns: the project under which the replica is stored, which may
            differ if it was already registered
        """

    def drop_replica(
        self, image: str, manifest: bytes, uploads: Collection[str] = ()
    ) -> None:
        """Remove a replica that was downloaded from another node.

        :param uploads: also remove the uploads that have these nonces
        """

    def share(self, image: str, project: str) -> None:
        """Allow a project's data to be deduplicated against an image's chunks.

        :param project: project ID, or '' for all projects
        """

    def sync(self) -> None:
        """Make the replicas that are complete now survive a power failure.

        :raises StoreFull, StoreUnusable: the store cannot be written
        """


class ChunkCounts(ChunkReader, Protocol):
    """Counts how many chunks of each image are stored locally."""

    def cached_count(
        self, image: str, manifest: bytes
    ) -> tuple[int, int, int] | None:
        """Return the cached chunk counts of a complete local replica.

        :param manifest: content hash of the image's manifest
        :returns: (chunks present, total chunks, stored bytes); None unless the
            replica was complete when last counted and no chunk has been
            quarantined or recovered since
        """

    def count(
        self, images: Collection[str], manifest: bytes
    ) -> tuple[int, int, int]:
        """Count an image's chunks, and cache the result if the replica is
        complete.

        :param images: the image IDs under which the data may be stored
        :returns: (chunks present, total chunks, stored bytes of the present
            chunks)
        """

    def has_lost_chunks(self, image: str, manifest: bytes) -> bool:
        """Return True if an incomplete replica lacks chunks that it once had,
        and False if the missing chunks were never downloaded.

        :param image: the image ID under which the replica is stored
        """

    def damage_count(self) -> int:
        """Return how often chunks have been quarantined or recovered, or a
        negative number if that is unknown.

        A change of the value invalidates earlier chunk counts.
        """

    def check_consistency(self) -> bool:
        """Compare the store's index with the files on disk, and update the
        index.

        :returns: True if data was found to be lost or was recovered
        :raises StoreUnusable: the difference needs an operator; the message
            says what to do
        """


class ChunkMaintenance(Protocol):
    """Garbage collection, compaction, scrubbing and space accounting of the
    chunk store.

    :ivar limit: maximum size of the store in bytes; 0 allows the entire disk
    """

    limit: int

    def take_unchecked(self, limit: int) -> Sequence[str]:
        """Dequeue up to ``limit`` IDs of images whose data may be unneeded.

        The caller compares these images with the metadata to find data that
        can be freed. An image is queued when an upload or a replica is
        registered for it, or when the deletion of its data is requested.
        """

    def has_removal_request(self, image: str) -> bool:
        """Return True if the removal of some of an image's data is pending."""

    def release_obsolete(
        self, image: str, listed: Collection[tuple[bytes, str]], deleted: bool
    ) -> int:
        """Release an image's unneeded data for garbage collection.

        The store keeps a reference for each upload or downloaded replica,
        which protects its chunks. A reference is removed if the image has no
        location for it, and either the image is deleted or the removal was
        requested.

        :param listed: the image's current locations, each as (manifest hash,
            nonce that identifies the upload)
        :param deleted: every image with this ID is permanently deleted
        :returns: the number of references that were removed
        """

    def collect(
        self,
        evictable: Container[tuple[str, bytes]],
        always: bool,
        chunk_filters: Mapping[tuple[str, bytes], ChunkFilter] = ...,
    ) -> Any:
        """Garbage-collect the chunks that no image and no write session needs,
        and return statistics.

        :param evictable: (image ID, manifest name) of the replicas that could
            be evicted; used only for the statistics
        :param always: run even if no garbage has been created since the last
            run
        :param chunk_filters: for each (image ID, manifest name) of which only
            some chunks are needed, a predicate that selects those chunks
        """

    def is_exposed_to_gc(self, image: str, manifest: bytes) -> bool:
        """Return True if a running garbage collection may remove chunks of a
        replica, because the replica was added after the run began.
        """

    def manifests_being_read(self) -> Collection[bytes]:
        """Return the manifests that any process of this node is streaming."""

    def mark_partial(self, image: str, manifest: bytes) -> None:
        """Allow this node to keep only some of an image's chunks.

        Call this when the image's chunks are distributed across sites. Data
        that was uploaded here is then treated like a downloaded replica, so
        garbage collection may remove the chunks for which other nodes are
        responsible.

        :param image: image ID
        :param manifest: content hash of the image's manifest
        """

    def compact(
        self, rate: float, stopped: Callable[[], bool], pending: int = 0
    ) -> Any:
        """Rewrite the pack files that contain dead chunks to free their space,
        and return statistics.

        :param rate: I/O limit in bytes per second; 0 for no limit
        :param stopped: polled often; if it returns True, compaction stops
            without losing data
        :param pending: bytes that a waiting download needs; if the store lacks
            that space, packs with little garbage are rewritten too
        """

    def scrub(self, max_bytes: int) -> Any:
        """Verify the next stored chunks against their hashes, and quarantine
        damaged ones.

        Each call resumes where the previous call ended, even after a restart.
        Only one thread may call this method.

        :param max_bytes: approximate number of bytes to read
        :returns: cumulative statistics of the current pass over the store
        """

    def used_bytes(self) -> int:
        """Return the disk space that the store's pack files occupy, in
        bytes.
        """

    def live_bytes(self) -> int:
        """Return the size in bytes that the pack files would have without dead
        chunks, as of the last garbage collection.
        """

    def capacity(self) -> Capacity:
        """Return the store's current size, its size limit and the available
        space.
        """

    def probe(self) -> None:
        """Test with a real write that the store can take image data.

        :raises StoreFull, StoreUnusable: an upload would fail
        """

    def statistics(self) -> dict[str, Any]:
        """Return the statistics of the last garbage collection."""


class LocalChunks(ChunkWriter, ChunkCounts, ChunkMaintenance, Protocol):
    """All operations that the agent performs on the node's chunk store."""

    @property
    def cache_directory(self) -> str | None:
        """A directory on the store's disk for the cache of encoded blocks, or
        None if the node has no chunk store.
        """
