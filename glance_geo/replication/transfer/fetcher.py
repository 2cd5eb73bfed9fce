# SPDX-License-Identifier: Apache-2.0
"""Turns reads and pulls into demands for chunks, and waits for them.

Each chunk is verified before it is used, and is durable before it is reported
as stored. An interrupted download therefore resumes after its last block.
"""

import collections
import contextlib
import functools
import itertools
import logging
import math
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images.compression import StoredChunk
from glance_geo.core.images.manifest import ChunkFilter, all_chunks
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.core.transfer import blocks
from glance_geo.core.transfer.blocks import ImageData
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.schedule import Demand
from glance_geo.replication.rpc.messages import (
    MAX_RELAYS,
    BlockRequest,
    unpack_mask,
)
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.dispatcher import (
    Dispatcher,
    ImageDownload,
)
from glance_geo.replication.transfer.sink import GroupWriter, Sink
from glance_geo.replication.transfer.sources import (
    ImageSources,
    unavailable_error,
)
from glance_geo.replication.transfer.stats import TransferTracker

LOG = logging.getLogger(__name__)

_ATTEMPTS = 3
# How often a waiting caller lets the schedule look for overdue requests, and
# how often a stalled read is retried.
_POLL_SECONDS = 0.25
# How often a read-ahead checks for the segment that lists its next blocks.
_SEGMENT_SECONDS = 0.03
# The most blocks that are requested ahead of a reader.
_READ_AHEAD = 48
# The read-ahead in blocks on a full store, where it has to fit into memory.
_MIN_READ_AHEAD = 4
# The manifest segments that are searched for the blocks ahead of a reader.
_READ_AHEAD_SEGMENTS = 4
# The read-ahead is refilled by this many blocks at a time, to save queries.
_PLAN_AT_ONCE = 8
# The read-ahead stops if its reader has not called for this long.
_READER_SECONDS = 2.0
# Segments of about 40 blocks that a pull schedules at a time.
_PULL_AHEAD = 4

Wanted = Mapping[int, set[bytes]]
"""Chunk names by the number of their block."""


class _Caller(NamedTuple):
    """The purpose for which a download's chunks are requested.

    :ivar reading: the position of a client, or None
    :ivar is_pull: chunks in memory are of no use to the caller
    :ivar stopped: polled during a wait; True ends it early
    """

    download: ImageDownload
    priority: Priority
    reading: ReadPosition | None = None
    relays: int = MAX_RELAYS
    is_pull: bool = False
    stopped: Callable[[], bool] = lambda: False


class _Waiter(NamedTuple):
    demand: Demand
    ended: threading.Event


class _Stopped(Exception):
    """The caller of a pull has asked it to end."""


