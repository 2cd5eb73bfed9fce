# SPDX-License-Identifier: Apache-2.0
"""Asking a second time for chunks that are on their way, and late.

A hedge buys time with bytes, and whether a request is late is a guess: on a
node that is busy itself, all are. So hedges have a budget (Dean and Barroso,
The Tail at Scale, 2013). Only a request that has been seen to be slow for a
while is beyond it: little comes of such a one, so little can come twice.

Times are in seconds, and told.
"""

from collections.abc import Callable, Collection, Iterable

from glance_geo.core.transfer.bitmaps import ChunkBitmaps, add, count, last_of
from glance_geo.core.transfer.provider import Providers
from glance_geo.core.transfer.requests import ChunkRequest
from glance_geo.core.transfer.stragglers import is_overdue

# So many chunks may be asked for twice, and this share of those that came.
ALLOWED = 8
ALLOWED_SHARE = 0.05
# What a hedge has to gain, even if it takes so many times as long as usual.
_GAIN_SECONDS = 1.0
_CAUTION = 2.0


class Hedges:
    """Of one image's data at one node."""

    def __init__(self, providers: Providers):
        self._providers = providers
        self._allowed = float(ALLOWED)

    def came(self, chunks: int) -> None:
        """Some chunks came that were wanted."""
        self._allowed += ALLOWED_SHARE * chunks

    def choose(
        self,
        speed: float,
        requests: Collection[ChunkRequest],
        most: int,
        gives: Callable[[int], int],
        now: float,
    ) -> ChunkBitmaps:
        """Return what to ask somebody for that is on its way over a much
        slower connection: another provider's, or one that lost packets.

        It is the end of that request, which goes on with its beginning
        meanwhile, and is left where they meet (work stealing, Blumofe and
        Leiserson, 1999).

        :param speed: chunks a second that are expected of that one
        :param most: how many chunks
        :param gives: returns what that one can be asked for of a part
        """
        twice = _asked_twice(
            each
            for each in requests
            if not self._providers[each.provider].silent
        )
        for request in self._late(speed, requests, most, now):
            is_free = is_overdue(request, speed, now)
            found = last_of(
                (
                    (
                        part,
                        mask
                        & gives(part)
                        & ~(request.hedged.get(part, 0) | twice.get(part, 0)),
                    )
                    for part, mask in request.left.items()
                ),
                most if is_free else min(most, int(self._allowed)),
            )
            if found:
                self._allowed -= 0 if is_free else count(found)
                for place in found.items():
                    add(request.hedged, *place)
                return found
        return {}

    def _late(
        self,
        speed: float,
        requests: Iterable[ChunkRequest],
        most: int,
        now: float,
    ) -> list[ChunkRequest]:
        """Return the requests that would end earlier if somebody brought some
        of their chunks; the latest first."""
        gains: dict[ChunkRequest, float] = {}
        for request in requests:
            usual = self._providers[request.provider].speed
            if request.is_held_back or not speed:
                continue
            if is_overdue(request, speed, now):
                # However fast its provider was, or if that is not known.
                gains[request] = now - request.began
                continue
            if not usual:
                continue
            left = min(count(request.left), request.most - request.came)
            gain = (
                left / request.speed(usual, now)
                - _CAUTION * min(left, most) / speed
            )
            if gain > _GAIN_SECONDS:
                gains[request] = gain
        return sorted(gains, key=gains.__getitem__, reverse=True)


def _asked_twice(requests: Iterable[ChunkRequest]) -> ChunkBitmaps:
    """Return what is on its way over two connections. A third would not help:
    where a hedge is late too, mostly this node is what is slow."""
    once: ChunkBitmaps = {}
    twice: ChunkBitmaps = {}
    for request in requests:
        for part, mask in request.left.items():
            add(twice, part, mask & once.get(part, 0))
            add(once, part, mask)
    return twice
