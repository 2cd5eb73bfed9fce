# SPDX-License-Identifier: Apache-2.0
"""Track the providers from which a node can download one image's chunks.

For each provider, the scheduler needs to know which chunks it has, how fast it
is, and whether it is failing. A *swarm member* is a provider that is still
downloading the image itself. Chunks are addressed by part and mask; see
``core.transfer.bitmaps``. Times are in seconds and are passed in by the
caller.
"""

import enum
import heapq
from collections.abc import Collection, Iterator

from glance_geo.core.rates import SmoothedRate
from glance_geo.core.transfer.bitmaps import ALL, ChunkBitmaps, add, remove

# If a supposedly complete replica lacks a chunk, it will not get it soon.
_MISSING_SECONDS = 30.0
# A chunk in flight to another node arrives there soon or not at all.
_IN_FLIGHT_SECONDS = 0.25
_TRIES = 6
_EMPTY = 8
_EMPTY_SECONDS = 0.5
# A provider is unresponsive if it sends nothing for the time that this many
# chunks should take, plus this many seconds.
_STALL_CHUNKS = 4
_STALL_SECONDS = 3.0
# Initial backoff after a failure.
_BACKOFF_SECONDS = 2.0
# Connections per provider while other nodes fetch the same image.
_SHARED_CONNECTIONS = 2


class SourceRank(enum.IntEnum):
    """The preference class of a download source for an image; lowest is
    best.
    """

    SAME_SITE = 1
    """A node of this site with some or all of the image. Other sites are asked
    only for the chunks that it lacks."""
    COMPLETE = 2
    """All."""
    PARTIAL = 3
    """A node that is still downloading the image, and has only the chunks that
    were announced for it."""


