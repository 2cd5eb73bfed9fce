# SPDX-License-Identifier: Apache-2.0
"""Checks the search index against the records, at agent startup and then at
the anti-entropy interval.
"""

from collections.abc import Callable, Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import IndexCheckResult
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.status import IndexStatus
from glance_geo.core.user_messages import describe_record
from glance_geo.replication.runtime.runtime import Runtime

# Maximum number of keys per list in the status.
_MAX_LISTED = 100
# Interval at which a node checks whether it has become the leader.
_WAIT_SECONDS = 30.0
# A failed check raises an alert, which must end soon after its cause.
_RETRY_SECONDS = 300.0


def _listed(keys: Sequence[str]) -> list[str]:
    return [describe_record(key) for key in keys[:_MAX_LISTED]]


class PeriodicIndexCheck:
    """Periodically checks and repairs the index used for image listings.

    :param interval: seconds between checks; 0 checks only at startup
    :param is_leader: returns True on the site's leader node, which runs the
        checks
    """

    def __init__(
        self,
        runtime: Runtime,
        records: SiteRecords,
        interval: float,
        is_leader: Callable[[], bool],
    ):
        self._records = records
        self._is_leader = is_leader
        self._interval = interval
        self._clock = runtime.clock
        self.task = runtime.task('index', self._run)
        self._last: IndexCheckResult | None = None
        self._at = 0.0
        self._repaired = 0
        self._lost: set[str] = set()
        self._error: str | None = None

    def check(self) -> IndexCheckResult:
        """Check the search index against the records now, repair it, and
        return the result.

        :raises BackendUnavailable: the backend failed; repairs made so far are
            kept
        """
        try:
            result = self._records.audit.check_index()
        except errors.GeoError as error:
            self._error = str(error)
            raise
        self._last, self._at, self._error = (
            result,
            self._clock.monotonic(),
            None,
        )
        self._repaired += len({*result.missing_entries, *result.orphans})
        self._lost = {
            key
            for key in self._lost | set(result.lost)
            if not self._records.seen_at(key)
        }
        return result

    def _run(self) -> float | None:
        if not self._is_leader():
            return _WAIT_SECONDS
        if not self.task.attempt('Checking the search index', self.check):
            return min(self._interval or _RETRY_SECONDS, _RETRY_SECONDS)
        return self._interval or None

    def status(self) -> IndexStatus:
        """Return the results of the index checks for the agent status."""
        last = self._last or IndexCheckResult()
        return IndexStatus(
            checked_seconds_ago=None
            if self._last is None
            else round(self._clock.monotonic() - self._at, 1),
            entries=last.entries,
            repaired=self._repaired,
            missing_entries=_listed(last.missing_entries),
            orphans=_listed(last.orphans),
            lost_records=_listed(sorted(self._lost)),
            error=self._error,
        )