class Fetcher:
    """Downloads chunks from other nodes. Thread-safe.

    The owner must call ``close_idle_sessions`` every few seconds.

    :param stall_timeout: seconds that a read waits for a source
    """

    def __init__(
        self,
        runtime: Runtime,
        stall_timeout: float,
        sources: ImageSources,
        writer: GroupWriter,
        dispatcher: Dispatcher,
        tracker: TransferTracker,
    ):
        self._clock = runtime.clock
        self._stall_timeout = stall_timeout
        self._sources = sources
        self._writer, self._store = writer, writer.store
        self._dispatcher = dispatcher
        self._tracker = tracker
        self._incidents = logs.Incidents(LOG, self._clock.monotonic)
        self.announced = dispatcher.announced

    # -- entry points -----------------------------------------------------
    def read(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        use_store: bool = True,
        priority: Priority = Priority.READ,
        reading: ReadPosition | None = None,
    ) -> dict[bytes, bytes]:
        """Block until chunks are on this node; see ``ChunkSource.ensure``.

        A reader retries until the stall timeout. Before the reader has sent
        data to its client, the timeout counts from the start of a source's
        outage, so that a disconnected site reports the error at once.
        """
        description = f'Read of image {image} is waiting for a source'
        started_at, stalled_at = self._clock.monotonic(), math.inf
        names = names[: reading.needed] if reading else names
        data = ImageData(image, manifest)
        with self._tracker.track_read(*data, priority, is_waiting=bool(names)):
            while True:
                try:
                    caller = _Caller(
                        self._open(data, use_store), priority, reading
                    )
                    chunks = self._read(caller, set(names))
                    self._incidents.succeeded(description)
                    return chunks
                except errors.StoreUnusable:
                    if not use_store:
                        raise
                    use_store = False
                except errors.ImageDataUnavailable as error:
                    if reading is None:
                        raise
                    now = self._clock.monotonic()
                    stalled_at = min(
                        stalled_at,
                        now
                        if reading.has_begun
                        else self._sources.outage_start(*data, started_at),
                    )
                    if now - stalled_at >= self._stall_timeout:
                        raise
                    # One outage shows as a reset, a refusal or a timeout,
                    # depending on the moment of each attempt.
                    self._incidents.failed(description, error, per_cause=False)
                    self._clock.sleep(_POLL_SECONDS)

    def relay(
        self, node: str, request: BlockRequest
    ) -> dict[int, StoredChunk]:
        """Fetch the chunks that another node has requested, as for a reader.

        :returns: the chunks by their position in the block
        :raises GeoError: see ``pull``
        :raises IndexError: the manifest has no such block
        """
        download = self._open(ImageData(request.image, request.manifest))
        caller = _Caller(download, request.priority, relays=request.relays - 1)
        self._fetch_root(caller)
        if blocks.is_data(request.number):
            list_number, _ = blocks.locate(request.number)
            self._fetch_segment(caller, list_number - blocks.FIRST_CHUNK_LIST)
        block = download.index.block(request.number)
        positions = blocks.positions_in(unpack_mask(request.mask))
        names = {block.names[position] for position in positions}
        if (
            blocks.is_data(block.number)
            and caller.priority is not Priority.BOOT
        ):
            start, stop = block.offsets[0], download.index.root.size
            reading = ReadPosition(node, start, stop, len(names), True)
            caller = caller._replace(reading=reading)
        self._fetch(caller, {block.number: names}, names)
        chunks = download.sink.load(names)
        return {
            n: chunks[block.names[n]]
            for n in positions
            if block.names[n] in chunks
        }

    def pull(
        self,
        image: str,
        manifest: bytes,
        stopped: Callable[[], bool] = lambda: False,
        check_capacity: Callable[[], None] = lambda: None,
        priority: Priority = Priority.PLACEMENT,
        chunk_filter: ChunkFilter = all_chunks,
    ) -> None:
        """Download an image, and block until it is stored. Safe to repeat.

        :param stopped: polled during the download; if True, this returns early
        :param check_capacity: called after the manifest has been downloaded;
            it may raise an exception to prevent the download of the chunks
        :param chunk_filter: selects the chunks to download; by default, all
        :raises PlacementForbidden: the image is not allowed at this site
        :raises ImageDataUnavailable: no source delivered some of the chunks
        :raises ManifestInvalid: the manifest cannot be parsed
        :raises StoreFull, StoreUnusable: the chunks cannot be stored
        """
        # The last pass finds nothing to do, which shows that no chunk has been
        # evicted or collected during the download.
        for attempt in range(_ATTEMPTS):
            download = self._open(ImageData(image, manifest))
            self._dispatcher.refresh(download, force=True)
            caller = _Caller(download, priority, is_pull=True, stopped=stopped)
            try:
                self._fetch_root(caller)
                segments: dict[int, set[bytes]] = collections.defaultdict(set)
                for segment in download.index.distinct_segments.values():
                    number, name = download.index.segment_entry(segment)
                    segments[number].add(name)
                self._fetch(caller, segments)
                if not attempt:
                    check_capacity()
                if not self._pull_chunks(caller, chunk_filter):
                    return
            except _Stopped:
                return
            except errors.ChunkMissing:
                pass  # The replica has been evicted, or its manifest damaged.
        raise self._interrupted(download)

    def close_sessions(self) -> None:
        """Commit the write sessions, so that a garbage collection sees all
        data. Running downloads open new ones.

        :raises StoreFull, StoreUnusable: see ``GroupWriter``
        """
        self._writer.close_idle_sessions(force=True)

    def close_idle_sessions(self, force: bool = False) -> None:
        """Release the resources of idle downloads, and log their summaries.

        :param force: also close the active sessions and log the unfinished
            downloads, as at shutdown
        """
        self._tracker.log_ended(force)
        self._dispatcher.discard_idle()
        self._writer.close_idle_sessions(force)

    # -- planning ---------------------------------------------------------
    def _open(self, data: ImageData, use_store: bool = True) -> ImageDownload:
        """Check that this site may store an image, and return its download."""
        project: str | None = self._sources.permit(*data)
        if not use_store:
            project = None
        elif self._store.find_image_id([data.image], data.manifest):
            project = self._store.add_replica(*data, project or '')
        new_sink = functools.partial(Sink, self._writer, data, project)
        return self._dispatcher.open((data, project), new_sink)

    def _read(self, caller: _Caller, names: set[bytes]) -> dict[bytes, bytes]:
        """Fetch chunks; return the data of those that are only in memory."""
        download, reading = caller.download, caller.reading
        if not names:
            self._read_ahead(caller)
            return {}
        try:
            self._fetch_root(caller)
            wanted = dict(self._find(caller, names - {download.data.manifest}))
        except errors.ChunkMissing as error:
            raise self._interrupted(download) from error
        # The first chunk of a download comes alone, so that its client gets a
        # response soon. Other chunks come with the rest of their blocks.
        if reading and (reading.has_begun or caller.priority is Priority.BOOT):
            for number in filter(blocks.is_data, wanted):
                block = download.index.block(number)
                wanted[number] |= block.names_between(
                    reading.start, reading.stop
                )
        self._fetch(caller, wanted, names)
        held = download.sink.in_memory(names)
        # A dry run reads only the manifest, and does not want it stored.
        if held and any(map(blocks.is_data, wanted)):
            self._incidents.failed(
                f'Image {download.data.image} is served from other sites '
                'without being stored locally',
                str(download.sink.error),
            )
        return {name: chunk.unpack(name) for name, chunk in held.items()}

    def _fetch_root(self, caller: _Caller) -> None:
        self._fetch(caller, {0: {caller.download.data.manifest}})

    def _fetch_segment(self, caller: _Caller, segment: int) -> None:
        number, name = caller.download.index.segment_entry(segment)
        self._fetch(caller, {number: {name}})

    def _find(
        self, caller: _Caller, names: set[bytes]
    ) -> Iterator[tuple[int, set[bytes]]]:
        """Yield the blocks that contain some chunks, each with their names.

        The search begins at the reader's position.

        :raises ImageDataUnavailable: the manifest does not list a chunk
        """
        index = caller.download.index
        listed = collections.defaultdict(set)
        for name in names and names & index.distinct_segments.keys():
            listed[index.segment_entry(index.distinct_segments[name])[0]].add(
                name
            )
        yield from listed.items()
        if not (names := names.difference(*listed.values())):
            return
        start = caller.reading.start if caller.reading else 0
        near = index.segments_between(start, index.root.size)
        for segment, offset in itertools.chain(
            ((segment, start) for segment in near[:_READ_AHEAD_SEGMENTS]),
            ((segment, 0) for segment in index.distinct_segments.values()),
        ):
            self._fetch_segment(caller, segment)
            for number in index.numbers_in(segment, offset):
                if found := names.intersection(index.block(number).names):
                    yield number, found
                    if not (names := names - found):
                        return
        raise errors.ImageDataUnavailable(
            f'image {caller.download.data.image}: cannot download '
            f'{len(names)} requested chunks, because the manifest does not '
            'list them'
        )

    def _read_ahead(self, caller: _Caller) -> bool:
        """Request the blocks that follow a reader's position.

        :returns: True if more can be requested once a segment has arrived
        """
        download, reading, index = (
            caller.download,
            caller.reading,
            caller.download.index,
        )
        if reading is None:
            return False
        with self._dispatcher.changing(may_start=False) as schedule:
            demand, planned = download.read_ahead.get(
                reading.reader, (None, set())
            )
            if demand is None or demand not in schedule.demands:
                demand, planned = Demand(download, caller.priority, {}), set()
                download.read_ahead[reading.reader] = demand, planned
                schedule.demands.append(demand)
            demand.relays = caller.relays
            demand.expires_at = self._clock.monotonic() + _READER_SECONDS
        wanted: dict[int, set[bytes]] = collections.defaultdict(set)
        numbers: list[int] = []
        lacks_segment = True
        with contextlib.suppress(errors.ChunkMissing):
            segments = index.segments_between(reading.start, reading.stop)
            for segment in segments[:_READ_AHEAD_SEGMENTS]:
                number, name = index.segment_entry(segment)
                if name not in planned:
                    planned.add(name)
                    wanted[number].add(name)
            for segment in segments[:_READ_AHEAD_SEGMENTS]:
                numbers += index.numbers_in(
                    segment, reading.start, reading.stop
                )
            lacks_segment = False
        # Looking up several blocks at a time saves queries.
        is_due = not planned.issuperset(numbers[: _READ_AHEAD - _PLAN_AT_ONCE])
        limit = self._read_ahead_blocks(download) if is_due else 0
        for number in itertools.filterfalse(
            planned.__contains__, numbers[:limit]
        ):
            planned.add(number)
            block = index.block(number)
            wanted[number] = block.names_between(reading.start, reading.stop)
        if missing := self._missing(caller, wanted):
            self._dispatcher.refresh(download)
            with self._dispatcher.changing():
                for number, names in missing.items():
                    demand.wanted.setdefault(number, set()).update(names)
        return lacks_segment and len(numbers) < _READ_AHEAD

    def _read_ahead_blocks(self, download: ImageDownload) -> int:
        if download.project is None:
            return _MIN_READ_AHEAD
        fitting = (
            self._store.capacity().free_for_replicas // blocks.AVERAGE_BYTES
        )
        return min(_READ_AHEAD, _MIN_READ_AHEAD + max(0, fitting))

    def _pull_chunks(self, caller: _Caller, chunk_filter: ChunkFilter) -> bool:
        """Fetch the selected chunks; return False if none was missing."""
        index, has_fetched = caller.download.index, False
        waiters = collections.deque[_Waiter]()
        with contextlib.ExitStack() as cleanup:
            for segment in index.distinct_segments.values():
                if caller.stopped():
                    raise _Stopped
                wanted = {
                    number: set(
                        filter(chunk_filter, index.block(number).names)
                    )
                    for number in index.numbers_in(segment)
                }
                if missing := self._missing(caller, wanted):
                    has_fetched = True
                    waiters.append(
                        cleanup.enter_context(self._demand(caller, missing))
                    )
                if len(waiters) >= _PULL_AHEAD:
                    self._wait(caller, waiters.popleft())
            for waiter in waiters:
                self._wait(caller, waiter)
        return has_fetched

    # -- waiting ----------------------------------------------------------
    def _missing(
        self, caller: _Caller, wanted: Wanted
    ) -> dict[int, set[bytes]]:
        """Return the wanted chunks that have to be downloaded."""
        sink = caller.download.sink
        if not (names := set[bytes]().union(*wanted.values())):
            return {}
        missing = sink.missing(names)
        # A reader must not wait for the writer's lock if it needs nothing.
        if missing or caller.is_pull:
            missing = sink.reuse(names, missing)
        held = sink.in_memory(missing)
        if held and caller.is_pull:
            raise sink.error
        missing -= held.keys()
        return {n: found for n in wanted if (found := wanted[n] & missing)}

    def _fetch(
        self, caller: _Caller, wanted: Wanted, awaited: Collection[bytes] = ()
    ) -> None:
        """Request the missing ones of some chunks, and wait for them.

        :param awaited: wait only for these chunks, and read ahead meanwhile
        """
        reads_ahead = bool(awaited) and any(map(blocks.is_data, wanted))
        missing = self._missing(caller, wanted)
        with self._demand(caller, missing, awaited) as waiter:
            self._wait(caller, waiter, reads_ahead)

    @contextlib.contextmanager
    def _demand(
        self,
        caller: _Caller,
        missing: dict[int, set[bytes]],
        awaited: Collection[bytes] = (),
    ) -> Iterator[_Waiter]:
        """Register a demand for the duration of the enclosed block."""
        names, ended = set[bytes]().union(*missing.values()), threading.Event()
        reading, priority = caller.reading, caller.priority
        demand = Demand(
            caller.download,
            priority,
            missing,
            names.intersection(awaited) if awaited else names,
            is_urgent=priority is Priority.BOOT
            or (
                priority is Priority.READ
                and not any(map(blocks.is_data, missing))
            )
            or bool(reading and not reading.has_begun),
            needs_store=caller.is_pull,
            relays=caller.relays,
            on_end=ended.set,
        )
        if not demand.awaited:
            ended.set()
            yield _Waiter(demand, ended)
            return
        self._dispatcher.refresh(caller.download)
        with self._dispatcher.changing() as schedule:
            schedule.demands.append(demand)
        try:
            yield _Waiter(demand, ended)
        finally:
            if not ended.is_set():
                with self._dispatcher.changing() as schedule:
                    schedule.end(demand)

    def _wait(
        self, caller: _Caller, waiter: _Waiter, reads_ahead: bool = False
    ) -> None:
        """Block until a demand has ended, and raise its error if it failed."""
        download, demand = caller.download, waiter.demand
        while True:
            is_short = reads_ahead and self._read_ahead(caller)
            if self._clock.wait(
                waiter.ended, _SEGMENT_SECONDS if is_short else _POLL_SECONDS
            ):
                break
            if caller.stopped():
                raise _Stopped
            self._dispatcher.refresh(download)
            self._dispatcher.poll()
        if isinstance(demand.error, errors.ChunkMissing):
            raise self._interrupted(download) from demand.error
        if demand.error is not None:
            raise demand.error
        if demand.unobtainable:
            raise unavailable_error(
                download.data.image,
                len(demand.unobtainable),
                list(download.candidates.values()),
                demand.causes,
            )

    @staticmethod
    def _interrupted(download: ImageDownload) -> errors.ImageDataUnavailable:
        return errors.ImageDataUnavailable(
            f'image {download.data.image}: chunks keep disappearing from the '
            'local store; the image may have been deleted or evicted during '
            'the download',
            'the download was interrupted at this site',
        )
