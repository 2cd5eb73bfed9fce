# SPDX-License-Identifier: Apache-2.0
"""Computes how long to wait for a peer, based on a minimum transfer rate.

A short total timeout would abort large transfers on slow links. An idle
timeout would let a peer send one byte per second for ever. Instead, each byte
earns the time that it would take at the minimum rate, and the credit is capped
at the grace period. This module reads no clock: callers report the elapsed
time.
"""

import dataclasses


@dataclasses.dataclass(frozen=True)
class MinimumRatePolicy:
    """The minimum transfer rate and the time limits of one RPC.

    :ivar grace: seconds for which the transfer may stall
    :ivar min_rate: required long-term average, in bytes per second
    :ivar limit: maximum total duration in seconds
    """

    grace: float = 30.0
    min_rate: float = 1024.0
    limit: float = 21600.0

    def fixed_timeout(self, seconds: float) -> 'MinimumRatePolicy':
        """Return a policy with a fixed timeout, which transferred bytes do not
        extend.
        """
        return MinimumRatePolicy(seconds, float('inf'), seconds)

    def in_steps(self, length: int) -> 'MinimumRatePolicy':
        """Return a copy of this rate policy for data that is sent in blocks.

        Progress is visible only after each block, so a slow but acceptable
        transfer could appear stalled. The copy therefore tolerates a stall of
        at least twice the time that one block takes at the minimum rate.

        :param length: size of a block in bytes
        """
        return dataclasses.replace(
            self, grace=max(self.grace, 2 * length / self.min_rate)
        )


class TimeAllowance:
    """Tracks the time that a peer has left for an RPC under a minimum-rate
    policy.

    Only time spent waiting for the peer is deducted. Transferred bytes earn
    time back, up to the grace period.
    """

    def __init__(self, policy: MinimumRatePolicy):
        self._policy = policy
        self._credit = policy.grace
        self._total = policy.limit

    @property
    def left(self) -> float:
        """Seconds until the RPC times out unless more bytes are
        transferred.
        """
        return max(0.0, min(self._credit, self._total))

    def record_wait(self, seconds: float, nbytes: int = 0) -> None:
        """Deduct the seconds spent waiting, and credit the bytes transferred
        meanwhile.
        """
        self._total -= seconds
        self._credit = min(
            self._policy.grace,
            self._credit - seconds + nbytes / self._policy.min_rate,
        )
