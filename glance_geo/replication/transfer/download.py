# SPDX-License-Identifier: Apache-2.0
"""The state of each image's download, and the requests that run for it.

All readers of an image and its background fetch share one ``Download``. The
``Dispatcher`` runs the chunk requests of all downloads, each in a thread of
the agent's pool. At most 24 requests are open for images that other nodes
download at the same time (a swarm), and at most 52 in all.
"""

import functools
import itertools
import logging
import math
import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.images.compression import Payload
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.bitmaps import ChunkBitmaps
from glance_geo.core.transfer.concurrency import (
    ConcurrencyControl,
    Connections,
)
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.core.transfer.requests import (
    ChunkRequest,
    PositionedNames,
    SwarmInfo,
    no_offer,
)
from glance_geo.core.transfer.schedule import Schedule
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.delta import DeltaBaseSelector
from glance_geo.replication.transfer.manifest_index import (
    ChunkPosition,
    ManifestIndex,
)
from glance_geo.replication.transfer.sources import (
    FAILURES,
    fetch_verified,
    unavailable_error,
)

LOG = logging.getLogger(__name__)

# Candidates are added to the schedule in groups of this size. The next group
# is added if the current providers lack some chunks.
_CANDIDATE_GROUP_SIZE = 4
_REFRESH_SECONDS = 5.0
_MAX_RECENTLY_STORED = 4096
# Readers never unregister, so their positions are cleared at this limit. That
# only costs each remaining reader another scan.
_MAX_READERS = 256
# Limit on swarm members that are not known candidates. Beyond it, referrals
# are switched off, and providers send all chunks themselves.
_MAX_UNKNOWN_NODES = 256
# A request that starts before the delta bases are known is served entirely
# without deltas, so it is kept short. The limit is a time, because a fixed
# small size would leave a fast link with a long delay idle.
_SECONDS_BEFORE_DELTAS = 1.0
_MIN_CHUNKS_BEFORE_DELTAS = 8

MAX_SWARM_REQUESTS = 24
"""The maximum number of open requests of all downloads that are part of a
swarm. With ten sites, one image uses 11: two to its origin, and one to each
other member. A download with a stalled source may exceed the limit by one
request to each source that is not a partial replica."""

ChunkPositions = Mapping[bytes, ChunkPosition]
"""Maps chunk names to their positions in the manifest."""


class DownloadKey(NamedTuple):
    """Identifies a download by image ID, manifest hash and destination.

    :ivar project: the project under which the chunks are stored; None if they
        are only kept in memory
    """

    image: str
    manifest: bytes
    project: str | None


class Waiter:
    """Tracks the chunks for which one caller is waiting.

    :param positions: the manifest position of each chunk by hash; None for
        data that is requested separately, such as the manifest itself
    :ivar remaining: the chunks that are not stored yet
    :ivar elsewhere: remaining chunks that another image's download is
        fetching
    :ivar data: the content by hash of the chunks that arrived in memory
    :ivar error: the reason why the download failed, or None
    :ivar done: set when all chunks are stored, or the download has failed
    """

    def __init__(
        self,
        positions: Mapping[bytes, ChunkPosition | None],
        priority: Priority = Priority.READ,
    ):
        self.priority = priority
        self.remaining = dict(positions)
        self.elsewhere: set[bytes] = set()
        self.data: dict[bytes, bytes] = {}
        self.error: Exception | None = None
        self.done = threading.Event()
        self.mark_stored(())

    @property
    def is_reader(self) -> bool:
        """True if a client is waiting for the chunks, so they precede
        background work.
        """
        return self.priority <= Priority.READ

    def mark_stored(self, names: Iterable[bytes]) -> None:
        """Stop waiting for the named chunks, and set ``done`` if none
        remain.
        """
        for name in names:
            self.remaining.pop(name, None)
        if not self.remaining:
            self.done.set()

    def fail(self, error: Exception) -> None:
        """Record that the chunks cannot be downloaded, and wake the waiting
        caller.
        """
        self.error = error
        self.done.set()


