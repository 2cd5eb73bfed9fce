# SPDX-License-Identifier: Apache-2.0
"""Hedged requests: request late chunks a second time on another connection.

A hedge spends bandwidth to save time, and lateness is only an estimate: on an
overloaded node, every request looks late. Hedges therefore have a quota (Dean
and Barroso, The Tail at Scale, 2013). Requests that have been measured as slow
for some time are exempt. They deliver little, so little can arrive twice.

Times are in seconds and are passed in by the caller.
"""

from collections.abc import Callable, Collection, Iterable

from glance_geo.core.transfer.bitmaps import (
    ChunkBitmaps,
    add,
    count,
    last_positions,
)
from glance_geo.core.transfer.provider import Providers
from glance_geo.core.transfer.requests import ChunkRequest
from glance_geo.core.transfer.stragglers import is_overdue

# The hedge quota: this many chunks, plus this fraction of the chunks received.
HEDGE_QUOTA = 8
HEDGE_QUOTA_FRACTION = 0.05
# A hedge must save _GAIN_SECONDS even if it takes _CAUTION times as long as
# expected.
_GAIN_SECONDS = 1.0
_CAUTION = 2.0


class Hedges:
    """Selects late chunks of a download to request a second time.

    These duplicate (hedged) requests keep one slow connection from delaying
    the whole image. A quota that grows with the received chunks limits the
    extra traffic.

    :param providers: the sources from which the image is downloaded
    """

    def __init__(self, providers: Providers):
        self._providers = providers
        self._quota = float(HEDGE_QUOTA)

    def record_received(self, chunks: int) -> None:
        """Earn quota for hedged (duplicate) requests as a download progresses.

        Each received chunk allows another 0.05 late chunks to be requested a
        second time.

        :param chunks: number of needed chunks that have arrived
        """
        self._quota += HEDGE_QUOTA_FRACTION * chunks

    def choose(
        self,
        speed: float,
        requests: Collection[ChunkRequest],
        limit: int,
        available: Callable[[int], int],
        now: float,
    ) -> ChunkBitmaps:
        """Select chunks to request again because their connection is much
        slower.

        The slow connection may belong to another provider, or may have lost
        packets. The chunks are taken from the end of the slow request. That
        request continues from its start, and is aborted where the two meet
        (work stealing, Blumofe and Leiserson, 1999).

        :param speed: expected chunks per second on the new connection
        :param requests: the requests in flight
        :param limit: maximum number of chunks to select
        :param available: maps a part (group of 64 chunk positions) to the mask
            of chunks that can be requested on the new connection
        :returns: positions of the chunks; empty if no hedge is worthwhile
        """
        duplicated = _requested_twice(
            active
            for active in requests
            if not self._providers[active.provider].unresponsive
        )
        for request in self._late(speed, requests, limit, now):
            is_free = is_overdue(request, speed, now)
            selected = last_positions(
                (
                    (
                        part,
                        mask
                        & available(part)
                        & ~(
                            request.hedged.get(part, 0)
                            | duplicated.get(part, 0)
                        ),
                    )
                    for part, mask in request.remaining.items()
                ),
                limit if is_free else min(limit, int(self._quota)),
            )
            if selected:
                self._quota -= 0 if is_free else count(selected)
                for position in selected.items():
                    add(request.hedged, *position)
                return selected
        return {}

    def _late(
        self,
        speed: float,
        requests: Iterable[ChunkRequest],
        limit: int,
        now: float,
    ) -> list[ChunkRequest]:
        """Return the requests that a hedge would speed up, largest gain
        first.
        """
        gains: dict[ChunkRequest, float] = {}
        for request in requests:
            usual_speed = self._providers[request.provider].speed
            if request.is_throttled or not speed:
                continue
            if is_overdue(request, speed, now):
                # Measured as slow, so the provider's usual speed is
                # irrelevant.
                gains[request] = now - request.started_at
                continue
            if not usual_speed:
                continue
            remaining = min(
                count(request.remaining), request.limit - request.received
            )
            gain = (
                remaining / request.speed(usual_speed, now)
                - _CAUTION * min(remaining, limit) / speed
            )
            if gain > _GAIN_SECONDS:
                gains[request] = gain
        return sorted(gains, key=gains.__getitem__, reverse=True)


def _requested_twice(requests: Iterable[ChunkRequest]) -> ChunkBitmaps:
    """Return the chunks that are already in flight on two connections.

    A third request would not help: if a hedge is late too, the bottleneck is
    usually this node.
    """
    once: ChunkBitmaps = {}
    twice: ChunkBitmaps = {}
    for request in requests:
        for part, mask in request.remaining.items():
            add(twice, part, mask & once.get(part, 0))
            add(once, part, mask)
    return twice
