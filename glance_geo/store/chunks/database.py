# SPDX-License-Identifier: Apache-2.0
"""Connection handling and error translation for the chunk store's SQLite
index.
"""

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
_ENVIRONMENT_ERRORS = (
    'SQLITE_READONLY',
    'SQLITE_CANTOPEN',
    'SQLITE_IOERR',
    'SQLITE_BUSY',
    'SQLITE_LOCKED',
    'SQLITE_PERM',
    'SQLITE_NOMEM',
    'SQLITE_INTERRUPT',
)
REBUILD = '; run "glance-geo store rebuild-index" to rebuild it from the packs'
_WAL_SIZE_LIMIT = 4 * 1024 * 1024


class IndexDatabase:
    """Thread-safe access to the chunk store's SQLite file through a connection
    pool.

    SQLite errors are raised as StoreFull or StoreUnusable.
    """

    def __init__(self, path: Path):
        self.path = path
        self._connections = sqlite.ConnectionPool(path, self._connect)
        self._readers = sqlite.ConnectionPool(path, self._connect_reader)
        self._readers.close()  # Do not pool: the disk may be writable soon.
        # All connections of a process share the WAL index. A connection opened
        # while a read-only one is active would stay read-only permanently.
        self._opening = threading.Lock()

    def _connect(self) -> sqlite3.Connection:
        connection = sqlite.connect(self.path)
        try:
            with self._opening:
                sqlite.enable_wal(connection)
            connection.execute(f'PRAGMA journal_size_limit={_WAL_SIZE_LIMIT}')
        except BaseException:
            connection.close()
            raise
        return connection

    def close_idle(self) -> None:
        """Close the idle connections; new ones are opened on demand."""
        self._connections.close_idle()

    def close(self) -> None:
        self._connections.close()

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Translate SQLite errors into StoreFull or StoreUnusable."""
        try:
            yield
        except sqlite3.Error as error:
            raise self._translate(error) from error

    def _translate(self, error: sqlite3.Error) -> errors.GeoError:
        if isinstance(error, sqlite.InheritedConnectionError):
            return errors.StoreUnusable(str(error))
        name = getattr(error, 'sqlite_errorname', '')
        if name in _FULL:
            return errors.StoreFull(
                f'cannot write to {self.path}: the disk is full'
            )
        # An error that is not caused by the disk or a lock means index damage.
        hint = '' if name.startswith(_ENVIRONMENT_ERRORS) else REBUILD
        return errors.StoreUnusable(f'{self.path}: {error}{hint}')

    @contextmanager
    def transaction(
        self, durable: bool = True
    ) -> Iterator[sqlite3.Connection]:
        """Wait for the write lock, and yield a connection inside a
        transaction.

        :param durable: sync the commit to disk; pass False for data that only
            running processes need
        :raises StoreFull, StoreUnusable: the transaction was rolled back
        """
        with (
            self._translate_errors(),
            self._connections.write(durable) as connection,
        ):
            yield connection

    def query(
        self, sql: str, arguments: Sequence[Any] = ()
    ) -> list[tuple[Any, ...]]:
        """Run a read-only SQL statement and return all rows.

        Also works if the disk is full or read-only.
        """
        try:
            with (
                self._translate_errors(),
                self._connections.lend() as connection,
            ):
                return connection.execute(sql, arguments).fetchall()
        except (errors.StoreFull, errors.StoreUnusable) as error:
            cause = error.__cause__
            name = getattr(cause, 'sqlite_errorname', '')
            if not name.startswith(_NOT_WRITABLE):
                raise
            return self._read_only(sql, arguments)

    def mistyped_tables(self) -> list[str]:
        """Return the names of tables with values that do not match their
        column type.

        Such values indicate corruption, but SQLite's integrity check accepts
        them.
        """
        tables = []
        for (table,) in self.query(
            "SELECT name FROM sqlite_master WHERE type = 'table'"
        ):
            condition = ' OR '.join(
                f"typeof({column}) NOT IN ('{kind.lower()}'"
                + (')' if not_null or key else ", 'null')")
                for _, column, kind, not_null, _, key in self.query(
                    f'PRAGMA table_info({table})'
                )
                if kind
            )
            if condition and self.query(
                f'SELECT 1 FROM {table} WHERE {condition} '  # noqa: S608
                'LIMIT 1'
            ):
                tables.append(table)
        return tables

    def _read_only(
        self, sql: str, arguments: Sequence[Any]
    ) -> list[tuple[Any, ...]]:
        """Run a query without writing the WAL index, which normal reads
        update.
        """
        with (
            self._translate_errors(),
            self._readers.lend() as connection,
            self._opening,
            closing(connection),
        ):
            return connection.execute(sql, arguments).fetchall()

    def _connect_reader(self) -> sqlite3.Connection:
        wal = self.path.with_name(f'{self.path.name}-wal')
        name = f'file:{quote(str(self.path))}'
        if not (wal.exists() and wal.stat().st_size):
            # If the file changes after all, a wrong location fails the chunk's
            # hash check, so the worst result is that a chunk appears missing.
            return sqlite.connect(f'{name}?immutable=1', uri=True)
        if os.access(self.path.parent, os.W_OK):
            return sqlite.connect(f'{name}?mode=ro&readonly_shm=1', uri=True)
        # A connection without locks assumes that it is the last one and
        # deletes the WAL on close. That is safe only in a read-only directory.
        connection = sqlite.connect(f'{name}?mode=ro&vfs=unix-none', uri=True)
        connection.execute('PRAGMA locking_mode=EXCLUSIVE')
        return connection