class Provider:
    """The state of one source node for the download of an image.

    Times are in seconds.

    :ivar announced: chunks that the source is reported to have, if its replica
        is partial
    :ivar undelivered: announced chunks that the source failed to send
    :ivar first_announced_at: when chunks were first announced for the source
    :ivar last_part: number of the group of 64 chunk positions that was
        requested last
    :ivar requested_at: time of the last request
    :ivar delivered_at: when the last request that delivered chunks ended
    :ivar last_response_at: when any connection last received a response from
        the source
    :ivar failed: the last request failed; the source is retried from
        ``retry_at``, and the same chunks are requested from other sources
    :ivar on_probation: the source has sent no chunk since its last failure
    :ivar unresponsive: a request is open, but nothing arrives
    """

    def __init__(self, name: str, rank: SourceRank):
        self.name = name
        self.rank = rank
        self.announced: ChunkBitmaps = {}
        self.undelivered: ChunkBitmaps = {}
        self._self_announced: ChunkBitmaps = {}
        self._speed = SmoothedRate()
        self.last_part = -1
        self.failed = self.on_probation = self.unresponsive = False
        self.retry_at = self.first_announced_at = self.requested_at = 0.0
        self.delivered_at = self.last_response_at = 0.0
        self._empty = 0
        self._backoff_seconds = _BACKOFF_SECONDS
        # Chunks that are temporarily unavailable there, and a heap of expiry
        # times.
        self._unavailable: ChunkBitmaps = {}
        self._expiries: list[tuple[float, int, int]] = []
        # Entry n holds the chunks that it failed to send more than n times.
        self._tried: list[ChunkBitmaps] = [{} for _ in range(_TRIES)]

    @property
    def speed(self) -> float:
        """The chunks per second on one connection, according to the finished
        requests; 0 if none has delivered a chunk.
        """
        return self._speed.value

    @property
    def is_responsive(self) -> bool:
        """True unless the provider has failed or has stopped responding."""
        return not (self.failed or self.unresponsive)

    def expected_chunks(self, part: int, now: float) -> int:
        """Return the chunks that this download source has or will soon have.

        :param part: number of a group of 64 consecutive chunks in the manifest
        :param now: current time in seconds
        :returns: a mask with one bit for each such chunk of that group
        """
        if self.rank is SourceRank.PARTIAL:
            return self.announced.get(part, 0)
        return self.available_chunks(part, now)

    def available_chunks(self, part: int, now: float) -> int:
        """Return the chunks that can be requested from this source now.

        :param part: number of a group of 64 consecutive chunks in the manifest
        :param now: current time in seconds
        :returns: a mask with one bit for each such chunk of that group
        """
        while self._expiries and self._expiries[0][0] <= now:
            _, *position = heapq.heappop(self._expiries)
            remove(self._unavailable, *position)
        has_all = self.rank is not SourceRank.PARTIAL
        mask = ALL if has_all else self.announced.get(part, 0)
        return mask & ~self._unavailable.get(part, 0)

    def _suspend_chunks(self, part: int, mask: int, until: float) -> None:
        if mask:
            add(self._unavailable, part, mask)
            heapq.heappush(self._expiries, (until, part, mask))

    def record_missing(self, part: int, mask: int, now: float) -> None:
        """Record that the provider did not have some requested chunks.

        The chunks are not requested from it again for a while. A provider that
        is still downloading the image is retried a few times with exponential
        backoff, unless it had announced the chunks itself.

        :param part: number of a group of 64 chunk positions
        :param mask: one bit for each missing chunk of that group
        """
        if self.rank is not SourceRank.PARTIAL:
            self._suspend_chunks(part, mask, now + _MISSING_SECONDS)
            return
        self_announced = mask & self._self_announced.get(part, 0)
        mask &= ~self_announced
        if self_announced:
            self._empty += 1
            if self._empty > _EMPTY:
                self.fail(now)
        for attempt, tried in enumerate(self._tried):
            newly_missing = mask & ~tried.get(part, 0)
            add(tried, part, newly_missing)
            self._suspend_chunks(
                part, newly_missing, now + _IN_FLIGHT_SECONDS * 2**attempt
            )
            mask &= ~newly_missing
        mask |= self_announced
        remove(self.announced, part, mask)
        add(self.undelivered, part, mask)

    def lacks(self, part: int, mask: int) -> bool:
        """Return True if the provider failed to send any of the given chunks.

        :param part: number of a group of 64 chunk positions
        :param mask: one bit for each chunk of that group to test
        """
        missing = (
            self.undelivered
            if self.rank is SourceRank.PARTIAL
            else self._unavailable
        )
        return missing.get(part, 0) & mask != 0

    def record_announced(self, part: int, mask: int) -> None:
        """Record that the provider itself announced that it has some chunks.

        :param part: number of a group of 64 chunk positions
        :param mask: one bit for each announced chunk of that group
        """
        add(self._self_announced, part, mask)
        add(self.announced, part, mask & ~self.undelivered.get(part, 0))

    def record_incoming(self, part: int, mask: int, now: float) -> None:
        """Record another node's report that it is sending chunks to this
        provider.

        The chunks can be requested after a short delay. The report is ignored
        unless the provider is known to be still downloading the image.

        :param part: number of a group of 64 chunk positions
        :param mask: one bit for each reported chunk of that group
        """
        if self.rank is not SourceRank.PARTIAL:
            return
        if not self.announced:
            self.first_announced_at = now
        mask &= ~(self.announced.get(part, 0) | self.undelivered.get(part, 0))
        add(self.announced, part, mask)
        self._suspend_chunks(part, mask, now + _IN_FLIGHT_SECONDS)

    def fail(self, now: float) -> None:
        """Mark the provider as failed after a rejected or interrupted request.

        It is retried after a backoff that doubles from 2 to at most 30
        seconds.
        """
        self.failed = self.on_probation = True
        self.retry_at = now + self._backoff_seconds
        self._backoff_seconds = min(
            2 * self._backoff_seconds, _MISSING_SECONDS
        )

    def reset_failures(self) -> None:
        """Clear failures and known missing chunks, so that all can be
        requested again.
        """
        self.failed = self.unresponsive = False
        self.retry_at = 0.0
        self._backoff_seconds = _BACKOFF_SECONDS
        self.undelivered.clear()
        self._unavailable.clear()
        self._expiries.clear()

    @property
    def stall_timeout(self) -> float:
        """Seconds without data after which chunks are requested from other
        providers.
        """
        return _STALL_SECONDS + _STALL_CHUNKS / (self.speed or 1.0)

    def estimate_seconds(self, chunks: int, now: float) -> float:
        """Estimate how many seconds the provider needs to send ``chunks``
        chunks.
        """
        if self.speed:
            return chunks / self.speed
        # No speed is known yet: assume as long again as the wait so far.
        return now - self.first_announced_at

    def record_request(
        self, chunks: int, started_at: float, now: float
    ) -> None:
        """Update the provider's speed and failure state from a finished
        request.

        :param chunks: number of chunks that the request delivered; may be 0
        :param started_at: start time of the request in seconds
        """
        if chunks:
            self._speed.add(chunks, now - started_at)
            self.delivered_at = now
            self._empty = 0
            self.failed = self.on_probation = False
            self._backoff_seconds = _BACKOFF_SECONDS
        elif self.rank is SourceRank.PARTIAL:
            self.defer(now)

    def defer(self, now: float) -> None:
        """Pause requests to this download source for 0.5 seconds.

        Use this when the source delivered no chunks but is working, for
        example because it has reached its bandwidth limit. No failure is
        counted.

        :param now: current time in seconds
        """
        self.retry_at = now + _EMPTY_SECONDS


