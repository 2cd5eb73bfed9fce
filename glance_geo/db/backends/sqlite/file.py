# SPDX-License-Identifier: Apache-2.0
"""Creates, validates and connects to the SQLite metadata file.

The file uses WAL mode with ``synchronous=FULL``, so acknowledged writes are on
stable storage. The processes and threads of one node share the file. A second
node is rejected, because SQLite's locks do not work across hosts.
"""

import contextlib
import errno
import logging
import os
import sqlite3
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from glance_geo.core import errors
from glance_geo.db.backends.sqlite import rows
from glance_geo.disk import ownership, sqlite

LOG = logging.getLogger(__name__)

_SCHEMA_VERSION = 2
_TERMS = """
CREATE TABLE terms (
    idx TEXT NOT NULL, term BLOB NOT NULL, key TEXT NOT NULL,
    PRIMARY KEY (idx, term, key)) WITHOUT ROWID"""
_SCHEMA = """
CREATE TABLE entries (
    key TEXT PRIMARY KEY, value BLOB NOT NULL, stamp INTEGER NOT NULL,
    revision INTEGER NOT NULL, terms BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE numbers (revision INTEGER NOT NULL, put INTEGER NOT NULL,
    node TEXT, life TEXT NOT NULL);
INSERT INTO numbers VALUES (0, 0, NULL, '');
"""
_LOG_PAGES = 8000
_DAMAGED = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
_REPAIR = (
    'restore a backup, or move the database and its companion files away '
    'and fetch the metadata from the other sites ("glance-geo site '
    'bootstrap")'
)


def is_corruption(error: BaseException | None) -> bool:
    """Return True if an exception is SQLite's report of a corrupt database
    file.
    """
    return (getattr(error, 'sqlite_errorcode', 0) & 0xFF) in _DAMAGED


def _open_error(path: str, error: Exception) -> errors.ConfigurationInvalid:
    return errors.ConfigurationInvalid(
        f'metadata_backend: cannot open {error}'
        f'{ownership.permission_hint(path)}'
    )


def check_file(path: str, node: str | None) -> None:
    """Check that a node can open or create a metadata file. Creates nothing.

    :raises ConfigurationInvalid: the directory is unusable, or the file is
        not writable, is no metadata database or belongs to another node
    """
    try:
        ownership.check_directory(os.path.dirname(path))
        if ownership.permission_hint(path):
            raise OSError(errno.EACCES, os.strerror(errno.EACCES), path)
    except OSError as error:
        raise _open_error(path, error) from error
    if os.path.exists(f'{path}-wal') and not os.path.exists(f'{path}-shm'):
        return  # Even a reader would create the second file.
    try:
        SQLiteFile(path, node, read_only=True).close()
    except errors.ConfigurationInvalid as error:
        if not isinstance(error.__cause__, FileNotFoundError):
            raise


