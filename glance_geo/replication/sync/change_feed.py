# SPDX-License-Identifier: Apache-2.0
"""Detects writes by other nodes of this site through the metadata backend's
change feed.
"""

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import Signal

_FEED_SECONDS = 10.0


class ChangeFeedWatcher:
    """Detects writes by other nodes of this site, by following the metadata
    backend's change feed.

    :param written: emitted after new writes
    """

    def __init__(
        self, runtime: Runtime, records: SiteRecords, written: Signal
    ):
        self._records = records
        self._written = written
        self._position = 0
        self.task = runtime.task('feed', self._follow)

    def _follow(self) -> float:
        return (
            0.0
            if self.task.attempt(
                'Reading the change feed of the metadata backend', self._wait
            )
            else 1.0
        )

    def _wait(self) -> None:
        last = self._records.wait(self._position, _FEED_SECONDS)
        if last > self._position > 0:
            self._written.emit()
        self._position = max(self._position, last)