class Providers:
    """All known download sources for the chunks of one image, by name.

    :ivar shared: chunks available from responsive nodes that are still
        downloading the image themselves
    :ivar is_alone: a provider reported that no other node fetches the image
    """

    def __init__(self) -> None:
        self.is_alone = False
        self._providers: dict[str, Provider] = {}
        self.shared: ChunkBitmaps = {}

    @property
    def names(self) -> Collection[str]:
        """A snapshot of the names of all known providers of the image."""
        return list(self._providers)

    def __iter__(self) -> Iterator[Provider]:
        return iter(self._providers.values())

    def __getitem__(self, name: str) -> Provider:
        return self._providers[name]

    def is_sole(self, name: str) -> bool:
        """Return True if no download source other than ``name`` is
        responding.
        """
        return not any(
            provider.is_responsive
            for provider in self
            if provider.name != name
        )

    def connections(self, name: str, optimum: int) -> int:
        """Return how many connections to use for this image to the named
        provider.

        The number is 1 for a provider that recently failed or has a partial
        replica. It is at most 2 if other nodes may be fetching the image,
        because more connections would only take bandwidth from them.

        :param optimum: the best number if no other node fetched the image
        """
        provider = self._providers[name]
        if provider.on_probation or provider.rank is SourceRank.PARTIAL:
            return 1
        # The first response reports whether other nodes fetch the image.
        is_alone = (provider.speed or self.is_alone) and not self.shared
        return optimum if is_alone else min(optimum, _SHARED_CONNECTIONS)

    def register(self, name: str, rank: SourceRank) -> None:
        """Add a download source for the image, or upgrade a known source.

        :param rank: preference class of the source: same site, complete
            replica or partial replica. A known source keeps the better of its
            old and new rank.
        """
        provider = self._providers.get(name)
        if provider is None:
            self._providers[name] = Provider(name, rank)
        elif rank < provider.rank:
            provider.rank = rank
            self.refresh_shared()

    def record_announced(self, name: str, part: int, mask: int) -> None:
        """Record that the named provider announced that it has some chunks.

        :param part: number of a group of 64 chunk positions
        :param mask: one bit for each announced chunk of that group
        """
        self._providers[name].record_announced(part, mask)
        self._add_shared(name, part, mask)

    def record_incoming(
        self, name: str, part: int, mask: int, now: float
    ) -> None:
        """Record that another node is sending some chunks to the named
        provider.

        :param part: number of a group of 64 chunk positions
        :param mask: one bit for each reported chunk of that group
        """
        self._providers[name].record_incoming(part, mask, now)
        self._add_shared(name, part, mask)

    def _add_shared(self, name: str, part: int, mask: int) -> None:
        provider = self._providers[name]
        mask &= provider.announced.get(part, 0)
        if provider.rank is SourceRank.PARTIAL and provider.is_responsive:
            add(self.shared, part, mask)

    def reset_failures(self) -> None:
        """Clear all providers' failures and known missing chunks, to allow a
        retry.
        """
        for provider in self:
            provider.reset_failures()
        self.refresh_shared()

    def members(self) -> Iterator[Provider]:
        """Yield the responsive peers that have only part of the image so far.

        These peers serve chunks while they are still downloading the image
        themselves.
        """
        for provider in self:
            if provider.rank is SourceRank.PARTIAL and provider.is_responsive:
                yield provider

    def refresh_shared(self) -> None:
        """Recompute which chunks are available from partial replicas.

        The result is stored in the attribute ``shared``. Call this when a
        download source fails, recovers or turns out to lack chunks.
        """
        self.shared = {}
        for provider in self.members():
            for part, mask in provider.announced.items():
                add(self.shared, part, mask)

    def preferred_chunks(
        self, provider: Provider, part: int, now: float
    ) -> int:
        """Return the chunks for which ``provider`` is a preferred source.

        Nodes of this site are preferred to remote sources, and partial
        replicas are preferred to complete ones. Chunks that a preferred source
        can send are excluded.

        :param part: number of a group of 64 consecutive chunks in the manifest
        :returns: a mask with one bit for each such chunk of that group
        """
        mask = provider.available_chunks(part, now)
        if provider.rank is SourceRank.COMPLETE:
            mask &= ~self.shared.get(part, 0)
        if provider.rank is not SourceRank.SAME_SITE:
            for other in self:
                if other.rank is SourceRank.SAME_SITE and other.is_responsive:
                    mask &= ~other.available_chunks(part, now)
        return mask
