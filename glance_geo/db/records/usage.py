# SPDX-License-Identifier: Apache-2.0
"""Sums over all that a project has, which take long to count."""

import time
from collections.abc import Callable

_COUNTED_SECONDS = 10.0
# Counting takes at most this share of the time.
_SHARE = 0.01


class Tally:
    """Keeps the sums of one process within limits. What other processes and
    other sites add is seen at the next count.

    :param count: returns a project's sum
    :param now: a monotonic clock, in seconds
    """

    def __init__(
        self,
        count: Callable[[str], int],
        now: Callable[[], float] = time.monotonic,
    ):
        self._count = count
        self._now = now
        # Project -> (sum, when it must be counted again).
        self._known: dict[str, tuple[int, float]] = {}

    def add(self, project: str, more: int, limit: int) -> int | None:
        """Add to a project's sum, unless it would be beyond a limit.

        :returns: None; or the sum that there is, if nothing was added
        """
        used, until = self._known.get(project, (0, 0.0))
        if self._now() >= until:
            used, until = self._counted(project)
        if used + more > limit:
            return used
        self._known[project] = used + more, until
        return None

    def _counted(self, project: str) -> tuple[int, float]:
        began = self._now()
        used = self._count(project)
        took = self._now() - began
        # Of those that have not been here for long nothing is kept.
        self._known = {
            name: known
            for name, known in self._known.items()
            if known[1] > began
        }
        return used, began + max(_COUNTED_SECONDS, took / _SHARE)
