# SPDX-License-Identifier: Apache-2.0
"""What reads at a node found there, and what they waited for."""

import contextlib
import struct
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from glance_geo.core.transfer.priority import Priority

_TOLD = struct.Struct('<4sII')
_MARK = b'read'
_MOST = (1 << 32) - 1


def packed(here: int, missing: int) -> bytes:
    """Return what glance-api tells the agent of a read, as a datagram.

    :param here: how many chunks it found at this node
    :param missing: how many it had to ask for
    """
    return _TOLD.pack(_MARK, min(here, _MOST), min(missing, _MOST))


class Reads:
    """Adds up the reads at a node. Safe for several threads.

    :param clock: in seconds
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic):
        self._clock = clock
        self._lock = threading.Lock()
        self._waiting = 0
        self._waits: Counter[Priority] = Counter()
        self._seconds = dict.fromkeys(Priority, 0.0)
        self._here = self._missing = 0

    @contextlib.contextmanager
    def waiting(self, purpose: Priority) -> Iterator[None]:
        """Note that a read waits for chunks from elsewhere."""
        began = self._clock()
        with self._lock:
            self._waiting += 1
        try:
            yield
        finally:
            with self._lock:
                self._waiting -= 1
                self._waits[purpose] += 1
                self._seconds[purpose] += self._clock() - began

    def take(self, datagram: bytes) -> bool:
        """Count a read of which glance-api tells; False: this is no word of
        one."""
        if len(datagram) != _TOLD.size or not datagram.startswith(_MARK):
            return False
        _, here, missing = _TOLD.unpack(datagram)
        with self._lock:
            self._here += here
            self._missing += missing
        return True

    def state(self) -> dict[str, Any]:
        """Return how many wait now; and since the agent began, by what they
        read for, how often they did and for how long, and how many chunks were
        here and how many were not."""
        with self._lock:
            return {
                'waiting': self._waiting,
                'waits': {
                    purpose.label: count
                    for purpose, count in self._waits.items()
                },
                'waited_seconds': {
                    purpose.label: round(self._seconds[purpose], 3)
                    for purpose in self._waits
                },
                'chunks_local': self._here,
                'chunks_missing': self._missing,
            }
