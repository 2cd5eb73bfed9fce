# SPDX-License-Identifier: Apache-2.0
"""Group commit for the SQLite backend: several puts in one transaction.

A commit waits for the disk and writes every page that it touched. Therefore
the holder of the write lock also applies the puts of all waiting writers
("flat combining": Hendler, Incze, Shavit, Tzafrir, 2010). They share one
flush, and common index pages are written once.

The same transaction records each put's outcome under its ID, and every writer
checks for its own outcome first. So a put is applied at most once, even if a
process dies, and is acknowledged only when it is on stable storage.
"""

import contextlib
import sqlite3
from collections.abc import Iterable
from typing import Any, NamedTuple

import msgpack

from glance_geo.core.interfaces.backend import Term
from glance_geo.db.backends.sqlite import rows
from glance_geo.db.backends.sqlite.pending_writes import (
    PendingWrite,
    PendingWriteQueue,
)
from glance_geo.disk import sqlite

STALE = -1
_DONE = """
CREATE TABLE IF NOT EXISTS done (
    slot INTEGER PRIMARY KEY, id BLOB NOT NULL, outcome INTEGER NOT NULL)"""


class Put(NamedTuple):
    """One conditional write of a key to SQLite, in serializable form.

    A waiting writer can therefore pass the write to another process for a
    group commit.

    :ivar token: the revision that the key must have; None if it must not exist
    :ivar terms: secondary index entries, as (index, value, whether to append
        the write's sequence number)
    :ivar numbered: assign the database's next sequence number to the write
    :ivar generation: the expected database generation, an ID that changes
        after a restore; None skips this check
    """

    key: str
    value: bytes
    token: int | None
    terms: list[tuple[str, bytes, bool]]
    numbered: bool
    generation: str | None

    @classmethod
    def of(
        cls,
        key: str,
        value: bytes,
        token: Any,
        terms: Iterable[Term],
        numbered: bool,
        generation: str | None,
    ) -> 'Put':
        """Build the serializable form of a conditional write to ``key``.

        :param token: the revision that the key must have; None if it must not
            exist
        :param terms: the secondary index values under which to list the key
        :param numbered: assign the database's next sequence number to the
            write
        :param generation: the expected database generation, an ID that changes
            after a restore; None skips this check
        """
        return cls(
            key,
            value,
            token,
            [(t.index, t.value, t.stamped) for t in terms],
            numbered,
            generation,
        )

    def apply(self, connection: sqlite3.Connection) -> int:
        """Write the value and its index rows in the caller's transaction.

        :returns: the write's sequence number (0 if none was requested), or
            ``STALE``, without changes, if the key was modified or the database
            was restored after the write was prepared
        """
        row = connection.execute(
            'SELECT revision, terms FROM entries WHERE key = ?', (self.key,)
        ).fetchone()
        if (row[0] if row else None) != self.token:
            return STALE
        if self.generation is not None and connection.execute(
            'SELECT life FROM numbers'
        ).fetchone() != (self.generation,):
            return STALE
        revision, number = connection.execute(
            'UPDATE numbers SET revision = revision + 1, put = put + ? '
            'RETURNING revision, put',
            (int(self.numbered),),
        ).fetchone()
        if not self.numbered:
            number = 0
        new_terms = {
            (index, value + (b'%016x' % number if stamped else b''))
            for index, value, stamped in self.terms
        }
        connection.execute(
            'REPLACE INTO entries VALUES (?, ?, ?, ?, ?)',
            (
                self.key,
                self.value,
                number,
                revision,
                rows.encode_terms(self.key, self.value, number, new_terms),
            ),
        )
        if row:
            unindex(connection, self.key, row[1], new_terms)
        # Insert unchanged terms too, which restores any that were lost.
        connection.executemany(
            'INSERT OR IGNORE INTO terms VALUES (?, ?, ?)',
            [(i, t, self.key) for i, t in new_terms],
        )
        return number


