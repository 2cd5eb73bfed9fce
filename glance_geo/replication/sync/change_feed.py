# SPDX-License-Identifier: Apache-2.0
"""Detects writes by other nodes of this site through the metadata backend's
change feed.
"""

from collections.abc import Callable, Sequence

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.replication.runtime.worker import Worker

_FEED_SECONDS = 10.0


class ChangeFeedWatcher:
    """Background worker that detects writes by other nodes of this site.

    It follows the metadata backend's change feed, and does not run if the
    backend has none.

    :param written: called after new writes
    """

    def __init__(self, records: SiteRecords, written: Callable[[], None]):
        self._records = records
        self._written = written
        self._position = 0
        self._worker = Worker('feed', self._follow)

    def start(self) -> None:
        if self._records.has_change_feed:
            self._worker.start()

    def stop(self) -> None:
        self._worker.stop(0)

    @property
    def workers(self) -> Sequence[Worker]:
        return [self._worker] if self._records.has_change_feed else []

    def _follow(self) -> float:
        return (
            0.0
            if self._worker.attempt(
                'Reading the change feed of the metadata backend', self._wait
            )
            else 1.0
        )

    def _wait(self) -> None:
        last = self._records.wait(self._position, _FEED_SECONDS)
        if last > self._position > 0:
            self._written()
        self._position = max(self._position, last)
