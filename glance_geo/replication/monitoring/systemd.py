# SPDX-License-Identifier: Apache-2.0
"""Sends readiness and watchdog notifications to systemd (sd_notify(3))."""

import os
import socket
from collections.abc import Callable, Mapping

from glance_geo.replication.runtime.worker import Worker

_SEND_SECONDS = 5.0
_PINGS_PER_PERIOD = 4


class Notifier:
    """Sends systemd watchdog keep-alives for as long as the agent responds.

    An agent that responds but is unhealthy keeps running: a restart fixes
    neither a full disk nor a broken link, and it interrupts transfers.

    :param environment: the environment variables that systemd has set
    :param responds: returns True if the agent responds; blocks while it hangs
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
        """Report readiness and start the keep-alives. No effect without
        systemd.
        """
        if self._address:
            self._worker.start()

    def stop(self) -> None:
        """Stop sending keep-alives to systemd, without waiting for the
        thread.
        """
        self._worker.stop(0)

    def _notify(self) -> float | None:
        if not self._is_announced:
            self._send(b'READY=1')
            self._is_announced = True
        if not self._period:
            return None
        if self._responds():
            self._send(b'WATCHDOG=1')
        return self._period / _PINGS_PER_PERIOD

    def _send(self, message: bytes) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.settimeout(_SEND_SECONDS)
            sender.sendto(message, self._address)


def _period(environment: Mapping[str, str]) -> float:
    """Return the watchdog timeout in seconds, or 0 if the watchdog is off."""
    pid, text = str(os.getpid()), environment.get('WATCHDOG_USEC', '')
    if environment.get('WATCHDOG_PID', pid) != pid or not text.isdecimal():
        return 0.0
    return int(text) / 1e6
