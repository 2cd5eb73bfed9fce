# SPDX-License-Identifier: Apache-2.0
"""How long another node may take over an exchange: reckoning, no clock.

A time limit for a whole exchange would cut large transfers over slow links, a
limit of silence lets a node drip a byte a second for ever. So each byte buys
the time that it takes at the least rate, and no more time than the grace can
be in hand.
"""

import dataclasses


@dataclasses.dataclass(frozen=True)
class Pace:
    """Bounds of one exchange.

    :ivar grace: seconds for which it may be slower than the least rate
    :ivar least_rate: bytes per second that have to pass in the long run
    :ivar limit: seconds that it may take at most
    """

    grace: float = 30.0
    least_rate: float = 1024.0
    limit: float = 21600.0

    def without_credit(self, seconds: float) -> 'Pace':
        """Return bounds of what must be whole after some time."""
        return Pace(seconds, float('inf'), seconds)

    def in_steps(self, length: int) -> 'Pace':
        """Return bounds for what is seen to pass in steps only: one that
        passes at the least rate must not use up the grace."""
        return dataclasses.replace(
            self, grace=max(self.grace, 2 * length / self.least_rate)
        )


class Patience:
    """What is left of the time that another node has for an exchange.

    Only the time spent waiting for that node counts.

    :ivar left: seconds
    """

    def __init__(self, pace: Pace):
        self._pace = pace
        self._in_hand = pace.grace
        self._total = pace.limit

    @property
    def left(self) -> float:
        return max(0.0, min(self._in_hand, self._total))

    def waited(self, seconds: float, passed: int = 0) -> None:
        """Note a wait, and how many bytes passed by it."""
        self._total -= seconds
        self._in_hand = min(
            self._pace.grace,
            self._in_hand - seconds + passed / self._pace.least_rate,
        )
