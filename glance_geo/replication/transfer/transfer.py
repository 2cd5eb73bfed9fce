# SPDX-License-Identifier: Apache-2.0
"""The state of one image's download: its waiters, providers and schedule.

All readers of an image and its background download share one transfer. The
transfer converts between chunk names, which callers use, and manifest
positions, which the schedule uses.
"""

import functools
import random
import threading
import time
from collections.abc import Callable, Collection, Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.bitmaps import ChunkBitmaps
from glance_geo.core.transfer.concurrency import ConcurrencyControl
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.core.transfer.requests import (
    ChunkRequest,
    PositionedNames,
    SwarmInfo,
)
from glance_geo.core.transfer.schedule import Schedule
from glance_geo.replication.transfer.delta_bases import DeltaBaseSelector
from glance_geo.replication.transfer.failure_causes import unavailable_error
from glance_geo.replication.transfer.manifest_index import ManifestIndex
from glance_geo.replication.transfer.waiters import (
    ChunkPosition,
    ChunkPositions,
    TransferKey,
    Waiter,
)

# Candidates are added to the schedule in groups of this size. The next group
# is added if the current providers lack some chunks.
_CANDIDATE_GROUP_SIZE = 4
_REFRESH_SECONDS = 5.0
_MAX_RECENTLY_STORED = 4096
# Readers do not sign off, so their positions are cleared at this limit. That
# only costs each remaining reader another scan.
_MAX_READERS = 256
# Limit on swarm members that are not known candidates. Beyond it, referrals
# are switched off, and providers send all chunks themselves.
_MAX_UNKNOWN_NODES = 256


