# SPDX-License-Identifier: Apache-2.0
"""Receives the verified chunks of downloads.

Chunks are stored durably, with one disk sync for all blocks that are waiting
(group commit). If the store is full or unusable, they are kept briefly in
memory instead, so that a read still succeeds (a pass-through read).
"""

import collections
import contextlib
import dataclasses
import math
import threading
from collections.abc import Collection, Mapping
from typing import Protocol

from glance_geo.core import errors
from glance_geo.core.images.compression import StoredChunk
from glance_geo.core.interfaces.chunks import (
    ChunkSession,
    ChunkView,
    ChunkWriter,
)
from glance_geo.core.transfer.blocks import ImageData
from glance_geo.replication.runtime.cache import ExpiringCache
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.sources import ImageSources

# A write session is closed when it was not used for this long.
_IDLE_SECONDS = 5.0
# A write session is closed at this age even if it is still in use.
_SESSION_SECONDS = 60.0
# A commit costs as much CPU time as the chunks of a block. On a fast link, the
# blocks therefore wait for each other, as with PostgreSQL's commit_delay.
_COMMIT_SECONDS = 0.1
# The size of the cache of fetched chunks that are kept in memory.
_MEMORY_BYTES = 64 * 1024 * 1024
# A chunk leaves that cache when it was not used for this long.
_MEMORY_SECONDS = 60.0
STORE_ERRORS = errors.StoreFull, errors.StoreUnusable

Chunks = Mapping[bytes, StoredChunk]


class ArrivalRecorder(Protocol):
    """Keeps track of the chunks that downloads add to the local replicas."""

    def record_arrival(
        self,
        image: str,
        manifest: bytes,
        chunks: int,
        stored: int,
        source: str | None,
    ) -> None:
        """Note that chunks are durable, before their waiters continue.

        :param chunks: number of new chunks
        :param stored: bytes that they use on disk
        :param source: label of the sender, or None for chunks that another
            image already stores
        """


@dataclasses.dataclass
class _Session:
    """A write session that all downloads of one project share."""

    session: ChunkSession
    started_at: float
    used_at: float = 0.0


@dataclasses.dataclass
class _Write:
    """The chunks of one block, and the outcome of writing them.

    :ivar added: the stored size of each chunk that was new
    """

    chunks: Chunks
    added: list[int] = dataclasses.field(default_factory=list)
    error: BaseException | None = None
    ended: threading.Event = dataclasses.field(default_factory=threading.Event)


class GroupWriter:
    """Writes the chunks of all downloads to the store. Thread-safe.

    :ivar memory: the chunks that could not be stored. The key includes the
        image, so that its readers cannot obtain the chunks of another image.
    :ivar chunks_received: number of chunks that were downloaded and stored
    :ivar chunks_passed_through: number of chunks that were kept in memory
    """

    def __init__(
        self,
        runtime: Runtime,
        store: ChunkWriter,
        sources: ImageSources,
        arrivals: ArrivalRecorder,
    ):
        self.store, self.sources, self.arrivals = store, sources, arrivals
        self.memory = ExpiringCache[tuple[ImageData, bytes], StoredChunk](
            runtime,
            _MEMORY_BYTES,
            _MEMORY_SECONDS,
            lambda c: len(c.stored) + 256,
        )
        self.chunks_received = self.chunks_passed_through = 0
        self._clock = runtime.clock
        self._lock = threading.Lock()
        self._sessions: dict[str, _Session] = {}
        self._queue = collections.deque[tuple[str, _Write]]()
        self._next_commit_at = -math.inf

    def write(
        self, project: str, chunks: Chunks, may_wait: bool = False
    ) -> list[int]:
        """Store chunks durably; return the stored size of each new one.

        :param project: the project within which the chunks are deduplicated
        :param may_wait: wait up to 0.1 s for other blocks to share the commit
        :raises StoreFull, StoreUnusable: none of the chunks was stored
        """
        write = _Write(chunks)
        self._queue.append((project, write))
        delay = self._next_commit_at - self._clock.monotonic()
        if not (
            may_wait and delay > 0 and self._clock.wait(write.ended, delay)
        ):
            self._commit_queue()
        if write.error is not None:
            raise write.error
        return write.added

    def _commit_queue(self) -> None:
        # The thread that obtains the lock also writes for those that wait.
        with self._lock:
            groups = collections.defaultdict(list)
            while self._queue:
                project, write = self._queue.popleft()
                groups[project].append(write)
            for project, group in groups.items():
                self._commit(project, group)
                self._next_commit_at = (
                    self._clock.monotonic() + _COMMIT_SECONDS
                )
                for write in group:
                    write.ended.set()

    def _commit(self, project: str, group: Collection[_Write]) -> None:
        try:
            session = self._session(project)
            writes = {name: write for write in group for name in write.chunks}
            for name in session.unknown(list(writes)):
                chunk = writes[name].chunks[name]
                session.put(name, *chunk)
                writes[name].added.append(len(chunk.stored))
            session.flush()
            self.chunks_received += sum(len(write.chunks) for write in group)
        except Exception as error:
            for write in group:
                write.error = error
            # Earlier groups are durable, and their references keep them.
            if entry := self._sessions.pop(project, None):
                # The groups of other projects must still get their outcome.
                with contextlib.suppress(*STORE_ERRORS):
                    entry.session.abort()

    def unknown(self, project: str, names: Collection[bytes]) -> list[bytes]:
        """Return the named chunks that a project cannot reuse, and protect the
        others from garbage collection.

        :raises StoreFull, StoreUnusable: the store cannot be written
        """
        with self._lock:
            return self._session(project).unknown(list(names))

    def _session(self, project: str) -> ChunkSession:
        now = self._clock.monotonic()
        if project not in self._sessions:
            session = self.store.session(project, True)
            self._sessions[project] = _Session(session, now)
        self._sessions[project].used_at = now
        return self._sessions[project].session

    def close_idle_sessions(self, force: bool = False) -> None:
        """Commit the write sessions that are idle, or older than a minute.

        Garbage collection skips the data that was written after the start of
        an open session.

        :param force: commit all sessions
        :raises StoreFull, StoreUnusable: a session was aborted; the chunks
            that it had stored remain
        """
        now = self._clock.monotonic()
        with self._lock:
            for project, entry in list(self._sessions.items()):
                if (
                    force
                    or now - entry.used_at > _IDLE_SECONDS
                    or now - entry.started_at > _SESSION_SECONDS
                ):
                    del self._sessions[project]
                    try:
                        entry.session.commit()
                    except BaseException:
                        entry.session.abort()
                        raise


