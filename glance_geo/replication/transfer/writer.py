# SPDX-License-Identifier: Apache-2.0
"""Write received chunks to the store in batches (group commit).

A chunk counts as present only when it is durable. A single thread writes the
chunks from all connections, so each disk sync covers many chunks.
"""

import bisect
import dataclasses
import itertools
import threading
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from glance_geo.core.images import compression
from glance_geo.core.images.compression import Payload, StoredChunk
from glance_geo.core.interfaces.chunks import ChunkSession, ChunkWriter
from glance_geo.replication.runtime.runtime import Runtime

# The maximum chunks per disk sync, and the maximum bytes in the write queue.
BATCH = 512
_MAX_QUEUED_BYTES = 8 * 1024 * 1024
# A full store discards the whole batch that does not fit.
_BATCH_BYTES = 2_000_000
# On a fast disk, almost every chunk would be committed alone. The writer waits
# this long for more chunks, unless a batch is full or urgent.
_COMMIT_DELAY_SECONDS = 0.05
_IDLE_SECONDS = 5.0
_SESSION_SECONDS = 60.0


class ReceivedChunk:
    """A verified and compressed chunk that is queued for writing.

    :param packed: (codec, compressed data)
    :param raw: uncompressed size in bytes
    :ivar owner: an opaque value that identifies the transfer for the callbacks
    """

    __slots__ = ('name', 'project', 'owner', 'codec', 'stored', 'raw')

    def __init__(
        self,
        name: bytes,
        project: str,
        owner: Any,
        packed: tuple[int, Any],
        raw: int,
    ):
        self.name = name
        self.project = project
        self.owner = owner
        self.codec, self.stored = packed
        self.raw = raw


@dataclasses.dataclass
class _OpenSession:
    """A write session that all transfers of one project share."""

    session: ChunkSession
    started_at: float
    used: float = 0.0


class ChunkBatchWriter:
    """Stores received chunks durably in batches, in a background thread.
    Thread-safe.

    :param on_stored: called with chunks of one project once they are durable
    :param on_failed: called with chunks that could not be stored, and the
        error
    """

    def __init__(
        self,
        runtime: Runtime,
        store: ChunkWriter,
        on_stored: Callable[[Sequence[ReceivedChunk]], None],
        on_failed: Callable[[Sequence[ReceivedChunk], Exception], None],
    ):
        self._clock = runtime.clock
        self._scheduler = runtime.scheduler
        self._store = store
        self._on_stored = on_stored
        self._on_failed = on_failed
        self._queue_lock = threading.Lock()
        self._queue: list[ReceivedChunk] = []
        self._queued_bytes = 0
        self._has_space = threading.Event()
        self._has_space.set()
        self._commit_due = threading.Event()
        self._is_writing = False
        # A separate lock, so that chunks can be queued during a disk sync.
        self._sessions_lock = threading.Lock()
        self._sessions: dict[str, _OpenSession] = {}

    @property
    def is_busy(self) -> bool:
        """Whether any queued chunk has not been stored or failed yet."""
        return self._is_writing

    def put(
        self,
        chunks: Iterable[tuple[bytes, Payload]],
        project: str,
        owner: Any,
        is_urgent: bool = True,
    ) -> None:
        """Queue verified chunks for writing, compressing them if necessary.
        Blocks while the queue is full.

        :param chunks: (name, data) pairs
        :param owner: an opaque value that is passed to the callbacks with each
            chunk
        :param is_urgent: False to wait up to 50 ms for a larger batch
        """
        received = [
            ReceivedChunk(
                name,
                project,
                owner,
                (data.codec, data.stored)
                if isinstance(data, StoredChunk)
                else compression.compress(data),
                len(data),
            )
            for name, data in chunks
        ]
        while not self._enqueue(received, is_urgent):
            self._clock.wait(self._has_space, None)

    def _enqueue(self, chunks: list[ReceivedChunk], is_urgent: bool) -> bool:
        """Queue chunks and start writing; return False if the queue is
        full.
        """
        with self._queue_lock:
            if self._queued_bytes > _MAX_QUEUED_BYTES:
                self._has_space.clear()
                return False
            self._queue += chunks
            self._queued_bytes += sum(len(chunk.stored) for chunk in chunks)
            if (
                is_urgent
                or len(self._queue) >= BATCH
                or self._queued_bytes >= _BATCH_BYTES
            ):
                self._commit_due.set()
            should_start, self._is_writing = not self._is_writing, True
        if should_start:
            self._scheduler.spawn('chunk-writer', self._write)
        return True

    def _take(self) -> list[ReceivedChunk]:
        if self._queue:
            self._clock.wait(self._commit_due, _COMMIT_DELAY_SECONDS)
        with self._queue_lock:
            sizes = itertools.accumulate(
                len(chunk.stored) for chunk in self._queue[:BATCH]
            )
            count = max(1, bisect.bisect_right(list(sizes), _BATCH_BYTES))
            batch = self._queue[:count]
            del self._queue[:count]
            self._queued_bytes -= sum(len(chunk.stored) for chunk in batch)
            if not self._queue:
                self._commit_due.clear()
            self._is_writing = bool(batch)
            self._has_space.set()
            return batch

    def _write(self) -> None:
        while batch := self._take():
            batch.sort(key=lambda chunk: chunk.project)
            for project, group in itertools.groupby(
                batch, lambda chunk: chunk.project
            ):
                chunks = list(group)
                try:
                    self._store_batch(project, chunks)
                    self._on_stored(chunks)
                except Exception as error:
                    self._on_failed(chunks, error)

    def _store_batch(
        self, project: str, chunks: Iterable[ReceivedChunk]
    ) -> None:
        """Write chunks of one project, and sync them to disk."""
        by_name = {chunk.name: chunk for chunk in chunks}
        with self._sessions_lock:
            session = self._session(project)
            try:
                for name in session.unknown(list(by_name)):
                    queued = by_name[name]
                    session.put(name, queued.codec, queued.stored, queued.raw)
                session.flush()
            except BaseException:
                # Earlier batches were reported as stored, and their references
                # keep them. Only this batch is lost.
                del self._sessions[project]
                session.abort()
                raise

    def unknown(self, project: str, names: Sequence[bytes]) -> list[bytes]:
        """Return the hashes in ``names`` whose chunks still need to be stored.

        The other chunks are already in the store. They are marked as reused,
        which protects them from garbage collection.

        :param project: the project within which the chunks are stored and
            deduplicated
        :raises StoreFull, StoreUnusable: the store cannot be written
        """
        with self._sessions_lock:
            return self._session(project).unknown(names)

    def _session(self, project: str) -> ChunkSession:
        entry = self._sessions.get(project)
        if entry is None:
            entry = self._sessions[project] = _OpenSession(
                self._store.session(project, True), self._clock.monotonic()
            )
        entry.used = self._clock.monotonic()
        return entry.session

    def close_idle_sessions(self, force: bool = False) -> None:
        """Commit the write sessions that are idle for 5 seconds or older than
        a minute.

        The age is limited because garbage collection skips data that was
        written after the start of an open session.

        :param force: commit all sessions
        """
        now = self._clock.monotonic()
        with self._sessions_lock:
            for project, entry in list(self._sessions.items()):
                if (
                    force
                    or now - entry.used > _IDLE_SECONDS
                    or now - entry.started_at > _SESSION_SECONDS
                ):
                    del self._sessions[project]
                    try:
                        entry.session.commit()
                    except BaseException:
                        # For example, the disk is full. Stored chunks are
                        # already flushed.
                        entry.session.abort()
                        raise
