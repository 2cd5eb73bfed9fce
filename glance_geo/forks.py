# SPDX-License-Identifier: Apache-2.0
"""What each process makes for itself: sockets, threads, names to write under.

Servers load an application once and fork its workers, some of them without
telling Python.
"""

import os
import threading
from collections.abc import Callable
from typing import Any, Generic, TypeVar

_T = TypeVar('_T')
# Longer than one server is given to accept a connection.
_WAIT_SECONDS = 7.0

PRIVATE: set[int] = set()
"""Open files that a fork must not keep open: a lock belongs to the opening,
and would live on with the child when its holder dies."""


class _Unforked:
    """Puts forks off while something is opened and not noted yet.

    What is opened then, the child would keep for ever: nobody told it. A C
    library's lock that is taken meanwhile would never be free in the child.
    Short, and not within itself. A fork waits for 7 seconds at most.
    """

    def __init__(self) -> None:
        # Not the default RLock, which eventlet replaces by halves where it
        # patches a process after this was made.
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
        # Other threads, which the child does not have, may hold the lock.
        self.__init__()  # type: ignore[misc]
        for descriptor in PRIVATE:
            os.close(descriptor)
        PRIVATE.clear()


UNFORKED = _Unforked()
os.register_at_fork(
    before=UNFORKED.before,
    after_in_parent=UNFORKED.after_in_parent,
    after_in_child=UNFORKED.after_in_child,
)


class PerProcess(Generic[_T]):
    """One thing for each process, made when it is first asked for.

    What other processes made stays referenced here: collecting it could end
    what they share, such as a session of theirs.
    """

    def __init__(self, make: Callable[[], _T]):
        self._make = make
        self._of: dict[int, _T] = {}

    def get(self) -> _T:
        """Return this process's, by now."""
        pid = os.getpid()
        if pid not in self._of:
            # Two threads may both make one; both get the same.
            return self._of.setdefault(pid, self._make())
        return self._of[pid]

    def peek(self) -> _T | None:
        """Return this process's, if it was made."""
        return self._of.get(os.getpid())
