# SPDX-License-Identifier: Apache-2.0
"""Decides which block a node requests next, and from which source.

Callers register *demands* for chunks. A free connection takes the next wanted
block that its source has: ranges first, then sequential readers, then
background work. A chunk that is being requested is not requested again,
unless that request is overdue. A demand fails when every source has failed or
lacks one of its chunks. See decision 0021.

A request accepts the encoded form of a block only if it gets a slot in the
decoders' queue (backpressure). A slow link therefore carries encoded blocks,
and a fast link mostly stored ones.

Times are monotonic seconds, and are passed in. Nothing here is thread-safe.
"""

import collections
import dataclasses
import enum
import functools
import itertools
import math
from collections.abc import (
    Callable,
    Collection,
    Hashable,
    Iterable,
    Mapping,
    Sequence,
)

from glance_geo.core import errors
from glance_geo.core.transfer import blocks
from glance_geo.core.transfer.priority import Priority

# The window is the number of concurrent requests to one node. With two, the
# link is not idle between responses.
_MIN_WINDOW = 2
# The largest window, which bounds the connections to one node.
_MAX_WINDOW = 10
# Connections beyond the window, for requests whose latency matters.
_URGENT_CONNECTIONS = 2
# The window grows while requests take fewer round trips than this.
_FEW_ROUND_TRIPS = 8
# The window shrinks while requests take more round trips than this.
_MANY_ROUND_TRIPS = 16
# This many requests fill a link with a short round trip, and more would only
# compete for the CPU.
_SHORT_LINK_WINDOW = 4
# Each such number of seconds of round-trip time allows one more request.
_RTT_PER_REQUEST = 0.015
# The work of both nodes for a block, which counts as part of a round trip.
_WORK_SECONDS = 0.002
# Limits on the unfinished requests of a node. Each holds a thread and a block.
_MAX_REQUESTS = {Priority.BOOT: 52, Priority.READ: 44}
_MAX_BACKGROUND_REQUESTS = 32
_MAX_REQUESTS_PER_SOURCE = 16
_MIN_RESPONSE_BYTES = 64 * 1024
# The least length of the decoders' queue. The queue must outlast a stored
# block, and a longer one only delays readers.
_MIN_SLOTS = 2
# The queue has one more slot for each such period that a block takes.
_SLOT_SECONDS = 0.06
# The duration of a smaller response says little about the link.
_TIMED_BYTES = 256 * 1024
# The complete replicas from which one block may be requested.
_PARALLEL_SOURCES = 4
_STALL_SECONDS = 2.0
# A request is late once another source could have served it this many times.
_LATE_FACTOR = 3
# Added to that time, so that jitter on a fast link does not make it late.
_LATE_SECONDS = 0.5
# A range of at most this many chunks does not wait long for its whole block.
_SMALL_RANGE_CHUNKS = 16
# The base of the delay after a source fails. It doubles with each failure.
_BACKOFF_SECONDS = 0.5
# The longest delay, so that a source that has recovered is used again.
_MAX_BACKOFF_SECONDS = 60.0
_POLL_SECONDS = 2.0

Names = set[bytes]


class SourceRank(enum.IntEnum):
    """How likely a node is to serve an image well; lowest is best."""

    SAME_SITE = 1
    """A node of this site. Other sites are asked only for what it lacks."""
    COMPLETE = 2
    """A reachable node that should have the image, or a whole shard of it."""


@dataclasses.dataclass
class Link:
    """The flow control state for one source node, shared by all images.

    :ivar window: the number of concurrent requests
    :ivar seconds: the duration of a recent slow request
    :ivar block_seconds: the duration of the latest large response, scaled to
        a whole block
    :ivar max_bytes: the size of the next response. It shrinks after a
        failure, so that a link that breaks often still makes progress.
    """

    window: int = 3
    seconds: float = 2.0
    block_seconds: float = 0.25
    max_bytes: int = blocks.MAX_RESPONSE_BYTES

    def record_success(
        self, seconds: float, size: int, rtt: float, filled_window: bool
    ) -> None:
        """Adapt the window to a request's duration.

        A connection is idle for one round trip between two responses. If
        requests take many round trips, the link is therefore full, and more
        of them would only delay ranges (as in TCP Vegas).
        """
        self.seconds = max(seconds, 0.8 * self.seconds)
        if size >= _TIMED_BYTES:
            self.block_seconds = seconds * blocks.AVERAGE_BYTES / size
        self.max_bytes = min(blocks.MAX_RESPONSE_BYTES, 2 * self.max_bytes)
        round_trips = seconds / (rtt + _WORK_SECONDS)
        if round_trips > _MANY_ROUND_TRIPS:
            self.window = max(_MIN_WINDOW, self.window - 1)
        elif round_trips < _FEW_ROUND_TRIPS and filled_window:
            useful = _SHORT_LINK_WINDOW + int(rtt / _RTT_PER_REQUEST)
            self.window = min(_MAX_WINDOW, useful, self.window + 1)


