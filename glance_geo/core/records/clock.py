# SPDX-License-Identifier: Apache-2.0
"""Hybrid logical clock (Kulkarni et al., 2014), packed into one integer.

A reading consists of 48 bits of milliseconds since 1970 and a 16-bit logical
counter. Readings are used only to break ties and to order values for display.
Merging never depends on them.
"""

import threading
from collections.abc import Callable

_LOGICAL_BITS = 16
# Remote readings that are further ahead of the wall clock are ignored, so that
# one site with a wrong clock cannot advance the clocks of all others.
_MAX_AHEAD_MS = 60_000


def pack(milliseconds: int, logical: int = 0) -> int:
    """Pack a time in ms since 1970 and a logical counter into one hybrid clock
    reading.
    """
    return (milliseconds << _LOGICAL_BITS) | logical


def milliseconds(reading: int) -> int:
    """Return the wall-clock part of a hybrid clock reading, in ms since
    1970.
    """
    return reading >> _LOGICAL_BITS


class HybridClock:
    """A hybrid logical clock: it follows wall time, but its readings always
    increase.

    :param wall: returns the wall-clock time in ms since 1970
    """

    def __init__(self, wall: Callable[[], int]):
        self._wall = wall
        self._last = 0
        self._lock = threading.Lock()

    def next(self) -> int:
        """Return a new clock reading, greater than every reading issued or
        observed so far.
        """
        with self._lock:
            self._last = max(self._last + 1, pack(self._wall()))
            return self._last

    def observe(self, reading: int) -> int:
        """Advance the clock to a reading from another site, unless that is too
        far ahead.

        :returns: milliseconds by which the reading is ahead of the local wall
            clock (negative if it is behind), so that the caller can report
            clock skew
        """
        with self._lock:
            wall = self._wall()
            ahead = milliseconds(reading) - wall
            if ahead <= _MAX_AHEAD_MS:
                self._last = max(self._last, reading)
            return ahead
