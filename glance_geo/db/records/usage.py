# SPDX-License-Identifier: Apache-2.0
"""A cache of per-project usage totals, which are expensive to compute."""

import time
from collections.abc import Callable

_COUNTED_SECONDS = 10.0
# Maximum fraction of time to spend on recounting.
_SHARE = 0.01


class ProjectUsageCache:
    """Caches per-project usage totals in one process, for quota checks.

    Usage added by other processes and sites is seen at the next recount.

    :param count: computes a project's current total
    :param now: a monotonic clock, in seconds
    """

    def __init__(
        self,
        count: Callable[[str], int],
        now: Callable[[], float] = time.monotonic,
    ):
        self._count = count
        self._now = now
        # Project -> (total, expiry time).
        self._totals: dict[str, tuple[int, float]] = {}

    def add(self, project: str, amount: int, limit: int) -> int | None:
        """Add ``amount`` to a project's total unless the result exceeds
        ``limit``.

        :returns: None on success, or the unchanged total if the limit would be
            exceeded
        """
        used, until = self._totals.get(project, (0, 0.0))
        if self._now() >= until:
            used, until = self._recount(project)
        if used + amount > limit:
            return used
        self._totals[project] = used + amount, until
        return None

    def _recount(self, project: str) -> tuple[int, float]:
        started = self._now()
        used = self._count(project)
        duration = self._now() - started
        # Drop expired totals.
        self._totals = {
            name: cached
            for name, cached in self._totals.items()
            if cached[1] > started
        }
        return used, started + max(_COUNTED_SECONDS, duration / _SHARE)
