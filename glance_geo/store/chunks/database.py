# SPDX-License-Identifier: Apache-2.0
"""The SQLite database of the chunk store's index: connections and errors."""

import os
import sqlite3
import threading
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

from glance_geo.core import errors
from glance_geo.disk import sqlite

_FULL = ('SQLITE_FULL',)
_NOT_WRITABLE = (
    'SQLITE_READONLY',
    'SQLITE_CANTOPEN',
    'SQLITE_FULL',
    'SQLITE_IOERR_SHM',
    'SQLITE_IOERR_WRITE',
)
_OF_THE_DISK = (
    'SQLITE_READONLY',
    'SQLITE_CANTOPEN',
    'SQLITE_IOERR',
    'SQLITE_BUSY',
    'SQLITE_LOCKED',
    'SQLITE_PERM',
    'SQLITE_NOMEM',
    'SQLITE_INTERRUPT',
)
REBUILD = '; "glance-geo store rebuild-index" makes it anew from the packs'
_WAL_KEPT = 4 * 1024 * 1024


class Database:
    """Keeps idle connections: reading an image takes several threads."""

    def __init__(self, path: Path):
        self.path = path
        self._connections = sqlite.Connections(path, self._connect)
        self._readers = sqlite.Connections(path, self._connect_reader)
        self._readers.close()  # None is kept: there may be room again soon.
        # The connections of a process share the log's index. One that is
        # opened beside such a reader would have it read-only for good.
        self._opening = threading.Lock()

    def _connect(self) -> sqlite3.Connection:
        made = sqlite.connect(self.path)
        try:
            with self._opening:
                sqlite.use(made)
            made.execute(f'PRAGMA journal_size_limit={_WAL_KEPT}')
        except BaseException:
            made.close()
            raise
        return made

    def close_idle(self) -> None:
        """Close what nobody uses; it is opened again when needed."""
        self._connections.close_idle()

    def close(self) -> None:
        self._connections.close()

    @contextmanager
    def _told(self) -> Iterator[None]:
        """Raise errors of the store for what SQLite raises."""
        try:
            yield
        except sqlite3.Error as error:
            raise self._failure(error) from error

    def _failure(self, error: sqlite3.Error) -> errors.GeoError:
        if isinstance(error, sqlite.Inherited):
            return errors.StoreUnusable(str(error))
        name = getattr(error, 'sqlite_errorname', '')
        if name in _FULL:
            return errors.StoreFull(f'{self.path}: disk full')
        # What is neither the disk's nor a lock's fault is the index's.
        hint = '' if name.startswith(_OF_THE_DISK) else REBUILD
        return errors.StoreUnusable(f'{self.path}: {error}{hint}')

    @contextmanager
    def transaction(
        self, durable: bool = True
    ) -> Iterator[sqlite3.Connection]:
        """Run a write transaction, when it is this thread's turn.

        :param durable: wait for stable storage; what only a live process
            needs does not
        :raises StoreFull, StoreUnusable: nothing was changed
        """
        with self._told(), self._connections.write(durable) as connection:
            yield connection

    def query(
        self, sql: str, arguments: Sequence[Any] = ()
    ) -> list[tuple[Any, ...]]:
        """Return the rows of a statement that changes nothing.

        Works on a disk that is full or read-only, too.
        """
        try:
            with self._told(), self._connections.lend() as connection:
                return connection.execute(sql, arguments).fetchall()
        except (errors.StoreFull, errors.StoreUnusable) as error:
            cause = error.__cause__
            name = getattr(cause, 'sqlite_errorname', '')
            if not name.startswith(_NOT_WRITABLE):
                raise
            return self._read_only(sql, arguments)

    def mistyped(self) -> list[str]:
        """Return the tables with values that are not of their columns' types.

        SQLite takes any, and its checks pass them; nobody wrote such.
        """
        found = []
        for (table,) in self.query(
            "SELECT name FROM sqlite_master WHERE type = 'table'"
        ):
            wrong = ' OR '.join(
                f"typeof({column}) NOT IN ('{kind.lower()}'"
                + (')' if always or key else ", 'null')")
                for _, column, kind, always, _, key in self.query(
                    f'PRAGMA table_info({table})'
                )
                if kind
            )
            if wrong and self.query(
                f'SELECT 1 FROM {table} WHERE {wrong} '  # noqa: S608
                'LIMIT 1'
            ):
                found.append(table)
        return found

    def _read_only(
        self, sql: str, arguments: Sequence[Any]
    ) -> list[tuple[Any, ...]]:
        """Read without what SQLite writes to read: the log's index."""
        with (
            self._told(),
            self._readers.lend() as connection,
            self._opening,
            closing(connection),
        ):
            return connection.execute(sql, arguments).fetchall()

    def _connect_reader(self) -> sqlite3.Connection:
        log = self.path.with_name(f'{self.path.name}-wal')
        name = f'file:{quote(str(self.path))}'
        if not (log.exists() and log.stat().st_size):
            # A chunk that is read at a wrong place has a wrong name, so if the
            # file changes all the same, the worst is that one is not found.
            return sqlite.connect(f'{name}?immutable=1', uri=True)
        if os.access(self.path.parent, os.W_OK):
            return sqlite.connect(f'{name}?mode=ro&readonly_shm=1', uri=True)
        # A connection without locks believes that it is the last one, and
        # removes the log when it is closed. It is safe only where it can't.
        made = sqlite.connect(f'{name}?mode=ro&vfs=unix-none', uri=True)
        made.execute('PRAGMA locking_mode=EXCLUSIVE')
        return made
