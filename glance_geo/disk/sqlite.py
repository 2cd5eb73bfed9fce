# SPDX-License-Identifier: Apache-2.0
"""Opens SQLite databases that several processes of a node share.

The SQLite metadata backend and the chunk store's index both use this module.
Their processes may all start at once on a new database, and may be forked from
a process that had the database open.
"""

import errno
import functools
import os
import sqlite3
import stat
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

from glance_geo.disk import ownership, probe
from glance_geo.disk.write_queue import WriteQueue

BUSY_SECONDS = 60.0
"""Seconds that a process waits for another process's database lock."""
_TURN_SECONDS = 10.0
_FORK_SECONDS = 75.0
# Limited because each idle connection has its own page cache.
_IDLE_MAXIMUM = 8
_NOT_WRITABLE = (
    'SQLITE_READONLY',
    'SQLITE_CANTOPEN',
    'SQLITE_FULL',
    'SQLITE_IOERR_SHM',
    'SQLITE_IOERR_WRITE',
)


def _translate_errors(call: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a call so that a corrupt schema raises ``sqlite3.DatabaseError``.

    SQLite quotes a corrupt schema in its error message. Python decodes the
    message as UTF-8, and would raise ``UnicodeDecodeError`` instead of the
    database error.
    """

    @functools.wraps(call)
    def wrapper(*arguments: Any) -> Any:
        try:
            return call(*arguments)
        except UnicodeDecodeError as error:
            database_error = sqlite3.DatabaseError(
                error.object.decode(errors='backslashreplace')
            )
            database_error.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
            database_error.sqlite_errorname = 'SQLITE_CORRUPT'
            raise database_error from error

    return wrapper


class _Cursor(sqlite3.Cursor):
    execute = _translate_errors(sqlite3.Cursor.execute)
    executemany = _translate_errors(sqlite3.Cursor.executemany)


class _Connection(sqlite3.Connection):
    execute = _translate_errors(sqlite3.Connection.execute)
    executemany = _translate_errors(sqlite3.Connection.executemany)

    def cursor(self, factory: Any = _Cursor) -> Any:
        return super().cursor(factory)


def connect(
    database: str | os.PathLike[str], *, uri: bool = False
) -> sqlite3.Connection:
    """Open a SQLite database in autocommit mode, with a connection that any
    thread can use.

    :param uri: interpret ``database`` as a ``file:`` URI
    :raises sqlite3.Error: the database cannot be opened; statements on the
        connection also raise this for every kind of corruption
    """
    if not uri:
        with suppress(OSError):  # SQLite reports the error below
            ownership.make_database(database)
    return sqlite3.connect(
        database,
        timeout=BUSY_SECONDS,
        uri=uri,
        isolation_level=None,
        check_same_thread=False,
        factory=_Connection,
    )


def _uses_wal(uri: str) -> bool:
    """Return True if a database uses write-ahead logging (WAL).

    The file header has this information, but only SQLite may open the file:
    closing any descriptor of it releases the locks of all connections in the
    process. This function instead asks SQLite to read without locking, which
    fails only for WAL databases.
    """
    with closing(connect(f'{uri}&nolock=1', uri=True)) as connection:
        try:
            connection.execute('PRAGMA user_version')
        except sqlite3.Error as error:
            return error.sqlite_errorcode == sqlite3.SQLITE_CANTOPEN
    return False


def read_only(path: str) -> sqlite3.Connection:
    """Open an existing SQLite database read-only, without creating files next
    to it if possible.

    Reading a WAL database normally leaves two auxiliary files behind. If there
    is no write-ahead log, no process has the database open, so it is opened as
    immutable instead. If a crash has left a log, SQLite does create the
    ``-shm`` file.

    :raises OSError: the path does not exist, is a directory or is not readable
    :raises sqlite3.Error: the file is not a database; this may be raised only
        by the first query
    """
    if stat.S_ISDIR(os.stat(path).st_mode):
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), path)
    if not os.access(path, os.R_OK, effective_ids=True):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)
    name = f'file:{quote(os.path.abspath(path))}?mode=ro'
    try:
        wal_size = os.path.getsize(f'{path}-wal')
    except FileNotFoundError:
        wal_size = 0
    immutable = '&immutable=1' if not wal_size and _uses_wal(name) else ''
    connection = connect(name + immutable, uri=True)
    connection.execute('PRAGMA query_only=ON')
    return connection


def is_unwritable(error: BaseException | None) -> bool:
    """Return True if SQLite failed because it cannot write to the disk."""
    return getattr(error, 'sqlite_errorname', '').startswith(_NOT_WRITABLE)


def connect_unwritable(path: Path) -> sqlite3.Connection:
    """Open a WAL database for one query on a disk that cannot be written.

    Normal reads need to write the WAL index. Close the connection before this
    process opens a normal one.
    """
    wal = path.with_name(f'{path.name}-wal')
    name = f'file:{quote(str(path))}'
    if not (wal.exists() and wal.stat().st_size):
        # If the file changes after all, the checksum of a chunk or a record
        # reveals a wrong result.
        return connect(f'{name}?immutable=1', uri=True)
    if os.access(path.parent, os.W_OK):
        return connect(f'{name}?mode=ro&readonly_shm=1', uri=True)
    # A connection without locks assumes that it is the last one and
    # deletes the WAL on close. That is safe only in a read-only directory.
    connection = connect(f'{name}?mode=ro&vfs=unix-none', uri=True)
    connection.execute('PRAGMA locking_mode=EXCLUSIVE')
    return connection


def needs_recovery(path: str | os.PathLike[str]) -> bool:
    """Return True if even a reader would create a file next to a database."""
    return os.path.exists(f'{path}-wal') and not os.path.exists(f'{path}-shm')


def enable_wal(connection: sqlite3.Connection) -> None:
    """Switch a SQLite database to write-ahead logging (WAL). The call is
    idempotent.

    This function retries if another process makes the same switch, because
    SQLite's busy timeout does not apply to that case.

    :raises sqlite3.Error: the journal mode cannot be changed
    """
    deadline = time.monotonic() + BUSY_SECONDS
    while True:
        try:
            connection.execute('PRAGMA journal_mode=WAL')
            return
        except sqlite3.OperationalError as error:
            if (
                not error.sqlite_errorname.startswith('SQLITE_BUSY')
                or time.monotonic() > deadline
            ):
                raise
            time.sleep(0.02)


@contextmanager
def transaction(connection: sqlite3.Connection) -> Iterator[None]:
    """Run the ``with`` block in a write transaction, which is committed on
    success and rolled back on an exception.
    """
    connection.execute('BEGIN IMMEDIATE')
    try:
        yield
        connection.execute('COMMIT')
    except BaseException:
        if connection.in_transaction:
            connection.execute('ROLLBACK')
        raise


class UnmountedError(sqlite3.OperationalError):
    """The path of an open database now leads to another directory."""


class InheritedConnectionError(sqlite3.OperationalError):
    """The process was forked while a SQLite database was open, so it cannot
    safely use that database.
    """


class _ProcessPool:
    """The connections of one process: the idle ones, and the number that each
    thread has borrowed.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.changed = threading.Condition(self.lock)
        self.idle: list[sqlite3.Connection] = []
        self.lent: dict[int, int] = {}
        self.forking = False

    @property
    def is_open(self) -> bool:
        return bool(self.idle or self.lent)

    def acquire(self) -> sqlite3.Connection | None:
        """Return an idle connection, or None if the caller must open a new
        one.
        """
        thread_id = threading.get_ident()
        with self.lock:
            # A thread that already has a connection must be allowed to finish,
            # or the fork could never proceed.
            while self.forking and thread_id not in self.lent:
                self.changed.wait()
            self.lent[thread_id] = self.lent.get(thread_id, 0) + 1
            return self.idle.pop() if self.idle else None

    def release(
        self, connection: sqlite3.Connection | None, keep: bool
    ) -> None:
        thread_id = threading.get_ident()
        with self.lock:
            if (
                connection is not None
                and keep
                and len(self.idle) < _IDLE_MAXIMUM
            ):
                self.idle.append(connection)
            elif connection is not None:
                connection.close()
            self.lent[thread_id] -= 1
            if not self.lent[thread_id]:
                del self.lent[thread_id]
                if self.forking:
                    self.changed.notify_all()

    def close_idle(self) -> None:
        with self.lock:
            while self.idle:
                self.idle.pop().close()

    def stop(self, deadline: float) -> None:
        """Stop lending connections, wait until other threads have returned
        theirs, and close them.
        """
        thread_id = threading.get_ident()
        with self.changed:
            self.forking = True
            self.changed.wait_for(
                lambda: self.lent.keys() <= {thread_id},
                max(0.0, deadline - time.monotonic()),
            )
            self.close_idle()

    def resume(self) -> None:
        with self.changed:
            self.forking = False
            self.changed.notify_all()


class ConnectionPool:
    """A fork-safe pool of SQLite connections, each used by one thread at a
    time.

    No connection may be open across a fork. SQLite tracks its locks per
    process, but a child does not inherit the kernel's locks. A child with an
    inherited connection would wrongly assume that it holds them, and another
    process could then delete the write-ahead log while the child uses it.

    The pool therefore closes all connections before a fork, and reopens them
    on demand. Some servers, such as uWSGI, fork without notifying Python. A
    child that finds open connections then raises ``InheritedConnectionError``
    and does not touch the database.

    :param path: path of the database, used for error messages and for the
        write queue's lock file
    :param connect: opens a connection that any thread can use
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        connect: Callable[[], sqlite3.Connection],
    ):
        self._path = path
        self._connect = connect
        self._directory: probe.FileIdentity | None = None
        self._closed = False
        self._single_use: set[sqlite3.Connection] = set()
        self._queue = WriteQueue(f'{path}-queue', _TURN_SECONDS)
        # The connections of other processes stay referenced, because garbage
        # collection would close them.
        self._pools = {os.getpid(): _ProcessPool()}
        _all.add(self)

    def _process_pool(self) -> _ProcessPool:
        pool = self._pools.get(os.getpid())
        if pool is None:  # this process is a forked child
            if any(other.is_open for other in self._pools.values()):
                raise InheritedConnectionError(
                    f'process {os.getpid()} was forked while the SQLite '
                    f'database {self._path} was open, which is unsafe: '
                    'configure the server to load the application in each '
                    'worker (uWSGI: lazy-apps = true)'
                )
            pool = self._pools.setdefault(os.getpid(), _ProcessPool())
        return pool

    @contextmanager
    def lend(self) -> Iterator[sqlite3.Connection]:
        """Borrow a connection for the current thread for the duration of the
        ``with`` block.

        :raises sqlite3.Error: the database cannot be opened
        """
        connection = self.acquire()
        try:
            yield connection
        finally:
            self.release(connection)

    @contextmanager
    def write(self, durable: bool = True) -> Iterator[sqlite3.Connection]:
        """Wait in the write queue, and then run the ``with`` block in a write
        transaction.

        :param durable: wait until the commit is on stable storage; pass False
            for data that only running processes need
        :raises sqlite3.Error: the transaction failed and changed nothing
        """
        try:
            with self.lend() as connection:
                connection.execute(
                    f'PRAGMA synchronous={"FULL" if durable else "NORMAL"}'
                )
                with self._queue.turn(), transaction(connection):
                    yield connection
        except sqlite3.Error as error:
            # A connection whose WAL index was read-only never recovers.
            name = getattr(error, 'sqlite_errorname', '')
            if name.startswith('SQLITE_READONLY'):
                self.close_idle()
            raise

    def acquire(self) -> sqlite3.Connection:
        """Borrow a connection. The caller must always return it with
        ``release``.

        :raises sqlite3.Error: the database cannot be opened
        """
        pool = self._pools.get(os.getpid()) or self._process_pool()
        connection = pool.acquire()
        if connection is None:
            try:
                self._check_mounted()
                connection = self._connect()
            except BaseException:
                pool.release(None, False)
                raise
            # SQLite falls back to reading only, even if the disk is repaired.
            if not os.access(self._path, os.W_OK):
                self._single_use.add(connection)
        return connection

    def _check_mounted(self) -> None:
        # A new connection would create an empty database on the mount point,
        # and keep using it after the disk is back.
        with suppress(OSError):  # SQLite reports the error
            directory = probe.identity(Path(self._path).parent)
            if self._directory not in (None, directory):
                raise UnmountedError(
                    f'the disk of {self._path} was unmounted or replaced '
                    'while in use: mount the right disk, and restart '
                    'glance-api and the agent'
                )
            self._directory = directory

    def release(self, connection: sqlite3.Connection) -> None:
        """Return a connection that was borrowed with ``acquire`` to the
        pool.
        """
        discard = self._closed or connection.in_transaction
        if connection in self._single_use:
            self._single_use.remove(connection)
            discard = True
        self._pools[os.getpid()].release(connection, not discard)

    def close_idle(self) -> None:
        """Close the connections that are not in use. They are reopened on
        demand.
        """
        pool = self._pools.get(os.getpid())
        if pool is not None:
            pool.close_idle()

    def close(self) -> None:
        """Close the pool. Connections that are in use are closed when they are
        returned.
        """
        self._closed = True
        self.close_idle()

    # -- fork handling ----------------------------------------------------
    def stop(self, deadline: float) -> None:
        """Close all connections before a fork, and block new ones until
        ``resume`` is called.

        :param deadline: ``time.monotonic`` value until which to wait for
            connections that are in use
        """
        pool = self._pools.get(os.getpid())
        if pool is not None:
            pool.stop(deadline)

    def resume(self) -> None:
        """Allow connections again in the parent process after a fork."""
        pool = self._pools.get(os.getpid())
        if pool is not None:
            pool.resume()

    def reset_in_child(self) -> None:
        """Reset the connection pool in a child process after a fork.

        If the parent left connections open, the pool is not reset, so that the
        child detects them and refuses to use the database.
        """
        if not any(pool.is_open for pool in self._pools.values()):
            self._pools.clear()


_all: weakref.WeakSet[ConnectionPool] = weakref.WeakSet()
_forking = threading.Lock()


def _before_fork() -> None:
    _forking.acquire()
    deadline = time.monotonic() + _FORK_SECONDS
    for connections in list(_all):
        connections.stop(deadline)


def _after_fork_in_parent() -> None:
    for connections in list(_all):
        connections.resume()
    _forking.release()


def _after_fork_in_child() -> None:
    global _forking
    _forking = threading.Lock()
    for connections in list(_all):
        connections.reset_in_child()


os.register_at_fork(
    before=_before_fork,
    after_in_parent=_after_fork_in_parent,
    after_in_child=_after_fork_in_child,
)
