# SPDX-License-Identifier: Apache-2.0
"""Streams a byte range of an image from the chunk store, verifying every
chunk.

The range is loaded in windows, a few ahead of the client. Missing chunks are
requested from a ``ChunkSource``, normally the agent, which downloads them from
other nodes and uses the reported read position for read-ahead. The first bytes
are loaded before streaming starts, so that an early failure can still become
an HTTP error status.
"""

from __future__ import annotations

import bisect
import contextlib
import itertools
import time
import uuid
import weakref
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, NamedTuple

from glance_geo.core import errors
from glance_geo.core.images import manifest
from glance_geo.core.images.chunker import Data
from glance_geo.core.images.manifest import Extent, Manifest, SegmentRef
from glance_geo.core.interfaces.sources import ChunkSource, ReadPosition
from glance_geo.core.transfer.priority import Priority
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.packs import ChunkLocation
from glance_geo.store.chunks.shared_state import LRUCache

_WINDOW = 1024 * 1024
# Windows decoded ahead of the client, and further windows whose missing chunks
# are added to a request.
_READ_AHEAD_WINDOWS = 4
_FETCH_AHEAD = 4
_FETCH_MAXIMUM = 128
# Interval between reports of the read position to the source.
_REPORT_SECONDS = 0.25
_END = 1 << 62
# Downloaded chunks that could not be stored, buffered for two threads.
_PASS_THROUGH_CHUNKS = 2 * _FETCH_MAXIMUM
_ATTEMPTS = 3
_ZEROS = bytes(_WINDOW)
# Chunks per index lookup: about 10 MB of image data.
_LOOKUP_CHUNKS = 256


class ReadWindow(NamedTuple):
    """A contiguous byte range of an image, about 1 MiB, loaded as one unit.

    :ivar start: byte offset in the image
    :ivar pieces: the content in order, as (extent, start, end); an extent is a
        chunk or a run of zeros, and the offsets select a slice of it
    :ivar locations: hash -> pack location of chunks that were stored locally
        when the window was planned; other chunks are looked up on loading
    """

    start: int
    pieces: Sequence[tuple[Extent, int, int]]
    locations: Mapping[bytes, ChunkLocation]

    @property
    def names(self) -> list[bytes]:
        """The hashes of the chunks needed to read this byte range of the
        image.
        """
        return [extent.name for extent, _, _ in self.pieces if extent.name]

    @property
    def missing(self) -> list[bytes]:
        """The hashes of the chunks without a known pack location."""
        return [name for name in self.names if name not in self.locations]


class NoSource:
    """A placeholder source of remote chunks that fails every request.

    It is used on a node that has no agent to download missing chunks.
    """

    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        use_store: bool = True,
        priority: Priority = Priority.READ,
        reading: ReadPosition | None = None,
    ) -> Mapping[bytes, bytes]:
        raise errors.ImageDataUnavailable(
            f'image {image_id}: {len(names)} chunks are not stored on this '
            'node, and no agent is configured to download them'
        )


