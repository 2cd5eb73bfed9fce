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
import threading
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from glance_geo.core import errors
from glance_geo.core.user_messages import describe_record
from glance_geo.db.backends import schema_version
from glance_geo.db.backends.sqlite import rows
from glance_geo.disk import free_space, ownership, probe, sqlite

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


def _size(path: str) -> int:
    try:
        return os.stat(path).st_size
    except FileNotFoundError:
        return 0


def _missing_file_error(path: str, suffix: str) -> errors.ConfigurationInvalid:
    return errors.ConfigurationInvalid(
        f'metadata_backend: {path} is missing or empty, but {path}{suffix} '
        'shows that it existed before. Is its file system mounted? If it is, '
        f'{_REPAIR}'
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
    for suffix in ('-wal', '-number'):
        if _size(path + suffix) and not _size(path):
            raise _missing_file_error(path, suffix)
    if sqlite.needs_recovery(path):
        return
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
        self._node = node
        self._read_only = read_only
        self.file: str | None = os.path.realpath(path)
        self.data_location: str | None = f'sqlite:{self.file}'
        self._closed = False
        self._connections = sqlite.ConnectionPool(path, self._connect)
        # The disk was not writable when the file was opened. Until a write
        # succeeds, each query has its own connection, and holds the lock.
        self._is_degraded = False
        self._degraded_lock = threading.Lock()
        try:
            if read_only:
                with (
                    self._translate_errors(),
                    self._connections.lend() as connection,
                ):
                    self._check(connection)
                    self._bind(connection, node)
            else:
                ownership.make_directory(os.path.dirname(path) or '.')
                self._reject_foreign_database()
                self._open()
            self._identity = probe.identity(path)
        except (errors.BackendUnavailable, OSError) as error:
            raise _open_error(path, error) from error

    def _open(self) -> None:
        """Prepare the file for writing, or else for reading."""
        try:
            self._create()
        except errors.BackendUnavailable as error:
            if not (
                _size(self._path) and sqlite.is_unwritable(error.__cause__)
            ):
                raise
            self._connections.close_idle()
            self._is_degraded = True
            try:
                with self._translate_errors(), self._reader() as connection:
                    self._check(connection)
                    self._bind(connection, self._node)
            except FileNotFoundError:
                raise error from error.__cause__
            LOG.error(
                'Metadata can be read, but not changed until its disk is '
                'writable: %s%s',
                error,
                ownership.permission_hint(self._path),
            )

    def _reader(self) -> contextlib.closing[sqlite3.Connection]:
        return contextlib.closing(sqlite.connect_unwritable(Path(self._path)))

    def check_disk(self) -> None:
        try:
            if probe.identity(self._path) != self._identity:
                raise errors.BackendUnavailable(
                    f'{self._path} was unmounted or replaced while in use: '
                    'mount the right disk, and restart glance-api and the '
                    'agent'
                )
            # Test writes must not use up the space that deletions need.
            if free_space.free(self._path) < free_space.RESERVE:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            probe.write(Path(self._path))
        except OSError as error:
            raise errors.BackendUnavailable(
                f'{self._path}: {error.strerror}'
                + ownership.permission_hint(error.filename or self._path)
            ) from error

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
        if self._is_degraded:
            with self._degraded_lock:
                try:
                    self._create()
                finally:
                    self._connections.close_idle()
                self._is_degraded = False
        with self._translate_errors(), self._connections.write() as connection:
            yield connection

    def _query(self, sql: str, arguments: Sequence[Any] = ()) -> list[tuple]:
        # Avoid the pool's context managers, which cost as much as the read
        # itself.
        self._check_open()
        try:
            if self._is_degraded:
                with self._degraded_lock:
                    if self._is_degraded:
                        with self._reader() as reader:
                            return reader.execute(sql, arguments).fetchall()
            connection = self._connections.acquire()
            try:
                return connection.execute(sql, arguments).fetchall()
            finally:
                self._connections.release(connection)
        except sqlite3.Error as error:
            raise self._failure(error) from error

    def _create(self) -> None:
        # Check the WAL first: both files grow while another process creates
        # them.
        if _size(f'{self._path}-wal') and not _size(self._path):
            raise _missing_file_error(self._path, '-wal')
        with self._translate_errors(), self._connections.write() as connection:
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
            self._bind(connection, self._node)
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
            raise schema_version.unknown(self._path, version, _SCHEMA_VERSION)

    def _reject_foreign_database(self) -> None:
        """Reject another application's database before anything modifies it.

        Even enabling write-ahead logging would modify the file.
        """
        if not _size(self._path):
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
        if _size(f'{self._path}-number'):
            raise _missing_file_error(self._path, '-number')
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
                    describe_record(key),
                )
                continue
            connection.executemany(
                'INSERT INTO terms VALUES (?, ?, ?)',
                [(index, term, key) for index, term in listed],
            )

    def _bind(self, connection: sqlite3.Connection, node: str | None) -> None:
        if node is None:
            return
        (present,) = connection.execute('SELECT node FROM numbers').fetchone()
        if present is None:
            if connection.in_transaction:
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