class Transfer:
    """Coordinates the download of one image for all callers that need its
    chunks.

    Only ``refresh_candidates``, ``has_new_candidates`` and ``build_request``
    may be called concurrently.

    :param find: returns the possible sources of the image, best first
    :param rng: random generator, seeded differently on each node
    :param clock: returns the current time in seconds
    :param bases: similar local images for delta compression, or None
    :ivar manifest_locks: held while the manifest is downloaded. Readers use
        the first lock and background work the second, so that readers never
        wait for background work.
    :ivar used: the last time that chunks were requested
    """

    def __init__(
        self,
        key: TransferKey,
        tables: ManifestIndex,
        find: Callable[[], Sequence[Candidate]],
        rng: random.Random,
        clock: Callable[[], float] = time.monotonic,
        bases: DeltaBaseSelector | None = None,
    ):
        self.key = key
        self.tables = tables
        self.manifest_locks = threading.Lock(), threading.Lock()
        self._clock = clock
        self.used = clock()
        self.schedule = Schedule(rng)
        self._find = find
        self._refresh_lock = threading.Lock()
        self._bases = bases
        self._refreshed_at = float('-inf')
        self._candidates: dict[str, Candidate] = {}
        self._registered: set[str] = set()
        self._unknown_nodes: set[str] = set()
        # (provider, part) -> node that it referred to -> mask of the chunks
        self._referred: dict[tuple[str, int], dict[str, int]] = {}
        self._seen: dict[str, int] = {}
        # Positions of the needed chunks. One position suffices for a repeated
        # chunk.
        self._positions: dict[bytes, ChunkPosition] = {}
        # Chunks that are received but not yet durable, and those stored
        # recently.
        self._storing: set[bytes] = set()
        self._stored: set[bytes] = set()
        self._waiters: dict[Waiter, None] = {}
        # For each reader, the byte offset at which the next read-ahead scan is
        # due.
        self._next_scan_at: dict[str, float] = {}
        self._causes: dict[str, Exception | None] = {}
        self._failure: Exception | None = None

    # -- providers --------------------------------------------------------
    def refresh_candidates(self) -> Collection[Candidate]:
        """Return the possible sources of the image, refreshing them every 5
        seconds.

        A refresh reads from the metadata backend.
        """
        # Without the lock, a concurrent caller could see an empty list.
        with self._refresh_lock:
            now = self._clock()
            if now - self._refreshed_at > _REFRESH_SECONDS:
                self._refreshed_at = now
                # Keep old candidates: a request will show if they lack the
                # image.
                self._candidates = {
                    **self._candidates,
                    **{
                        candidate.node: candidate for candidate in self._find()
                    },
                }
            return self._candidates.values()

    def has_new_candidates(self, since: float) -> bool:
        """Refresh the possible sources of the image; return True if there are
        new ones.

        :param since: if the last refresh was at or after this time, return
            False without a refresh
        """
        if self._refreshed_at >= since:
            return False
        previous = set(self._candidates)
        self._refreshed_at = float('-inf')
        return any(
            candidate.node not in previous
            for candidate in self.refresh_candidates()
        )

    def _register_candidates(self) -> bool:
        """Add the next group of candidates to the schedule; False if none is
        left.
        """
        unused = [
            candidate
            for candidate in self._candidates.values()
            if candidate.node not in self._registered
        ]
        # Candidates with no reported replica are the last resort.
        likely = [
            candidate for candidate in unused if candidate.rank is not None
        ]
        for candidate in (likely or unused)[:_CANDIDATE_GROUP_SIZE]:
            self._registered.add(candidate.node)
            self.schedule.providers.register(
                candidate.node, candidate.rank or SourceRank.COMPLETE
            )
        return bool(unused)

    def record_swarm_size(self, others: int) -> None:
        """Tell the scheduler whether other nodes are downloading this image.

        :param others: number of such nodes, according to the provider that
            sent the manifest
        """
        self.schedule.providers.is_alone = not others

    def apply_swarm_info(
        self, request: ChunkRequest, swarm_info: SwarmInfo
    ) -> None:
        """Apply a provider's report of which other nodes have which chunks.

        Known nodes in the report become providers of those chunks.

        :param request: the request whose response carried the report
        """
        self._seen[request.provider] = swarm_info.seen
        now = self._clock()
        for other, part, mask in swarm_info.sent:
            if not self.tables.may_have(part):
                # Keeps memory use bounded by the size of the manifest.
                continue
            if other == request.provider:
                # The provider received these chunks while it was responding.
                bitmaps.remove(request.skipped, part, mask)
                self.schedule.providers.record_announced(other, part, mask)
                continue
            if other in self._candidates:
                self.schedule.providers.register(other, SourceRank.PARTIAL)
                self.schedule.providers.record_incoming(other, part, mask, now)
            elif len(self._unknown_nodes) <= _MAX_UNKNOWN_NODES:
                self._unknown_nodes.add(other)
            else:
                continue
            # The provider has the chunks that it referred elsewhere, and sends
            # them if a later request excludes that node.
            if mask := mask & request.skipped.get(part, 0):
                referrals = self._referred.setdefault(
                    (request.provider, part), {}
                )
                bitmaps.add(referrals, other, mask)
                if other not in request.excluded_nodes:
                    bitmaps.remove(request.skipped, part, mask)

    # -- waiters ----------------------------------------------------------
    def add_waiter(self, waiter: Waiter) -> None:
        """Register a caller that waits for chunks of this download.

        The waiter is notified when chunks are stored, and if the download
        fails.
        """
        self.used = self._clock()
        self._waiters[waiter] = None
        if self._failure is not None:
            waiter.fail(self._failure)

    def request_chunks(
        self, waiter: Waiter, positions: ChunkPositions
    ) -> None:
        """Schedule the download of chunks that a caller is waiting for.

        :param waiter: represents the caller and sets the priority; must
            already be registered with this transfer
        :param positions: chunk hash -> position of the chunk in the manifest,
            in the order in which the chunks are needed
        """
        needed = self._enter(positions, self._storing)
        if waiter.is_reader:
            self.schedule.demand.set_reader_window(
                str(id(waiter)), needed, waiter.priority
            )
        else:
            self.schedule.demand.plan(needed, waiter.priority)
        if not self._registered:
            self._register_candidates()
        if self.schedule.unobtainable_chunks(self._clock()):
            # Providers that failed or lacked the chunks may have them by now.
            self.schedule.providers.reset_failures()
            self._causes.clear()

    def read_ahead_due(self, reader: str, start: int) -> int:
        """Return how many chunks to download ahead of a reading client.

        :param reader: identifies the client's read
        :param start: the client's current byte offset in the image
        :returns: the target number of chunks; 0 if enough are already
            scheduled, or if the client has not advanced far enough since the
            last read-ahead
        """
        if start < self._next_scan_at.get(reader, 0):
            return 0
        ahead = self.schedule.read_ahead_size()
        pending = self.schedule.demand.count(reader)
        return 0 if 2 * pending > ahead else ahead

    def set_read_ahead(
        self,
        reader: str,
        positions: ChunkPositions,
        priority: Priority = Priority.READ,
        until: float = 0,
    ) -> None:
        """Replace the chunks that are scheduled for download ahead of a
        reader.

        :param reader: identifies the client's read
        :param positions: the manifest position of each chunk by hash, in order
        :param until: byte offset that the reader must reach before its
            read-ahead is computed again
        """
        self.used = self._clock()
        if until:
            if len(self._next_scan_at) >= _MAX_READERS:
                self._next_scan_at.clear()
            self._next_scan_at[reader] = until
        # Skip the chunks that arrived during the scan.
        self.schedule.demand.set_reader_window(
            reader,
            self._enter(positions, self._storing | self._stored),
            priority,
        )

    def _enter(
        self, positions: ChunkPositions, present: Collection[bytes]
    ) -> ChunkBitmaps:
        needed: ChunkBitmaps = {}
        for name, position in positions.items():
            if name not in present:
                bitmaps.add(
                    needed, *self._positions.setdefault(name, position)
                )
        return needed

    def is_pending(self, name: bytes) -> bool:
        """Return True if the named chunk is scheduled, in flight or being
        stored.
        """
        position = self._positions.get(name)
        return name in self._storing or (
            position is not None and self.schedule.demand.has(*position)
        )

    def remove_waiter(self, waiter: Waiter) -> None:
        """Unregister a caller that has stopped waiting for chunks.

        Its outstanding chunks are cancelled unless another caller needs them.
        """
        self._waiters.pop(waiter, None)
        self.schedule.demand.set_reader_window(str(id(waiter)), {})
        for name in waiter.remaining:
            position = self._positions.get(name)
            if position is None or any(
                name in other.remaining for other in self._waiters
            ):
                continue
            self.schedule.demand.cancel(*position)
            if not self.is_pending(name):
                del self._positions[name]

    def mark_received(self, name: bytes) -> None:
        """Record that a chunk was received and is about to be written to the
        store.
        """
        self._storing.add(name)

    def mark_stored(self, names: Collection[bytes]) -> ChunkBitmaps:
        """Record that chunks are on disk, and notify the callers awaiting
        them.

        :param names: hashes of the chunks, which another image's download may
            have fetched
        :returns: the manifest positions, as bit masks, of those chunks that
            this download needed
        """
        self._storing.difference_update(names)
        if len(self._stored) > _MAX_RECENTLY_STORED:
            self._stored.clear()
        self._stored.update(names)
        positions: ChunkBitmaps = {}
        for name in names:
            if name in self._positions:
                bitmaps.add(positions, *self._positions.pop(name))
        self._discard(positions)
        for waiter in self._waiters:
            waiter.mark_stored(names)
        return positions

    def fail(self, error: Exception) -> None:
        """Abort this image download, for example because the disk is full.

        All callers that are waiting for chunks receive ``error``. Later
        callers have to create a new transfer.
        """
        self._failure = error
        for waiter in self._waiters:
            waiter.fail(error)
        self._discard(self.schedule.demand.all())

    def _discard(self, positions: ChunkBitmaps) -> None:
        for position in positions.items():
            self.schedule.demand.discard(*position)

    @property
    def is_idle(self) -> bool:
        """True if no caller awaits chunks and none are left to download."""
        return not self._waiters and not self.schedule.demand

    # -- requests ---------------------------------------------------------
    def next_request(
        self, node: str, concurrency: ConcurrencyControl, now: float
    ) -> tuple[Candidate, ChunkRequest] | None:
        """Return the provider on ``node`` and the next chunk request to send
        to it.

        :param concurrency: determines the size of the request
        :returns: None if there is nothing to request from that node now
        """
        candidate = self._candidates.get(node)
        if candidate is None:
            return None
        limit = concurrency.request_size(self.schedule.providers.is_sole(node))
        request = self.schedule.next_request(node, limit, now)
        if request is None:
            return None
        # Exclude the nodes of earlier referrals: they did not deliver the
        # chunks.
        for part, mask in request.positions.items():
            referrals = self._referred.get((node, part), {})
            request.excluded_nodes |= {
                other for other in referrals if referrals[other] & mask
            }
        return candidate, request

    def build_request(
        self, request: ChunkRequest, on_swarm_info: Callable[[SwarmInfo], None]
    ) -> PositionedNames:
        """Build the chunk hashes and options to send to a provider.

        This may read the image's manifest from the chunk store.

        :param request: a scheduled request, which identifies chunks by their
            position in the manifest
        :param on_swarm_info: called with the provider's report about other
            nodes that are fetching the image
        """
        seen: int | None = None
        if len(self._unknown_nodes) <= _MAX_UNKNOWN_NODES:
            seen = self._seen.get(request.provider, 0)
        rank = self.schedule.providers[request.provider].rank
        request.excluded_nodes |= self._unknown_nodes
        # Segments get no delta bases: they are needed to find similar images.
        is_of_segments = not any(map(bitmaps.table_of, request.positions))
        return PositionedNames(
            self.tables.names(request.positions),
            request.positions,
            request.limit,
            request.excluded_nodes,
            rank is SourceRank.COMPLETE and seen is not None,
            seen,
            on_swarm_info,
            functools.partial(self._bases.for_node, request.provider)
            if self._bases and not is_of_segments
            else tuple,
            request.mark_throttled,
        )

    def disable_deltas(self, request: ChunkRequest) -> None:
        """Turn off delta compression because a local reference image is gone.

        :param request: the affected request. The chunks that it did not
            deliver are not treated as missing at its provider.
        """
        if self._bases:
            self._bases.disable()
        request.skipped.clear()

    def finish_request(
        self, request: ChunkRequest, now: float, cause: Exception | None
    ) -> None:
        """Record the end of a chunk request, and handle undelivered chunks.

        Further sources are tried for such chunks. If none remains, the callers
        that wait for them receive an error.

        :param cause: the error that interrupted the request, or None
        """
        self.schedule.finish_request(request, now, cause is not None)
        if cause is None and not request.skipped:
            return
        self._causes[request.provider] = cause
        unobtainable = self.schedule.unobtainable_chunks(now)
        while unobtainable and self._register_candidates():
            unobtainable = self.schedule.unobtainable_chunks(now)
        if unobtainable:
            self._fail_waiters(unobtainable)

    def _fail_waiters(self, unobtainable: ChunkBitmaps) -> None:
        """Fail the waiters that need chunks that no provider delivers."""
        self._next_scan_at.clear()
        for waiter in list(self._waiters):
            positions = map(self._positions.get, waiter.remaining)
            count = sum(
                position is not None
                and unobtainable.get(position[0], 0) & position[1] != 0
                for position in positions
            )
            if count:
                del self._waiters[waiter]
                waiter.fail(self._unavailable(count))
        self._discard(unobtainable)

    def _unavailable(self, count: int) -> errors.ImageDataUnavailable:
        attempts = [
            (candidate.provider.label, self._causes[candidate.node])
            for candidate in self._candidates.values()
            if candidate.node in self._causes
        ]
        return unavailable_error(self.key.image, count, attempts)