class ImageReader:
    """Reads one image from the chunk store, and downloads missing chunks on
    demand.

    :param name: hash of the image's manifest
    :param source: provides the chunks that are not stored locally
    :ivar hits: approximate number of chunks found locally; two threads update
        it without a lock
    :ivar misses: approximate number of chunks not found locally
    """

    def __init__(
        self, store: ChunkStore, image: str, name: bytes, source: ChunkSource
    ):
        self._view = store.view([image], name)
        self._refs = store.refs
        self._parsed = store.parsed
        self._image = image
        self._name = name
        self._source = source
        self._pass_through: LRUCache[bytes] = LRUCache(_PASS_THROUGH_CHUNKS)
        self._request_options: dict[str, Any] = {}
        self._reader = uuid.uuid4().hex
        self._start = self._stop = 0
        # Time of the last position report; None until a chunk is missing.
        self._reported_at: float | None = None
        self.hits = self.misses = 0

    def _chunks(
        self,
        names: Sequence[bytes],
        start: int,
        following: Sequence[bytes] = (),
    ) -> dict[bytes, bytes]:
        """Return hash -> verified data, downloading missing or corrupt chunks.

        :param start: image offset at which the chunks are needed
        :param following: missing chunks that are needed next, to add to the
            same request
        """
        chunks: dict[bytes, bytes] = {}
        missing: Sequence[bytes] = names
        for attempt in range(_ATTEMPTS):
            local_chunks, missing = self._view.load(missing)
            if not attempt:
                self.hits += len(local_chunks)
                self.misses += len(missing)
            chunks.update(local_chunks)
            missing = self._take_pass_through(missing, chunks)
            if not missing:
                return chunks
            # The source skips the chunks that were stored in the meantime.
            read_ahead = [
                n
                for n in dict.fromkeys(following)
                if n not in missing and self._pass_through.get(n) is None
            ]
            # On the last attempt, bypass the store, which keeps corrupting the
            # chunk.
            bypass_store: dict[str, Any] = (
                {'use_store': False} if attempt == _ATTEMPTS - 1 else {}
            )
            self._reported_at = time.monotonic()
            passed_through = self._source.ensure(
                self._image,
                self._name,
                [
                    *missing,
                    *read_ahead[: max(0, _FETCH_MAXIMUM - len(missing))],
                ],
                reading=self._position(start, len(missing)),
                **bypass_store,
                **self._request_options,
            )
            if passed_through:
                for name, data in passed_through.items():
                    self._pass_through.put(name, data)
                missing = self._take_pass_through(missing, chunks)
                if not missing:
                    return chunks
        raise errors.ImageDataUnavailable(
            f'image {self._image}: chunk {missing[0].hex()} keeps failing '
            "verification on this node. Check the node's disk, and run "
            '"glance-geo store check --repair"'
        )

    def _position(self, start: int, needed: int) -> ReadPosition:
        # Only a failure in the first window can still become an HTTP status.
        return ReadPosition(
            self._reader, start, self._stop, needed, start > self._start
        )

    def _report_position(self, start: int) -> None:
        """Report the read position to the source, at most four times per
        second.
        """
        now = time.monotonic()
        if (
            self._reported_at is not None
            and now - self._reported_at > _REPORT_SECONDS
        ):
            self._reported_at = now
            # The remaining chunks may be local, so an unreachable source is no
            # error.
            with contextlib.suppress(errors.GeoError):
                self._source.ensure(
                    self._image,
                    self._name,
                    [],
                    reading=self._position(start, 0),
                    **self._request_options,
                )
            # Restart the interval, so that a slow agent is not called for each
            # window.
            self._reported_at = time.monotonic()

    def _take_pass_through(
        self, names: Sequence[bytes], chunks: dict[bytes, bytes]
    ) -> list[bytes]:
        """Add buffered pass-through chunks to ``chunks``, and return the other
        hashes.
        """
        missing = []
        for name in names:
            data = self._pass_through.get(name)
            if data is None:
                missing.append(name)
            else:
                chunks[name] = data
        return missing

    def manifest(self, start: int = 0) -> Manifest:
        """Return the image's parsed manifest, downloading it if it is not
        stored locally.

        :param start: byte offset at which reading will begin, as a hint for
            read-ahead
        :raises ImageDataUnavailable: the manifest cannot be obtained on this
            node
        :raises ManifestInvalid: the manifest is malformed
        """
        return manifest.parse_root(
            self._chunks([self._name], start)[self._name]
        )

    def _extents(
        self, root: Manifest, start: int, stop: int
    ) -> Iterator[tuple[int, Extent, ChunkLocation | None]]:
        """Yield (image offset, extent, pack location) for each extent that
        overlaps [start, stop). Zeros and missing chunks have no location.
        """
        for offset, ref in manifest.segments_in_range(
            root.segments, start, stop
        ):
            extents, ends = self._segment(ref, max(start, offset))
            first = bisect.bisect_right(ends, start - offset)
            last = bisect.bisect_left(ends, stop - offset)
            offset += ends[first - 1] if first else 0
            overlapping = iter(extents[first : last + 1])
            while batch := list(itertools.islice(overlapping, _LOOKUP_CHUNKS)):
                locations = self._view.locate(
                    extent.name for extent in batch if extent.name
                )
                for extent in batch:
                    yield offset, extent, locations.get(extent.name or b'')
                    offset += extent.length

    def _segment(
        self, ref: SegmentRef, start: int
    ) -> tuple[list[Extent], list[int]]:
        """Return a segment's extents, and the end offset of each within the
        segment.

        :param start: image offset at which the segment is needed
        """
        # Segments are content-addressed, so cache entries never become stale.
        parsed = self._parsed.get(ref.name)
        if parsed is None:
            extents = manifest.parse_segment(
                ref, self._chunks([ref.name], start)[ref.name]
            )
            parsed = (
                extents,
                list(
                    itertools.accumulate(extent.length for extent in extents)
                ),
            )
            self._parsed.put(ref.name, parsed)
        return parsed

    def _windows(
        self, root: Manifest, start: int, stop: int
    ) -> Iterator[ReadWindow]:
        """Yield windows that cover the range in order."""
        window: list[tuple[Extent, int, int]] = []
        locations: dict[bytes, ChunkLocation] = {}
        length = 0
        for offset, extent, location in self._extents(root, start, stop):
            if extent.name and location:
                locations[extent.name] = location
            low = max(start - offset, 0)
            high = min(stop - offset, extent.length)
            while low < high:
                # A run of zeros can be larger than memory, so split it.
                part = min(high, low + _WINDOW)
                window.append((extent, low, part))
                length += part - low
                low = part
                if length >= _WINDOW:
                    yield ReadWindow(start, window, locations)
                    start += length
                    window, locations, length = [], {}, 0
        if window:
            yield ReadWindow(start, window, locations)

    def _split_first(self, window: ReadWindow) -> list[ReadWindow]:
        """Split the first window, so that streaming starts as soon as one
        chunk is available.
        """
        missing = set(window.missing)
        count = length = 0
        for extent, low, high in window.pieces:
            if extent.name in missing and count:
                break
            count += 1
            length += high - low
            if extent.name in missing:
                break
        if count == len(window.pieces):
            return [window]
        locations = {
            extent.name: window.locations[extent.name]
            for extent, _, _ in window.pieces[count:]
            if extent.name and extent.name in window.locations
        }
        return [
            ReadWindow(window.start, window.pieces[:count], {}),
            ReadWindow(
                window.start + length, window.pieces[count:], locations
            ),
        ]

    def _load(
        self, window: ReadWindow, following: Sequence[bytes]
    ) -> list[Data]:
        """Return the verified content of a window, in order."""
        self._report_position(window.start)
        chunks = self._view.load_located(window.locations)
        self.hits += len(chunks)
        if unread := [name for name in window.names if name not in chunks]:
            chunks.update(self._chunks(unread, window.start, following))
        pieces: list[Data] = []
        for extent, low, high in window.pieces:
            if extent.name is None:
                pieces.append(_ZEROS[: high - low])
                continue
            data = chunks[extent.name]
            if len(data) != extent.length:
                raise errors.ManifestInvalid(
                    f'image {self._image}: the manifest lists '
                    f'{extent.length} bytes for chunk {extent.name.hex()}, '
                    f'but the chunk has {len(data)} bytes'
                )
            pieces.append(data[low:high])
        return pieces

    def read(
        self, start: int = 0, length: int | None = None
    ) -> tuple[Iterator[bytes], int]:
        """Start reading a byte range, and return (iterator over its data,
        image size).

        Errors are raised either immediately or by the iterator, which never
        ends early without one.

        :param length: number of bytes to read; None reads to the end
        :raises ImageDataUnavailable: a chunk cannot be obtained on this node
        :raises ManifestInvalid: the manifest is malformed
        """
        # Range reads come from booting guests, which wait for each one.
        self._request_options = (
            {} if length is None else {'priority': Priority.BOOT}
        )
        self._start = start
        # _END is larger than any image.
        self._stop = _END if length is None else start + length
        root = self.manifest(start)
        self._refs.mark_used(self._image, self._name)
        stop = root.size if length is None else min(root.size, start + length)
        with contextlib.ExitStack() as cleanup:
            # A single window is loaded before this method returns and needs no
            # lock.
            if stop - start > _WINDOW:
                cleanup.push(self._view.lock())
            prefetcher = _WindowPrefetcher(
                self._windows(root, start, max(start, stop)),
                self._load,
                self._split_first,
            )
            first = prefetcher.take()
            lock = cleanup.pop_all()

        def stream() -> Iterator[bytes]:
            pieces = first
            try:
                while pieces is not None:
                    # WSGI requires bytes. Joining in this thread leaves them
                    # in the CPU cache for the write to the socket.
                    yield b''.join(pieces)
                    pieces = prefetcher.take()
            finally:
                prefetcher.close()
                lock.close()

        iterator = stream()
        # A generator that is never started does not run its finally clause.
        weakref.finalize(iterator, lock.close)
        return iterator, root.size


