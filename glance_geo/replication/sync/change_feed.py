# SPDX-License-Identifier: Apache-2.0
"""What other nodes of this site write, where the engine tells of it."""

from collections.abc import Callable, Sequence

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.replication.runtime.worker import Worker

_FEED_SECONDS = 10.0


class Feed:
    """Waits for writes, in a thread of its own.

    :param written: called when there were some
    """

    def __init__(self, log: SiteRecords, written: Callable[[], None]):
        self._log = log
        self._written = written
        self._fed = 0
        self._worker = Worker('feed', self._follow)

    def start(self) -> None:
        if self._log.has_change_feed:
            self._worker.start()

    def stop(self) -> None:
        self._worker.stop(0)

    @property
    def workers(self) -> Sequence[Worker]:
        return [self._worker] if self._log.has_change_feed else []

    def _follow(self) -> float:
        return 0.0 if self._worker.attempt('Change feed', self._wait) else 1.0

    def _wait(self) -> None:
        last = self._log.wait(self._fed, _FEED_SECONDS)
        if last > self._fed > 0:
            self._written()
        self._fed = max(self._fed, last)
