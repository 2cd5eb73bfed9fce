# SPDX-License-Identifier: Apache-2.0
"""Puts into the tables of the SQLite engine, several in one transaction.

A commit waits for the disk, and writes each page that it touched. So who has
the turn to write takes along what those want who wait for theirs ("flat
combining": Hendler, Incze, Shavit, Tzafrir, 2010): one flush for all, and the
pages of the index that all of them touch are written once.

Each notes in the same transaction what came of the others' puts, by their ids.
Whoever's turn it is looks there first; so a put is made once, whoever dies
when, and nobody hears of it before it is on stable storage.
"""

import contextlib
import sqlite3
from collections.abc import Iterable
from typing import Any, NamedTuple

import msgpack

from glance_geo.core.interfaces.backend import Term
from glance_geo.db.backends.sqlite import rows
from glance_geo.db.backends.sqlite.pending_writes import Wanted, WantedWrites
from glance_geo.disk import sqlite

STALE = -1
_DONE = """
CREATE TABLE IF NOT EXISTS done (
    slot INTEGER PRIMARY KEY, id BLOB NOT NULL, outcome INTEGER NOT NULL)"""


class Put(NamedTuple):
    """One put, as ``MetadataEngine.put`` describes it.

    :ivar terms: (index, value, whether it ends with the put's number)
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
        return cls(
            key,
            value,
            token,
            [(t.index, t.value, t.stamped) for t in terms],
            numbered,
            generation,
        )

    def make(self, connection: sqlite3.Connection) -> int:
        """Make the put, within a transaction.

        :returns: its number, 0 without one; ``STALE``: nothing was changed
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
        wanted = {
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
                rows.listed(self.key, self.value, number, wanted),
            ),
        )
        if row:
            unindex(connection, self.key, row[1], wanted)
        # Those that are there too: some may have been lost.
        connection.executemany(
            'INSERT OR IGNORE INTO terms VALUES (?, ?, ?)',
            [(i, t, self.key) for i, t in wanted],
        )
        return number


def unindex(
    connection: sqlite3.Connection,
    key: str,
    packed: Any,
    kept: set[tuple[str, bytes]],
) -> None:
    """Remove the terms that an entry listed, but for some."""
    try:
        gone = rows.terms(packed) - kept
    except ValueError:  # the list is damaged: look at every term
        gone = {
            (i, t)
            for i, t in connection.execute(
                'SELECT idx, term FROM terms WHERE key = ?', (key,)
            )
        } - kept
    connection.executemany(
        'DELETE FROM terms WHERE idx = ? AND term = ? AND key = ?',
        [(i, t, key) for i, t in gone],
    )


class Puts:
    """Makes the puts of all threads and processes that share a file."""

    def __init__(self, path: str, connections: sqlite.ConnectionPool):
        self._connections = connections
        self._wanted = WantedWrites(f'{path}-queue')

    def make(self, put: Put) -> int:
        """Make a put; wait until it is on stable storage.

        :returns: its number; ``STALE``: nothing was changed
        :raises sqlite3.Error: it could not be made
        """
        mine: list[Wanted] = []
        with contextlib.ExitStack() as shown:

            def waits() -> None:
                # Of a put without a generation a later one could not tell that
                # it was left by the dead, from before a backup was put back.
                if put.generation is not None and (
                    wanted := shown.enter_context(
                        self._wanted.show(msgpack.packb(put))
                    )
                ):
                    mine.append(wanted)

            with self._connections.turn(on_wait=waits) as connection:
                return self._write(connection, put, mine)

    def _write(
        self, connection: sqlite3.Connection, put: Put, mine: list[Wanted]
    ) -> int:
        """Make a put, unless somebody took it along, and take others along.

        :param mine: what is shown of it, if anything
        """
        # Before SQLite's lock: who has that may have been stopped.
        with contextlib.suppress(sqlite3.Error):  # no such table
            for each in mine:
                if (outcome := _outcome(connection, each)) is not None:
                    return outcome
        try:
            return self._commit(connection, put, mine, True)
        except Exception as error:
            if getattr(error, 'sqlite_errorcode', 0) == sqlite3.SQLITE_BUSY:
                raise
            # What is wrong with another's put is for that one to hear.
            return self._commit(connection, put, mine, False)

    def _commit(
        self,
        connection: sqlite3.Connection,
        put: Put,
        mine: list[Wanted],
        along: bool,
    ) -> int:
        with sqlite.transaction(connection):
            # Created on first use; a restored backup may not have it yet.
            connection.execute(_DONE)
            for each in mine:  # by one who had no turn
                if (outcome := _outcome(connection, each)) is not None:
                    return outcome
            number = put.make(connection)
            for each in mine:
                _note(connection, each, number)
            # Read by now: what was read before the transaction may have been
            # made, and its slot and its note have gone to another put.
            for each in self._wanted.read() if along else ():
                if _outcome(connection, each) is None:
                    _note(
                        connection,
                        each,
                        Put(*msgpack.unpackb(each.text)).make(connection),
                    )
        return number


def _outcome(connection: sqlite3.Connection, wanted: Wanted) -> int | None:
    """Return what came of a put; None: it was not made."""
    row = connection.execute(
        'SELECT outcome FROM done WHERE slot = ? AND id = ?',
        (wanted.slot, wanted.id),
    ).fetchone()
    return row[0] if row else None


def _note(
    connection: sqlite3.Connection, wanted: Wanted, outcome: int
) -> None:
    connection.execute(
        'REPLACE INTO done VALUES (?, ?, ?)', (wanted.slot, wanted.id, outcome)
    )
