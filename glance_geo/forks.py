# SPDX-License-Identifier: Apache-2.0
"""Keeps per-process resources, such as sockets, threads and locks, safe across
forks.

Servers load an application once and then fork their workers. Some servers do
so without running Python's fork handlers.
"""

import os
import threading
from collections.abc import Callable
from typing import Any, Generic, TypeVar

_T = TypeVar('_T')
# Longer than the timeout for connecting to one server.
_WAIT_SECONDS = 7.0

CLOSE_ON_FORK: set[int] = set()
"""File descriptors that a forked child must close. A lock belongs to the open
file, so the child would otherwise keep it after its holder has died.
"""


class _ForkGuard:
    """A context manager that delays forks while a resource is being opened and
    registered.

    A child would never close a resource that is not yet registered, and a C
    library's lock that is held during the fork would never be released in the
    child. Keep the block short and do not nest it. A fork waits for at most 7
    seconds.
    """

    def __init__(self) -> None:
        # The default RLock is avoided, because eventlet replaces it only
        # partly if it patches the process after the lock was created.
        self._changed = threading.Condition(threading.Lock())
        self._opening = 0
        self._forking = 0

    def __enter__(self) -> None:
        with self._changed:
            self._changed.wait_for(lambda: not self._forking)
            self._opening += 1

    def __exit__(self, *raised: Any) -> None:
        with self._changed:
            self._opening -= 1
            self._changed.notify_all()

    def before(self) -> None:
        with self._changed:
            self._forking += 1
            self._changed.wait_for(lambda: not self._opening, _WAIT_SECONDS)

    def after_in_parent(self) -> None:
        with self._changed:
            self._forking -= 1
            self._changed.notify_all()

    def after_in_child(self) -> None:
        # A thread that does not exist in the child may hold the lock.
        self.__init__()  # type: ignore[misc]
        for descriptor in CLOSE_ON_FORK:
            os.close(descriptor)
        CLOSE_ON_FORK.clear()


FORK_GUARD = _ForkGuard()
os.register_at_fork(
    before=FORK_GUARD.before,
    after_in_parent=FORK_GUARD.after_in_parent,
    after_in_child=FORK_GUARD.after_in_child,
)


class PerProcess(Generic[_T]):
    """Holds one lazily created object per process, so that a forked child gets
    its own.

    The objects of other processes stay referenced, because garbage-collecting
    them could close a shared resource, such as the parent's session.

    :param make: creates the object
    """

    def __init__(self, make: Callable[[], _T]):
        self._make = make
        self._by_pid: dict[int, _T] = {}

    def get(self) -> _T:
        """Return the current process's object, creating it on first use."""
        pid = os.getpid()
        if pid not in self._by_pid:
            # If two threads both create an object, both get the same one.
            return self._by_pid.setdefault(pid, self._make())
        return self._by_pid[pid]

    def peek(self) -> _T | None:
        """Return the current process's object, or None if it has not been
        created.
        """
        return self._by_pid.get(os.getpid())
