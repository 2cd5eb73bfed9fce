# SPDX-License-Identifier: Apache-2.0
"""Download missing chunks from other nodes, into the chunk store or memory.

Each chunk is verified before it is used, and is durable before it is reported
as stored. An interrupted download therefore resumes after the last verified
chunk. All callers that need chunks of the same image share one download.

If the chunk store is full or unusable, a read still succeeds: its chunks are
downloaded in the same way, but are only kept briefly in memory (a pass-through
read).
"""

import contextlib
import dataclasses
import functools
import logging
import math
import random
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Protocol

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images import chunker, compression
from glance_geo.core.images.compression import Payload
from glance_geo.core.images.manifest import ChunkFilter, all_chunks
from glance_geo.core.interfaces.chunks import ChunkView, ChunkWriter
from glance_geo.core.interfaces.sources import Candidate, ReadPosition
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.schedule import Schedule
from glance_geo.replication.runtime.cache import ExpiringCache
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.delta import (
    DeltaBaseFinder,
    DeltaBaseSelector,
    DeltaTarget,
)
from glance_geo.replication.transfer.download import (
    ChunkPositions,
    Dispatcher,
    Download,
    DownloadKey,
    Waiter,
)
from glance_geo.replication.transfer.manifest_index import (
    ManifestIndex,
    create_table_cache,
    scan_read_ahead,
)
from glance_geo.replication.transfer.seeder import Seeder
from glance_geo.replication.transfer.sources import (
    BUSY_TIMEOUT_SECONDS,
    ImageSources,
    data_of,
    fetch_manifest,
)
from glance_geo.replication.transfer.stats import TransferTracker
from glance_geo.replication.transfer.writer import (
    ChunkBatchWriter,
    ReceivedChunk,
)

LOG = logging.getLogger(__name__)

_ATTEMPTS = 3
# How often a waiting caller checks for new providers, and how often a stalled
# read is retried.
_POLL_SECONDS = 0.25
_IDLE_DOWNLOAD_SECONDS = 60.0
# How long a read waits for requested chunks after the store became full.
_IN_FLIGHT_SECONDS, _IN_FLIGHT_POLL_SECONDS = 2.0, 0.01
# For a large image, only about this many chunks are scheduled at a time.
_MAX_PLANNED_CHUNKS = 16384
# Size of the cache for pass-through reads. Other readers of the image are
# rarely far behind.
_MEMORY_BYTES = 32 * 1024 * 1024
# The free space required for each chunk of the read-ahead target. A scan can
# schedule nearly twice its target, and chunks vary in size.
_READ_AHEAD_BYTES_PER_CHUNK = 4 * chunker.AVERAGE


@dataclasses.dataclass(frozen=True)
class FetchSettings:
    """The settings of a node's downloads.

    :ivar node: the name of this node
    :ivar stall_timeout: seconds that a read waits for a source
    :ivar hedge_budget: the fraction of a download's chunks that may be
        requested twice because they are late
    """

    node: str
    stall_timeout: float
    hedge_budget: float


class ArrivalRecorder(Protocol):
    """Keeps track of the chunks that downloads add to the local replicas."""

    def record_arrival(
        self,
        image: str,
        manifest: bytes,
        chunks: int,
        stored: int,
        source: str | None,
    ) -> None:
        """Note that chunks are durable, before their waiters continue.

        :param chunks: number of new chunks
        :param stored: bytes that they use on disk
        :param source: label of the sender, or None for chunks that another
            image already stores
        """


