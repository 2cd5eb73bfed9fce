# SPDX-License-Identifier: Apache-2.0
"""Estimate when requests will deliver their chunks, and select late ones.

Every decision to request a chunk twice (a hedged request) compares two
estimates: the speed of the open request, and the speed of a new connection.

A hedge spends bandwidth to save time, and the estimates can be wrong: on an
overloaded node, every request looks late. Hedges therefore have a budget (Dean
and Barroso, The Tail at Scale, 2013). A *straggler* is a request that was
measured to be much slower than the new connection. It delivers little, so
little can arrive twice, and its hedges cost no budget (backup tasks: Dean and
Ghemawat, MapReduce, 2004).

Times are in seconds, and speeds in chunks per second on one connection.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Sequence

from glance_geo.core.transfer.bitmaps import (
    ChunkBitmaps,
    add,
    count,
    first_positions,
    remove,
)
from glance_geo.core.transfer.provider import Provider, Providers, SourceRank
from glance_geo.core.transfer.requests import MEASUREMENT_SECONDS, ChunkRequest

DEFAULT_HEDGE_BUDGET = 0.05
"""The fraction of a download's chunks that may be requested twice."""
# A download starts with the budget for this many chunks.
_ADVANCE_CHUNKS = 160
# Weight of the provider's usual speed in the estimate for a young request,
# expressed as seconds of measurement.
_PRIOR_SECONDS = 1.0
# A straggler runs below this fraction of the speed of a new connection.
_STRAGGLER_FRACTION = 0.25
# A hedge must save _GAIN_SECONDS even if it takes _CAUTION times as long as
# expected.
_GAIN_SECONDS = 1.0
_CAUTION = 2.0


class HedgeBudget:
    """The number of chunks that one download may still request twice.

    :param fraction: the budget that each received chunk earns. With 0, no
        chunk is requested again before its request has ended, not even from a
        straggler.
    """

    def __init__(self, fraction: float):
        self._fraction = fraction
        self._balance = fraction * _ADVANCE_CHUNKS

    @property
    def allows_hedging(self) -> bool:
        """False if the fraction is 0."""
        return self._fraction > 0

    @property
    def chunks(self) -> int:
        """The number of chunks that can be hedged now."""
        return int(self._balance)

    def earn(self, chunks: int) -> None:
        """Record that ``chunks`` needed chunks have arrived."""
        self._balance += self._fraction * chunks

    def spend(self, chunks: int) -> None:
        """Record that ``chunks`` chunks were requested a second time."""
        self._balance -= chunks


def _is_measured(request: ChunkRequest, now: float) -> bool:
    return now - request.started_at > MEASUREMENT_SECONDS


def estimate_speed(
    request: ChunkRequest, provider: Provider, now: float
) -> float | None:
    """Return the speed at which an open request will deliver its chunks.

    A young request is expected to run at about its provider's usual speed. An
    older one is judged only by its recent chunks, because the usual speed is
    updated when a request ends, and on a link that has just become slow none
    does.

    :returns: None if nothing is known yet, or if this node's own bandwidth
        limit slows the request, as it would slow any other
    """
    if provider.unresponsive:
        return 0.0
    if request.is_throttled:
        return None
    if _is_measured(request, now):
        # Count the chunk that is arriving. On a slow link, a healthy request
        # can complete none within the window.
        return (
            request.meter.recent(now, MEASUREMENT_SECONDS)
            + 1 / MEASUREMENT_SECONDS
        )
    if not provider.speed:
        return None
    return (request.received + provider.speed * _PRIOR_SECONDS) / (
        now - request.started_at + _PRIOR_SECONDS
    )


