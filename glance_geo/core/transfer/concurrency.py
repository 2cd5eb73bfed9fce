# SPDX-License-Identifier: Apache-2.0
"""Choose the request size and the number of connections for a chunk provider.

Requests are sized to take about the same time on any link. A slow provider
therefore has few chunks in flight, and a fast one is not flooded with small
requests. One TCP connection cannot fill every link: under packet loss, each
connection reaches a rate that is independent of the others. The number of
connections is therefore doubled for as long as that raises the throughput.
"""

from collections import Counter

from glance_geo.core.rates import SmoothedRate

# Target duration of a request. A longer response compresses better. With
# several providers, shorter requests keep a slow provider from delaying the
# rest. The first response reports whether other nodes fetch the image too.
_SECONDS, _SECONDS_SHARED = 3.0, 2.0
_MIN_CHUNKS, _MIN_CHUNKS_SHARED = 48, 8
_MAX_CHUNKS = 1024
_STEP = 4

_CONNECTIONS = 8
_MAX_CONNECTIONS = 48
# Above this rate in bytes per second, the agent itself is the bottleneck and
# an apparent gain is noise, while each connection costs 3 MB at both ends.
_FAST = 20e6
_CONNECTIONS_FAST = 16
# How long a connection count is measured, and how long the result is kept.
_TRIAL_SECONDS = 3.0
_HOLD_SECONDS = 60.0
# Surplus connections are dropped one at a time, because the remaining ones
# need time to take over the traffic.
_DROP_INTERVAL_SECONDS = 5.0
# Factor by which twice as many connections must raise the throughput.
_GAIN = 1.2

MAX_REQUESTS = 52
"""The maximum number of open requests to all providers together. A lossy link
needs almost all of them."""
# Of these, some are reserved for providers that have no open request, so that
# stalled or throttled providers cannot block the others.
_RESERVED_REQUESTS = 4
# The measurements of a provider are discarded after this long without a
# request.
_FORGET_SECONDS = 3600.0


class ConcurrencyControl:
    """Adapts the request size and connection count to one chunk provider.

    One instance covers all images that are downloaded from the provider. Times
    are in seconds.

    :ivar connections: number of concurrent connections currently allowed
    """

    def __init__(self) -> None:
        self.connections = self._target_connections = _CONNECTIONS
        self._next_drop_at = 0.0
        self._speed = SmoothedRate()
        self._last_request_chunks = 0
        self._max_connections = _MAX_CONNECTIONS
        self._trial_started_at = self._next_trial_at = 0.0
        self._bytes = self._first_half_bytes = 0
        self._previous_trial: tuple[int, float] | None = None

    def request_size(self, is_sole: bool) -> int:
        """Return the number of chunks to ask for in the next request.

        :param is_sole: True if no other provider is available for the image,
            which allows longer requests
        """
        if not self._speed.value:
            return _MIN_CHUNKS_SHARED
        minimum, seconds = (
            (_MIN_CHUNKS, _SECONDS)
            if is_sole
            else (_MIN_CHUNKS_SHARED, _SECONDS_SHARED)
        )
        # Grow gradually: other nodes may be starting to fetch the same image.
        return min(
            max(minimum, min(_MAX_CHUNKS, round(self._speed.value * seconds))),
            max(_MIN_CHUNKS_SHARED, _STEP * self._last_request_chunks),
        )

    def record_request(self, chunks: int, seconds: float) -> None:
        """Update the speed estimate from a finished request.

        :param chunks: number of chunks that the request delivered
        :param seconds: duration of the request
        """
        if chunks:
            self._last_request_chunks = chunks
            self._speed.add(chunks, seconds)

    def record_rejection(self, connections: int) -> None:
        """Lower the connection limit after the provider rejected a request as
        busy.

        :param connections: number of connections that were open at the time
        """
        self._max_connections = max(1, connections - 1)
        self.connections = self._target_connections = self._max_connections
        self._previous_trial = None

    def record_bytes(self, size: int, connections: int, now: float) -> None:
        """Record received data, and adjust the number of connections if due.

        :param size: number of bytes received
        :param connections: number of connections to the provider in use
        :param now: current time in seconds
        """
        if (
            self.connections > self._target_connections
            and now >= self._next_drop_at
        ):
            self.connections -= 1
            self._next_drop_at = now + _DROP_INTERVAL_SECONDS
            # A trial that starts before the last surplus connection is dropped
            # would keep the remaining surplus.
            self._next_trial_at = now + _HOLD_SECONDS
        if connections < self.connections or now < self._next_trial_at:
            # The connection count is not the bottleneck, or no trial is due.
            self._trial_started_at, self._bytes = now, 0
            return
        self._bytes += size
        elapsed = now - self._trial_started_at
        if elapsed < _TRIAL_SECONDS / 2:
            self._first_half_bytes = self._bytes
        elif elapsed >= _TRIAL_SECONDS:
            # Ignore TCP slow start, during which the rate grows anyway.
            if self._bytes < (1 + _GAIN) * self._first_half_bytes:
                self._decide(self._bytes / elapsed, now)
            self._trial_started_at, self._bytes = now, 0

    def _decide(self, rate: float, now: float) -> None:
        previous_count, previous_rate = self._previous_trial or (0, 0.0)
        limit = (
            min(self._max_connections, _CONNECTIONS_FAST)
            if rate > _FAST
            else self._max_connections
        )
        if previous_count and rate < previous_rate * _GAIN ** (
            self.connections / previous_count - 1
        ):
            self._target_connections = previous_count
        elif self.connections < limit:
            self._previous_trial = self.connections, rate
            self.connections = min(limit, 2 * self.connections)
            self._target_connections = self.connections
            # On a saturated link, each connection now gets half the rate.
            self._speed.value /= 2
            return
        self._previous_trial = None
        self._next_trial_at = now + _HOLD_SECONDS


class Connections:
    """Counts and limits a node's open chunk requests, for all images together.

    Each open request occupies a thread.
    """

    def __init__(self) -> None:
        self._open: Counter[str] = Counter()
        self._controls: dict[str, ConcurrencyControl] = {}
        self._used_at: dict[str, float] = {}

    def control(self, provider: str) -> ConcurrencyControl:
        """Return the concurrency control of the named provider."""
        if provider not in self._controls:
            self._controls[provider] = ConcurrencyControl()
        return self._controls[provider]

    def count(self, provider: str) -> int:
        """Return the number of open requests to the named provider."""
        return self._open[provider]

    def may_open(self, provider: str) -> bool:
        """Return True if another request to the named provider may start."""
        count = self._open[provider]
        limit = MAX_REQUESTS - (_RESERVED_REQUESTS if count else 0)
        return (
            count < self.control(provider).connections
            and self._open.total() < limit
        )

    def open(self, provider: str) -> None:
        """Record the start of a request that ``may_open`` has allowed."""
        self._open[provider] += 1

    def close(
        self, provider: str, chunks: int, started_at: float, now: float
    ) -> None:
        """Record the end of a request that delivered ``chunks`` chunks."""
        self._open[provider] -= 1
        if not self._open[provider]:
            del self._open[provider]
        self._used_at[provider] = now
        self._controls[provider].record_request(chunks, now - started_at)

    def discard_unused(self, now: float) -> None:
        """Discard the state of providers that had no request for an hour."""
        for name in self._controls.keys() - self._open.keys():
            if now - self._used_at.setdefault(name, now) > _FORGET_SECONDS:
                del self._controls[name], self._used_at[name]