@dataclasses.dataclass(eq=False)
class Source:
    """A node from which one image may be downloaded.

    :ivar rank: None if the node is down, or is not known to have the image
    :ivar may_relay: the node can fetch the data from sites that this node
        cannot reach
    :ivar is_member: the node downloads the image at the same time
    :ivar blocks: the blocks that it has announced; None if it has to be asked
    :ivar referred: when the node first reported that it had sent a block to
        another member of the swarm, by block
    :ivar is_proven: its latest request delivered data
    :ivar failed_at: only a request that starts later can end the backoff
    :ivar is_limited: that was only a part of the requested chunks, as under a
        bandwidth limit. Such short requests are never late.
    """

    node: str
    rank: SourceRank | None = None
    may_relay: bool = False
    is_member: bool = False
    blocks: set[int] | None = None
    referred: dict[int, float] = dataclasses.field(default_factory=dict)
    is_proven: bool = False
    is_limited: bool = False
    failures: int = 0
    failed_at: float = -math.inf
    retry_at: float = -math.inf
    poll_at: float = -math.inf

    def may_have(self, number: int) -> bool:
        """Return True if a block is worth a request to this source."""
        is_near = self.rank is SourceRank.SAME_SITE
        return is_near or self.blocks is None or number in self.blocks

    def offers(self, number: int) -> bool:
        """Return True if a block should come from this member of the swarm
        rather than from a complete replica.
        """
        return (
            self.is_member
            and not self.is_limited
            and number not in self.referred
        )

    def back_off(self, now: float) -> None:
        """Prefer other sources, for a time that doubles with each failure."""
        delay = _BACKOFF_SECONDS * 2 ** min(self.failures, 16)
        self.retry_at = now + min(delay, _MAX_BACKOFF_SECONDS)
        self.failed_at = now
        self.failures += 1
        self.is_proven = False


@dataclasses.dataclass(eq=False)
class Download:
    """The sources of one image, which all its demands share.

    :ivar scope: downloads with the same scope can use each other's chunks
    :ivar sources: by node name, nearest first
    :ivar received: the blocks that this node announces to the swarm
    :ivar receivers: the member to which a source has sent a block, by block
    :ivar turn: the position of its latest request among all requests
    :ivar swarm_delivered_at: when a member of the swarm last sent it data
    :ivar seconds: the moving average of the duration of its requests, in
        which a fast source weighs more because it serves more of them
    """

    key: Hashable
    scope: Hashable
    sources: dict[str, Source] = dataclasses.field(default_factory=dict)
    received: set[int] = dataclasses.field(default_factory=set)
    receivers: dict[int, str] = dataclasses.field(default_factory=dict)
    turn: int = 0
    swarm_delivered_at: float = -math.inf
    seconds: float = 0.0

    def set_sources(
        self, sources: Iterable[tuple[str, SourceRank | None, bool]]
    ) -> None:
        """Replace the sources, given as (node, rank, may relay)."""
        known, self.sources = self.sources, {}
        for node, rank, may_relay in sources:
            source = self.sources[node] = known.get(node) or Source(node)
            if rank is SourceRank.COMPLETE and source.rank is not rank:
                source.blocks = None
            source.rank, source.may_relay = rank, may_relay


