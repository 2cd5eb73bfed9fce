# SPDX-License-Identifier: Apache-2.0
"""Measures for how long nothing has arrived from a source of image data."""

import math

# A longer gap between observations starts a new measurement, because the
# source may have been silent only because nobody asked it for anything.
_GAP_SECONDS = 5.0


class Silence:
    """The time since a counter of received data last changed."""

    def __init__(self) -> None:
        # One tuple, so that concurrent observers see a consistent state.
        self._state: tuple[object, float, float] = (None, 0.0, -math.inf)

    def observe(self, counter: object, now: float) -> float:
        """Return the seconds for which ``counter`` has had its current value.

        :param now: monotonic time in seconds
        """
        previous, since, observed_at = self._state
        if counter != previous or now - observed_at > _GAP_SECONDS:
            since = now
        self._state = counter, since, now
        return now - since
