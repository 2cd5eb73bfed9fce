# SPDX-License-Identifier: Apache-2.0
"""Look up the chunks of a locally stored manifest by position or byte offset.

The root of a manifest lists segments, and each segment lists chunks. Both
kinds of list are parsed into compact tables, which are cached. For the
numbering of tables and positions, see ``core.transfer.bitmaps``.
"""

import bisect
import itertools
import threading
from array import array
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterator, Mapping

from glance_geo.core import errors
from glance_geo.core.images.manifest import NAME_BYTES, Extent, Manifest
from glance_geo.core.interfaces.chunks import ChunkView
from glance_geo.core.transfer import bitmaps

_CACHE_SIZE = 64


class ManifestTable:
    """A compact list of the names in a manifest root or segment, with byte
    offsets.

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
        """Build the table of the segments that a manifest root lists."""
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
        """Return the index of the last entry that starts at or before byte
        ``start``.

        The result is 0 if there is no such entry.
        """
        return max(0, bisect.bisect_right(self.starts, start) - 1)

    def between(self, start: int, stop: int) -> range:
        """Return the indexes of the entries needed to read bytes ``start`` to
        ``stop``.
        """
        return range(
            self.index_at(start), bisect.bisect_left(self.starts, stop)
        )


class TableCache:
    """An LRU cache of 64 parsed manifest segments. Thread-safe.

    The key is the segment's hash and byte offset, so entries never become
    stale.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._tables: OrderedDict[tuple[bytes, int], ManifestTable] = (
            OrderedDict()
        )

    def get(self, key: tuple[bytes, int]) -> ManifestTable | None:
        """Return the table cached for (segment hash, byte offset), or None."""
        with self._lock:
            if key in self._tables:
                self._tables.move_to_end(key)
            return self._tables.get(key)

    def put(self, key: tuple[bytes, int], table: ManifestTable) -> None:
        """Cache a table, evicting the least recently used one if the cache is
        full.
        """
        with self._lock:
            self._tables[key] = table
            while len(self._tables) > _CACHE_SIZE:
                self._tables.popitem(last=False)


class ManifestIndex:
    """Finds the chunks of one manifest by position, name or byte offset.

    Every method raises ``ChunkMissing`` if the manifest root, or a segment
    that the method needs, is not stored locally.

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
        """The parsed root of the manifest, read on first use."""
        return self._read_root()[0]

    def table(self, number: int) -> ManifestTable:
        """Return the list of names in the manifest root or in one segment.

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
        """Return True if a part (group of 64 chunk positions) may exist in the
        manifest.

        Only the manifest root is consulted, so the result can be a false
        positive.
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
        """Return the names of the chunks at the given manifest positions, in
        order.

        :param positions: maps part numbers to bit masks; see
            ``core.transfer.bitmaps``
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
    ) -> tuple[dict[bytes, tuple[int, int]], bytes | None]:
        """Search the manifest for the positions of the named chunks.

        :param manifest: hash of the manifest root
        :param start: byte offset in the image at which to start the search
        :returns: (the (part, bit) position of each chunk that was located, the
            name of the root or segment that must be downloaded to continue the
            search). The second item is None if the search finished.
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
        """Yield the bitmap position and name of each entry of a manifest
        table.

        :param number: 0 for the root, n + 1 for segment n
        :returns: (part number, one-bit mask, name) tuples
        """
        for index, name in enumerate(self.table(number)):
            yield *bitmaps.position_of(number, index), name

    def first_request_names(
        self, start: int, stop: int, limit: int
    ) -> list[bytes]:
        """Return the names needed to start reading bytes ``start`` to
        ``stop``.

        :returns: the segment that covers ``start``, followed by at most
            ``limit`` of its chunks; empty if the manifest has no segments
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
        """Yield the segments and chunks needed to read bytes ``start`` to
        ``stop``.

        :returns: (part number, one-bit mask, name) tuples in the order of
            reading, with each segment before its chunks
        """
        _, segments = self._read_root()
        for number in segments.between(start, stop):
            yield *bitmaps.position_of(0, number), segments[number]
            table = self.table(number + 1)
            for index in table.between(start, stop):
                yield *bitmaps.position_of(number + 1, index), table[index]
