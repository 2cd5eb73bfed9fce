# SPDX-License-Identifier: Apache-2.0
"""Look up the chunks of a locally stored manifest by position or byte offset.

The root of a manifest lists segments, and each segment lists chunks. Both
kinds of list are parsed into compact tables, which are cached. For the
numbering of tables and positions, see ``core.transfer.bitmaps``.
"""

import bisect
import itertools
import math
from array import array
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.images.chunker import AVERAGE
from glance_geo.core.images.manifest import NAME_BYTES, Extent, Manifest
from glance_geo.core.interfaces.chunks import ChunkView
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.core.transfer import bitmaps
from glance_geo.replication.runtime.cache import ExpiringCache
from glance_geo.replication.runtime.runtime import Runtime

_CACHED_TABLES = 64
_CACHE_IDLE_SECONDS = 60.0
# A slow connection can stall the reader while the link has spare capacity.
# Most of the next window is then already stored, so scan up to this many
# windows.
_MAX_WINDOWS = 4
# Stop the scan once this fraction of a window is missing. The next scan runs
# when half a window remains.
_ENOUGH = 0.75

ChunkPosition = tuple[int, int]
"""The (part, bit) position of a chunk in a manifest."""


class ManifestTable:
    """One list of hashes from a manifest, searchable by byte offset.

    A manifest has two levels: its root lists segments, and each segment lists
    chunks. A table holds one of these lists in compact form.

    :param extents: the length and hash of each entry; one without a hash is a
        hole in the image
    :param offset: byte offset in the image at which the first extent starts
    :ivar starts: the byte offset in the image of each entry
    :ivar end: the byte offset after the last entry and any hole that follows
        it
    """

    __slots__ = ('names', 'starts', 'end')

    def __init__(self, extents: list[Extent], offset: int):
        names = bytearray()
        self.starts = array('Q')
        for extent in extents:
            if extent.name is not None:
                names += extent.name
                self.starts.append(offset)
            offset += extent.length
        self.names = bytes(names)
        self.end = offset

    @classmethod
    def from_root(cls, root: Manifest) -> 'ManifestTable':
        """Build a table for finding a manifest's segments by byte offset.

        :param root: the top level of the manifest. It lists the segments, each
            of which lists the chunks of one byte range of the image.
        """
        return cls(
            [
                Extent(segment.length, segment.name)
                for segment in root.segments
            ],
            0,
        )

    def __len__(self) -> int:
        return len(self.starts)

    def __getitem__(self, index: int) -> bytes:
        """Return the name (hash) of the entry at ``index``.

        :raises IndexError: the index is out of range
        """
        if not 0 <= index < len(self):
            raise IndexError(index)
        return self.names[index * NAME_BYTES : (index + 1) * NAME_BYTES]

    def __iter__(self) -> Iterator[bytes]:
        return map(self.__getitem__, range(len(self)))

    def index_at(self, start: int) -> int:
        """Find the manifest entry at which a read of the image must begin.

        :param start: byte offset in the image
        :returns: the index of the last entry that starts at or before that
            offset; 0 if there is none
        """
        return max(0, bisect.bisect_right(self.starts, start) - 1)

    def between(self, start: int, stop: int) -> range:
        """Find the manifest entries that cover a byte range of the image.

        :param start: offset of the first byte
        :param stop: offset after the last byte
        :returns: the indexes of those entries in this list
        """
        return range(
            self.index_at(start), bisect.bisect_left(self.starts, stop)
        )


TableCache = ExpiringCache[tuple[bytes, int], ManifestTable]
"""Parsed manifest segments. The key is the segment's hash and its byte offset
in the image, so entries never become stale."""


def create_table_cache(runtime: Runtime) -> TableCache:
    """Return a cache for the 64 most recently used manifest segments."""
    return ExpiringCache(runtime, _CACHED_TABLES, _CACHE_IDLE_SECONDS)


