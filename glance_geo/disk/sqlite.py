# SPDX-License-Identifier: Apache-2.0
"""Opening a SQLite database as several processes of a node do, or to read.

What the metadata engine and the chunk store's index share: both are opened by
several processes, which may all start for the first time at once, and which
may be forks of one that had it open.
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
from typing import Any
from urllib.parse import quote

from glance_geo.disk import ownership
from glance_geo.disk.write_queue import WriteQueue

BUSY_SECONDS = 60.0
"""For which a process waits for others' locks."""
_TURN_SECONDS = 10.0
_FORK_SECONDS = 75.0
# Each idle connection has a cache of its own.
_IDLE_MAXIMUM = 8


def _told(call: Callable[..., Any]) -> Callable[..., Any]:
    """Have a call raise ``sqlite3.Error`` whatever SQLite quotes.

    It quotes the schema where that is damaged, and the library, which takes
    the text for UTF-8, raises ``UnicodeDecodeError`` in the error's place.
    """

    @functools.wraps(call)
    def told(*arguments: Any) -> Any:
        try:
            return call(*arguments)
        except UnicodeDecodeError as error:
            made = sqlite3.DatabaseError(
                error.object.decode(errors='backslashreplace')
            )
            made.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
            made.sqlite_errorname = 'SQLITE_CORRUPT'
            raise made from error

    return told


class _Cursor(sqlite3.Cursor):
    execute = _told(sqlite3.Cursor.execute)
    executemany = _told(sqlite3.Cursor.executemany)


class _Connection(sqlite3.Connection):
    execute = _told(sqlite3.Connection.execute)
    executemany = _told(sqlite3.Connection.executemany)

    def cursor(self, factory: Any = _Cursor) -> Any:
        return super().cursor(factory)


def connect(
    database: str | os.PathLike[str], *, uri: bool = False
) -> sqlite3.Connection:
    """Open a database, for any thread, with transactions begun by hand.

    :raises sqlite3.Error: it can't be opened; so do all its statements for
        a database that is damaged, in whatever way
    """
    if not uri:
        with suppress(OSError):  # SQLite says what is wrong
            ownership.make_database(database)
    return sqlite3.connect(
        database,
        timeout=BUSY_SECONDS,
        uri=uri,
        isolation_level=None,
        check_same_thread=False,
        factory=_Connection,
    )


def _logs_ahead(uri: str) -> bool:
    """Say whether a database is in write-ahead logging.

    Its header tells, but only SQLite may open the file: a process that closes
    any descriptor of it loses the locks of all its connections. So SQLite is
    asked to read without locks, which it refuses for just such databases.
    """
    with closing(connect(f'{uri}&nolock=1', uri=True)) as connection:
        try:
            connection.execute('PRAGMA user_version')
        except sqlite3.Error as error:
            return error.sqlite_errorcode == sqlite3.SQLITE_CANTOPEN
    return False


def read_only(path: str) -> sqlite3.Connection:
    """Open a database that is there, so that nothing can be written to it.

    Nor beside it: reading in write-ahead logging makes two files, which
    stay; where no log says that somebody has the database open, it is read
    as a file that does not change. After a crash, with a log, SQLite makes
    ``-shm`` there.

    :raises FileNotFoundError, OSError: it is not there, or no file
    :raises sqlite3.Error: it is no database (perhaps at the first query)
    """
    if stat.S_ISDIR(os.stat(path).st_mode):
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), path)
    if not os.access(path, os.R_OK, effective_ids=True):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)
    name = f'file:{quote(os.path.abspath(path))}?mode=ro'
    try:
        log = os.path.getsize(f'{path}-wal')
    except FileNotFoundError:
        log = 0
    still = '&immutable=1' if not log and _logs_ahead(name) else ''
    connection = connect(name + still, uri=True)
    connection.execute('PRAGMA query_only=ON')
    return connection


def use(connection: sqlite3.Connection) -> None:
    """Switch a database to WAL, if it is not; may be repeated.

    SQLite does not wait for others who do the same at the same time, as it
    does for other locks.

    :raises sqlite3.Error: it can't be switched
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
    """Run a write transaction: all of it, or nothing."""
    connection.execute('BEGIN IMMEDIATE')
    try:
        yield
        connection.execute('COMMIT')
    except BaseException:
        if connection.in_transaction:
            connection.execute('ROLLBACK')
        raise


class Inherited(sqlite3.OperationalError):
    """A process was forked with the database open; it must not use it."""


class _Process:
    """The connections of one process: those lent, by thread, and idle ones."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.changed = threading.Condition(self.lock)
        self.idle: list[sqlite3.Connection] = []
        self.lent: dict[int, int] = {}
        self.forking = False

    @property
    def is_open(self) -> bool:
        return bool(self.idle or self.lent)

    def take(self) -> sqlite3.Connection | None:
        """Return an idle connection, or None: the caller may open one."""
        me = threading.get_ident()
        with self.lock:
            # Who has one already must come to its end, or nobody could fork.
            while self.forking and me not in self.lent:
                self.changed.wait()
            self.lent[me] = self.lent.get(me, 0) + 1
            return self.idle.pop() if self.idle else None

    def give_back(
        self, connection: sqlite3.Connection | None, keep: bool
    ) -> None:
        me = threading.get_ident()
        with self.lock:
            if (
                connection is not None
                and keep
                and len(self.idle) < _IDLE_MAXIMUM
            ):
                self.idle.append(connection)
            elif connection is not None:
                connection.close()
            self.lent[me] -= 1
            if not self.lent[me]:
                del self.lent[me]
                if self.forking:
                    self.changed.notify_all()

    def close_idle(self) -> None:
        with self.lock:
            while self.idle:
                self.idle.pop().close()

    def stop(self, deadline: float) -> None:
        """Close all, once no other thread uses one; lend no more."""
        me = threading.get_ident()
        with self.changed:
            self.forking = True
            self.changed.wait_for(
                lambda: self.lent.keys() <= {me},
                max(0.0, deadline - time.monotonic()),
            )
            self.close_idle()

    def go_on(self) -> None:
        with self.changed:
            self.forking = False
            self.changed.notify_all()


