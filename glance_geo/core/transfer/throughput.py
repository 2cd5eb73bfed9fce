# SPDX-License-Identifier: Apache-2.0
"""How many chunks a second a provider gives, over all connections to it.

Connections share a link, so what one of them brings says little of another
provider's link. Times are in seconds, and told.
"""

from collections import deque

WINDOW_SECONDS = 5.0
"""What came in so long a time tells how fast a link is now."""
_STEP_SECONDS = 0.1


class Throughput:
    """Of one provider, for one image.

    :ivar shown: the most that it gave since it was last seen to be slow; 0:
        it has not been tried. A short request may wait for a round trip alone.
    """

    def __init__(self) -> None:
        self.shown = 0.0
        # (when, chunks that came from then on, within a step)
        self._steps: deque[tuple[float, int]] = deque()

    def came(self, chunks: int, now: float) -> None:
        """Some chunks came of it."""
        when = now
        if self._steps and now - self._steps[-1][0] < _STEP_SECONDS:
            when, before = self._steps.pop()
            chunks += before
        self._steps.append((when, chunks))
        while self._steps[0][0] < now - WINDOW_SECONDS:
            self._steps.popleft()

    def recent(self, now: float, seconds: float = WINDOW_SECONDS) -> float:
        """Return the rate of the last seconds, of a window at most."""
        seconds = min(max(seconds, _STEP_SECONDS), WINDOW_SECONDS)
        came = sum(its for when, its in self._steps if when >= now - seconds)
        return came / seconds

    def ended(self, began: float, now: float) -> None:
        """A request is over, and the link was in use since it began."""
        rate = self.recent(now, now - began)
        is_long = now - began > WINDOW_SECONDS
        self.shown = rate if is_long else max(self.shown, rate)
