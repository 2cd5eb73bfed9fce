# SPDX-License-Identifier: Apache-2.0
"""Count the chunks that reads find locally, and the time that reads wait.

glance-api reads local chunks without the agent, so it reports its counts to
the agent in a datagram.
"""

import contextlib
import struct
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from glance_geo.core.transfer.priority import Priority

_REPORT = struct.Struct('<4sII')
_MARK = b'read'
_MAX_COUNT = (1 << 32) - 1


def encode_read_report(local: int, missing: int) -> bytes:
    """Encode the datagram in which glance-api reports one image read to the
    agent.

    :param local: number of chunks that were already stored on this node
    :param missing: number of chunks that had to be requested
    """
    return _REPORT.pack(
        _MARK, min(local, _MAX_COUNT), min(missing, _MAX_COUNT)
    )


class ReadStats:
    """Statistics of the image reads on this node. Thread-safe.

    :param clock: returns the current time in seconds
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic):
        self._clock = clock
        self._lock = threading.Lock()
        self._waiting = 0
        self._waits: Counter[Priority] = Counter()
        self._seconds = dict.fromkeys(Priority, 0.0)
        self._local = self._missing = 0

    @contextlib.contextmanager
    def waiting(self, priority: Priority) -> Iterator[None]:
        """Count and time the enclosed block as a read that waits for remote
        chunks.
        """
        started_at = self._clock()
        with self._lock:
            self._waiting += 1
        try:
            yield
        finally:
            with self._lock:
                self._waiting -= 1
                self._waits[priority] += 1
                self._seconds[priority] += self._clock() - started_at

    def record_report(self, datagram: bytes) -> bool:
        """Add one image read by glance-api to the read statistics.

        :param datagram: a message from glance-api with the number of chunks
            that were already on this node, and the number that were missing
        :returns: False if the datagram is not such a message
        """
        if len(datagram) != _REPORT.size or not datagram.startswith(_MARK):
            return False
        _, local, missing = _REPORT.unpack(datagram)
        with self._lock:
            self._local += local
            self._missing += missing
        return True

    def state(self) -> dict[str, Any]:
        """Return the read statistics for the status report.

        They comprise the number of reads that are waiting now, and totals
        since the agent started: the number and seconds of waits by priority,
        and the numbers of local and missing chunks.
        """
        with self._lock:
            return {
                'waiting': self._waiting,
                'waits': {
                    priority.label: count
                    for priority, count in self._waits.items()
                },
                'waited_seconds': {
                    priority.label: round(self._seconds[priority], 3)
                    for priority in self._waits
                },
                'chunks_local': self._local,
                'chunks_missing': self._missing,
            }