class Fetcher:
    """Downloads chunks from other nodes. Thread-safe.

    ``read`` serves clients, ``pull`` downloads whole images in the background,
    and ``ensure`` stores single chunks. The owner must call
    ``close_idle_sessions`` every few seconds.

    :param seeder: is told of stored chunks, so that peers learn of them
    :ivar tracker: the statistics of downloads and reads
    :ivar chunks_received: number of chunks that were downloaded and stored
    :ivar chunks_passed_through: number of chunks that were downloaded into
        memory
    """

    def __init__(
        self,
        runtime: Runtime,
        settings: FetchSettings,
        store: ChunkWriter,
        sources: ImageSources,
        seeder: Seeder,
        tracker: TransferTracker,
        arrivals: ArrivalRecorder,
    ):
        self._clock = runtime.clock
        self._settings = settings
        self._store = store
        self._sources = sources
        self._seeder = seeder
        self.tracker = tracker
        self._arrivals = arrivals
        self._incidents = logs.Incidents(LOG, self._clock.monotonic)
        self._tables = create_table_cache(runtime)
        self._base_finder = DeltaBaseFinder(
            runtime, store, sources, seeder, self._tables
        )
        self._writer = ChunkBatchWriter(
            runtime, store, self._on_batch_stored, self._on_batch_failed
        )
        # The key is (image, manifest, chunk), so that the readers of an image
        # cannot obtain the chunks of another image.
        self._memory = ExpiringCache[tuple[str, bytes, bytes], bytes](
            runtime, _MEMORY_BYTES, _IDLE_DOWNLOAD_SECONDS, len
        )
        self._dispatcher = Dispatcher(runtime, self._on_chunks)
        # Protects the counters, and makes a chunk's move from a download to
        # ``_memory`` atomic, so that no reader misses it in both. Take it
        # before the locks of the dispatcher and the cache, which never call
        # this object while they hold theirs.
        self._lock = threading.Lock()
        self._manifest_requests = runtime.limit(math.inf, per_owner=1)
        self.chunks_received = self.chunks_passed_through = 0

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
        """Block until the named chunks are stored locally or held in memory.

        A reader retries until the stall timeout. Before the reader has sent
        data to its client, the timeout counts from the start of a source's
        outage, so that a disconnected site reports the error at once.

        :param names: hashes of the chunks
        :param use_store: False to bypass the local store, because it cannot be
            read
        :param reading: position of the client that needs the chunks, for
            read-ahead
        :returns: the data, by hash, of the chunks that were not stored locally
        :raises PlacementForbidden: the image is not allowed at this site
        :raises ImageDataUnavailable: no provider delivered the chunks
        """
        description = f'Read of image {image} is waiting for a source'
        started_at, stalled_at = self._clock.monotonic(), math.inf
        # A call without chunk names only reports the read position.
        with self.tracker.track_read(
            image, manifest, priority, is_waiting=bool(names)
        ):
            while True:
                try:
                    chunks = self._read_once(
                        image, manifest, names, use_store, priority, reading
                    )
                except errors.ImageDataUnavailable as error:
                    if reading is None:
                        raise
                    now = self._clock.monotonic()
                    stalled_at = min(
                        stalled_at,
                        now
                        if reading.has_begun
                        else self._sources.outage_start(
                            image, manifest, started_at
                        ),
                    )
                    if now - stalled_at >= self._settings.stall_timeout:
                        raise
                    # One outage shows as a reset, a refusal or a timeout,
                    # depending on the moment of each attempt.
                    self._incidents.failed(description, error, per_cause=False)
                    self._clock.sleep(_POLL_SECONDS)
                else:
                    self._incidents.succeeded(description)
                    return chunks

    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        priority: Priority = Priority.READ,
        reading: ReadPosition | None = None,
    ) -> None:
        """Block until the named chunks are in the local store, downloading any
        missing.

        :param manifest: hash of the image's manifest
        :param reading: the position of a reader. If given, only the first
            ``reading.needed`` names are awaited, and later chunks are read
            ahead.
        :raises PlacementForbidden: the image is not allowed at this site
        :raises ImageDataUnavailable: no provider delivered the chunks
        :raises StoreFull, StoreUnusable: the chunks cannot be stored
        """
        if reading is not None:
            names = names[: reading.needed]
        view = self._store.view([image_id], manifest)
        started_at = self._clock.monotonic()
        for _ in range(_ATTEMPTS):
            missing = view.missing(names)
            if not missing:
                current = self._dispatcher.find(image_id, manifest)
                if reading is not None and current is not None:
                    self._read_ahead(current, view, reading, priority)
                if not names or self._retain_present(
                    image_id, manifest, names
                ):
                    return
                continue
            is_new = self._store.find_image_id([image_id], manifest) is None
            download = self._download_to_store(image_id, manifest, is_new)
            try:
                if is_new:
                    self._absent(download, ())  # fails if the store is full
                    self._fetch_manifest(download, view, priority, reading)
                    missing = view.missing(missing)
                absent = self._absent(download, missing)
                self._fetch_absent(download, view, absent, priority, reading)
            except errors.StoreFull:
                if reading is not None:
                    self._wait_for_chunks_in_flight(download)
                raise
            except errors.ImageDataUnavailable:
                current = self._dispatcher.find(image_id, manifest)
                # Retry if the download was replaced or has new sources.
                if current is download and not self._has_new_candidates(
                    download, started_at
                ):
                    raise
        raise errors.ImageDataUnavailable(
            f'image {image_id}: chunks are still missing from the local '
            f'store after {_ATTEMPTS} download attempts; the image may have '
            'been deleted or evicted during the download'
        )

    def pull(
        self,
        image: str,
        manifest: bytes,
        stopped: Callable[[], bool] = lambda: False,
        check_capacity: Callable[[], None] = lambda: None,
        priority: Priority = Priority.PLACEMENT,
        chunk_filter: ChunkFilter = all_chunks,
    ) -> None:
        """Download an image's manifest and chunks, and block until they are
        stored.

        Safe to call again: an interrupted download resumes where it stopped.

        :param manifest: hash of the image's manifest
        :param stopped: polled during the download; if True, this returns early
        :param check_capacity: called after the manifest has been downloaded;
            it may raise an exception to prevent the download of the chunks
        :param chunk_filter: selects the chunks to download; by default, all
        :raises PlacementForbidden: the image is not allowed at this site
        :raises ImageDataUnavailable: no provider delivered some of the chunks
        :raises ManifestInvalid: the manifest cannot be parsed
        """
        view = self._store.view([image], manifest)
        self.ensure(image, manifest, [manifest], priority)
        segments = view.manifest().numbers
        self.ensure(image, manifest, [ref.name for ref in segments], priority)
        check_capacity()
        download = self._download_to_store(image, manifest)
        self._refresh_candidates(download)
        waiting: deque[Waiter] = deque()
        try:
            for number in segments.values():
                if stopped():
                    return
                waiting.append(
                    self._plan(download, view, number, priority, chunk_filter)
                )
                while (
                    sum(len(waiter.remaining) for waiter in waiting)
                    > _MAX_PLANNED_CHUNKS
                ):
                    self._wait(download, waiting[0], stopped)
                    waiting.popleft()
            while waiting and not stopped():
                self._wait(download, waiting[0], stopped)
                waiting.popleft()
        finally:
            for waiter in waiting:
                self._dispatcher.remove_waiter(download, waiter)
        for number in segments.values():
            if stopped():
                return
            # Existing chunks are protected from garbage collection only if
            # they are requested.
            self.ensure(
                image,
                manifest,
                list(
                    dict.fromkeys(
                        filter(chunk_filter, download.tables.table(number))
                    )
                ),
                priority,
            )

    def close_sessions(self) -> None:
        """Commit and close the chunk store sessions used by downloads.

        Garbage collection skips data that was written after the start of an
        open write session, so call this before a collection. Running downloads
        open new sessions.

        :raises StoreFull, StoreUnusable: a session could not be committed and
            was aborted; the chunks that it had stored remain
        """
        self._writer.close_idle_sessions(force=True)

    def close_idle_sessions(self, force: bool = False) -> None:
        """Release the resources of downloads that have become idle.

        Commits their write sessions in the chunk store, logs their summaries,
        and discards their state.

        :param force: also close the active sessions and log the unfinished
            downloads, as at shutdown
        """
        self.tracker.log_ended(force)
        self._dispatcher.discard_idle(_IDLE_DOWNLOAD_SECONDS)
        self._writer.close_idle_sessions(force)

    # -- downloads --------------------------------------------------------

    def _create_download(self, key: DownloadKey) -> Download:
        image, manifest, project = key
        # The seed makes each node start at another position in the image.
        schedule = Schedule(
            random.Random(f'{self._settings.node} {image}'),
            self._settings.hedge_budget,
        )
        if project is None:
            return Download(self._clock, key, schedule, None, None)
        return Download(
            self._clock,
            key,
            schedule,
            ManifestIndex(
                lambda: self._store.view([image], manifest), self._tables
            ),
            DeltaBaseSelector(
                self._clock,
                self._base_finder,
                DeltaTarget(image, manifest, project),
            ),
        )

    def _refresh_candidates(self, download: Download) -> list[Candidate]:
        """Return the possible sources of an image, looking them up if due."""
        if self._dispatcher.claim_refresh(download):
            self._look_up_candidates(download)
        return self._dispatcher.candidates(download)

    def _has_new_candidates(self, download: Download, since: float) -> bool:
        """Look up the sources of an image; return True if one is new.

        :param since: if the last lookup was at or after this time, return
            False without another
        """
        return download.refreshed_at < since and self._look_up_candidates(
            download
        )

    def _look_up_candidates(self, download: Download) -> bool:
        key = download.key
        candidates = self._sources.candidates(key.image, key.manifest)
        return self._dispatcher.add_candidates(download, candidates)

    def _wait(
        self,
        download: Download,
        waiter: Waiter,
        stopped: Callable[[], bool] = lambda: False,
        on_poll: Callable[[], None] = lambda: None,
    ) -> None:
        """Block until the waiter's chunks have arrived or ``stopped`` returns
        True.

        :param on_poll: called periodically during the wait
        :raises ImageDataUnavailable: no provider delivered the chunks
        """
        try:
            while (
                not self._clock.wait(waiter.done, _POLL_SECONDS)
                and not stopped()
            ):
                self._refresh_candidates(download)
                on_poll()
                self._dispatcher.poll(download, waiter)
        finally:
            self._dispatcher.remove_waiter(download, waiter)
        if waiter.error is not None:
            raise waiter.error

    # -- downloads into memory --------------------------------------------
    def _read_once(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        use_store: bool,
        priority: Priority,
        reading: ReadPosition | None,
    ) -> dict[bytes, bytes]:
        """Download chunks into the store, or else into memory."""
        optional = names[reading.needed :] if reading else ()
        reason = 'the locally stored chunks cannot be read'
        if use_store:
            try:
                self.ensure(image, manifest, names, priority, reading)
                return {}
            except (errors.StoreFull, errors.StoreUnusable) as error:
                reason = str(error)
                names = self._store.view([image], manifest).missing(names)
        self._sources.permit(image, manifest)
        self._incidents.failed(
            f'Image {image} is served from other sites without being stored '
            'locally',
            reason,
        )
        download = self._dispatcher.open(
            DownloadKey(image, manifest, None), self._create_download
        )
        started_at = self._clock.monotonic()
        while True:
            try:
                return self._fetch_to_memory(
                    download, names, set(optional), priority
                )
            except errors.ImageDataUnavailable as error:
                if not self._has_new_candidates(download, started_at):
                    raise errors.ImageDataUnavailable(
                        f'{error} (they cannot be stored locally: {reason})',
                        error.plain,
                    ) from error

    def _wait_for_chunks_in_flight(self, download: Download) -> None:
        """Let the open requests of a download into a full store finish, so
        that the pass-through read does not request their chunks again.
        """
        deadline = self._clock.monotonic() + _IN_FLIGHT_SECONDS
        while self._clock.monotonic() < deadline:
            requests = self._dispatcher.count_requests(download)
            if not requests and not self._writer.is_busy:
                return
            self._clock.sleep(_IN_FLIGHT_POLL_SECONDS)

    def _fetch_to_memory(
        self,
        download: Download,
        names: Sequence[bytes],
        optional: Collection[bytes],
        priority: Priority,
    ) -> dict[bytes, bytes]:
        """Return the data of chunks by name, without storing it.

        :param optional: names that are not needed yet, and may be missing in
            the result
        :raises ImageDataUnavailable: no provider delivered a required chunk
        """
        key = download.key
        self._refresh_candidates(download)
        chunks: dict[bytes, bytes] = {}
        with self._lock:
            for name in names:
                if data := self._memory.get((key.image, key.manifest, name)):
                    chunks[name] = data
            missing = [name for name in names if name not in chunks]
            required, later = (
                self._dispatcher.request_by_name(download, group, priority)
                for group in (
                    [name for name in missing if name not in optional],
                    [name for name in missing if name in optional],
                )
            )
        try:
            self._wait(download, required)
            with contextlib.suppress(errors.ImageDataUnavailable):
                self._wait(download, later)
        finally:
            self._dispatcher.remove_waiter(download, later)
        return chunks | required.data | later.data

    # -- downloads into the store -----------------------------------------
    def _retain_present(
        self, image: str, manifest: bytes, names: Sequence[bytes]
    ) -> bool:
        """Protect local chunks from garbage collection; return True if all
        still exist.

        The chunks may belong to a deleted image, and be about to be collected.
        """
        project = self._store.add_replica(image, manifest, '')
        try:
            return not self._writer.unknown(project, names)
        except (errors.StoreFull, errors.StoreUnusable):
            # Garbage collection cannot run on an unwritable store.
            return True

    def _download_to_store(
        self, image: str, manifest: bytes, is_new: bool = False
    ) -> Download:
        """Return the download of an image into the store, creating it if
        necessary.

        :param is_new: the node has no replica yet. ``_fetch_manifest`` adds it
            after a source has sent the manifest root for this image. Reusing
            another image's root would give that image's data to any site that
            knows its hash (P10).
        """
        project = self._sources.permit(image, manifest)
        if not is_new:
            project = self._store.add_replica(image, manifest, project)
        return self._dispatcher.open(
            DownloadKey(image, manifest, project), self._create_download
        )

    def _absent(
        self, download: Download, missing: Iterable[bytes]
    ) -> list[bytes]:
        """Reuse chunks that the project already stores; return the other
        names.
        """
        missing = list(missing)
        key = download.key
        assert key.project is not None
        absent = self._writer.unknown(key.project, missing)
        self._report_stored(key, len(missing) - len(absent))
        return absent

    def _fetch_absent(
        self,
        download: Download,
        view: ChunkView,
        names: list[bytes],
        priority: Priority,
        reading: ReadPosition | None,
    ) -> None:
        """Download the named chunks, and wait until they are stored."""
        self._refresh_candidates(download)
        if download.key.manifest in names:
            self._fetch_manifest(download, view, priority, reading)
            names = view.missing(names)
        if not names:
            return
        start = reading.start if reading else 0
        positions = self._find_positions(download, names, start, priority)
        waiter = self._request_chunks(download, view, positions, priority)

        def read_ahead() -> None:
            if reading is not None:
                self._read_ahead(download, view, reading, priority)

        read_ahead()
        self._wait(download, waiter, on_poll=read_ahead)

    def _fetch_manifest(
        self,
        download: Download,
        view: ChunkView,
        priority: Priority,
        reading: ReadPosition | None,
    ) -> None:
        """Download the manifest root, together with the first data that a
        reader needs.
        """
        key = download.key
        waiter = Waiter({key.manifest: None}, priority)
        # The wait for the turn counts, or the callers' timeouts would add up.
        retry_until = self._clock.monotonic() + BUSY_TIMEOUT_SECONDS
        # Readers take turns among themselves, and never wait for a pull.
        owner = download, waiter.is_reader
        with self._manifest_requests.slot(self._clock, owner):
            if not view.missing([key.manifest]):
                return
            self._dispatcher.add_waiter(download, waiter)
            try:
                received = list(
                    fetch_manifest(
                        self._clock,
                        key.image,
                        key.manifest,
                        self._refresh_candidates(download),
                        reading,
                        priority,
                        functools.partial(
                            self._dispatcher.record_swarm_size, download
                        ),
                        retry_until,
                    )
                )
                # The image may have been deleted during the request.
                self._download_to_store(key.image, key.manifest)
                # Readers request the other chunks as soon as the manifest is
                # stored, so mark all of them as received before storing any.
                self._dispatcher.mark_received(
                    download, [name for _, name, _ in received]
                )
                self._on_chunks(
                    download,
                    received[0][0],
                    [(name, data) for _, name, data in received],
                )
            except BaseException:
                self._dispatcher.remove_waiter(download, waiter)
                raise
            self._wait(download, waiter)

    def _find_positions(
        self,
        download: Download,
        names: Sequence[bytes],
        start: int,
        priority: Priority,
    ) -> ChunkPositions:
        """Return the position of each named chunk in the manifest.

        :param start: approximate byte offset of the chunks in the image
        :raises ImageDataUnavailable: a chunk is not in the local part of the
            manifest
        """
        key = download.key
        for _ in range(_ATTEMPTS):
            positions, missing_segment = download.tables.find(
                key.manifest, names, start
            )
            if missing_segment is None:
                break
            # The reader got this segment by a pass-through read while the disk
            # was full, so it is not stored yet.
            self.ensure(key.image, key.manifest, [missing_segment], priority)
        unlisted = set(names) - positions.keys()
        if unlisted:
            raise errors.ImageDataUnavailable(
                f'image {key.image}: cannot download {len(unlisted)} '
                'requested chunks, because the locally stored part of the '
                'manifest does not list them'
            )
        return positions

    def _request_chunks(
        self,
        download: Download,
        view: ChunkView,
        positions: ChunkPositions,
        priority: Priority,
    ) -> Waiter:
        """Schedule the download of some chunks, and return a waiter for
        them.
        """
        waiter = Waiter(positions, priority)
        self._dispatcher.add_waiter(download, waiter)
        # Some chunks may have arrived before the waiter was registered.
        missing = view.missing(positions)
        # Others arrived while the store was full, and are still in memory.
        image, manifest, _ = download.key
        held = {
            name: data
            for name in missing
            if (data := self._memory.get((image, manifest, name)))
        }
        self._dispatcher.schedule_waiter(
            download, waiter, positions.keys() - set(missing), held
        )
        if held:
            self._on_chunks(download, None, list(held.items()))
        return waiter

    def _read_ahead(
        self,
        download: Download,
        view: ChunkView,
        reading: ReadPosition,
        priority: Priority,
    ) -> None:
        """Schedule the chunks that a reader will need after its current
        ones.
        """
        ahead = self._dispatcher.read_ahead_due(
            download, reading.reader, reading.start
        )
        if ahead:
            # Chunks in flight that do not fit would be downloaded again by the
            # pass-through read that follows.
            free = self._store.capacity().free_for_replicas
            ahead = min(ahead, free // _READ_AHEAD_BYTES_PER_CHUNK)
        if ahead <= 0:
            return

        image, manifest, _ = download.key

        def absent(names: Collection[bytes]) -> Collection[bytes]:
            missing = view.missing(names)
            # A reader keeps the chunks that it requested while the store was
            # full.
            with self._lock:
                pending = self._dispatcher.pending_in_memory(
                    image, manifest, missing
                )
                missing = [
                    name
                    for name in missing
                    if name not in pending
                    and self._memory.get((image, manifest, name)) is None
                ]
            return self._absent(download, missing) if missing else ()

        positions, until = scan_read_ahead(
            download.tables, reading, ahead, absent
        )
        self._dispatcher.set_read_ahead(
            download, reading.reader, positions, priority, until
        )

    def _plan(
        self,
        download: Download,
        view: ChunkView,
        number: int,
        priority: Priority,
        keeps: ChunkFilter,
    ) -> Waiter:
        """Schedule the missing chunks of one segment as background work."""
        positions = {
            name: (part, bit)
            for part, bit, name in download.tables.listed(number)
            if keeps(name)
        }
        missing = view.missing(positions)
        absent = self._absent(download, missing) if missing else []
        return self._request_chunks(
            download,
            view,
            {name: positions[name] for name in absent},
            priority,
        )

    # -- received chunks --------------------------------------------------
    def _on_chunks(
        self,
        download: Download,
        source: str | None,
        chunks: Sequence[tuple[bytes, Payload]],
    ) -> None:
        """Pass verified chunks to the destination of their download."""
        key = download.key
        if key.project is not None:
            is_urgent = self._dispatcher.is_commit_urgent(download)
            self._writer.put(chunks, key.project, (key, source), is_urgent)
            return
        contents = {name: data_of(name, payload) for name, payload in chunks}
        with self._lock:
            self.chunks_passed_through += len(chunks)
            for name, data in contents.items():
                self._memory.put((key.image, key.manifest, name), data)
            self._dispatcher.deliver(download, contents)

    def _on_batch_stored(self, chunks: Sequence[ReceivedChunk]) -> None:
        """Notify listeners and waiters that chunks of one project are
        durable.
        """
        names = [chunk.name for chunk in chunks]
        with self._lock:
            self.chunks_received += len(names)
        sizes_by_source: dict[tuple[DownloadKey, str | None], list[int]] = {}
        for chunk in chunks:
            sizes_by_source.setdefault(chunk.owner, []).append(
                len(chunk.stored)
            )
        for (key, source), sizes in sizes_by_source.items():
            self._report_stored(key, len(sizes), sum(sizes), source)
        for manifest, positions in self._dispatcher.mark_stored(
            chunks[0].project, names
        ):
            self._seeder.record_received(manifest, positions)

    def _on_batch_failed(
        self, chunks: Sequence[ReceivedChunk], error: Exception
    ) -> None:
        """Fail the downloads whose chunks could not be stored.

        Their readers continue with a pass-through read, which finds these
        chunks in memory.
        """
        for chunk in chunks:
            key = chunk.owner[0]
            self._memory.put(
                (key.image, key.manifest, chunk.name),
                compression.unpack(
                    chunk.name, chunk.codec, chunk.stored, chunk.raw
                ),
            )
        with self._lock:
            self.chunks_passed_through += len(chunks)
        for key in {chunk.owner[0] for chunk in chunks}:
            self._dispatcher.abort(key.image, key.manifest, error)

    def _report_stored(
        self,
        key: DownloadKey,
        chunks: int,
        stored: int = 0,
        source: str | None = None,
    ) -> None:
        if chunks:
            self._arrivals.record_arrival(
                key.image, key.manifest, chunks, stored, source
            )
