# SPDX-License-Identifier: Apache-2.0
"""Exponential backoff between the attempts of a failing operation."""

import dataclasses
import random


@dataclasses.dataclass(frozen=True)
class Backoff:
    """A delay that doubles with each consecutive failure.

    :ivar initial: seconds after the first failure
    :ivar maximum: upper limit in seconds, before jitter
    """

    initial: float
    maximum: float = 900.0

    def delay(self, failures: int) -> float:
        """Return the seconds to wait after one or more failures."""
        # Cap the exponent, which would overflow after years of failures.
        return min(self.maximum, self.initial * 2.0 ** min(failures - 1, 30))

    def jittered(self, failures: int, rng: random.Random) -> float:
        """Return the delay with 25% jitter, so that sites that fail together
        do not retry together.
        """
        return self.delay(failures) * rng.uniform(0.75, 1.25)