@dataclasses.dataclass(eq=False)
class Demand:
    """Chunks that one caller needs.

    :ivar wanted: the missing chunks by block, in the order of their use
    :ivar awaited: the demand ends when these have arrived. Read-ahead awaits
        nothing, and ends at ``expires_at``.
    :ivar is_urgent: the request is small, and a client waits for it
    :ivar needs_store: the demand fails if chunks cannot be stored
    :ivar error: the local failure that ended the demand, if any
    :ivar relays: through how many core sites the data may pass
    :ivar on_end: called when the demand has ended, for whatever reason
    :ivar unobtainable: if the demand failed, the chunks that it could not get
    :ivar causes: by node, why a source has not delivered: its error since the
        download last made progress, or None if it lacks some chunks
    :ivar lacking: the chunks that a source lacks, by block and node
    """

    download: Download
    priority: Priority
    wanted: dict[int, Names]
    awaited: Names = dataclasses.field(default_factory=set)
    is_urgent: bool = False
    needs_store: bool = False
    relays: int = 0
    error: Exception | None = None
    expires_at: float = math.inf
    on_end: Callable[[], object] = lambda: None
    unobtainable: Names = dataclasses.field(default_factory=set)
    causes: dict[str, Exception | None] = dataclasses.field(
        default_factory=dict
    )
    lacking: dict[int, dict[str, Names]] = dataclasses.field(
        default_factory=dict
    )

    def can_use(self, download: Download) -> bool:
        """Return True if the chunks of a download can satisfy this demand.

        Each download needs its own copy of its manifest's root, in block 0,
        because knowing the root's hash must grant nothing (P10).
        """
        return download is self.download or (
            download.scope == self.download.scope and 0 not in self.wanted
        )

    def obtainable(self, number: int, source: Source) -> Names:
        """Return the wanted chunks of a block that a source may deliver."""
        if self.causes.get(source.node):
            return set()
        lacking = self.lacking.get(number, {}).get(source.node)
        return (
            self.wanted[number] - lacking if lacking else self.wanted[number]
        )


@dataclasses.dataclass(eq=False)
class Request:
    """One request for chunks of a block. Without names, it only asks a member
    of the swarm which blocks it has.

    :ivar is_direct: the source must not refer this node to the swarm
    :ivar has_slot: the decoders' queue has room for the encoded block
    :ivar active_at: when the source last showed progress
    :ivar max_bytes: the smallest response size that was asked for
    :ivar is_sent: False while the request waits for the bandwidth limit
    :ivar is_open: False once the response has arrived, and is being stored
    :ivar is_verified: its chunks only remain to be committed
    :ivar is_cancelled: the chunks are no longer needed from this request
    """

    download: Download
    source: Source
    number: int
    names: Names
    priority: Priority
    started_at: float
    active_at: float
    is_urgent: bool = False
    is_direct: bool = True
    relays: int = 0
    filled_window: bool = False
    has_slot: bool = False
    max_bytes: int = blocks.MAX_RESPONSE_BYTES
    is_sent: bool = False
    is_open: bool = True
    is_verified: bool = False
    is_cancelled: bool = False


