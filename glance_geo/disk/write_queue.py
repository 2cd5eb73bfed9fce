# SPDX-License-Identifier: Apache-2.0
"""A fair queue for the threads and processes that write to one file.

SQLite's busy handler sleeps in steps of up to 100 ms and does not serve
waiters in order. With eight processes, one write in a hundred took 130 times
as long as a typical write. Here, each process waits in the kernel's queue for
a lock file, and its threads wait in a queue within the process.
"""

import contextlib
import errno
import fcntl
import logging
import os
import threading
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future

from glance_geo import green
from glance_geo.disk import ownership
from glance_geo.forks import CLOSE_ON_FORK, FORK_GUARD, PerProcess

LOG = logging.getLogger(__name__)

_IDLE_SECONDS = 1.0
_NO_LOCKS = (errno.ENOLCK, errno.EOPNOTSUPP, errno.ENOSYS)


class _ProcessQueue:
    """The threads of one process that are waiting for the lock file.

    A helper thread waits in the kernel's queue on their behalf, because a
    blocking ``flock`` has no timeout and the writers need one.
    """

    def __init__(self, path: str):
        self._path = path
        self._changed = threading.Condition(threading.Lock())
        self._waiting: deque[Future[int]] = deque()
        self._helper_running = False
        self._since: float | None = None

    def acquire(self, timeout: float) -> int | None:
        """Acquire the lock file.

        :param timeout: maximum wait in seconds
        :returns: the descriptor to pass to ``release``, or None after a
            timeout
        :raises OSError: the lock file cannot be created or locked
        """
        with self._changed:
            if not self._waiting:
                with contextlib.suppress(BlockingIOError):
                    return self._lock(fcntl.LOCK_EX | fcntl.LOCK_NB)
            if self._is_stuck(timeout):
                return None
            turn: Future[int] = Future()
            self._waiting.append(turn)
            if not self._helper_running:
                self._helper_running = True
                threading.Thread(
                    target=self._run_helper, name='write-queue', daemon=True
                ).start()
            self._changed.notify()
        try:
            return turn.result(timeout)
        except TimeoutError:
            with self._changed:
                if turn.done():  # granted just as the timeout expired
                    return turn.result()
                self._waiting.remove(turn)
                return None

    @staticmethod
    def release(file: int) -> None:
        # Unlock explicitly. After a mere close, a child that was forked
        # meanwhile would hold the lock until it exits.
        fcntl.flock(file, fcntl.LOCK_UN)
        CLOSE_ON_FORK.discard(file)
        os.close(file)

    def _lock(self, operation: int) -> int:
        # The file is opened for each acquisition, because a lock belongs to an
        # open file description.
        flags = os.O_RDWR | os.O_CLOEXEC
        with FORK_GUARD:
            try:
                file = os.open(self._path, flags)
            except FileNotFoundError:
                file = ownership.opener(self._path, flags | os.O_CREAT, 0o640)
            CLOSE_ON_FORK.add(file)
        try:
            if operation & fcntl.LOCK_NB:
                fcntl.flock(file, operation)
            else:
                green.run_blocking(fcntl.flock, file, operation)
        except OSError:
            CLOSE_ON_FORK.discard(file)
            os.close(file)
            raise
        return file

    def _is_stuck(self, timeout: float) -> bool:
        return (
            self._since is not None
            and time.monotonic() - self._since > timeout
        )

    def _run_helper(self) -> None:
        """Acquire the lock repeatedly and hand it to waiting threads, until
        none is left.
        """
        while True:
            with self._changed:
                if not self._changed.wait_for(
                    lambda: self._waiting, _IDLE_SECONDS
                ):
                    self._helper_running = False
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
                else:  # all waiters have timed out
                    self.release(file)


class WriteQueue:
    """Serves the writers of a file in order of arrival, across threads and
    processes.

    The queue provides only fairness; the file's own locks provide mutual
    exclusion. A writer therefore bypasses the queue after a timeout, or if the
    lock file cannot be created.

    :param path: path of the lock file, in an existing directory
    :param timeout: maximum wait in the queue, in seconds
    """

    def __init__(self, path: str, timeout: float):
        self._path = path
        self._timeout = timeout
        self._queues: PerProcess[_ProcessQueue] = PerProcess(
            lambda: _ProcessQueue(path)
        )
        self._locks_supported = True

    @contextlib.contextmanager
    def turn(self) -> Iterator[None]:
        """Wait for the caller's turn to write, and hold it for the duration of
        the ``with`` block. Calls must not be nested.
        """
        file = self._enter()
        try:
            yield
        finally:
            if file is not None:
                _ProcessQueue.release(file)

    def _enter(self) -> int | None:
        if not self._locks_supported:
            return None
        try:
            return self._queues.get().acquire(self._timeout)
        except OSError as error:
            if error.errno in _NO_LOCKS:
                self._locks_supported = False
                LOG.warning(
                    'Cannot queue writers with the lock file %s, so some '
                    'writes may be slow: the file system does not support '
                    'locks (%s). Use a local file system',
                    self._path,
                    error.strerror,
                )
            return None  # the write itself reports the error