class Download:
    """Coordinates the download of one image for all callers that need its
    chunks.

    The class converts between chunk names, which callers use, and positions,
    which the schedule uses. Not thread-safe: once a download is open, only the
    ``Dispatcher`` changes it. Any thread may read ``key``, ``tables`` and
    ``refreshed_at``, and a request's own thread calls ``build_request``.

    :param tables: the image's manifest in the local store; None for a download
        into memory, which requests chunks by name and takes no part in a swarm
    :param bases: similar local images for delta compression, or None
    :ivar used_at: the last time that chunks were requested
    :ivar refreshed_at: the last time that the sources were looked up
    """

    def __init__(
        self,
        clock: Clock,
        key: DownloadKey,
        schedule: Schedule,
        tables: ManifestIndex | None,
        bases: DeltaBaseSelector | None,
    ):
        self._clock = clock
        self.key = key
        self.schedule = schedule
        self._tables = tables
        self._bases = bases
        self.used_at = clock.monotonic()
        self.refreshed_at = -math.inf
        self._candidates: dict[str, Candidate] = {}
        self._registered: set[str] = set()
        self._unknown_nodes: set[str] = set()
        # (provider, part) -> node that it referred to -> mask of the chunks
        self._referred: dict[tuple[str, int], dict[str, int]] = {}
        self._seen: dict[str, int] = {}
        # Positions of the needed chunks. One position suffices for a repeated
        # chunk.
        self._positions: dict[bytes, ChunkPosition] = {}
        # For a download into memory: the source of substitute positions, and
        # the chunk names of the requests that are not built yet.
        self._numbers = itertools.count()
        self._names: dict[ChunkRequest, list[bytes]] = {}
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

    @property
    def tables(self) -> ManifestIndex:
        """The image's manifest. A download into memory has none."""
        assert self._tables is not None
        return self._tables

    # -- providers --------------------------------------------------------
    @property
    def candidates(self) -> list[Candidate]:
        """The possible sources of the image that were found so far."""
        return list(self._candidates.values())

    def claim_refresh(self) -> bool:
        """Return True if the caller must look up the sources of the image.

        One caller does so every 5 seconds. Until the first lookup has ended,
        every caller does, because it would otherwise see no source.
        """
        now = self._clock.monotonic()
        if now - self.refreshed_at <= _REFRESH_SECONDS:
            return False
        if self._candidates:
            self.refreshed_at = now
        return True

    def add_candidates(self, candidates: Iterable[Candidate]) -> bool:
        """Record the result of a lookup; return True if it has a new source.

        Earlier candidates are kept: a request will show if they lack the
        image.
        """
        self.refreshed_at = self._clock.monotonic()
        previous_count = len(self._candidates)
        for candidate in candidates:
            if self._tables is None and candidate.rank is SourceRank.PARTIAL:
                # Only a request by position learns which chunks it has.
                candidate = candidate._replace(rank=None)
            self._candidates[candidate.node] = candidate
        return len(self._candidates) > previous_count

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
        now = self._clock.monotonic()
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
    def assign_positions(self, names: Iterable[bytes]) -> ChunkPositions:
        """Number the chunks of a download into memory, for its schedule."""
        positions = {}
        for name in names:
            part, bit = divmod(next(self._numbers), bitmaps.PART_SIZE)
            positions[name] = part, 1 << bit
        return positions

    def add_waiter(self, waiter: Waiter) -> None:
        """Register a caller that waits for chunks of this download.

        The waiter is notified when chunks are stored, and if the download
        fails.
        """
        self.used_at = self._clock.monotonic()
        self._waiters[waiter] = None
        if self._failure is not None:
            waiter.fail(self._failure)

    def request_chunks(
        self, waiter: Waiter, positions: ChunkPositions
    ) -> None:
        """Schedule the download of chunks that a caller is waiting for.

        :param waiter: represents the caller and sets the priority; must
            already be registered with this download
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
        if not self._registered and not self._register_candidates():
            # No request will end and report the failure.
            self._fail_waiters(needed)
        elif self.schedule.unobtainable_chunks(self._clock.monotonic()):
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
        self.used_at = self._clock.monotonic()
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

    def mark_received(self, names: Iterable[bytes]) -> None:
        """Record that chunks were received and are about to be stored."""
        self._storing.update(names)

    @property
    def is_commit_urgent(self) -> bool:
        """True if received chunks should not wait for a larger batch, because
        no others will follow or a guest is waiting for a byte range.
        """
        return not self.schedule.demand or any(
            waiter.priority is Priority.BOOT for waiter in self._waiters
        )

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

    def deliver(self, chunks: Mapping[bytes, bytes]) -> None:
        """Hand the chunks of a download into memory to their waiters.

        :param chunks: the data of each chunk by hash
        """
        for waiter in self._waiters:
            for name in chunks.keys() & waiter.remaining.keys():
                waiter.data[name] = chunks[name]
        self.mark_stored(chunks)

    def fail(self, error: Exception) -> None:
        """Abort this image download, for example because the disk is full.

        All callers that are waiting for chunks receive ``error``. Later
        callers have to create a new download.
        """
        self._failure = error
        self.interrupt(error)

    def interrupt(self, error: Exception) -> None:
        """Cancel all scheduled chunks, and pass ``error`` to the callers that
        are waiting. Later callers can still use this download.
        """
        self._next_scan_at.clear()
        for waiter in self._waiters:
            waiter.fail(error)
        self._discard(self.schedule.demand.all())

    def _discard(self, positions: ChunkBitmaps) -> None:
        for position in positions.items():
            self.schedule.demand.discard(*position)

    @property
    def is_idle(self) -> bool:
        """True if no caller awaits chunks, and no read-ahead is running.

        Read-ahead can remain scheduled without a request, if its reader left
        while the only provider was throttled or in backoff.
        """
        return not self._waiters and not (
            self.schedule.demand and self.schedule.count_requests()
        )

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
        if self._bases and self._bases.is_preparing:
            speed = self.schedule.providers[node].speed
            short = round(speed * _SECONDS_BEFORE_DELTAS)
            limit = min(limit, max(short, _MIN_CHUNKS_BEFORE_DELTAS))
        request = self.schedule.next_request(node, limit, now)
        if request is None:
            return None
        request.excluded_nodes |= self._unknown_nodes
        # Exclude the nodes of earlier referrals: they did not deliver the
        # chunks.
        for part, mask in request.positions.items():
            referrals = self._referred.get((node, part), {})
            request.excluded_nodes |= {
                other for other in referrals if referrals[other] & mask
            }
        if self._tables is None:
            # Look the names up now: a delivered chunk loses its position.
            names = {
                position: name for name, position in self._positions.items()
            }
            self._names[request] = [
                names[position]
                for position in bitmaps.iter_positions(request.positions)
            ]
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
        if self._tables is None:
            return PositionedNames(
                self._names.pop(request),
                positions={},
                limit=request.limit,
                excluded_nodes=(),
                once=False,
                seen=None,
                on_swarm_info=on_swarm_info,
                on_throttled=request.mark_throttled,
            )
        seen: int | None = None
        if len(self._unknown_nodes) <= _MAX_UNKNOWN_NODES:
            seen = self._seen.get(request.provider, 0)
        rank = self.schedule.providers[request.provider].rank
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
            functools.partial(
                self._bases.offer,
                self._candidates[request.provider],
                request.priority,
            )
            if self._bases and not is_of_segments
            else no_offer,
            request.mark_throttled,
        )

    def disable_deltas(self, request: ChunkRequest, reason: str) -> None:
        """Turn off delta compression because this node cannot decode a delta.

        :param request: the affected request. The chunks that it did not
            deliver are not treated as missing at its provider.
        """
        if self._bases:
            self._bases.disable(reason)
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
            (candidate, self._causes[candidate.node])
            for candidate in self._candidates.values()
            if candidate.node in self._causes
        ]
        return unavailable_error(self.key.image, count, attempts)


class _Assignment(NamedTuple):
    """A scheduled request, and the provider to which it is sent."""

    download: Download
    candidate: Candidate
    request: ChunkRequest


class Dispatcher:
    """Owns all downloads, and runs their chunk requests. Thread-safe.

    The downloads share the connections to each node, so one lock protects them
    all. A method that has the name of a ``Download`` method calls that method
    with the lock held.

    :param on_chunks: called without the lock for each batch of verified
        chunks, with (download, provider label, (name, data) pairs)
    """

    def __init__(
        self,
        runtime: Runtime,
        on_chunks: Callable[
            [Download, str, Sequence[tuple[bytes, Payload]]], object
        ],
    ):
        self._clock = runtime.clock
        self._scheduler = runtime.scheduler
        self._on_chunks = on_chunks
        self._lock = threading.Lock()
        # By (image ID, manifest hash, True if into memory).
        self._downloads: dict[tuple[str, bytes, bool], Download] = {}
        self._connections = Connections()

    # -- downloads --------------------------------------------------------
    def open(
        self, key: DownloadKey, create: Callable[[DownloadKey], Download]
    ) -> Download:
        """Return the download with the given key.

        :param create: builds the download if there is none; must not block
        """
        slot = key.image, key.manifest, key.project is None
        with self._lock:
            download = self._downloads.get(slot)
            if download is not None and download.key != key:
                # The chunks are now stored under another project. Waiters
                # would never be notified of the old ones, so they must retry.
                download.fail(
                    errors.ImageDataUnavailable(
                        f'image {key.image} moved to another project during '
                        'the download: try again'
                    )
                )
                download = None
            if download is None:
                download = self._downloads[slot] = create(key)
            download.used_at = self._clock.monotonic()
        return download

    def find(self, image: str, manifest: bytes) -> Download | None:
        """Return the download of an image into the store, or None."""
        with self._lock:
            return self._downloads.get((image, manifest, False))

    def abort(self, image: str, manifest: bytes, error: Exception) -> None:
        """Fail and discard the download of an image into the store, if any."""
        with self._lock:
            if download := self._downloads.pop((image, manifest, False), None):
                download.fail(error)

    def discard_idle(self, seconds: float) -> None:
        """Discard the downloads that have been idle for at least
        ``seconds``.
        """
        with self._lock:
            now = self._clock.monotonic()
            for key, download in list(self._downloads.items()):
                if download.is_idle and now - download.used_at >= seconds:
                    del self._downloads[key]
            self._connections.discard_unused(now)

    # -- sources ----------------------------------------------------------
    def claim_refresh(self, download: Download) -> bool:
        with self._lock:
            return download.claim_refresh()

    def add_candidates(
        self, download: Download, candidates: Sequence[Candidate]
    ) -> bool:
        with self._lock:
            return download.add_candidates(candidates)

    def candidates(self, download: Download) -> list[Candidate]:
        with self._lock:
            return download.candidates

    def record_swarm_size(self, download: Download, others: int) -> None:
        with self._lock:
            download.record_swarm_size(others)

    # -- waiters ----------------------------------------------------------
    def add_waiter(self, download: Download, waiter: Waiter) -> None:
        with self._lock:
            download.add_waiter(waiter)

    def remove_waiter(self, download: Download, waiter: Waiter) -> None:
        with self._lock:
            download.remove_waiter(waiter)

    def schedule_waiter(
        self,
        download: Download,
        waiter: Waiter,
        stored: Iterable[bytes] = (),
        received: Iterable[bytes] = (),
    ) -> None:
        """Start downloading the chunks that a registered waiter still needs.

        :param stored: chunks that are already in the store
        :param received: chunks that the caller is about to store
        """
        with self._lock:
            waiter.mark_stored(stored)
            download.mark_received(received)
            self._schedule(download, waiter)

    def request_by_name(
        self, download: Download, names: Sequence[bytes], priority: Priority
    ) -> Waiter:
        """Start downloading chunks into memory, and return their waiter."""
        with self._lock:
            waiter = Waiter(download.assign_positions(names), priority)
            download.add_waiter(waiter)
            self._schedule(download, waiter)
        return waiter

    def poll(self, download: Download, waiter: Waiter) -> None:
        """Start the requests that have become possible during a wait."""
        with self._lock:
            if waiter.elsewhere:
                self._schedule(download, waiter)
            self._dispatch()

    def read_ahead_due(
        self, download: Download, reader: str, start: int
    ) -> int:
        with self._lock:
            return download.read_ahead_due(reader, start)

    def set_read_ahead(
        self,
        download: Download,
        reader: str,
        positions: ChunkPositions,
        priority: Priority,
        until: float,
    ) -> None:
        with self._lock:
            download.set_read_ahead(reader, positions, priority, until)
            self._dispatch()

    # -- chunks -----------------------------------------------------------
    def count_requests(self, download: Download) -> int:
        """Return the number of a download's open requests."""
        with self._lock:
            return download.schedule.count_requests()

    def pending_in_memory(
        self, image: str, manifest: bytes, names: Iterable[bytes]
    ) -> set[bytes]:
        """Return the named chunks that are being downloaded into memory."""
        with self._lock:
            download = self._downloads.get((image, manifest, True))
            return {*filter(download.is_pending, names)} if download else set()

    def is_commit_urgent(self, download: Download) -> bool:
        with self._lock:
            return download.is_commit_urgent

    def mark_received(
        self, download: Download, names: Iterable[bytes]
    ) -> None:
        with self._lock:
            download.mark_received(names)

    def deliver(
        self, download: Download, chunks: Mapping[bytes, bytes]
    ) -> None:
        with self._lock:
            download.deliver(chunks)

    def mark_stored(
        self, project: str, names: Collection[bytes]
    ) -> list[tuple[bytes, ChunkBitmaps]]:
        """Tell all downloads of a project that chunks are on disk.

        :returns: the manifest hash of each download, and the positions of the
            chunks that it needed
        """
        with self._lock:
            return [
                (download.key.manifest, download.mark_stored(names))
                for download in self._downloads.values()
                if download.key.project == project
            ]

    # -- scheduling, with the lock held -----------------------------------
    def _schedule(self, download: Download, waiter: Waiter) -> None:
        """Request a waiter's remaining chunks. Idempotent.

        For a background caller, chunks that another image's download is
        already fetching into the store are not requested again.
        """
        positions = {
            name: position
            for name, position in waiter.remaining.items()
            if position
        }
        project = download.key.project
        if not waiter.is_reader and project is not None:
            others = [
                other
                for other in self._downloads.values()
                if other is not download and other.key.project == project
            ]
            waiter.elsewhere = {
                name
                for name in positions
                if any(other.is_pending(name) for other in others)
            }
            for name in waiter.elsewhere:
                del positions[name]
        download.request_chunks(waiter, positions)
        self._dispatch()

    def _dispatch(self) -> None:
        """Start as many chunk requests as the connection limits allow."""
        for assignment in self._assign():
            self._spawn(assignment)

    def _assign(self) -> list[_Assignment]:
        """Schedule all requests that may start now, those of readers first.

        One reader's read-ahead can saturate a link, so among the downloads
        with readers, the one with the fewest open requests is first.
        """

        def turn(download: Download) -> tuple[bool, int]:
            schedule = download.schedule
            is_read = schedule.demand.has_readers
            return not is_read, schedule.count_requests() if is_read else 0

        assignments = []
        for download in sorted(self._downloads.values(), key=turn):
            for node in download.schedule.providers.names:
                while assignment := self._assign_next(download, node):
                    assignments.append(assignment)
        return assignments

    def _assign_next(
        self, download: Download, node: str
    ) -> _Assignment | None:
        schedule, control = download.schedule, self._connections.control(node)
        # The node's limits cover all images. Each schedule has its own lower
        # limit at the start of a download and in a swarm.
        allowed = schedule.providers.connections(node, control.connections)
        if (
            not self._connections.may_open(node)
            or schedule.count_requests(node) >= allowed
            or not self._swarm_limit_allows(schedule, node)
        ):
            return None
        scheduled = download.next_request(
            node, control, self._clock.monotonic()
        )
        if scheduled is None:
            return None
        self._connections.open(node)
        return _Assignment(download, *scheduled)

    def _swarm_limit_allows(self, schedule: Schedule, node: str) -> bool:
        """Return True if ``MAX_SWARM_REQUESTS`` allows a request to a node."""
        providers = schedule.providers
        if (
            not providers.shared
            or self._count_swarm_requests() < MAX_SWARM_REQUESTS
        ):
            return True
        # After a partition, requests to members can occupy the whole limit
        # until they time out, although the origin is still reachable.
        schedule.detect_stalls(self._clock.monotonic())
        return (
            providers[node].rank is not SourceRank.PARTIAL
            and not schedule.count_requests(node)
            and any(provider.unresponsive for provider in providers)
        )

    def _count_swarm_requests(self) -> int:
        return sum(
            download.schedule.count_requests()
            for download in self._downloads.values()
            if download.schedule.providers.shared
        )

    # -- requests ---------------------------------------------------------
    def _spawn(self, assignment: _Assignment) -> None:
        self._scheduler.spawn(
            'fetch', functools.partial(self._run_requests, assignment)
        )

    def _run_requests(self, assignment: _Assignment) -> None:
        """Run a request, and then one of the requests that replace it.

        A new job for that request would need a second thread while this one
        is still returning to the pool.
        """
        while True:
            download, candidate, request = assignment
            cause = self._attempt(assignment)
            now = self._clock.monotonic()
            with self._lock:
                self._connections.close(
                    candidate.node, request.received, request.started_at, now
                )
                download.finish_request(request, now, cause)
                following = self._assign()
            if not following:
                return
            assignment, *others = following
            for other in others:
                self._spawn(other)

    def _attempt(self, assignment: _Assignment) -> Exception | None:
        """Run one request; return the error for which its provider counts as
        failed, or None.
        """
        download, candidate, request = assignment
        try:
            self._send_request(download, candidate, request)
        except errors.PeerBusy as error:
            # Use fewer connections, and fail only if there was only one.
            with self._lock:
                count = self._connections.count(candidate.node)
                self._connections.control(candidate.node).record_rejection(
                    count
                )
            return error if count == 1 else None
        except errors.DeltaUnusable as error:
            with self._lock:
                download.disable_deltas(request, str(error))
        except FAILURES as error:
            return error
        except Exception as error:
            LOG.exception(
                'Unexpected error in a chunk request to %s',
                candidate.provider.label,
            )
            return error
        return None

    def _send_request(
        self, download: Download, candidate: Candidate, request: ChunkRequest
    ) -> None:
        """Send one request, and pass the received chunks on.

        :raises Unreachable, PeerRefused, PeerMisbehaved: the request failed
        """
        key, (node, provider, _) = download.key, candidate

        def on_swarm_info(swarm_info: SwarmInfo) -> None:
            with self._lock:
                download.apply_swarm_info(request, swarm_info)

        try:
            names = download.build_request(request, on_swarm_info)
        except errors.GeoError as error:
            # The cause is local, so another provider would not help.
            with self._lock:
                download.interrupt(
                    errors.ImageDataUnavailable(
                        f'image {key.image}: cannot read the local manifest; '
                        'the image may have been deleted or evicted during '
                        f'the download: {error}',
                        'the download was interrupted at this site',
                    )
                )
            return
        positions = bitmaps.iter_positions(request.positions)
        for batch in fetch_verified(
            provider, key.image, key.manifest, names, request.priority
        ):
            received: ChunkBitmaps = {}
            skipped: ChunkBitmaps = {}
            chunks = []
            for chunk, position in zip(batch, positions, strict=False):
                if chunk[1]:
                    chunks.append(chunk)
                    bitmaps.add(received, *position)
                else:
                    bitmaps.add(skipped, *position)
            now, should_abort = self._clock.monotonic(), False
            with self._lock:
                for position in skipped.items():
                    download.schedule.record_skipped(request, *position, now)
                if not chunks:
                    continue
                self._connections.control(node).record_bytes(
                    sum(len(data) for _, data in chunks),
                    self._connections.count(node),
                    now,
                )
                for position in received.items():
                    should_abort = download.schedule.record_received(
                        request, *position, now
                    )
                download.mark_received(name for name, _ in chunks)
            self._on_chunks(download, provider.label, chunks)
            if should_abort:
                return
