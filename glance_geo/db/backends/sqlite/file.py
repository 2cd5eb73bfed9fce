# SPDX-License-Identifier: Apache-2.0
"""The file of the SQLite engine: made, recognised, refused, lent.

WAL mode with ``synchronous=FULL``: what was answered is on stable storage.
Several processes and threads of the node share the file; a second node is
refused, since SQLite's locks mean nothing across hosts.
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
from glance_geo.db.backends.sqlite import puts, rows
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
    'put a backup back in its place, or move the file and those beside '
    'it away and get its records from the other sites ("glance-geo '
    'site bootstrap")'
)


def is_damage(error: BaseException | None) -> bool:
    return (getattr(error, 'sqlite_errorcode', 0) & 0xFF) in _DAMAGED


class SQLiteFile:
    """Connections of each process; writers queue on the file."""

    def __init__(
        self, path: str, node: str | None = None, read_only: bool = False
    ):
        self._path = path
        fixed = not read_only and self._is_on_fixed_disk()
        self._read_only = read_only or fixed
        self.file: str | None = os.path.realpath(path)
        self.place: str | None = f'sqlite:{self.file}'
        self._closed = False
        self._connections = sqlite.ConnectionPool(path, self._connect)
        self._puts = puts.Puts(path, self._connections)
        if fixed:
            LOG.error(
                '%s: its disk is read-only. What is there is read; '
                'nothing can be changed before this process is started '
                'again on a disk that can be written to',
                path,
            )
            # None is kept open: the file may change all the same later.
            self._connections.close()
        try:
            if self._read_only:
                with self._told(), self._connections.lend() as connection:
                    self._check(connection)
                return
            ownership.make_directory(os.path.dirname(path) or '.')
            self._refuse_others()
            self._create(node)
        except (errors.BackendUnavailable, OSError) as error:
            raise errors.ConfigurationInvalid(
                f'metadata_backend: cannot open {error}'
                f'{ownership.permission_hint(path)}'
            ) from error

    def _connect(self) -> sqlite3.Connection:
        if self._read_only:
            return sqlite.read_only(self._path)
        connection = sqlite.connect(self._path)
        sqlite.enable_wal(connection)
        # The file is not mapped: each connection would map all of it for
        # itself, and anew after each write of another one, which costs more
        # than reading does. Nor does a larger cache save anything among
        # 100,000 images.
        connection.execute(f'PRAGMA wal_autocheckpoint={_LOG_PAGES}')
        return connection

    def _failure(self, error: sqlite3.Error) -> errors.BackendUnavailable:
        advice = f'; {_REPAIR}' if is_damage(error) else ''
        return errors.BackendUnavailable(f'{self._path}: {error}{advice}')

    def _refuse_closed(self) -> None:
        if self._closed:
            raise errors.BackendUnavailable(f'{self._path} was closed')

    @contextmanager
    def _told(self) -> Iterator[None]:
        """Raise ``EngineUnavailable`` for what SQLite raises."""
        self._refuse_closed()
        try:
            yield
        except sqlite3.Error as error:
            raise self._failure(error) from error

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        """Run a write transaction, when it is this thread's turn."""
        with self._told(), self._connections.write() as connection:
            yield connection

    def _query(self, sql: str, arguments: Sequence[Any] = ()) -> list[tuple]:
        # Not by ``lend``: its context managers cost as much as a read.
        self._refuse_closed()
        try:
            connection = self._connections.acquire()
            try:
                return connection.execute(sql, arguments).fetchall()
            finally:
                self._connections.release(connection)
        except sqlite3.Error as error:
            raise self._failure(error) from error

    def _create(self, node: str | None) -> None:
        # In this order: of a database that is being made both grow.
        if self._size('-wal') and not self._size(''):
            raise self._gone('-wal')
        with self._transaction() as connection:
            (version,) = connection.execute('PRAGMA user_version').fetchone()
            found = {
                name
                for (name,) in connection.execute(
                    "SELECT name FROM sqlite_master WHERE type = 'table'"
                )
            }
            if version == 0:
                self._begin(connection)
            else:
                self._check(connection)
                self._complete(connection, found)
            self._bind(connection, node)
            self._recognise(connection)

    def _check(self, connection: sqlite3.Connection) -> None:
        (version,) = connection.execute('PRAGMA user_version').fetchone()
        tables = connection.execute('SELECT 1 FROM sqlite_master LIMIT 1')
        if version == 0 and tables.fetchone() is None:
            # An empty one is left where making it was refused.
            raise FileNotFoundError(
                errno.ENOENT, 'There is no metadata', self._path
            )
        if version != _SCHEMA_VERSION:
            raise errors.ConfigurationInvalid(
                f'metadata_backend: {self._path} has schema version '
                f'{version}; this release reads {_SCHEMA_VERSION}'
            )

    def _refuse_others(self) -> None:
        """Write nothing into a database of somebody else; also switching it
        to write-ahead logging would."""
        if not self._size(''):
            return
        found: list[str] = []
        with (
            contextlib.closing(sqlite.connect(self._path)) as connection,
            contextlib.suppress(sqlite3.Error),
        ):  # said when opened
            found += [
                name
                for (name,) in connection.execute(
                    'SELECT name FROM sqlite_master, pragma_user_version '
                    "WHERE type = 'table' AND user_version = 0"
                )
            ]
        if found:
            raise errors.ConfigurationInvalid(
                f'metadata_backend: {self._path} is the database of something '
                f'else (it has a table {min(found)!r}): name another file'
            )

    def _begin(self, connection: sqlite3.Connection) -> None:
        """Make the tables of a new database, if it is one."""
        if self._size('-number'):
            raise self._gone('-number')
        for statement in (*_SCHEMA.split(';'), _TERMS):
            connection.execute(statement)
        connection.execute(f'PRAGMA user_version={_SCHEMA_VERSION}')

    def _complete(
        self, connection: sqlite3.Connection, found: set[str]
    ) -> None:
        """Refuse a database that lacks what can't be made anew."""
        if not found >= {'entries', 'numbers'} or connection.execute(
            'SELECT typeof(put), typeof(revision) FROM numbers LIMIT 2'
        ).fetchall() != [('integer', 'integer')]:
            raise errors.ConfigurationInvalid(
                f'metadata_backend: {self._path} is damaged: a table, or its '
                f'last number, is missing; {_REPAIR}'
            )
        if 'terms' in found:
            return
        LOG.warning('%s: its index is lost; it is made anew', self._path)
        connection.execute(_TERMS)
        for key, packed in connection.execute(
            'SELECT key, terms FROM entries'
        ).fetchall():
            try:
                listed = rows.terms(packed)
            except ValueError:
                LOG.error(
                    '%s can not be listed before it is written again: '
                    'its terms are damaged',
                    key,
                )
                continue
            connection.executemany(
                'INSERT INTO terms VALUES (?, ?, ?)',
                [(index, term, key) for index, term in listed],
            )

    def _is_on_fixed_disk(self) -> bool:
        return bool(
            self._size('') and os.statvfs(self._path).f_flag & os.ST_RDONLY
        )

    def _size(self, end: str) -> int:
        try:
            return os.stat(self._path + end).st_size
        except FileNotFoundError:
            return 0

    def _gone(self, end: str) -> errors.ConfigurationInvalid:
        return errors.ConfigurationInvalid(
            f'metadata_backend: {self._path} is missing or empty, and was '
            f'there before: {self._path}{end} is left of it. Is its file '
            f'system mounted? {_REPAIR[0].upper()}{_REPAIR[1:]}'
        )

    def _bind(self, connection: sqlite3.Connection, node: str | None) -> None:
        if node is None:
            return
        (present,) = connection.execute('SELECT node FROM numbers').fetchone()
        if present is None:
            connection.execute('UPDATE numbers SET node = ?', (node,))
        elif present != node:
            raise errors.ConfigurationInvalid(
                f'metadata_backend: {self._path} belongs to node {present!r}, '
                f'this is {node!r}; SQLite serves one node: nodes of one site '
                f'need a Redis, Riak or CockroachDB that they share, those of '
                f'others a file each'
            )

    # -- the data's generation ------------------------------------------------
    def _recognise(self, connection: sqlite3.Connection) -> None:
        """Begin a new generation if this is another file than the one in which
        its generation began: a copy. A file that was put back into itself
        shows by its last number, to whoever noted a higher one (see
        ``db/records/fence.py``).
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

    def rest(self) -> None:
        self._connections.close_idle()

    def close(self) -> None:
        self._closed = True
        self._connections.close()
