# SPDX-License-Identifier: Apache-2.0
"""Reading an image: a manifest's byte range becomes verified bytes.

The range is read in windows, a few ahead of the reader. What a window lacks
is asked of a ``ChunkSource`` (the agent, which fetches it from other nodes),
which is told where the reader is and fetches ahead of it. The first bytes are
here before reading begins, so that an error there can still become an HTTP
status.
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
from glance_geo.core.images.manifest import Extent, Manifest, SegmentRef
from glance_geo.core.interfaces.sources import ChunkSource, ReadPosition
from glance_geo.core.transfer.priority import Priority
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.shared_state import LRUCache

_WINDOW = 1024 * 1024
# Windows that are decoded ahead of the reader, and windows after the one that
# lacks something whose chunks are fetched with it.
_AHEAD = 4
_FETCH_AHEAD = 4
_FETCH_MAXIMUM = 128
# How often the source is told where the reader is.
_TOLD_SECONDS = 0.25
_END = 1 << 62
# Chunks in hand that came and could not be stored: of two threads.
_PASSED = 2 * _FETCH_MAXIMUM
_ATTEMPTS = 3
_ZEROS = bytes(1024 * 1024)
_PIECE = 256 * 1024


class Window(NamedTuple):
    """A part of the image.

    :ivar start: where it begins in the image
    :ivar pieces: (extent, from, to) of what it is made of, in order
    """

    start: int
    pieces: Sequence[tuple[Extent, int, int]]

    @property
    def names(self) -> list[bytes]:
        return [extent.name for extent, _, _ in self.pieces if extent.name]


class NoSource:
    """The source of a node without an agent: what is missing stays so."""

    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        kept: bool = True,
        purpose: Priority = Priority.READ,
        reading: ReadPosition | None = None,
    ) -> Mapping[bytes, bytes]:
        raise errors.ImageDataUnavailable(
            f'image {image_id}: {len(names)} chunks are not at this node '
            f'and no agent is configured to fetch them'
        )


class ImageReader:
    """Reads one image through the chunk store.

    :ivar found: how many chunks were here, about: two threads count
    :ivar missed: how many were not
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
        self._passed: LRUCache[bytes] = LRUCache(_PASSED)
        self._reads: dict[str, Any] = {}
        self._reader = uuid.uuid4().hex
        self._start = self._stop = 0
        # When the source was told where the reader is; None: nothing was
        # missing yet.
        self._told: float | None = None
        self.found = self.missed = 0

    def _chunks(
        self,
        names: Sequence[bytes],
        start: int,
        following: Sequence[bytes] = (),
    ) -> dict[bytes, bytes]:
        """Return verified chunks, fetching what is missing or corrupt.

        :param start: where in the image they are needed
        :param following: what will be wanted next, to be fetched along
        """
        found: dict[bytes, bytes] = {}
        missing: Sequence[bytes] = names
        for attempt in range(_ATTEMPTS):
            here, missing = self._view.load(missing)
            if not attempt:
                self.found += len(here)
                self.missed += len(missing)
            found.update(here)
            missing = self._not_passed(missing, found)
            if not missing:
                return found
            more = self._view.missing(
                n
                for n in following
                if n not in missing and self._passed.get(n) is None
            )
            # What is stored and stays unreadable can't be replaced there.
            last: dict[str, Any] = (
                {'kept': False} if attempt == _ATTEMPTS - 1 else {}
            )
            self._told = time.monotonic()
            given = self._source.ensure(
                self._image,
                self._name,
                [*missing, *more[: max(0, _FETCH_MAXIMUM - len(missing))]],
                reading=self._reading(start, len(missing)),
                **last,
                **self._reads,
            )
            if given:
                for name, data in given.items():
                    self._passed.put(name, data)
                missing = self._not_passed(missing, found)
                if not missing:
                    return found
        raise errors.ImageDataUnavailable(
            f'image {self._image}: chunk {missing[0].hex()} keeps failing '
            f'verification on this node'
        )

    def _reading(self, start: int, needed: int) -> ReadPosition:
        # Only of what comes first a failure can still become a status.
        return ReadPosition(
            self._reader, start, self._stop, needed, start > self._start
        )

    def _tell(self, start: int) -> None:
        """Tell the source, now and then, where the reader is."""
        now = time.monotonic()
        if self._told is not None and now - self._told > _TOLD_SECONDS:
            self._told = now
            # What the reader needs may be here, with no source to be told.
            with contextlib.suppress(errors.GeoError):
                self._source.ensure(
                    self._image,
                    self._name,
                    [],
                    reading=self._reading(start, 0),
                    **self._reads,
                )
            # An agent that is slow to answer must not be told at each window.
            self._told = time.monotonic()

    def _not_passed(
        self, names: Sequence[bytes], found: dict[bytes, bytes]
    ) -> list[bytes]:
        """Take what came and could not be stored; return the others."""
        left = []
        for name in names:
            data = self._passed.get(name)
            if data is None:
                left.append(name)
            else:
                found[name] = data
        return left

    def manifest(self, start: int = 0) -> Manifest:
        """Return the image's manifest, fetched if need be.

        :param start: where reading is to begin
        :raises BitsElsewhere, BitsUnavailable, ManifestInvalid: see there
        """
        return manifest.parse_root(
            self._chunks([self._name], start)[self._name]
        )

    def _extents(
        self, root: Manifest, start: int, stop: int
    ) -> Iterator[tuple[int, Extent]]:
        """Yield (image offset, extent) of those that overlap a range."""
        for offset, ref in manifest.within(root.segments, start, stop):
            extents, ends = self._segment(ref, max(start, offset))
            first = bisect.bisect_right(ends, start - offset)
            offset += ends[first - 1] if first else 0
            for extent in itertools.islice(extents, first, None):
                if offset >= stop:
                    return
                yield offset, extent
                offset += extent.length

    def _segment(
        self, ref: SegmentRef, start: int
    ) -> tuple[list[Extent], list[int]]:
        """Return a segment's extents, and where each ends in it.

        :param start: where in the image it is needed
        """
        # Named by its bytes: what was parsed once stays true.
        found = self._parsed.get(ref.name)
        if found is None:
            extents = manifest.parse_segment(
                ref, self._chunks([ref.name], start)[ref.name]
            )
            found = (
                extents,
                list(
                    itertools.accumulate(extent.length for extent in extents)
                ),
            )
            self._parsed.put(ref.name, found)
        return found

    def _windows(
        self, root: Manifest, start: int, stop: int
    ) -> Iterator[Window]:
        """Yield windows that cover the range in order."""
        window: list[tuple[Extent, int, int]] = []
        length = 0
        for offset, extent in self._extents(root, start, stop):
            low = max(start - offset, 0)
            high = min(stop - offset, extent.length)
            while low < high:
                # A hole can be larger than memory: take it in parts.
                part = min(high, low + _WINDOW)
                window.append((extent, low, part))
                length += part - low
                low = part
                if length >= _WINDOW:
                    yield Window(start, window)
                    start += length
                    window, length = [], 0
        if window:
            yield Window(start, window)

    def _first(self, window: Window) -> list[Window]:
        """Divide the first window, so that bytes go out as soon as the first
        chunk is here."""
        missing = set(self._view.missing(window.names))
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
        return [
            Window(window.start, window.pieces[:count]),
            Window(window.start + length, window.pieces[count:]),
        ]

    def _load(self, window: Window, following: Sequence[bytes]) -> list[bytes]:
        self._tell(window.start)
        chunks = self._chunks(window.names, window.start, following)
        pieces: list[bytes] = []
        batch: list[bytes] = []
        size = 0

        def close() -> None:
            nonlocal size
            if batch:
                pieces.append(batch[0] if len(batch) == 1 else b''.join(batch))
                batch.clear()
                size = 0

        for extent, low, high in window.pieces:
            if extent.name is None:
                # The same zeros again and again: nothing is copied.
                close()
                pieces += [_ZEROS] * ((high - low) // len(_ZEROS))
                rest = (high - low) % len(_ZEROS)
                if rest:
                    pieces.append(_ZEROS[:rest])
                continue
            data = chunks[extent.name]
            if len(data) != extent.length:
                raise errors.ManifestInvalid(
                    f'image {self._image}: its manifest says '
                    f'{extent.length} bytes of chunk {extent.name.hex()}, '
                    f'which has {len(data)}'
                )
            if (low, high) != (0, len(data)):
                data = data[low:high]
            batch.append(data)
            size += len(data)
            if size >= _PIECE:
                close()
        close()
        return pieces

    def read(
        self, start: int = 0, length: int | None = None
    ) -> tuple[Iterator[bytes], int]:
        """Return (iterator over the range's bytes, image size).

        :raises BitsElsewhere, BitsUnavailable, ManifestInvalid: at once, or
            from the iterator, which never ends early as if whole
        """
        # So reads a guest that boots; nobody else waits for each range.
        self._reads = {} if length is None else {'purpose': Priority.BOOT}
        self._start = start
        # No image is as long as what stands for its end.
        self._stop = _END if length is None else start + length
        root = self.manifest(start)
        self._refs.used(self._image, self._name)
        stop = root.size if length is None else min(root.size, start + length)
        with contextlib.ExitStack() as cleanup:
            # One window is loaded before this method returns.
            if stop - start > _WINDOW:
                cleanup.push(self._view.lock())
            ahead = _Prefetcher(
                self._windows(root, start, max(start, stop)),
                self._load,
                self._first,
            )
            first = ahead.take()
            lock = cleanup.pop_all()

        def stream() -> Iterator[bytes]:
            pieces = first
            try:
                while pieces is not None:
                    yield from pieces
                    pieces = ahead.take()
            finally:
                ahead.close()
                lock.close()

        iterator = stream()
        # A generator that is never started does not run its finally clause.
        weakref.finalize(iterator, lock.close)
        return iterator, root.size


class _Prefetcher:
    """Loads windows ahead of the reader, in two threads."""

    def __init__(
        self,
        windows: Iterator[Window],
        load: Callable[[Window, Sequence[bytes]], list[bytes]],
        first: Callable[[Window], list[Window]],
    ):
        self._windows = windows
        self._load = load
        self._planned: deque[Window] = deque()
        for window in itertools.islice(windows, 1):
            self._planned.extend(first(window))
        self._is_divided = len(self._planned) > 1
        self._loading: deque[Future[list[bytes]]] = deque()
        self._pool = ThreadPoolExecutor(2, thread_name_prefix='geo-read')

    def take(self) -> list[bytes] | None:
        """Return the next window's pieces; None at the end.

        :raises GeoError: as ``ImageReader.read``; nothing more comes then
        """
        try:
            if self._is_divided:
                # Those who know what comes next may be far away.
                self._is_divided = False
                return self._load(
                    self._planned.popleft(), self._planned[0].names
                )
            while len(self._loading) < _AHEAD and self._plan():
                window = self._planned.popleft()
                if not (self._loading or self._planned):
                    # The only one, or the last: a thread would have nothing
                    # to run beside.
                    return self._load(window, [])
                following = [
                    name for each in self._planned for name in each.names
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
        """Look at the next windows; say whether there is one."""
        while len(self._planned) <= _FETCH_AHEAD:
            window = next(self._windows, None)
            if window is None:
                break
            self._planned.append(window)
        return bool(self._planned)

    def close(self) -> None:
        self._pool.shutdown(wait=False, cancel_futures=True)
