# SPDX-License-Identifier: Apache-2.0
"""How much of an answer the kernel takes before it can send it."""

import fcntl
import socket
import sys
import termios
import time
from collections.abc import Callable

_LEAST = 32 * 1024
_MOST = 1024 * 1024
_SECONDS = 0.25


class Unsent:
    """Of one connection: as much as went in the last quarter of a second.

    With more, an honest slow link would seem to stand still, as the kernel
    says that it takes more once half of it is left. With less, a fast one has
    nothing to send now and then. BBR takes that for the end of what there is,
    never learns what the link carries, and sends almost three times that: a
    fifth of it was lost.

    :param connected: over TCP
    :param clock: in seconds
    """

    def __init__(
        self,
        connected: socket.socket,
        clock: Callable[[], float] = time.monotonic,
    ):
        self._socket = connected
        self._clock = clock
        self._allow(_LEAST)
        self.begin()

    def begin(self) -> None:
        """An answer begins: nothing went while there was none."""
        self._since, self._went = self._clock(), 0

    def went(self, length: int) -> None:
        """The kernel took some bytes."""
        self._went += length
        now = self._clock()
        if now - self._since >= _SECONDS:
            rate = self._went / (now - self._since)
            most = min(_MOST, max(_LEAST, int(rate * _SECONDS)))
            if most != self.bytes:
                self._allow(most)
            self._since, self._went = now, 0

    @property
    def queued(self) -> int:
        """How many bytes the kernel took that the other end has not yet."""
        if self._socket.fileno() < 0:
            return 0  # it was closed
        found = fcntl.ioctl(self._socket, termios.TIOCOUTQ, bytes(4))
        return int.from_bytes(found, sys.byteorder)

    def _allow(self, most: int) -> None:
        self.bytes = most
        self._socket.setsockopt(
            socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, most
        )