class SQLiteFile:
    """Opens the SQLite metadata file and manages its connections.

    Creates and validates the schema, and serializes writers.

    :param node: the node that owns the file; another node's file is rejected
    :param read_only: open an existing file without modifying it
    :raises ConfigurationInvalid: the file is missing, corrupt or not usable by
        this node
    """

    def __init__(
        self, path: str, node: str | None = None, read_only: bool = False
    ):
        self._path = path
        disk_read_only = not read_only and self._is_on_read_only_disk()
        self._read_only = read_only or disk_read_only
        self.file: str | None = os.path.realpath(path)
        self.data_location: str | None = f'sqlite:{self.file}'
        self._closed = False
        self._connections = sqlite.ConnectionPool(path, self._connect)
        if disk_read_only:
            LOG.error(
                '%s: its disk is read-only. Metadata can be read but not '
                'changed. Make the disk writable, then restart this process',
                path,
            )
            # Keep no connection open, because the file could still change
            # later.
            self._connections.close()
        try:
            if self._read_only:
                with (
                    self._translate_errors(),
                    self._connections.lend() as connection,
                ):
                    self._check(connection)
                    if read_only:
                        self._bind(connection, node)
                return
            ownership.make_directory(os.path.dirname(path) or '.')
            self._reject_foreign_database()
            self._create(node)
        except (errors.BackendUnavailable, OSError) as error:
            raise _open_error(path, error) from error

    def _connect(self) -> sqlite3.Connection:
        if self._read_only:
            return sqlite.read_only(self._path)
        connection = sqlite.connect(self._path)
        sqlite.enable_wal(connection)
        # Do not use mmap: every connection would remap the entire file after
        # each write by another connection, which costs more than reading. A
        # larger cache did not help with 100,000 images either.
        connection.execute(f'PRAGMA wal_autocheckpoint={_LOG_PAGES}')
        return connection

    def _failure(self, error: sqlite3.Error) -> errors.BackendUnavailable:
        advice = f'; {_REPAIR}' if is_corruption(error) else ''
        return errors.BackendUnavailable(f'{self._path}: {error}{advice}')

    def _check_open(self) -> None:
        if self._closed:
            raise errors.BackendUnavailable(
                'cannot access the metadata: the SQLite database '
                f'{self._path} was closed'
            )

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Convert SQLite errors to ``BackendUnavailable``."""
        self._check_open()
        try:
            yield
        except sqlite3.Error as error:
            raise self._failure(error) from error

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        """Run a write transaction, after waiting for the write lock."""
        with self._translate_errors(), self._connections.write() as connection:
            yield connection

    def _query(self, sql: str, arguments: Sequence[Any] = ()) -> list[tuple]:
        # Avoid the pool's context managers, which cost as much as the read
        # itself.
        self._check_open()
        try:
            connection = self._connections.acquire()
            try:
                return connection.execute(sql, arguments).fetchall()
            finally:
                self._connections.release(connection)
        except sqlite3.Error as error:
            raise self._failure(error) from error

    def _create(self, node: str | None) -> None:
        # Check the WAL first: both files grow while another process creates
        # them.
        if self._size('-wal') and not self._size(''):
            raise self._missing_file_error('-wal')
        with self._transaction() as connection:
            (version,) = connection.execute('PRAGMA user_version').fetchone()
            table_names = {
                name
                for (name,) in connection.execute(
                    "SELECT name FROM sqlite_master WHERE type = 'table'"
                )
            }
            if version == 0:
                self._create_tables(connection)
            else:
                self._check(connection)
                self._check_tables(connection, table_names)
            self._bind(connection, node)
            self._detect_copy(connection)

    def _check(self, connection: sqlite3.Connection) -> None:
        (version,) = connection.execute('PRAGMA user_version').fetchone()
        tables = connection.execute('SELECT 1 FROM sqlite_master LIMIT 1')
        if version == 0 and tables.fetchone() is None:
            # A failed attempt to create the database leaves an empty file.
            raise FileNotFoundError(
                errno.ENOENT, 'No metadata database', self._path
            )
        if version != _SCHEMA_VERSION:
            raise errors.ConfigurationInvalid(
                f'metadata_backend: {self._path} has schema version '
                f'{version}; this release reads {_SCHEMA_VERSION}'
            )

    def _reject_foreign_database(self) -> None:
        """Reject another application's database before anything modifies it.

        Even enabling write-ahead logging would modify the file.
        """
        if not self._size(''):
            return
        table_names: list[str] = []
        with (
            contextlib.closing(sqlite.connect(self._path)) as connection,
            contextlib.suppress(sqlite3.Error),
        ):  # reported later, when the file is opened
            table_names += [
                name
                for (name,) in connection.execute(
                    'SELECT name FROM sqlite_master, pragma_user_version '
                    "WHERE type = 'table' AND user_version = 0"
                )
            ]
        if table_names:
            raise errors.ConfigurationInvalid(
                f'metadata_backend: {self._path} is the database of another '
                f'application (it has a table {min(table_names)!r}): choose '
                'another file'
            )

    def _create_tables(self, connection: sqlite3.Connection) -> None:
        """Create the tables, unless a leftover file shows that a database was
        lost.
        """
        if self._size('-number'):
            raise self._missing_file_error('-number')
        for statement in (*_SCHEMA.split(';'), _TERMS):
            connection.execute(statement)
        connection.execute(f'PRAGMA user_version={_SCHEMA_VERSION}')

    def _check_tables(
        self, connection: sqlite3.Connection, table_names: set[str]
    ) -> None:
        """Rebuild a missing index table, and reject a database that lacks
        other tables.
        """
        if not table_names >= {'entries', 'numbers'} or connection.execute(
            'SELECT typeof(put), typeof(revision) FROM numbers LIMIT 2'
        ).fetchall() != [('integer', 'integer')]:
            raise errors.ConfigurationInvalid(
                f'metadata_backend: {self._path} is damaged: a table or the '
                f'write counter is missing; {_REPAIR}'
            )
        if 'terms' in table_names:
            return
        LOG.warning(
            '%s: the index table is missing and is being rebuilt', self._path
        )
        connection.execute(_TERMS)
        for key, packed in connection.execute(
            'SELECT key, terms FROM entries'
        ).fetchall():
            try:
                listed = rows.terms(packed)
            except ValueError:
                LOG.error(
                    'Record %s will not appear in lists until it is written '
                    'again, because its index terms are damaged',
                    key,
                )
                continue
            connection.executemany(
                'INSERT INTO terms VALUES (?, ?, ?)',
                [(index, term, key) for index, term in listed],
            )

    def _is_on_read_only_disk(self) -> bool:
        return bool(
            self._size('') and os.statvfs(self._path).f_flag & os.ST_RDONLY
        )

    def _size(self, suffix: str) -> int:
        try:
            return os.stat(self._path + suffix).st_size
        except FileNotFoundError:
            return 0

    def _missing_file_error(self, suffix: str) -> errors.ConfigurationInvalid:
        return errors.ConfigurationInvalid(
            f'metadata_backend: {self._path} is missing or empty, but '
            f'{self._path}{suffix} shows that it existed before. Is its file '
            f'system mounted? If it is, {_REPAIR}'
        )

    def _bind(self, connection: sqlite3.Connection, node: str | None) -> None:
        if node is None:
            return
        (present,) = connection.execute('SELECT node FROM numbers').fetchone()
        if present is None:
            if not self._read_only:
                connection.execute('UPDATE numbers SET node = ?', (node,))
        elif present != node:
            raise errors.ConfigurationInvalid(
                f'metadata_backend: {self._path} belongs to node '
                f'{present!r}, this is {node!r}. An SQLite file serves one '
                'node: give each site its own file, and use Redis, Riak or '
                'CockroachDB for a site with several nodes'
            )

    # -- generations --
    def _detect_copy(self, connection: sqlite3.Connection) -> None:
        """Start a new generation if the inode changed, which means the file is
        a copy.

        A backup restored in place keeps the inode. The fence detects that case
        by the lower write number (see ``db/records/fence.py``).
        """
        (generation,) = connection.execute(
            'SELECT life FROM numbers'
        ).fetchone()
        if generation.partition('.')[0] != str(os.stat(self._path).st_ino):
            connection.execute(
                'UPDATE numbers SET life = ?', (self._new_generation(),)
            )

    def generation(self) -> str:
        return self._query('SELECT life FROM numbers')[0][0]

    def renew_generation(self) -> None:
        with self._transaction() as connection:
            connection.execute(
                'UPDATE numbers SET life = ?', (self._new_generation(),)
            )

    def skip(self, number: int) -> None:
        with self._transaction() as connection:
            connection.execute(
                'UPDATE numbers SET put = max(put, ?)', (number,)
            )

    def _new_generation(self) -> str:
        return f'{os.stat(self._path).st_ino}.{uuid.uuid4().hex[:12]}'

    def close_idle(self) -> None:
        self._connections.close_idle()

    def close(self) -> None:
        self._closed = True
        self._connections.close()
