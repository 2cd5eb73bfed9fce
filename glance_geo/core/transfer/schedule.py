# SPDX-License-Identifier: Apache-2.0
"""Decide which chunks of an image to request from which provider next.

Each connection asks the schedule for work when it becomes free. A fast
provider therefore delivers more, and no replanning is needed when a provider
slows down or disappears. The chunks that readers wait for are requested first
and in order, then those for background transfers. If several nodes fetch an
image at once, each starts at a different position and they exchange chunks, so
that a complete replica sends each chunk about once.

Times are in seconds and are passed in by the caller.
"""

import functools
import math
import operator
import random
from collections.abc import Callable, Collection, Iterable

from glance_geo.core.transfer.arrivals import (
    DEFAULT_HEDGE_BUDGET,
    Arrivals,
    HedgeBudget,
    find_overdue_chunks,
)
from glance_geo.core.transfer.bitmaps import (
    PART_SIZE,
    ChunkBitmaps,
    add,
    count,
    first_positions,
    last_positions,
    remove,
)
from glance_geo.core.transfer.demand import ChunkDemand
from glance_geo.core.transfer.provider import Provider, Providers, SourceRank
from glance_geo.core.transfer.requests import MAX_REQUEST_CHUNKS, ChunkRequest

# Chunks are also requested from another provider if they would take longer
# than _LATE_SECONDS plus _LATE times the estimate for all other chunks.
_LATE_SECONDS = 5.0
_LATE = 3.0
# In a swarm, a request to a complete replica lists this many times more chunks
# than it needs. The provider picks those that it has not sent to any node yet.
_OFFERED = 4
_JITTER = 0.3
# Smaller requests would spend most of their time waiting for the first byte.
_MIN_REQUEST_CHUNKS = 8
# Minimum intervals for polling a swarm member for new chunks, and for
# requesting fewer than _MANY chunks. Each request costs some milliseconds at
# both ends.
_POLL_SECONDS = 1.0
_BATCH_SECONDS = 0.4
_MANY = 16
# The read-ahead window, in seconds and in chunks. If other nodes read the same
# image, it must be large enough for each to start at a different position.
_READ_AHEAD_SECONDS = 10.0
_READ_AHEAD_MIN = 512
_READ_AHEAD_MIN_SHARED = 1024
_READ_AHEAD_MAX = 8192