class ManifestIndex:
    """Finds the chunks of one manifest by position, hash or byte offset.

    A manifest is stored in pieces: its root lists segments, and each segment
    lists chunks. Every method raises ``ChunkMissing`` if a piece that it needs
    is not stored locally.

    :param view: opens the local chunks of the image. A view is opened for each
        access, because its open files would keep deleted data on disk.
    """

    def __init__(self, view: Callable[[], ChunkView], cache: TableCache):
        self._view = view
        self._cache = cache
        self._root: tuple[Manifest, ManifestTable] | None = None

    def _read_root(self) -> tuple[Manifest, ManifestTable]:
        if self._root is None:
            root = self._view().manifest()
            self._root = root, ManifestTable.from_root(root)
        return self._root

    @property
    def root(self) -> Manifest:
        """The parsed top level of the manifest, read on first use.

        It lists the manifest's segments, which in turn list the chunks.
        """
        return self._read_root()[0]

    def table(self, number: int) -> ManifestTable:
        """Return one of the manifest's lists of hashes, with byte offsets.

        The manifest's root lists segments, and each segment lists chunks.

        :param number: 0 for the root, n + 1 for segment n
        :raises IndexError: the manifest has no such segment
        """
        root, segments = self._read_root()
        if not number:
            return segments
        ref, offset = root.segments[number - 1], segments.starts[number - 1]
        table = self._cache.get((ref.name, offset))
        if table is None:
            table = ManifestTable(self._view().segment(ref), offset)
            self._cache.put((ref.name, offset), table)
        return table

    def may_have(self, part: int) -> bool:
        """Return True if a group of chunk positions may exist in the manifest.

        Used to ignore invalid positions that a peer reports. Only the top
        level of the manifest is read, so the result can be a false positive.

        :param part: number of a group of 64 consecutive manifest entries
        """
        number, first = bitmaps.table_of(part), bitmaps.table_index(part, 1)
        segments = self.root.segments
        if not number:
            return first < len(segments)
        return (
            number <= len(segments)
            and first * NAME_BYTES < segments[number - 1].size
        )

    def names(self, positions: Mapping[int, int]) -> list[bytes]:
        """Return the hashes of the chunks at given manifest positions, in
        order.

        :param positions: maps the number of a group of 64 consecutive manifest
            entries to a bit mask that selects entries of the group
        :raises IndexError: the manifest has no such position
        """
        names = []
        for part, mask in positions.items():
            table = self.table(bitmaps.table_of(part))
            names += [
                table[bitmaps.table_index(part, b)]
                for b in bitmaps.iter_bits(mask)
            ]
        return names

    def find(
        self, manifest: bytes, names: Collection[bytes], start: int
    ) -> tuple[dict[bytes, ChunkPosition], bytes | None]:
        """Find the positions of chunks in the manifest, given their hashes.

        A position is (number of a group of 64 consecutive entries, mask with
        the entry's bit set). The search stops early at a piece of the manifest
        that is not stored locally.

        :param manifest: hash of the manifest
        :param start: byte offset in the image at which to start the search
        :returns: (the position of each located chunk by hash, the hash of the
            manifest piece that must be downloaded to continue). The second
            item is None if the search finished.
        """
        remaining, positions, last = set(names), {}, manifest
        try:
            for part, bit, name in itertools.chain(
                self.listed(0),
                self.window(start, self.root.size),
                self.window(0, start),
            ):
                if name in remaining:
                    remaining.remove(name)
                    positions[name] = part, bit
                    if not remaining:
                        break
                last = name
        except errors.ChunkMissing:
            return positions, last
        return positions, None

    def listed(self, number: int) -> Iterator[tuple[int, int, bytes]]:
        """Yield the position and hash of each entry in one manifest list.

        The manifest's root lists segments, and each segment lists chunks.

        :param number: 0 for the root, n + 1 for segment n
        :returns: (number of the entry's group of 64 consecutive entries, mask
            with the entry's bit in that group set, hash) tuples
        """
        for index, name in enumerate(self.table(number)):
            yield *bitmaps.position_of(number, index), name

    def first_request_names(
        self, start: int, stop: int, limit: int
    ) -> list[bytes]:
        """Return the hashes needed to start reading bytes ``start`` to
        ``stop``.

        :returns: the hash of the manifest segment (sublist of chunks) that
            covers ``start``, followed by those of at most ``limit`` of its
            chunks; empty if the manifest has no segments
        """
        root, segments = self._read_root()
        if not root.segments:
            return []
        number = segments.index_at(start)
        table = self.table(number + 1)
        indexes = table.between(start, stop)[:limit]
        return [segments[number], *map(table.__getitem__, indexes)]

    def window(
        self, start: int, stop: int
    ) -> Iterator[tuple[int, int, bytes]]:
        """Yield the items needed to read image bytes ``start`` to ``stop``.

        The items are chunks in the order of reading, each run of them preceded
        by the manifest segment that lists them.

        :returns: (group, mask, hash) tuples. The group numbers 64 consecutive
            manifest entries, and the mask has the item's bit in that group
            set.
        """
        _, segments = self._read_root()
        for number in segments.between(start, stop):
            yield *bitmaps.position_of(0, number), segments[number]
            table = self.table(number + 1)
            for index in table.between(start, stop):
                yield *bitmaps.position_of(number + 1, index), table[index]


class ReadAhead(NamedTuple):
    """The result of a read-ahead scan: the missing chunks that a reader needs
    next.

    :ivar positions: the manifest position of each chunk by name, in order
    :ivar until: byte offset that the reader must reach before another scan can
        find more chunks
    """

    positions: dict[bytes, ChunkPosition]
    until: float


def scan_read_ahead(
    tables: ManifestIndex,
    reading: ReadPosition,
    chunks: int,
    absent: Callable[[Collection[bytes]], Collection[bytes]],
) -> ReadAhead:
    """Find the missing chunks to download ahead of a reading client.

    The reader is blocked during the scan, which takes about a third of a
    second for the window of a fast link. Each scan therefore also determines
    when the next one will be worthwhile.

    :param tables: the image's manifest, searchable by byte offset
    :param reading: the client's current position and the end of its read
    :param chunks: target number of chunks in flight
    :param absent: given chunk hashes, returns those that have to be downloaded
    """
    window = tables.window(reading.start, reading.stop)
    seen: set[bytes] = set()
    positions: dict[bytes, ChunkPosition] = {}
    for _ in range(_MAX_WINDOWS):
        listed: list[tuple[int, int, bytes]] = []
        try:
            listed.extend(itertools.islice(window, chunks))
            until = math.inf if len(listed) < chunks else None
        except errors.ChunkMissing:
            until = 0  # The next segment must be downloaded first.
        missing = set(absent({name for _, _, name in listed} - seen))
        for part, bit, name in listed:
            seen.add(name)
            if name in missing:
                positions.setdefault(name, (part, bit))
        if until is None and len(positions) > _ENOUGH * chunks:
            until = 0
        if until is not None:
            break
    else:
        until = reading.start + chunks * AVERAGE // 2
    return ReadAhead(
        dict(sorted(positions.items(), key=lambda entry: entry[1])), until
    )
