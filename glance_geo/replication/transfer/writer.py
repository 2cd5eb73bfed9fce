# SPDX-License-Identifier: Apache-2.0
"""Storing what comes: a chunk counts once it is durable.

One thread writes, and takes with each sync of the disk whatever has come in
the meantime, over however many connections.
"""

import dataclasses
import itertools
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from glance_geo.core.interfaces.chunks import ChunkSession, ChunkWriter

# Chunks that are made durable at a time, and bytes that may wait for that.
BATCH = 512
_WAITING_MAXIMUM = 8 * 1024 * 1024
_IDLE_SECONDS = 5.0
_SESSION_SECONDS = 60.0


class Arrival:
    """A chunk that came, and was verified.

    :ivar owner: what brought it, for whoever is told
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
class _Open:
    """A writer that several transfers of one project share."""

    session: ChunkSession
    began: float
    used: float = 0.0


class Arrivals:
    """Stores chunks. Safe for several threads.

    :param kept: told of chunks of one project that are durable
    :param failed: told of chunks that are not stored, and why
    """

    def __init__(
        self,
        store: ChunkWriter,
        kept: Callable[[Sequence[Arrival]], None],
        failed: Callable[[Sequence[Arrival], Exception], None],
    ):
        self._store = store
        self._kept = kept
        self._failed = failed
        self._changed = threading.Condition()
        self._waiting: list[Arrival] = []
        self._size = 0
        self._is_writing = False
        self._writing = threading.Lock()
        self._sessions: dict[str, _Open] = {}

    def put(self, name: bytes, data: bytes, project: str, owner: Any) -> None:
        """Have a verified chunk stored; waits while too many do."""
        arrival = Arrival(
            name, project, owner, self._store.compress(data), len(data)
        )
        with self._changed:
            while self._size > _WAITING_MAXIMUM:
                self._changed.wait()
            self._waiting.append(arrival)
            self._size += len(arrival.stored)
            begins, self._is_writing = not self._is_writing, True
        if begins:
            threading.Thread(
                target=self._write, name='arrivals', daemon=True
            ).start()

    def _take(self) -> list[Arrival]:
        with self._changed:
            batch = self._waiting[:BATCH]
            del self._waiting[:BATCH]
            self._size -= sum(len(each.stored) for each in batch)
            self._is_writing = bool(batch)
            self._changed.notify_all()
            return batch

    def _write(self) -> None:
        while batch := self._take():
            batch.sort(key=lambda each: each.project)
            for project, its in itertools.groupby(
                batch, lambda each: each.project
            ):
                arrivals = list(its)
                try:
                    self._keep(project, arrivals)
                    self._kept(arrivals)
                except Exception as error:
                    self._failed(arrivals, error)

    def _keep(self, project: str, arrivals: Iterable[Arrival]) -> None:
        """Store chunks durably."""
        found = {each.name: each for each in arrivals}
        with self._writing:
            session = self._session(project)
            try:
                for name in session.unknown(list(found)):
                    its = found[name]
                    session.put(name, its.codec, its.stored, its.raw)
                session.flush()
            except BaseException:
                # What earlier batches stored was promised to be here, and
                # their references keep it: only this batch is given up.
                del self._sessions[project]
                session.abort()
                raise

    def unknown(self, project: str, names: Sequence[bytes]) -> list[bytes]:
        """Take what a project has here already; return the others.

        :raises StoreFull, StoreUnusable: nothing can be stored
        """
        with self._writing:
            return self._session(project).unknown(names)

    def _session(self, project: str) -> ChunkSession:
        found = self._sessions.get(project)
        if found is None:
            found = self._sessions[project] = _Open(
                self._store.session(project, True), time.monotonic()
            )
        found.used = time.monotonic()
        return found.session

    def close_idle_sessions(self, force: bool = False) -> None:
        """Close the packs in use once nothing came for a while.

        Or once they are old: what was written since a session began is
        collected only after it.
        """
        now = time.monotonic()
        with self._writing:
            for project, found in list(self._sessions.items()):
                if (
                    force
                    or now - found.used > _IDLE_SECONDS
                    or now - found.began > _SESSION_SECONDS
                ):
                    del self._sessions[project]
                    try:
                        found.session.commit()
                    except BaseException:
                        # On a full disk, say: what is kept was flushed.
                        found.session.abort()
                        raise