class Connections:
    """Lends connections to a database, each to one thread at a time.

    None is open across a fork. SQLite remembers per process which locks it
    holds, and the kernel gives them to no child: what a child opens beside an
    inherited connection passes for locked and is not, so that whoever closes
    the database last but for the children removes the log under them. So all
    are closed before a fork, and opened again when needed. A fork that Python
    is not told of (uWSGI's) closes none: a child that finds some open touches
    neither them nor the database.

    :param path: names the database in errors
    :param connect: opens one; other threads will use it
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        connect: Callable[[], sqlite3.Connection],
    ):
        self._path = path
        self._connect = connect
        self._closed = False
        self._queue = WriteQueue(f'{path}-queue', _TURN_SECONDS)
        # What belongs to other processes stays referenced: collecting it
        # would close it.
        self._of = {os.getpid(): _Process()}
        _all.add(self)

    def _mine(self) -> _Process:
        mine = self._of.get(os.getpid())
        if mine is None:  # a child of the process that had it
            if any(other.is_open for other in self._of.values()):
                raise Inherited(
                    f'process {os.getpid()} was forked while {self._path} '
                    'was open, which SQLite does not survive: let each '
                    'worker load the application by itself (uWSGI: '
                    'lazy-apps = true)'
                )
            mine = self._of.setdefault(os.getpid(), _Process())
        return mine

    @contextmanager
    def lend(self) -> Iterator[sqlite3.Connection]:
        """Lend a connection; it is this thread's until given back.

        :raises sqlite3.Error: it can't be opened
        """
        connection = self.take()
        try:
            yield connection
        finally:
            self.give_back(connection)

    @contextmanager
    def write(self, durable: bool = True) -> Iterator[sqlite3.Connection]:
        """Run a write transaction when it is this thread's turn.

        :param durable: wait for stable storage; what only a live process
            needs does not
        :raises sqlite3.Error: nothing was changed
        """
        with self.turn(durable) as connection, transaction(connection):
            yield connection

    @contextmanager
    def turn(
        self, durable: bool = True, waits: Callable[[], None] | None = None
    ) -> Iterator[sqlite3.Connection]:
        """Lend a connection when it is this thread's turn to write.

        :param waits: called if that is not at once
        """
        with self.lend() as connection:
            connection.execute(
                f'PRAGMA synchronous={"FULL" if durable else "NORMAL"}'
            )
            with self._queue.turn(waits):
                yield connection

    def take(self) -> sqlite3.Connection:
        """Lend a connection, which must be given back whatever happens.

        :raises sqlite3.Error: it can't be opened
        """
        mine = self._of.get(os.getpid()) or self._mine()
        connection = mine.take()
        if connection is None:
            try:
                connection = self._connect()
            except BaseException:
                mine.give_back(None, False)
                raise
        return connection

    def give_back(self, connection: sqlite3.Connection) -> None:
        """Take back what ``take`` lent."""
        self._of[os.getpid()].give_back(
            connection, not (self._closed or connection.in_transaction)
        )

    def close_idle(self) -> None:
        """Close what nobody uses; it is opened again when needed."""
        mine = self._of.get(os.getpid())
        if mine is not None:
            mine.close_idle()

    def close(self) -> None:
        """Close all for good; those in use, when they are given back."""
        self._closed = True
        self.close_idle()

    # -- around a fork ----------------------------------------------------
    def stop(self, deadline: float) -> None:
        """Close all and open none until ``go_on``.

        :param deadline: by the monotonic clock, for who uses one
        """
        mine = self._of.get(os.getpid())
        if mine is not None:
            mine.stop(deadline)

    def go_on(self) -> None:
        mine = self._of.get(os.getpid())
        if mine is not None:
            mine.go_on()

    def begin_child(self) -> None:
        """Forget the parent, unless something of it is open."""
        if not any(its.is_open for its in self._of.values()):
            self._of.clear()


_all: weakref.WeakSet[Connections] = weakref.WeakSet()
_forking = threading.Lock()


def _before_fork() -> None:
    _forking.acquire()
    deadline = time.monotonic() + _FORK_SECONDS
    for each in list(_all):
        each.stop(deadline)


def _after_fork_in_parent() -> None:
    for each in list(_all):
        each.go_on()
    _forking.release()


def _after_fork_in_child() -> None:
    global _forking
    _forking = threading.Lock()
    for each in list(_all):
        each.begin_child()


os.register_at_fork(
    before=_before_fork,
    after_in_parent=_after_fork_in_parent,
    after_in_child=_after_fork_in_child,
)
