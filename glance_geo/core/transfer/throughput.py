# SPDX-License-Identifier: Apache-2.0
"""Measure the chunks per second from a provider over all its connections.

Connections share a link, so the speed of a single connection is not suitable
for comparing the links of two providers. Times are in seconds and are passed
in by the caller.
"""

from collections import deque

WINDOW_SECONDS = 5.0
"""Length of the window over which the current rate of a link is measured."""
_STEP_SECONDS = 0.1


class Throughput:
    """Measures the download rate of one image from one source.

    :ivar peak: the highest rate in chunks per second since the last request
        that took over 5 seconds, or 0 if the source has not been tried. The
        peak is used because a short request may spend most of its time on the
        round trip.
    """

    def __init__(self) -> None:
        self.peak = 0.0
        # (start time, chunks received) for each sampling step
        self._steps: deque[tuple[float, int]] = deque()

    def record_received(self, chunks: int, now: float) -> None:
        """Record that ``chunks`` chunks arrived from the provider at time
        ``now``.
        """
        step_start = now
        if self._steps and now - self._steps[-1][0] < _STEP_SECONDS:
            step_start, previous = self._steps.pop()
            chunks += previous
        self._steps.append((step_start, chunks))
        while self._steps[0][0] < now - WINDOW_SECONDS:
            self._steps.popleft()

    def recent(self, now: float, seconds: float = WINDOW_SECONDS) -> float:
        """Return the chunks per second over the last ``seconds`` (at most 5)
        seconds.
        """
        seconds = min(max(seconds, _STEP_SECONDS), WINDOW_SECONDS)
        received = sum(
            chunks
            for step_start, chunks in self._steps
            if step_start >= now - seconds
        )
        return received / seconds

    def record_request(self, started_at: float, now: float) -> None:
        """Update the peak rate when a request that began at ``started_at``
        ends.

        A request longer than the 5-second window replaces the peak with the
        current rate. A shorter request can only raise the peak.
        """
        rate = self.recent(now, now - started_at)
        is_long = now - started_at > WINDOW_SECONDS
        self.peak = rate if is_long else max(self.peak, rate)
