# SPDX-License-Identifier: Apache-2.0
"""Adapts the amount of unsent data that the kernel buffers for a TCP
connection.
"""

import fcntl
import socket
import sys
import termios
import time
from collections.abc import Callable

_MIN_BYTES = 32 * 1024
_MAX_BYTES = 1024 * 1024
_SECONDS = 0.25


class SendBufferTuner:
    """Limits a socket's unsent data to about 0.25 seconds at its current
    sending rate.

    The limit is set with TCP_NOTSENT_LOWAT. With a larger buffer, a slow link
    would appear stalled, because the socket only becomes writable when half of
    the buffer has drained. With a smaller one, a fast link would sometimes run
    out of data. BBR then treats the flow as limited by the application, never
    learns the link's capacity, and sends almost three times too fast: a fifth
    of the data was lost in measurements.

    :param sock: a connected TCP socket
    :param clock: returns a monotonic time in seconds
    """

    def __init__(
        self, sock: socket.socket, clock: Callable[[], float] = time.monotonic
    ):
        self._socket = sock
        self._clock = clock
        self._set_limit(_MIN_BYTES)
        self.begin()

    def begin(self) -> None:
        """Restart the rate measurement for a new response, to exclude idle
        time.
        """
        self._since, self._sent_bytes = self._clock(), 0

    def record_sent(self, length: int) -> None:
        """Record that the kernel accepted ``length`` bytes, and adjust the
        buffer limit.
        """
        self._sent_bytes += length
        now = self._clock()
        if now - self._since >= _SECONDS:
            rate = self._sent_bytes / (now - self._since)
            limit = min(_MAX_BYTES, max(_MIN_BYTES, int(rate * _SECONDS)))
            if limit != self.bytes:
                self._set_limit(limit)
            self._since, self._sent_bytes = now, 0

    @property
    def queued(self) -> int:
        """The number of bytes in the kernel's send queue that the peer has not
        acknowledged.
        """
        if self._socket.fileno() < 0:
            return 0  # the socket is closed
        result = fcntl.ioctl(self._socket, termios.TIOCOUTQ, bytes(4))
        return int.from_bytes(result, sys.byteorder)

    def _set_limit(self, limit: int) -> None:
        self.bytes = limit
        self._socket.setsockopt(
            socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, limit
        )
