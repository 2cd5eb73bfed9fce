# SPDX-License-Identifier: Apache-2.0
"""Epochs protect the chunks of running writers from garbage collection.

The epoch is a counter in the index. A writer increments it when it starts, and
stamps every chunk row that it adds or reuses with that value. Garbage
collection also increments it, and removes only rows that are older than every
running writer.
"""

import sqlite3
from collections.abc import Callable

from glance_geo.core import errors
from glance_geo.store.chunks.database import REBUILD
from glance_geo.store.chunks.index import ChunkIndex


class Epochs:
    """Protects the chunks of running writes from garbage collection.

    Each upload or download into the chunk store registers as a write session
    and receives an epoch, which is a logical timestamp. The session stamps the
    chunks that it writes or reuses with that epoch. Garbage collection keeps
    every chunk that was stamped at or after the start of the oldest running
    session.
    """

    def __init__(self, index: ChunkIndex):
        self._index = index

    def begin(self, session: str, file: str | None = None) -> int:
        """Register a new write session, and return its epoch.

        Each session gets a new epoch, so it protects only the chunks that it
        uses, and earlier garbage can still be collected to make space for it.

        :param session: unique id of the upload or download that writes chunks
        :param file: name of the existing pack that the session appends to, if
            any
        """
        with self._index.transaction(durable=False) as connection:
            epoch = self._current(connection) + 1
            connection.execute(
                "UPDATE meta SET value = ? WHERE key = 'epoch'", (epoch,)
            )
            connection.execute(
                'INSERT INTO sessions (id, epoch, file) VALUES (?, ?, ?)',
                (session, epoch, file),
            )
            return epoch

    def end(self, session: str) -> None:
        """Unregister a write to the chunk store that has succeeded.

        Garbage collection then no longer keeps chunks on behalf of this write.

        :param session: id of the upload or download that wrote the chunks
        :raises StoreUnusable: the write is no longer registered
        """
        with self._index.transaction(durable=False) as connection:
            self.end_in_transaction(connection, session)

    def abort(self, session: str, pack: tuple[str, int] | None) -> None:
        """Unregister a failed write, so that its chunks can be collected.

        The store is flagged as needing garbage collection.

        :param session: id of the failed upload or download
        :param pack: (name, size in bytes) of the last pack that the session
            wrote, if any. The pack is recorded as fully indexed, so that crash
            recovery does not restore the aborted image from it if the file
            could not be removed.
        """
        with self._index.transaction(durable=False) as connection:
            connection.execute('DELETE FROM sessions WHERE id = ?', (session,))
            if pack is not None:
                connection.execute(
                    'UPDATE packs SET entered = ?2 WHERE file = ?1', pack
                )
            self._index.flag_garbage(connection)

    def end_in_transaction(
        self, connection: sqlite3.Connection, session: str
    ) -> None:
        """Unregister a write to the chunk store as part of its commit.

        Garbage collection then no longer keeps chunks on behalf of this write.

        :param connection: the transaction that commits the written data
        :param session: id of the upload or download that wrote the chunks
        :raises StoreUnusable: the write is no longer registered, so its chunks
            may have been garbage-collected
        """
        if not connection.execute(
            'DELETE FROM sessions WHERE id = ?', (session,)
        ).rowcount:
            raise errors.StoreUnusable(
                f'cannot commit the write: index {self._index.path} was '
                'replaced, or a file in "sessions" was removed, while data '
                'was being written. Repeat the upload or download'
            )

    def begin_gc(
        self, connection: sqlite3.Connection, is_alive: Callable[[str], bool]
    ) -> int:
        """Start a garbage collection, and return the oldest epoch to keep.

        This method advances the epoch, and unregisters the write sessions of
        dead processes. No running writer needs a chunk that is stamped earlier
        than the result.

        :param connection: the first transaction of the garbage collection
        :param is_alive: returns True if the process of the given session id is
            still running
        """
        self._current(connection)  # Raises if the counter is lost.
        connection.execute(
            "UPDATE meta SET value = value + 1 WHERE key = 'epoch'"
        )
        for (session,) in connection.execute(
            'SELECT id FROM sessions'
        ).fetchall():
            if not is_alive(session):
                connection.execute(
                    'DELETE FROM sessions WHERE id = ?', (session,)
                )
        # A finished writer is protected by its reference. Every row that a
        # running writer needs has at least that writer's epoch.
        (min_epoch,) = connection.execute(
            'SELECT min(value) FROM (SELECT epoch AS value FROM sessions '
            "UNION ALL SELECT value FROM meta WHERE key = 'epoch')"
        ).fetchone()
        return int(min_epoch)

    @staticmethod
    def _current(connection: sqlite3.Connection) -> int:
        row = connection.execute(
            "SELECT value FROM meta WHERE key = 'epoch'"
        ).fetchone()
        if row is None or not isinstance(row[0], int):
            raise errors.StoreUnusable(
                'the index of the chunk store is damaged: its garbage '
                f'collection counter (epoch) is missing{REBUILD}'
            )
        return row[0]