def unindex(
    connection: sqlite3.Connection,
    key: str,
    packed: Any,
    retained: set[tuple[str, bytes]],
) -> None:
    """Delete the obsolete secondary index rows of a metadata entry.

    :param packed: the ``terms`` column of the entry's SQLite row, which lists
        the entry's current index rows
    :param retained: the (index name, indexed value) pairs to keep
    """
    try:
        obsolete = rows.terms(packed) - retained
    except ValueError:  # the list is corrupt, so scan the index
        obsolete = {
            (i, t)
            for i, t in connection.execute(
                'SELECT idx, term FROM terms WHERE key = ?', (key,)
            )
        } - retained
    connection.executemany(
        'DELETE FROM terms WHERE idx = ? AND term = ? AND key = ?',
        [(i, t, key) for i, t in obsolete],
    )


class GroupCommitter:
    """Commits puts to one SQLite file, batching those of concurrent threads
    and processes into shared transactions.
    """

    def __init__(self, path: str, connections: sqlite.ConnectionPool):
        self._connections = connections
        self._pending = PendingWriteQueue(f'{path}-queue')

    def commit(self, put: Put) -> int:
        """Commit a conditional write, and wait until it is on stable storage.

        :returns: the write's sequence number (0 if none was requested), or
            ``STALE``, without changes, if the key was modified or the database
            was restored after the write was prepared
        :raises sqlite3.Error: the write failed
        """
        published: list[PendingWrite] = []
        with contextlib.ExitStack() as stack:

            def waits() -> None:
                # Publish only puts that have a generation. Otherwise a put
                # left by a dead process could be applied after a restore from
                # backup.
                if put.generation is not None and (
                    pending := stack.enter_context(
                        self._pending.publish(msgpack.packb(put))
                    )
                ):
                    published.append(pending)

            with self._connections.turn(on_wait=waits) as connection:
                return self._write(connection, put, published)

    def _write(
        self,
        connection: sqlite3.Connection,
        put: Put,
        published: list[PendingWrite],
    ) -> int:
        """Commit a put and all pending puts, unless another writer already
        did.

        :param published: the queue entry of this put, if it has one
        """
        # Check before taking SQLite's lock, whose holder may be suspended.
        with contextlib.suppress(sqlite3.Error):  # no such table
            for pending in published:
                if (outcome := _outcome(connection, pending)) is not None:
                    return outcome
        try:
            return self._commit(connection, put, published, True)
        except Exception as error:
            if getattr(error, 'sqlite_errorcode', 0) == sqlite3.SQLITE_BUSY:
                raise
            # Another writer's put may have caused the error, so retry alone.
            return self._commit(connection, put, published, False)

    def _commit(
        self,
        connection: sqlite3.Connection,
        put: Put,
        published: list[PendingWrite],
        include_pending: bool,
    ) -> int:
        with sqlite.transaction(connection):
            # Created on first use; a restored backup may not have it yet.
            connection.execute(_DONE)
            for (
                pending
            ) in published:  # committed by a writer that bypassed the queue
                if (outcome := _outcome(connection, pending)) is not None:
                    return outcome
            number = put.apply(connection)
            for pending in published:
                _record_outcome(connection, pending, number)
            # Read the queue inside the transaction. A put read earlier might
            # already be applied, with its slot and outcome reused by another
            # put.
            for pending in self._pending.read() if include_pending else ():
                if _outcome(connection, pending) is None:
                    _record_outcome(
                        connection,
                        pending,
                        Put(*msgpack.unpackb(pending.text)).apply(connection),
                    )
        return number


def _outcome(
    connection: sqlite3.Connection, pending: PendingWrite
) -> int | None:
    """Return the recorded result of a put, or None if it has not been
    applied.
    """
    row = connection.execute(
        'SELECT outcome FROM done WHERE slot = ? AND id = ?',
        (pending.slot, pending.id),
    ).fetchone()
    return row[0] if row else None


def _record_outcome(
    connection: sqlite3.Connection, pending: PendingWrite, outcome: int
) -> None:
    connection.execute(
        'REPLACE INTO done VALUES (?, ?, ?)',
        (pending.slot, pending.id, outcome),
    )
