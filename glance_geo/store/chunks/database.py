# SPDX-License-Identifier: Apache-2.0
"""Connection handling and error translation for the chunk store's SQLite
index.
"""

import sqlite3
import threading
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from glance_geo.core import errors
from glance_geo.disk import sqlite
from glance_geo.store.chunks.directory import store_error

_FULL = ('SQLITE_FULL',)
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


def check_file(path: Path) -> None:
    """Check that an existing index can be opened, without changing it.

    :raises StoreUnusable: it is not readable, or is not an index
    """
    try:
        with closing(sqlite.read_only(str(path))) as connection:
            connection.execute('SELECT 1 FROM packs LIMIT 1')
    except OSError as error:
        raise store_error(f'index {path}', error) from error
    except sqlite3.Error as error:
        raise errors.StoreUnusable(
            f'index {path} is damaged: {error}{REBUILD}'
        ) from error


class IndexDatabase:
    """Thread-safe access to the chunk store's SQLite file through a connection
    pool.

    SQLite errors are raised as StoreFull or StoreUnusable.
    """

    def __init__(self, path: Path):
        self.path = path
        self._connections = sqlite.ConnectionPool(path, self._connect)
        self._readers = sqlite.ConnectionPool(
            path, lambda: sqlite.connect_unwritable(path)
        )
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
        if isinstance(
            error, sqlite.InheritedConnectionError | sqlite.UnmountedError
        ):
            return errors.StoreUnusable(str(error))
        name = getattr(error, 'sqlite_errorname', '')
        if name in _FULL:
            return errors.StoreFull(
                f'cannot write to {self.path}: the disk is full'
            )
        if name.startswith(_ENVIRONMENT_ERRORS):
            return errors.StoreUnusable(f'{self.path}: {error}')
        # An error that is not caused by the disk or a lock means index damage.
        return errors.IndexDamaged(f'{self.path}: {error}{REBUILD}')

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
            if not sqlite.is_unwritable(error.__cause__):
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
