# SPDX-License-Identifier: Apache-2.0
"""Requests that have been seen to be slow, and who takes their chunks over.

How fast a provider was is known when a request of it ends, and a request over
a link that has just become narrow does not end. So once a request has lasted
for a while, its provider is judged by what came in that while. What a
straggler still has to bring is asked of a much faster one as if it were not on
its way, in the order in which readers need it. Little comes of a straggler, so
little can come twice (backup tasks: Dean and Ghemawat, MapReduce, 2004).

Those that fetch the image too have no part in this: their rate tells what they
hold, not how wide their link is. The schedule goes past them by its own rule.

Times are in seconds, and told; a speed is in chunks a second over one
connection, a rate over all connections to a provider.
"""

import math
from collections import Counter
from collections.abc import Collection

from glance_geo.core.transfer.provider import Provider, Providers, SourceRank
from glance_geo.core.transfer.requests import ChunkRequest
from glance_geo.core.transfer.throughput import WINDOW_SECONDS

# Who brings this share of what another one would, for a whole window, is slow.
_OVERDUE_SHARE = 0.25


def is_overdue(request: ChunkRequest, speed: float, now: float) -> bool:
    """Say whether a request has been seen to be slow.

    :param speed: of another connection
    """
    took = now - request.began
    return (
        took > WINDOW_SECONDS and request.came < _OVERDUE_SHARE * speed * took
    )


class Stragglers:
    """Of one image's data at one node, at one moment.

    :param requests: those of which something is expected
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
            each.provider
            for each in requests
            if now - each.began > WINDOW_SECONDS
            and not each.is_held_back
            and providers[each.provider].standing is not SourceRank.PART
        )
        self._rates = {
            name: providers[name].throughput.recent(now) for name in self._long
        }

    def speed(self, its: Provider) -> float:
        """Return what to expect of another connection to somebody; 0: nothing
        is known. One that hangs says nothing of the next; several do."""
        count = self._long[its.name]
        if count < 2:
            return its.speed
        return min(its.speed, self._rates[its.name] / count)

    def _rate(self, its: Provider) -> float:
        return self._rates.get(its.name, its.throughput.shown)

    def _lags(self, name: str, rate: float) -> bool:
        return self._rates.get(name, math.inf) < _OVERDUE_SHARE * rate

    def behind(self, its: Provider) -> list[ChunkRequest]:
        """Return the requests of others that somebody is to take over."""
        if its.standing is SourceRank.PART:
            return []
        rate = self._rate(its)
        if not rate and all(
            each.provider != its.name for each in self._requests
        ):
            rate = math.inf  # It has not been tried, and one request tells.
        return [
            each
            for each in self._requests
            if self._lags(each.provider, rate) and not each.is_held_back
        ]

    def left_to_others(self, its: Provider, part: int) -> int:
        """Return what somebody is not to be asked for of a part, since a much
        faster one gives it."""
        mask = 0
        if its.name in self._long:
            for other in self._providers:
                if (
                    other.answers
                    and other.standing is not SourceRank.PART
                    and self._lags(its.name, self._rate(other))
                ):
                    mask |= self._providers.gives(other, part, self._now)
        return mask