class Schedule:
    """Decides which chunks of an image to request from which source.

    :param rng: random generator, seeded differently on each node so that nodes
        start at different positions in the image
    :param hedge_budget: the fraction of the chunks that may be requested
        twice because they are late; 0 disables hedged requests
    :ivar demand: the chunks that still have to be downloaded
    :ivar providers: the sources from which they can be requested
    """

    def __init__(
        self, rng: random.Random, hedge_budget: float = DEFAULT_HEDGE_BUDGET
    ):
        self._rng = rng
        self.demand = ChunkDemand()
        self.providers = Providers()
        self._budget = HedgeBudget(hedge_budget)
        self._requests: dict[ChunkRequest, None] = {}
        self._in_flight: ChunkBitmaps = {}
        self._speed = 0.0

    def read_ahead_size(self) -> int:
        """Return the number of chunks to download ahead of a reader's
        position.
        """
        minimum = (
            _READ_AHEAD_MIN_SHARED
            if self.providers.shared
            else _READ_AHEAD_MIN
        )
        # Use the peak speed: few connections are busy while one stalls the
        # reader.
        self._speed = max(
            self._speed,
            sum(
                self.providers[request.provider].speed
                for request in self._requests
            ),
        )
        return int(
            min(
                _READ_AHEAD_MAX,
                max(minimum, self._speed * _READ_AHEAD_SECONDS),
            )
        )

    def unobtainable_chunks(self, now: float) -> ChunkBitmaps:
        """Return the needed chunks that are not in flight and that no provider
        has.
        """
        unobtainable: ChunkBitmaps = {}
        for part, mask in self.demand.all().items():
            mask &= ~self._in_flight.get(part, 0)
            for provider in self.providers:
                if mask and not provider.failed:
                    mask &= ~provider.expected_chunks(part, now)
            add(unobtainable, part, mask)
        return unobtainable

    # -- requests ---------------------------------------------------------
    def count_requests(self, name: str | None = None) -> int:
        """Return the number of requests in flight to one provider, or to all
        if None.
        """
        return sum(
            name in (None, request.provider) for request in self._requests
        )

    def detect_stalls(self, now: float) -> None:
        """Mark the providers whose requests have stalled as unresponsive.

        ``next_request`` does the same, so this is needed only while the caller
        may open no request.
        """
        if self._budget.allows_hedging:
            self._detect_stalls(self._requests, now)

    def next_request(
        self, name: str, limit: int, now: float
    ) -> ChunkRequest | None:
        """Create the next chunk request for a provider, and register it as in
        flight.

        :param name: name of the provider
        :param limit: target number of chunks, which is varied at random by 30%
        :returns: None if there is nothing to request from the provider now
        """
        # Without hedging, no request is ever considered late.
        hedgeable = self._requests if self._budget.allows_hedging else ()
        self._detect_stalls(hedgeable, now)
        provider = self.providers[name]
        if now < provider.retry_at or provider.unresponsive:
            return None
        if provider.rank is SourceRank.PARTIAL:
            limit = max(limit, _MANY)
        # Without jitter, all connections to a provider would finish together
        # and leave the link idle until their next requests.
        limit = round(limit * self._rng.uniform(1 - _JITTER, 1 + _JITTER))
        offered = limit
        if self.providers.shared and provider.rank is SourceRank.COMPLETE:
            offered = min(_OFFERED * limit, MAX_REQUEST_CHUNKS)
        excluded_nodes = {
            other.name for other in self.providers if not other.is_responsive
        }
        arrivals = Arrivals(self.providers, hedgeable, provider, now)
        stragglers = arrivals.replaceable_requests()
        in_flight = self._in_flight_except(stragglers)
        for reader, needed in self.demand.in_order():
            unrequested = {
                part: mask & ~in_flight.get(part, 0)
                for part, mask in needed.items()
            }
            portion = max(
                round(provider.speed), self._fair_request_size(unrequested)
            )
            positions = self._pick(
                provider,
                unrequested,
                arrivals.requestable_chunks,
                reader is None,
                min(offered, portion),
            )
            if positions:
                if reader is not None:
                    self.demand.rotate_reader(reader)
                break
        else:
            positions = self._hedge(arrivals, limit) or self._bypass_members(
                arrivals, provider, limit, excluded_nodes, now
            )
        if not self._is_worth_requesting(provider, positions, now):
            return None
        provider.requested_at = now
        for other in stragglers:
            other.is_replaced |= any(
                mask & other.remaining.get(part, 0)
                for part, mask in positions.items()
            )
        for part, mask in positions.items():
            add(self._in_flight, part, mask)
            excluded_nodes.update(
                other.name
                for other in self.providers
                if other.lacks(part, mask)
            )
        request = ChunkRequest(
            name,
            positions,
            limit,
            frozenset(excluded_nodes),
            now,
            now,
            dict(positions),
            self.demand.priority,
        )
        self._requests[request] = None
        return request

    def _in_flight_except(
        self, ignored: Collection[ChunkRequest]
    ) -> ChunkBitmaps:
        """Return the chunks in flight, ignoring the given requests."""
        if not ignored:
            return self._in_flight
        in_flight: ChunkBitmaps = {}
        for request in self._requests:
            if request not in ignored:
                for position in request.remaining.items():
                    add(in_flight, *position)
        return in_flight

    def _fair_request_size(self, unrequested: ChunkBitmaps) -> int:
        """Return the request size that lets all connections finish at about
        the same time (guided self-scheduling, Polychronopoulos and Kuck,
        1987).
        """
        return max(
            _MIN_REQUEST_CHUNKS,
            math.ceil(count(unrequested) / (len(self._requests) + 1)),
        )

    def _is_worth_requesting(
        self, provider: Provider, positions: ChunkBitmaps, now: float
    ) -> bool:
        """Return True if a request for these chunks is worth sending now.

        Small requests to a swarm member are delayed, because it will soon have
        more chunks. An occasional empty request asks it which chunks it has.
        """
        if provider.rank is not SourceRank.PARTIAL:
            return bool(positions)
        if not self.demand:
            return False
        elapsed = now - provider.requested_at
        if not positions:
            return elapsed > _POLL_SECONDS
        return count(positions) >= _MANY or elapsed > _BATCH_SECONDS

    def _pick(
        self,
        provider: Provider,
        unrequested: ChunkBitmaps,
        available: Callable[[int], int],
        is_planned: bool,
        limit: int,
    ) -> ChunkBitmaps:
        candidates = [
            (part, mask)
            for part, needed in unrequested.items()
            if needed and (mask := needed & available(part))
        ]
        if not candidates:
            return {}
        if provider.rank is SourceRank.PARTIAL:
            # Rarest first: this node can then serve those chunks to others.
            others = [
                member
                for member in self.providers.members()
                if member is not provider
            ]
            candidates = [
                (part, rare)
                for part, mask in candidates
                if (
                    rare := mask
                    & ~_union(
                        member.announced.get(part, 0) for member in others
                    )
                )
            ] or candidates
        if is_planned or self.providers.shared:
            candidates = self._choose_start(provider, candidates)
        selected = first_positions(candidates, limit)
        provider.last_part = next(reversed(selected))
        return selected

    def _choose_start(
        self, provider: Provider, candidates: list[tuple[int, int]]
    ) -> list[tuple[int, int]]:
        """Continue after the last requested part, or else start at a random
        position.

        Other nodes that need the same chunks then start at different
        positions.
        """
        for index, (part, _) in enumerate(candidates):
            if part in (provider.last_part, provider.last_part + 1):
                return candidates[index:] + candidates[:index]
        index = self._rng.randrange(len(candidates))
        part, mask = candidates[index]
        later = mask & -(1 << self._rng.randrange(PART_SIZE))
        return [
            (part, later or mask),
            *candidates[index + 1 :],
            *candidates[:index],
        ]

    # -- late requests ----------------------------------------------------
    def _detect_stalls(
        self, requests: Iterable[ChunkRequest], now: float
    ) -> None:
        for request in requests:
            provider = self.providers[request.provider]
            # One stalled connection among healthy ones is left to hedging.
            waited = now - max(
                request.last_response_at, provider.last_response_at
            )
            if not provider.unresponsive and waited > provider.stall_timeout:
                self._set_unresponsive(provider, True)

    def _set_unresponsive(
        self, provider: Provider, unresponsive: bool
    ) -> None:
        if provider.unresponsive != unresponsive:
            provider.unresponsive = unresponsive
            self.providers.refresh_shared()

    def _refresh_in_flight(self, part_numbers: Iterable[int]) -> None:
        """Recompute the chunks in flight for some parts.

        Two requests can contain the same chunk. It counts as in flight while
        either of them may still deliver it.
        """
        for part in part_numbers:
            self._in_flight.pop(part, None)
            for request in self._requests:
                add(self._in_flight, part, request.remaining.get(part, 0))

    def _hedge(self, arrivals: Arrivals, limit: int) -> ChunkBitmaps:
        """Select chunks of a late request to request again, within the budget.

        The chunks are taken from the end of the late request. That request
        continues from its start, and is aborted where the two meet (work
        stealing, Blumofe and Leiserson, 1999).
        """
        needed = self.demand.all()
        # Everything is in flight, so divide the late chunks among the free
        # connections in the same way as new chunks.
        limit = min(limit, self._fair_request_size(needed))
        # A third request would not help: if a hedge is late too, the
        # bottleneck is usually this node.
        once: ChunkBitmaps = {}
        for request in self._requests:
            if not self.providers[request.provider].unresponsive:
                for part, mask in request.remaining.items():
                    remove(needed, part, mask & once.get(part, 0))
                    add(once, part, mask)
        for request in arrivals.late_requests(limit):
            selected = last_positions(
                (
                    (
                        part,
                        mask
                        & needed.get(part, 0)
                        & arrivals.requestable_chunks(part)
                        & ~request.hedged.get(part, 0),
                    )
                    for part, mask in request.remaining.items()
                ),
                min(limit, self._budget.chunks),
            )
            if selected:
                self._budget.spend(count(selected))
                for position in selected.items():
                    add(request.hedged, *position)
                return selected
        return {}

    def _bypass_members(
        self,
        arrivals: Arrivals,
        provider: Provider,
        limit: int,
        excluded_nodes: set[str],
        now: float,
    ) -> ChunkBitmaps:
        """Return chunks that a slow swarm member would deliver much later than
        the rest.

        The members to bypass for these chunks are added to ``excluded_nodes``.
        """
        if provider.rank is SourceRank.PARTIAL:
            return {}
        needed = self.demand.all()
        for request in self._requests:
            # Chunks in flight would arrive twice, unless their request is very
            # slow.
            if not (
                self.providers[request.provider].rank is SourceRank.PARTIAL
                and arrivals.is_straggler(request)
            ):
                for part, mask in request.remaining.items():
                    remove(needed, part, mask)
        speed = sum(other.speed for other in self.providers)
        remaining_seconds = count(needed) / speed if speed else 0.0
        seconds = _LATE_SECONDS + _LATE * remaining_seconds
        late, slow_members = find_overdue_chunks(
            needed, self.providers.members(), seconds, now
        )
        excluded_nodes.update(slow_members)
        return first_positions(
            (
                (part, mask & provider.available_chunks(part, now))
                for part, mask in late.items()
            ),
            limit,
        )

    # -- responses --------------------------------------------------------
    def record_received(
        self, request: ChunkRequest, part: int, mask: int, now: float
    ) -> bool:
        """Record that a download request delivered some chunks.

        :param part: number of a group of 64 consecutive chunks in the manifest
        :param mask: one bit for each delivered chunk of that group
        :returns: True if the request should be aborted, because other requests
            are delivering its chunks sooner
        """
        request.received += mask.bit_count()
        request.meter.add(mask.bit_count(), now)
        self._record_response(request, part, mask, now)
        if self.demand.has(part, mask):
            self._budget.earn(mask.bit_count())
        elif request.is_replaced and request.remaining:
            return True
        self.demand.discard(part, mask)
        if not (request.remaining and (request.hedged or request.is_replaced)):
            return False
        needed = self.demand.all()
        return not any(
            mask & needed.get(part, 0)
            for part, mask in request.remaining.items()
        )

    def record_skipped(
        self, request: ChunkRequest, part: int, mask: int, now: float
    ) -> None:
        """Record that the provider skipped some of the chunks of a request.

        :param part: number of a group of 64 chunk positions
        :param mask: one bit for each skipped chunk of that group
        """
        add(request.skipped, part, mask)
        self._record_response(request, part, mask, now)

    def _record_response(
        self, request: ChunkRequest, part: int, mask: int, now: float
    ) -> None:
        provider = self.providers[request.provider]
        request.last_response_at = provider.last_response_at = now
        remove(request.remaining, part, mask)
        self._refresh_in_flight([part])
        self._set_unresponsive(provider, False)

    def finish_request(
        self, request: ChunkRequest, now: float, failed: bool
    ) -> None:
        """Remove a finished request, and update its provider's speed and
        state.

        :param failed: True if the request was rejected or interrupted
        """
        del self._requests[request]
        self._refresh_in_flight(request.remaining)
        provider = self.providers[request.provider]
        self._set_unresponsive(provider, False)
        if request.positions:
            provider.record_request(request.received, request.started_at, now)
        if failed:
            if not any(
                other.provider == provider.name
                and other.last_response_at
                > max(other.started_at, now - _LATE_SECONDS)
                for other in self._requests
            ):
                provider.fail(now)
                self.providers.refresh_shared()
        elif request.positions and request.remaining == request.positions:
            # For example, its bandwidth limit is reached. Others may take
            # over.
            provider.defer(now)
        elif request.received < request.limit:
            for part, mask in request.skipped.items():
                provider.record_missing(part, mask, now)
            self.providers.refresh_shared()


def _union(masks: Iterable[int]) -> int:
    return functools.reduce(operator.or_, masks, 0)
