# SPDX-License-Identifier: Apache-2.0
"""The index that lists are answered from is held against the records when an
agent starts, and as often as it audits."""

import time
from collections.abc import Callable
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import IndexCheckResult
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.replication.runtime.worker import Worker

# How much of a long list is told in a status.
_TOLD = 100
# Until a node that does not lead its site looks whether it does by now.
_WAIT_SECONDS = 30.0


class IndexWatch:
    """Looks now and then, in a thread of its own.

    Not by itself where an engine replicates: it has every site's records,
    and each site would read all of them over the links.

    :param interval: seconds; 0: at start alone
    :param leads: says whether this node does what its site does once
    """

    def __init__(
        self,
        log: SiteRecords,
        interval: float,
        leads: Callable[[], bool] = lambda: True,
    ):
        self._log = log
        self._leads = leads
        self._interval = interval
        self.worker = Worker('index', self._run)
        self._last: IndexCheckResult | None = None
        self._at = 0.0
        self._mended = 0
        self._lost: set[str] = set()
        self._error: str | None = None

    def start(self) -> None:
        if not self._log.replicates:
            self.worker.start()

    def stop(self) -> None:
        self.worker.stop(0)

    def check(self) -> IndexCheckResult:
        """Look now.

        :raises EngineUnavailable: what was mended before stays so
        """
        try:
            done = self._log.check_index()
        except errors.GeoError as error:
            self._error = str(error)
            raise
        self._last, self._at, self._error = done, time.time(), None
        self._mended += len({*done.missing_entries, *done.orphans})
        self._lost = {
            key
            for key in self._lost | set(done.lost)
            if not self._log.seen_at(key)
        }
        return done

    def _run(self) -> float | None:
        if not self._leads():
            return _WAIT_SECONDS
        self.worker.attempt('Check of the index', self.check)
        return self._interval or None

    def status(self) -> dict[str, Any]:
        """Return what a status tells of it."""
        last = self._last or IndexCheckResult()
        return {
            'checked_seconds_ago': (
                None
                if self._last is None
                else round(time.time() - self._at, 1)
            ),
            'entries': last.entries,
            'repaired': self._mended,
            'missing_entries': last.missing_entries[:_TOLD],
            'orphans': last.orphans[:_TOLD],
            'lost_records': sorted(self._lost)[:_TOLD],
            'error': self._error,
        }
