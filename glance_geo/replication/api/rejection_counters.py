# SPDX-License-Identifier: Apache-2.0
"""Counts rejected connections and requests by client and reason.

A series of rejections is logged once when it begins and once when it ends.
"""

import dataclasses
import logging
import threading
import time
from collections.abc import Callable
from typing import Any

from glance_geo import logs

LOG = logging.getLogger(__name__)

_QUIET_SECONDS = 60.0
# Limit the entries, so that a client with many addresses cannot exhaust
# memory.
_MAX_ENTRIES = 256
_OTHERS = 'others'


@dataclasses.dataclass
class _RejectionCount:
    count: int
    began: float
    last: float

    def is_ongoing(self, now: float) -> bool:
        return now - self.last < _QUIET_SECONDS


class RejectionCounters:
    """Counts and logs rejected connections or requests by client and reason.
    Thread-safe.

    :param label: prefix of the log messages, such as ``Requests``
    :param clock: returns the time in seconds since 1970
    """

    def __init__(self, label: str, clock: Callable[[], float] = time.time):
        self._label = label
        self._clock = clock
        self._lock = threading.Lock()
        self._entries: dict[tuple[str, str], _RejectionCount] = {}
        self._incidents = logs.Incidents(LOG, clock)

    def _activity_name(self, client: str) -> str:
        return f'{self._label} from {client}'

    def note(self, client: str, reason: str) -> None:
        """Count one rejection, and log it unless it repeats a recent one.

        :param client: a site name or an IP address
        """
        now = self._clock()
        with self._lock:
            key = (client, reason)
            if key not in self._entries and len(self._entries) >= _MAX_ENTRIES:
                key = (_OTHERS, reason)
            entry = self._entries.setdefault(key, _RejectionCount(0, now, now))
            if not entry.is_ongoing(now):
                entry.began = now
            entry.count += 1
            entry.last = now
        self._incidents.failed(
            self._activity_name(key[0]), f'rejected or disconnected: {reason}'
        )

    def log_ended(self) -> None:
        """Log the recovery of each client that has had no rejection for 60
        seconds.
        """
        now = self._clock()
        with self._lock:
            ongoing = {
                client
                for (client, _), entry in self._entries.items()
                if entry.is_ongoing(now)
            }
            recovered = {client for client, _ in self._entries} - ongoing
        for client in recovered:
            self._incidents.succeeded(self._activity_name(client))

    def state(self) -> list[dict[str, Any]]:
        """Return the rejection counts by client and reason, most recent first.

        ``since`` and ``last`` are in seconds since 1970.
        """
        now = self._clock()
        with self._lock:
            entry = sorted(
                self._entries.items(), key=lambda item: -item[1].last
            )
            return [
                {
                    'client': client,
                    'reason': reason,
                    'count': entry.count,
                    'since': int(entry.began),
                    'last': int(entry.last),
                    'ongoing': entry.is_ongoing(now),
                }
                for (client, reason), entry in entry
            ]
