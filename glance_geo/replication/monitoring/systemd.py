# SPDX-License-Identifier: Apache-2.0
"""Tells systemd that the agent is ready, and that it lives (sd_notify(3))."""

import os
import socket
from collections.abc import Callable, Mapping

from glance_geo.replication.runtime.worker import Worker

_SEND_SECONDS = 5.0
_SIGNS_PER_PERIOD = 4


class Notifier:
    """Feeds the watchdog for as long as the agent responds.

    An agent that responds with bad news is left running: a restart heals
    neither a full disk nor a cut link, and it interrupts transfers.

    :param environment: of the process, as systemd has set it
    :param responds: says whether the agent does; blocks while it hangs
    """

    def __init__(
        self, environment: Mapping[str, str], responds: Callable[[], bool]
    ):
        address = environment.get('NOTIFY_SOCKET', '')
        self._address = f'\0{address[1:]}' if address[:1] == '@' else address
        self._period = _period(environment)
        self._responds = responds
        self._is_announced = False
        self._worker = Worker('Notifying systemd', self._notify)

    def start(self) -> None:
        """Say that the agent serves. Does nothing without systemd."""
        if self._address:
            self._worker.start()

    def stop(self) -> None:
        self._worker.stop(0)

    def _notify(self) -> float | None:
        if not self._is_announced:
            self._send(b'READY=1')
            self._is_announced = True
        if not self._period:
            return None
        if self._responds():
            self._send(b'WATCHDOG=1')
        return self._period / _SIGNS_PER_PERIOD

    def _send(self, message: bytes) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.settimeout(_SEND_SECONDS)
            sender.sendto(message, self._address)


def _period(environment: Mapping[str, str]) -> float:
    """Return the seconds of silence after which this process is ended; 0: it
    is not watched."""
    own, text = str(os.getpid()), environment.get('WATCHDOG_USEC', '')
    if environment.get('WATCHDOG_PID', own) != own or not text.isdecimal():
        return 0.0
    return int(text) / 1e6