class Arrivals:
    """Compares the open requests of one download with a new connection to one
    provider, at one moment.

    :param provider: the provider to which a new request could be sent
    """

    def __init__(
        self,
        providers: Providers,
        requests: Collection[ChunkRequest],
        provider: Provider,
        now: float,
    ):
        self._providers = providers
        self._provider = provider
        self._now = now
        self._speeds = {
            request: speed
            for request in requests
            if (
                speed := estimate_speed(
                    request, providers[request.provider], now
                )
            )
            is not None
        }
        # By provider name, the speed of its fastest measured request.
        self._best_measured: dict[str, float] = {}
        for request, speed in self._speeds.items():
            if _is_measured(request, now):
                self._best_measured[request.provider] = max(
                    speed, self._best_measured.get(request.provider, 0.0)
                )
        self._active = {request.provider for request in requests}
        self._new_speed = self._connection_speed(provider)
        self._faster = self._find_faster_providers()

    def _connection_speed(self, provider: Provider) -> float:
        """Return the expected speed of a new connection; 0 if unknown."""
        if not provider.speed and provider.name not in self._active:
            return math.inf  # Not tried yet, and one request will measure it.
        if self._now - provider.delivered_at > MEASUREMENT_SECONDS:
            # The usual speed may be out of date.
            return min(
                provider.speed,
                self._best_measured.get(provider.name, math.inf),
            )
        return provider.speed

    def _find_faster_providers(self) -> list[Provider]:
        """Return the providers against which all measured requests to this
        provider are stragglers.
        """
        speed = self._best_measured.get(self._provider.name)
        if speed is None or self._provider.rank is SourceRank.PARTIAL:
            return []
        return [
            other
            for other in self._providers
            if other is not self._provider
            and other.is_responsive
            and other.rank is not SourceRank.PARTIAL
            and speed < _STRAGGLER_FRACTION * self._connection_speed(other)
        ]

    def requestable_chunks(self, part: int) -> int:
        """Return the chunks that may be requested on the new connection.

        Chunks that a much faster provider can send are left to that provider.

        :param part: number of a group of 64 consecutive chunks in the manifest
        :returns: a mask with one bit for each such chunk of that group
        """
        preferred = self._providers.preferred_chunks
        mask = preferred(self._provider, part, self._now)
        for other in self._faster:
            mask &= ~preferred(other, part, self._now)
        return mask

    def is_straggler(self, request: ChunkRequest) -> bool:
        """Return True if a request is measured to be much slower than the new
        connection, or its provider has stopped responding.

        A young request to another provider is judged by the measured requests
        with which it shares the link.
        """
        provider = self._providers[request.provider]
        if provider.unresponsive:
            return True
        if request not in self._speeds:
            return False
        if _is_measured(request, self._now):
            speed = self._speeds[request]
        elif provider is self._provider:
            return False
        else:
            speed = self._best_measured.get(provider.name, math.inf)
        return speed < _STRAGGLER_FRACTION * self._new_speed

    def replaceable_requests(self) -> list[ChunkRequest]:
        """Return the stragglers whose chunks the provider should send as if
        they had not been requested.

        If either provider is a swarm member (a node that is still downloading
        the image), a request is returned only if its provider has stopped
        responding. A member's speed reflects the chunks that it has, not its
        bandwidth.
        """
        replaceable = []
        for request in filter(self.is_straggler, self._speeds):
            slow = self._providers[request.provider]
            if slow.unresponsive or SourceRank.PARTIAL not in (
                slow.rank,
                self._provider.rank,
            ):
                replaceable.append(request)
        return replaceable

    def late_requests(self, limit: int) -> list[ChunkRequest]:
        """Return the requests that a hedge would speed up, largest gain first.

        :param limit: maximum number of chunks in the hedge
        """
        if not self._provider.speed or not self._new_speed:
            return []
        gains: dict[ChunkRequest, float] = {}
        for request, speed in self._speeds.items():
            if self._providers[request.provider].unresponsive:
                continue  # Its chunks are requested as if for the first time.
            remaining = min(
                count(request.remaining), request.limit - request.received
            )
            arrival = remaining / speed if speed else math.inf
            gain = arrival - _CAUTION * min(remaining, limit) / self._new_speed
            if gain > _GAIN_SECONDS:
                gains[request] = gain
        return sorted(gains, key=gains.__getitem__, reverse=True)


def find_overdue_chunks(
    needed: ChunkBitmaps,
    members: Iterable[Provider],
    seconds: float,
    now: float,
) -> tuple[ChunkBitmaps, Sequence[str]]:
    """Find chunks that peers with partial replicas would deliver too late.

    The caller can request these chunks from a complete replica instead. Each
    chunk is assumed to come from the fastest peer that has it.

    :param needed: positions of the chunks that have to be downloaded
    :param members: the peers, which are still downloading the image themselves
    :param seconds: time within which all chunks should arrive
    :returns: (the chunks that the peer which finishes last would deliver after
        that time, the names of that peer and all slower ones, which a new
        request should bypass)
    """
    ranked = sorted(
        members, key=lambda provider: provider.estimate_seconds(1, now)
    )
    slowest, late = len(ranked), {}
    for index, assigned in enumerate(_assign_chunks(needed, ranked)):
        chunks = count(assigned)
        duration = (
            ranked[index].estimate_seconds(chunks, now) if chunks else 0.0
        )
        if duration > seconds:
            excess = math.ceil(chunks * (1 - seconds / duration))
            slowest, late = index, first_positions(assigned.items(), excess)
            seconds = duration
    return late, [provider.name for provider in ranked[slowest:]]


def _assign_chunks(
    needed: ChunkBitmaps, members: Iterable[Provider]
) -> Iterator[ChunkBitmaps]:
    """Yield, for each provider, its needed chunks that no earlier provider
    has.
    """
    remaining = dict(needed)
    for provider in members:
        assigned: ChunkBitmaps = {}
        for part, mask in list(remaining.items()):
            present = mask & provider.announced.get(part, 0)
            add(assigned, part, present)
            remove(remaining, part, present)
        yield assigned