class Sink:
    """The destination of one image's chunks. Thread-safe.

    The replica is registered only after a source has sent the manifest's root
    for this image. Reusing another image's root would give that image's data
    to any site that knows its hash (P10).

    :param project: the project under which the chunks are stored; None to
        bypass the store
    :ivar error: why the latest chunks that stayed in memory were not stored
    """

    def __init__(
        self, writer: GroupWriter, data: ImageData, project: str | None
    ):
        self._writer, self._store = writer, writer.store
        self._data, self._project = data, project
        self._manifest_parts: set[bytes] = set()
        self.error: errors.GeoError = errors.StoreUnusable(
            'the locally stored chunks cannot be read'
        )

    def _view(self) -> ChunkView:
        return self._store.view([self._data.image], self._data.manifest)

    def _is_registered(self) -> bool:
        image, manifest = self._data
        return self._store.find_image_id([image], manifest) is not None

    def in_memory(self, names: Collection[bytes]) -> dict[bytes, StoredChunk]:
        """Return those of the named chunks that are kept in memory."""
        memory = self._writer.memory
        return {
            name: chunk
            for name in (names if memory else ())
            if (chunk := memory.get((self._data, name)))
        }

    def missing(self, names: Collection[bytes]) -> set[bytes]:
        """Return the named chunks that are not in the store."""
        if self._project is None:
            return set(names)
        return set(self._view().missing(names))

    def reuse(
        self, names: Collection[bytes], missing: set[bytes]
    ) -> set[bytes]:
        """Store the missing chunks that other images have or that are in
        memory, and return the others. All named chunks that are stored are
        protected from garbage collection.

        :param missing: the result of ``missing`` for the names
        """
        if self._project is not None and self._is_registered():
            try:
                unknown = set(self._writer.unknown(self._project, names))
            except STORE_ERRORS:
                return missing  # Garbage collection cannot run either.
            self._record_arrival(len(missing - unknown), 0, None)
            missing = unknown
        held = self.in_memory(missing)
        return missing - held.keys() if held and self._try(held) else missing

    def put(self, chunks: Chunks, source: str, may_wait: bool = False) -> bool:
        """Take verified chunks; return False if they stay in memory.

        :param source: the label of the sender
        :param may_wait: see ``GroupWriter.write``
        :raises GeoError: the image is no longer allowed at this site
        """
        # Garbage collection keeps only the chunks that a stored part of the
        # manifest lists, so the parts that are in memory go along.
        parts = self.in_memory(self._manifest_parts.copy())
        if self._try({**parts, **chunks}, source, may_wait):
            return True
        for name, chunk in chunks.items():
            self._writer.memory.put((self._data, name), chunk)
        self._writer.chunks_passed_through += len(chunks)
        return False

    def _try(
        self, chunks: Chunks, source: str | None = None, may_wait: bool = False
    ) -> bool:
        if self._project is None:
            return False
        try:
            if self._data.manifest in chunks:
                # The image may have been deleted during the request.
                self._writer.sources.permit(*self._data)
                self._store.add_replica(*self._data, self._project)
            elif not self._is_registered():
                # With its root in memory, the replica has never been stored.
                if not self.in_memory([self._data.manifest]):
                    self.error = errors.ChunkMissing(
                        'the replica was removed during the download'
                    )
                return False
            added = self._writer.write(self._project, chunks, may_wait)
        except STORE_ERRORS as error:
            self.error = error
            return False
        self._record_arrival(len(added), sum(added), source)
        for name in self.in_memory(chunks):
            self._writer.memory.discard((self._data, name))
        return True

    def _record_arrival(
        self, count: int, size: int, source: str | None
    ) -> None:
        if count:
            arrivals = self._writer.arrivals
            arrivals.record_arrival(*self._data, count, size, source)

    def load(self, names: Collection[bytes]) -> dict[bytes, StoredChunk]:
        """Return the intact ones of the named chunks, wherever they are."""
        chunks = self.in_memory(names)
        if self._project is not None:
            stored = [name for name in names if name not in chunks]
            chunks |= self._view().load_stored(stored)
        return chunks

    def read(self, name: bytes) -> bytes:
        """Return a part of the manifest.

        :raises ChunkMissing: the part has not arrived, or has been removed
        """
        if chunk := self.load([name]).get(name):
            self._manifest_parts.add(name)
            return chunk.unpack(name)
        raise errors.ChunkMissing(
            f'chunk {name.hex()} is not stored on this node'
        )
