# SPDX-License-Identifier: Apache-2.0
"""Observed time: the time that a site's agents have seen pass.

A wall clock can jump, so no irreversible expiry depends on it alone. Agents
add up intervals of their monotonic clocks to a durable count. A period begins
at one value of the count and ends at a later one, whatever the wall clock
showed at either moment. The count never runs faster than real time.
"""

from collections.abc import Collection
from typing import NamedTuple

from glance_geo.core.roles import Role

START_US = 1 << 56
"""The first value of the count. Periods that have no recorded start, such as
those of release 0.9.0, begin here. It is large so that cutoffs stay positive.
"""
NOT_STARTED_US = 2 * START_US
"""The start of a period for which the count was unavailable, until an agent
begins the period."""
DAY_US = 86_400_000_000
MAX_STEP_US = 600_000_000
_MIN_STEP_US = 1_000_000
_TOLERANCE_SECONDS = 3600


class ObservedTime(NamedTuple):
    """A site's count of observed time. All values are in microseconds.

    :ivar offsets: the lowest value of (wall clock - count) on the previous
        and on the current day of the count; empty before the first reading
    """

    count_us: int = START_US
    offsets: tuple[int, ...] = ()

    def advanced(self, elapsed_us: int, wall_us: int) -> 'ObservedTime':
        """Add an interval, at whose end the wall clock showed ``wall_us``."""
        count = self.count_us + elapsed_us
        offset = wall_us - count
        previous, current = self.offsets or (offset, offset)
        if count // DAY_US > self.count_us // DAY_US:
            previous, current = current, offset
        return ObservedTime(count, (previous, min(current, offset)))

    def confirm(self, wall_us: int) -> int:
        """Return a wall-clock reading without any recent forward jump.

        A jump counts once it has lasted for a full day of observed time. So
        does the time for which no agent ran.
        """
        if not self.offsets:
            return wall_us
        # The stored count lags by less than two steps.
        return min(
            wall_us, self.count_us + min(self.offsets) + 2 * MAX_STEP_US
        )


def step_us(trash_period_us: int) -> int:
    """Return the interval at which the count is stored."""
    step = trash_period_us // 1000 or MAX_STEP_US
    return max(_MIN_STEP_US, min(step, MAX_STEP_US))


def is_disputed(peers: Collection[tuple[Role, int]]) -> bool:
    """Return True if most peers disagree with this node's wall clock.

    One edge site alone cannot dispute it, because it could otherwise stop all
    expiry.

    :param peers: each peer's role, and the seconds by which its clock is ahead
    """
    roles = [role for role, ahead in peers if abs(ahead) > _TOLERANCE_SECONDS]
    return 2 * len(roles) > len(peers) and roles != [Role.EDGE]