class _WindowPrefetcher:
    """Loads windows ahead of the client, in two threads."""

    def __init__(
        self,
        windows: Iterator[ReadWindow],
        load: Callable[[ReadWindow, Sequence[bytes]], list[Data]],
        first: Callable[[ReadWindow], list[ReadWindow]],
    ):
        self._windows = windows
        self._load = load
        self._planned: deque[ReadWindow] = deque()
        for window in itertools.islice(windows, 1):
            self._planned.extend(first(window))
        self._is_divided = len(self._planned) > 1
        self._loading: deque[Future[list[Data]]] = deque()
        self._pool = ThreadPoolExecutor(2, thread_name_prefix='geo-read')

    def take(self) -> list[Data] | None:
        """Return the data of the next window, or None at the end.

        :raises GeoError: see ``ImageReader.read``; the prefetcher is then
            closed
        """
        try:
            if self._is_divided:
                # Do not plan ahead yet: the next manifest segment may be
                # remote.
                self._is_divided = False
                return self._load(
                    self._planned.popleft(), self._planned[0].missing
                )
            while len(self._loading) < _READ_AHEAD_WINDOWS and self._plan():
                window = self._planned.popleft()
                if not (self._loading or self._planned):
                    # A thread gains nothing for the only or last window.
                    return self._load(window, [])
                following = [
                    name
                    for planned in self._planned
                    for name in planned.missing
                ]
                self._loading.append(
                    self._pool.submit(self._load, window, following)
                )
            if not self._loading:
                self.close()
                return None
            return self._loading.popleft().result()
        except BaseException:
            self.close()
            raise

    def _plan(self) -> bool:
        """Queue the upcoming windows, and return True if any remain."""
        while len(self._planned) <= _FETCH_AHEAD:
            window = next(self._windows, None)
            if window is None:
                break
            self._planned.append(window)
        return bool(self._planned)

    def close(self) -> None:
        self._pool.shutdown(wait=False, cancel_futures=True)
