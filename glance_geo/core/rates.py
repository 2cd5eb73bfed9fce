# SPDX-License-Identifier: Apache-2.0
"""Estimate the rate of a transfer.

``RateMeter`` tells how fast data is arriving now, and falls to zero when the
transfer stops. ``SmoothedRate`` tells how fast the next request will be, and
keeps its value between requests. The caller chooses the unit of data, such as
bytes or chunks. Times are in seconds, from any monotonic clock.
"""

import collections

_WINDOW_SECONDS = 10.0
# Arrivals are merged into at most this many samples per window.
_SAMPLES = 50
# The first data is the manifest, which is a poor predictor of the later rate.
_STEADY_SECONDS = 2.0
# The factor by which each request reduces the weight of the earlier ones.
_DECAY = 0.7
# Shorter durations are below the resolution of the measurement.
_MIN_SECONDS = 1e-3


class RateMeter:
    """Measures the rate at which data arrives, over a sliding time window.

    :param seconds: length of the window
    """

    def __init__(self, seconds: float = _WINDOW_SECONDS) -> None:
        self._seconds = seconds
        self._total: int | None = None
        self._started_at = 0.0
        self._samples = collections.deque[tuple[float, int]]()

    def add(self, size: int, now: float) -> None:
        """Record that ``size`` units of data arrived at time ``now``."""
        self._expire(now)
        if not self._samples:
            # Exclude the preceding idle time from the rate.
            self._started_at = now
        elif now - self._samples[-1][0] < self._seconds / _SAMPLES:
            sampled_at, previous = self._samples.pop()
            self._samples.append((sampled_at, previous + size))
            return
        self._samples.append((now, size))

    def update_total(self, total: int, now: float) -> None:
        """Record a cumulative count, adding its growth since the previous
        call.

        The first call only sets the baseline.
        """
        previous = total if self._total is None else self._total
        self._total = total
        self.add(max(0, total - previous), now)

    def recent(self, now: float, seconds: float) -> float:
        """Return the units per second in the last ``seconds``, which must not
        exceed the window.
        """
        return (
            sum(
                size
                for sampled_at, size in self._samples
                if sampled_at >= now - seconds
            )
            / seconds
        )

    def rate(self, now: float) -> int:
        """Return the units per second in the window, or since data began to
        arrive if that is shorter; 0 if nothing arrived.
        """
        # Average over at least a second, so that a first burst is not
        # inflated.
        seconds = max(1.0, min(self._seconds, now - self._started_at))
        return int(self.recent(now, self._seconds) * self._seconds / seconds)

    def steady_rate(self, now: float) -> int:
        """Return the rate in units per second, or 0 in the first 2 s of
        activity.

        The rate at the start of a transfer is too unreliable for an estimate.
        """
        if now - self._started_at < _STEADY_SECONDS:
            return 0
        return self.rate(now)

    def _expire(self, now: float) -> None:
        while self._samples and self._samples[0][0] < now - self._seconds:
            self._samples.popleft()


class SmoothedRate:
    """An exponentially weighted moving average of the rates of requests.

    Requests are also weighted by their duration. A short request is a poor
    sample: it reads data that the kernel had buffered, or spends most of its
    time on the round trip.

    :ivar value: the estimate in units per second; 0 before the first request
    """

    def __init__(self) -> None:
        self._weight = 0.0
        self.value = 0.0

    def add(self, size: float, seconds: float) -> None:
        """Record a request that moved ``size`` units in ``seconds``."""
        seconds = max(seconds, _MIN_SECONDS)
        # With local variables, concurrent calls can at worst lose a request.
        value, weight = self.value, _DECAY * self._weight + seconds
        self.value = value + (size - value * seconds) / weight
        self._weight = weight
