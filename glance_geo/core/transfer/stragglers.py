# SPDX-License-Identifier: Apache-2.0
"""Detect slow requests (stragglers), and reassign their chunks to fast
providers.

A provider's speed is normally updated when a request ends, but a request on a
link that has just become slow may not end for a long time. Once a request has
lasted for a measurement window, its provider is therefore judged by the data
received in that window. The remaining chunks of a straggler are requested from
a much faster provider as if they were not in flight, in the order in which
readers need them. A straggler delivers little, so little can arrive twice
(backup tasks: Dean and Ghemawat, MapReduce, 2004).

Providers that are still downloading the image are excluded, because their rate
reflects the chunks that they have, not their bandwidth. The schedule has a
separate rule for bypassing them.

Times are in seconds. A *speed* is in chunks per second on one connection, and
a *rate* is in chunks per second over all connections to a provider.
"""

import math
from collections import Counter
from collections.abc import Collection

from glance_geo.core.transfer.provider import Provider, Providers, SourceRank
from glance_geo.core.transfer.requests import ChunkRequest
from glance_geo.core.transfer.throughput import WINDOW_SECONDS

# A provider is slow if it stays below this fraction of another's rate for a
# full window.
_OVERDUE_FRACTION = 0.25


def is_overdue(request: ChunkRequest, speed: float, now: float) -> bool:
    """Return True if a chunk request is slow enough to repeat elsewhere.

    That is the case if it has run for over 5 seconds at under a quarter of
    ``speed``.

    :param speed: chunks per second expected from another connection
    :param now: current time in seconds
    """
    elapsed = now - request.started_at
    return (
        elapsed > WINDOW_SECONDS
        and request.received < _OVERDUE_FRACTION * speed * elapsed
    )


class Stragglers:
    """A snapshot of which providers of one image are much slower than others.

    :param requests: the requests in flight whose providers are still
        responding
    :param now: time of the snapshot in seconds
    """

    def __init__(
        self,
        providers: Providers,
        requests: Collection[ChunkRequest],
        now: float,
    ):
        self._providers = providers
        self._requests = requests
        self._now = now
        self._long = Counter(
            request.provider
            for request in requests
            if now - request.started_at > WINDOW_SECONDS
            and not request.is_throttled
            and providers[request.provider].rank is not SourceRank.PARTIAL
        )
        self._rates = {
            name: providers[name].throughput.recent(now) for name in self._long
        }

    def speed(self, provider: Provider) -> float:
        """Return the chunks per second to expect from a new connection to a
        provider.

        One long-running request does not lower the estimate, but several do.

        :returns: 0 if the speed is not known
        """
        count = self._long[provider.name]
        if count < 2:
            return provider.speed
        return min(provider.speed, self._rates[provider.name] / count)

    def _rate(self, provider: Provider) -> float:
        return self._rates.get(provider.name, provider.throughput.peak)

    def _lags(self, name: str, rate: float) -> bool:
        return self._rates.get(name, math.inf) < _OVERDUE_FRACTION * rate

    def requests_to_take_over(self, provider: Provider) -> list[ChunkRequest]:
        """Find slow chunk requests that a faster source should serve instead.

        :param provider: the download source from which the chunks could be
            requested again
        :returns: the requests in flight to much slower sources; empty if
            ``provider`` has only part of the image
        """
        if provider.rank is SourceRank.PARTIAL:
            return []
        rate = self._rate(provider)
        if not rate and all(
            request.provider != provider.name for request in self._requests
        ):
            rate = math.inf  # Not tried yet, and one request will measure it.
        return [
            request
            for request in self._requests
            if self._lags(request.provider, rate) and not request.is_throttled
        ]

    def reserved_for_faster(self, provider: Provider, part: int) -> int:
        """Return the chunks that should not be requested from a slow source.

        These are the chunks that a much faster source can send instead.

        :param provider: the download source that may be slow
        :param part: number of a group of 64 consecutive chunks in the manifest
        :returns: a mask with one bit for each such chunk of that group
        """
        mask = 0
        if provider.name in self._long:
            for other in self._providers:
                if (
                    other.is_responsive
                    and other.rank is not SourceRank.PARTIAL
                    and self._lags(provider.name, self._rate(other))
                ):
                    mask |= self._providers.preferred_chunks(
                        other, part, self._now
                    )
        return mask
