# SPDX-License-Identifier: Apache-2.0
"""What was refused or cut off, of whom and why: counted, and logged once when
it begins and once when it ends."""

import dataclasses
import logging
import threading
import time
from collections.abc import Callable
from typing import Any

from glance_geo import logs

LOG = logging.getLogger(__name__)

_QUIET_SECONDS = 60.0
# Whoever comes from ever new addresses must not fill the memory with them.
_KEPT = 256
_OTHERS = 'others'


@dataclasses.dataclass
class _Refused:
    count: int
    began: float
    last: float

    def goes_on(self, now: float) -> bool:
        return now - self.last < _QUIET_SECONDS


class Refusals:
    """Counts refusals. Safe for several threads.

    :param what: whose connections they are, for the log
    """

    def __init__(self, what: str, clock: Callable[[], float] = time.time):
        self._what = what
        self._clock = clock
        self._lock = threading.Lock()
        self._found: dict[tuple[str, str], _Refused] = {}
        self._incidents = logs.Incidents(LOG, clock)

    def _work(self, who: str) -> str:
        return f'{self._what} of {who}'

    def note(self, who: str, why: str) -> None:
        """Note that somebody was refused.

        :param who: a site or an address
        """
        now = self._clock()
        with self._lock:
            key = (who, why)
            if key not in self._found and len(self._found) >= _KEPT:
                key = (_OTHERS, why)
            found = self._found.setdefault(key, _Refused(0, now, now))
            if not found.goes_on(now):
                found.began = now
            found.count += 1
            found.last = now
        self._incidents.failed(
            self._work(key[0]), f'refused or cut off: {why}'
        )

    def log_ended(self) -> None:
        """Say of what did not happen again for a while that it ended."""
        now = self._clock()
        with self._lock:
            going_on = {
                who
                for (who, _), found in self._found.items()
                if found.goes_on(now)
            }
            over = {who for who, _ in self._found} - going_on
        for who in over:
            self._incidents.succeeded(self._work(who))

    def state(self) -> list[dict[str, Any]]:
        """Return what was refused since the start, the newest first."""
        now = self._clock()
        with self._lock:
            found = sorted(self._found.items(), key=lambda item: -item[1].last)
            return [
                {
                    'client': who,
                    'reason': why,
                    'count': its.count,
                    'since': int(its.began),
                    'last': int(its.last),
                    'ongoing': its.goes_on(now),
                }
                for (who, why), its in found
            ]
