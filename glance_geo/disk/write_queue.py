# SPDX-License-Identifier: Apache-2.0
"""Turns for those who write one file, across threads and processes.

SQLite lets who waits for its lock sleep in steps of up to 100 ms and serves
nobody in order: among eight processes one write in a hundred took 130 times as
long as most. Here each process stands in the kernel's queue for a lock file,
and its threads in a queue of their own.
"""

import contextlib
import errno
import fcntl
import logging
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future

from glance_geo import green
from glance_geo.disk import ownership
from glance_geo.forks import PRIVATE, UNFORKED, PerProcess

LOG = logging.getLogger(__name__)

_IDLE_SECONDS = 1.0
_NO_LOCKS = (errno.ENOLCK, errno.EOPNOTSUPP, errno.ENOSYS)


class _Line:
    """The threads of one process that want a turn.

    One more thread stands in the kernel's queue for them: a blocking ``flock``
    has no limit of time, and those who want to write have one.
    """

    def __init__(self, path: str):
        self._path = path
        self._changed = threading.Condition(threading.Lock())
        self._waiting: deque[Future[int]] = deque()
        self._stands = False
        self._since: float | None = None

    def enter(
        self, patience: float, waits: Callable[[], None] | None = None
    ) -> int | None:
        """Wait for a turn.

        :param patience: seconds
        :param waits: called before, if there is anybody to wait for
        :return: what ``leave`` takes; None: there was no turn in time
        :raises OSError: the lock file can't be made, or locked
        """
        with self._changed:
            if not self._waiting:
                with contextlib.suppress(BlockingIOError):
                    return self._lock(fcntl.LOCK_EX | fcntl.LOCK_NB)
        if waits is not None:
            waits()
        with self._changed:
            if self._is_stuck(patience):
                return None
            turn: Future[int] = Future()
            self._waiting.append(turn)
            if not self._stands:
                self._stands = True
                threading.Thread(
                    target=self._stand, name='write-queue', daemon=True
                ).start()
            self._changed.notify()
        try:
            return turn.result(patience)
        except TimeoutError:
            with self._changed:
                if turn.done():  # in this very moment
                    return turn.result()
                self._waiting.remove(turn)
                return None

    @staticmethod
    def leave(file: int) -> None:
        # Closing alone would leave the lock with a process that was forked
        # meanwhile, for as long as that lives.
        fcntl.flock(file, fcntl.LOCK_UN)
        PRIVATE.discard(file)
        os.close(file)

    def _lock(self, how: int) -> int:
        # Opened for each turn: a lock belongs to an opening.
        flags = os.O_RDWR | os.O_CLOEXEC
        with UNFORKED:
            try:
                file = os.open(self._path, flags)
            except FileNotFoundError:
                file = ownership.opener(self._path, flags | os.O_CREAT, 0o640)
            PRIVATE.add(file)
        try:
            if how & fcntl.LOCK_NB:
                fcntl.flock(file, how)
            else:
                green.blocking(fcntl.flock, file, how)
        except OSError:
            PRIVATE.discard(file)
            os.close(file)
            raise
        return file

    def _is_stuck(self, patience: float) -> bool:
        return (
            self._since is not None
            and time.monotonic() - self._since > patience
        )

    def _stand(self) -> None:
        """Stand in the kernel's queue for as long as threads want turns."""
        while True:
            with self._changed:
                if not self._changed.wait_for(
                    lambda: self._waiting, _IDLE_SECONDS
                ):
                    self._stands = False
                    return
                self._since = time.monotonic()
            try:
                file = self._lock(fcntl.LOCK_EX)
            except OSError as error:
                with self._changed:
                    self._since = None
                    while self._waiting:
                        self._waiting.popleft().set_exception(error)
                continue
            with self._changed:
                self._since = None
                if self._waiting:
                    self._waiting.popleft().set_result(file)
                else:  # all of them have given up
                    self.leave(file)


class WriteQueue:
    """Lets those who write a file do so one after another, as they came.

    It is for fairness alone: the file's own locks keep writers apart. Who has
    waited too long, since somebody holds the queue and does not go on, writes
    without a turn; so does everybody where the lock file can't be made.

    :param path: of the lock file; its folder is there
    :param patience: seconds to wait for a turn
    """

    def __init__(self, path: str, patience: float):
        self._path = path
        self._patience = patience
        self._lines: PerProcess[_Line] = PerProcess(lambda: _Line(path))
        self._works = True

    @contextlib.contextmanager
    def turn(self, waits: Callable[[], None] | None = None) -> Iterator[None]:
        """Wait for a turn and have it; repeatable, never within itself.

        :param waits: called before it waits, if it must
        """
        file = self._enter(waits)
        try:
            yield
        finally:
            if file is not None:
                _Line.leave(file)

    def _enter(self, waits: Callable[[], None] | None = None) -> int | None:
        if not self._works:
            return None
        try:
            return self._lines.get().enter(self._patience, waits)
        except OSError as error:
            if error.errno in _NO_LOCKS:
                self._works = False
                LOG.warning(
                    'Writers of %s take no turns, and some may wait for long: '
                    'its file system has no locks (%s). Use a local one',
                    self._path,
                    error.strerror,
                )
            return None  # whoever writes hears what is wrong