class Schedule:
    """The demands and the unfinished requests of all downloads of a node."""

    def __init__(self) -> None:
        self.demands: list[Demand] = []
        self.requests: list[Request] = []
        self.links: dict[str, Link] = collections.defaultdict(Link)
        self._turns = itertools.count(1)

    # -- events -----------------------------------------------------------
    def end(self, demand: Demand) -> None:
        """Remove a demand. Idempotent."""
        if demand in self.demands:
            self.demands.remove(demand)
            demand.on_end()

    def record_response(
        self,
        request: Request,
        lacking: Names,
        size: int,
        now: float,
        rtt: float = 0.0,
    ) -> None:
        """Free the connection of a request, whose chunks remain claimed.

        :param lacking: the requested chunks that the source does not have
        :param size: the bytes of image data in the response
        :param rtt: the round-trip time to the source in seconds
        """
        request.is_open = False
        source, number = request.source, request.number
        if size and not request.is_urgent and blocks.is_data(number):
            seconds = now - request.started_at
            self.links[source.node].record_success(
                seconds, size, rtt, request.filled_window
            )
            request.download.seconds += (
                seconds - request.download.seconds
            ) / 4
        for demand in self.demands_of(request.download) if lacking else ():
            if number in demand.wanted:
                by_node = demand.lacking.setdefault(number, {})
                by_node[source.node] = lacking | by_node.get(
                    source.node, set()
                )
                demand.causes.setdefault(source.node, None)
        if lacking and source.is_member and number in (source.blocks or ()):
            # The swarm cannot complete this block, so do not wait for it.
            for other in request.download.sources.values():
                if number in other.referred:
                    other.referred[number] = -math.inf

    def record_swarm(
        self,
        request: Request,
        announced: Collection[int] | None,
        referred: Mapping[int, int | None],
        members: Sequence[str],
        now: float,
    ) -> None:
        """Apply a source's report of its own blocks, of the blocks that it has
        sent to others, and of the nodes that download from it.

        :param referred: by block, the position of its receiver in ``members``
        """
        source, sources = request.source, request.download.sources
        # Only wanted blocks are kept, so a peer cannot fill the memory.
        demands = self.demands_of(request.download)
        wanted = {number for demand in demands for number in demand.wanted}
        for number in {*(announced or ())} - (source.blocks or set()):
            for demand in demands:
                demand.lacking.get(number, {}).pop(source.node, None)
        source.blocks = (
            None
            if announced is None
            else wanted & {*announced, *(source.blocks or ())}
        )
        source.referred = {
            number: source.referred.get(number, now)
            for number in wanted & {*referred, *source.referred}
        }
        request.download.receivers |= {
            number: members[position]
            for number, position in referred.items()
            if number in wanted
            and position is not None
            and position < len(members)
        }
        for member in (sources[node] for node in sources.keys() & members):
            # One source's word must not rule out a complete replica.
            if not member.is_member and member.rank is not SourceRank.COMPLETE:
                member.blocks = set()
            member.is_member = True

    def record_verified(self, request: Request) -> bool:
        """Free a request's slot in the decoders' queue, and return True if its
        chunks should wait for those of other requests, to share a commit.
        """
        request.has_slot, request.is_verified = False, True
        return (
            not request.is_urgent
            and request.priority is not Priority.BOOT
            and any(r.names and not r.is_verified for r in self.requests)
        )

    def record_chunks(
        self, download: Download, names: Names, is_stored: bool
    ) -> None:
        """Record that chunks have arrived, and end the satisfied demands.

        :param is_stored: False if only this download can read the chunks
        """
        for demand in list(self.demands):
            if demand.download is download or (
                is_stored and demand.can_use(download)
            ):
                self._remove_wanted(demand, names)
                if demand.awaited and demand.awaited <= names:
                    self.end(demand)
                demand.awaited -= names

    def finish(
        self,
        request: Request,
        delivered: Names,
        error: Exception | None,
        now: float,
    ) -> None:
        """End a request, after ``record_chunks`` for the delivered chunks."""
        self.requests.remove(request)
        source, demands = request.source, self.demands_of(request.download)
        if error is not None:
            self._record_failure(source, demands, error, now)
        elif not request.is_open and request.started_at >= source.failed_at:
            source.failures, source.retry_at = 0, -math.inf
        if delivered:
            source.is_proven = True
            source.is_limited = not delivered >= request.names
            if source.is_member and not source.is_limited:
                request.download.swarm_delivered_at = now
            for demand in demands:
                demand.causes = dict.fromkeys(demand.causes)
            if not (source.is_limited or request.is_urgent):
                request.download.received.add(request.number)

    def _record_failure(
        self,
        source: Source,
        demands: Sequence[Demand],
        error: Exception,
        now: float,
    ) -> None:
        # A source that sent a corrupt chunk quarantines it, and may then still
        # be the only source of the block's other chunks.
        if source.failures or not isinstance(error, errors.ChunkCorrupt):
            for demand in demands:
                demand.causes[source.node] = error
        if source.retry_at <= now:  # Concurrent requests fail together.
            source.back_off(now)
        link = self.links[source.node]
        link.max_bytes = max(_MIN_RESPONSE_BYTES, link.max_bytes // 2)

    def demands_of(self, download: Download) -> list[Demand]:
        """Return the demands of one download."""
        return [d for d in self.demands if d.download is download]

    @staticmethod
    def _remove_wanted(demand: Demand, names: Names) -> None:
        for number, wanted in list(demand.wanted.items()):
            if not wanted.isdisjoint(names):
                wanted -= names
                if not wanted:
                    del demand.wanted[number]
                    demand.lacking.pop(number, None)

    # -- decisions --------------------------------------------------------
    def start_requests(self, now: float) -> list[Request]:
        """Return the requests that may start now, and count them as open."""
        for demand in [d for d in self.demands if d.expires_at <= now]:
            self.end(demand)
        for request in self.requests:
            request.is_cancelled |= bool(request.names) and all(
                request.names.isdisjoint(demand.wanted.get(request.number, ()))
                for demand in self.demands_of(request.download)
            )
        count = len(self.requests)
        for choose in (self._next_request, self._next_poll):
            while started := choose(now):
                self.requests.append(started)
        return self.requests[count:]

    def _next_request(self, now: float) -> Request | None:
        # Downloads of the same priority take turns.
        demands = sorted(
            self.demands,
            key=lambda d: (
                d.priority,
                not d.is_urgent,
                d.download.turn,
                not d.awaited,
            ),
        )
        # A late block is requested again only if a reader waits for it, or if
        # a connection has nothing else to do (BitTorrent's endgame).
        for is_endgame in (False, True):
            for demand in demands:
                is_blocking = (
                    demand.awaited and demand.priority <= Priority.READ
                )
                if demand in self.demands and not (is_endgame and is_blocking):
                    may_repeat = is_endgame or bool(is_blocking)
                    if request := self._next_for(demand, may_repeat, now):
                        return request
        return None

    def _next_for(
        self, demand: Demand, may_repeat: bool, now: float
    ) -> Request | None:
        """Return the demand's first block that a free source can deliver."""
        stalled = self._stalled_nodes(now)
        choice = _SourceChoice(demand, stalled, now)
        is_free = {
            source.node: self._is_free(source, demand, choice.has_swarm)
            for source in choice.likely
        }
        if is_free and not any(is_free.values()):
            return None
        # A demand on behalf of another node must not wait for a request that
        # may in turn wait for that demand, as when two nodes ask each other.
        running = [
            request
            for request in self.requests
            if demand.can_use(request.download)
            and not request.is_cancelled
            and request.relays <= demand.relays
        ]
        claims_on = _Claims(running, demand.download)
        late_at = functools.partial(self._late_at, demand, may_repeat, now)
        # These requests cannot be overdue, so their blocks need no decision.
        allowed = _LATE_SECONDS + _LATE_FACTOR * demand.download.seconds
        settled = set[bytes]().union(
            *(
                request.names
                for request in running
                if not request.is_open
                or now - request.started_at < _LATE_SECONDS
                or (
                    now - request.started_at < allowed
                    and request.priority <= demand.priority
                    and request.source.node not in stalled
                )
            )
        )
        for number, wanted in list(demand.wanted.items()):
            if wanted <= settled:
                continue
            sources = choice.sources_for(number)
            if not (sources or claims_on(number, wanted)) and self._give_up(
                demand, number
            ):
                return None
            for source in sources:
                if source.node not in is_free:
                    is_free[source.node] = self._is_free(source, demand, False)
                # The swarm is not late if it delivers faster than this source,
                # or if a member that has the block has not been asked yet.
                is_fast = (
                    now - demand.download.swarm_delivered_at
                    < self.links[source.node].seconds
                )
                if not is_free[source.node] or choice.defers_to_swarm(
                    source, number, None if is_fast else late_at(source)
                ):
                    continue
                claims = claims_on(number, wanted)
                asked = {claim.source for claim in claims}
                if choice.defers_to_swarm(source, number, None) and any(
                    s.offers(number) and s not in asked for s in sources
                ):
                    continue
                names = demand.obtainable(number, source).difference(
                    *(
                        claim.names
                        for claim in claims
                        if not self._is_overdue(
                            claim, demand, source, late_at(source), now
                        )
                    )
                )
                if names:
                    self._overtake(claims, names, source, now)
                    return self._request(choice, source, number, names, now)
        return None

    def _give_up(self, demand: Demand, number: int) -> bool:
        """Drop a block that has no source; return True if the demand fails."""
        names = demand.wanted.pop(number)
        demand.unobtainable = (
            names & demand.awaited if demand.awaited else names
        )
        if demand.unobtainable:
            self.end(demand)
        return bool(demand.unobtainable)

    def _request(
        self,
        choice: '_SourceChoice',
        source: Source,
        number: int,
        names: Names,
        now: float,
    ) -> Request:
        demand, link = choice.demand, self.links[source.node]
        demand.download.turn = next(self._turns)
        queued = sum(
            r.has_slot for r in self.requests if r.source.node == source.node
        )
        return Request(
            demand.download,
            source,
            number,
            names,
            demand.priority,
            now,
            now,
            demand.is_urgent,
            choice.is_direct(source, number),
            demand.relays if source.may_relay else 0,
            len(self._open_to(source)) + 1 >= link.window,
            queued < _MIN_SLOTS + link.block_seconds / _SLOT_SECONDS,
        )

    def _open_to(self, source: Source) -> list[Request]:
        return [
            request
            for request in self.requests
            if request.source.node == source.node
            and request.is_open
            and request.names
        ]

    def _is_free(
        self, source: Source, demand: Demand, has_swarm: bool
    ) -> bool:
        """Return True if a demand may open another request to a source."""
        limit = _MAX_REQUESTS.get(demand.priority, _MAX_BACKGROUND_REQUESTS)
        unfinished = sum(r.source.node == source.node for r in self.requests)
        if len(self.requests) >= limit or (
            unfinished >= _MAX_REQUESTS_PER_SOURCE and not demand.is_urgent
        ):
            return False
        # A request that is relayed further may be waiting for this demand.
        opened = [
            r for r in self._open_to(source) if r.relays <= demand.relays
        ]
        # In a swarm, the other sources use the link during a round trip.
        if len(opened) < self.links[source.node].window - has_swarm:
            return True
        if demand.is_urgent:
            return sum(r.is_urgent for r in opened) < _URGENT_CONNECTIONS
        # No priority is starved, and none waits for a less urgent block.
        return all(r.priority != demand.priority for r in opened)

    def _stalled_nodes(self, now: float) -> set[str]:
        return {
            r.source.node for r in self.requests if self._is_stalled(r, now)
        }

    def _is_stalled(self, request: Request, now: float) -> bool:
        limit = max(
            _STALL_SECONDS, self.links[request.source.node].seconds / 2
        )
        return request.is_open and now - request.active_at > limit

    def _late_at(
        self, demand: Demand, may_repeat: bool, now: float, source: Source
    ) -> float | None:
        """Return the time before which others must have been asked for a block
        so that this source is asked too, or None for never.
        """
        seconds = max(self.links[source.node].seconds, demand.download.seconds)
        return (
            now - _LATE_SECONDS - _LATE_FACTOR * seconds
            if may_repeat
            else None
        )

    def _is_overdue(
        self,
        claim: Request,
        demand: Demand,
        source: Source,
        late_at: float | None,
        now: float,
    ) -> bool:
        """Return True if a demand may ask a source for a request's chunks.

        :param late_at: requests that started before this time are late
        """
        if not claim.is_open:
            return False
        is_stalled = self._is_stalled(claim, now)
        if claim.source.node != source.node:
            return is_stalled or claim.started_at < (late_at or -math.inf)
        return demand.priority < claim.priority and (
            is_stalled
            or (
                demand.is_urgent
                and sum(map(len, demand.wanted.values()))
                <= _SMALL_RANGE_CHUNKS
                and now - claim.started_at > _LATE_SECONDS
            )
        )

    @staticmethod
    def _overtake(
        claims: Iterable[Request], names: Names, source: Source, now: float
    ) -> None:
        """Demote the requests whose chunks are requested from a source."""
        for claim in claims:
            if not claim.names.isdisjoint(names):
                claim.is_cancelled |= not claim.is_sent
                if claim.source.node != source.node and (
                    claim.source.retry_at <= now
                ):
                    claim.source.back_off(now)

    def _next_poll(self, now: float) -> Request | None:
        """Ask a member for its blocks, if it has been sent a wanted block that
        no member has announced. If that member has failed, ask the others.
        """
        if len(self.requests) >= _MAX_BACKGROUND_REQUESTS:
            return None
        polled = {r.source for r in self.requests if not r.names}
        for demand in self.demands:
            download = demand.download
            sources = download.sources.values()
            due = [
                source
                for source in sources
                if source.is_member
                and source.blocks is not None
                and max(source.poll_at, source.retry_at) <= now
                and source not in polled
            ]
            referred = (n for s in sources for n in s.referred) if due else ()
            unseen = (demand.wanted.keys() & referred).difference(
                *(s.blocks or () for s in sources if not s.failures)
            )
            working = {s.node for s in sources if not s.failures}
            for number, source in itertools.product(sorted(unseen), due):
                receiver = download.receivers.get(number)
                if receiver == source.node or receiver not in working:
                    source.poll_at = now + _POLL_SECONDS
                    # The response then also lists the earlier blocks, in case
                    # their requests become late.
                    first = min(
                        filter(blocks.is_data, demand.wanted), default=number
                    )
                    return Request(
                        download,
                        source,
                        first,
                        set(),
                        demand.priority,
                        now,
                        now,
                    )
        return None


class _Claims:
    """Finds the running requests that cover some chunks of a download."""

    def __init__(self, running: Sequence[Request], download: Download):
        self._running = running
        self._names = set[bytes]().union(*(r.names for r in running))
        self._by_block: dict[int, list[Request]] = collections.defaultdict(
            list
        )
        for request in running:
            if request.download is download and request.names:
                self._by_block[request.number].append(request)

    def __call__(self, number: int, names: Names) -> list[Request]:
        # Only repeated chunks are claimed by a request for another block.
        own = self._by_block[number]
        is_local = self._names.isdisjoint(
            names.difference(*(r.names for r in own))
        )
        requests = own if is_local else self._running
        return [r for r in requests if not r.names.isdisjoint(names)]


class _SourceChoice:
    """Orders the sources for the blocks of one demand, at one moment.

    :param stalled: the nodes with a request that makes no progress
    :ivar likely: the usable sources that are expected to have data, best first
    :ivar has_swarm: some other node that downloads the image responds
    """

    def __init__(self, demand: Demand, stalled: Collection[str], now: float):
        self.demand = demand
        self._stalled = stalled
        self._all = list(demand.download.sources.values())
        self.likely = sorted(
            (
                source
                for source in self._all
                if (source.rank or source.is_member)
                and source.retry_at <= now
                and not demand.causes.get(source.node)
            ),
            key=lambda s: (
                s.rank is not SourceRank.SAME_SITE,
                s.is_limited,
                not s.is_member,
            ),
        )
        members = [source for source in self._all if source.is_member]
        self._count = _PARALLEL_SOURCES + len(members)
        self.has_swarm = any(
            not source.failures and source.node not in stalled
            for source in members
        )
        self._has_lost_swarm = bool(members) and not self.has_swarm

    def sources_for(self, number: int) -> list[Source]:
        """Return the sources to ask for a block; none if all have failed."""
        holders = (
            source
            for source in self.likely
            if source.may_have(number)
            and self.demand.obtainable(number, source)
        )
        best = list(itertools.islice(holders, self._count))
        best = [s for s in best if s.node not in self._stalled] or best
        same_site = [s for s in best if s.rank is SourceRank.SAME_SITE]
        return same_site or best or self._last_resort(number)

    def _last_resort(self, number: int) -> list[Source]:
        """Return one source that has not been ruled out. Reports can be out of
        date, so any node may have the block.
        """
        remaining = [s for s in self._all if self.demand.obtainable(number, s)]
        remaining.sort(
            key=lambda source: (
                source.node in self._stalled,
                not source.is_proven,
                not (source.may_relay and self.demand.relays),
                source.rank is None,
            )
        )
        return remaining[:1]

    def is_direct(self, source: Source, number: int) -> bool:
        """Return True if a source must send a block that others have too."""
        return (
            self.demand.is_urgent
            or self.demand.priority is Priority.BOOT
            or not blocks.is_data(number)
            or source.is_member
            or source.rank is not SourceRank.COMPLETE
            or number in source.referred
            or self._has_lost_swarm
        )

    def defers_to_swarm(
        self, source: Source, number: int, late_at: float | None
    ) -> bool:
        """Return True while a block should come from the member of the swarm
        to which the source has sent it.
        """
        return (
            self.has_swarm
            and not self.demand.is_urgent
            and self.demand.priority is not Priority.BOOT
            and source.referred.get(number, -math.inf) > (late_at or -math.inf)
        )
