# SPDX-License-Identifier: Apache-2.0
"""The tables of a manifest, as a node has them: names of chunks by their
places, and places by what they cover of the image."""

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

_KEPT = 64


class Table:
    """What a root or a segment lists, in few bytes.

    :ivar starts: where in the image each begins
    :ivar end: where the last one ends, or the hole behind it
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
    def of_root(cls, root: Manifest) -> 'Table':
        """Return the segments that a root lists."""
        return cls([Extent(its.length, its.name) for its in root.segments], 0)

    def __len__(self) -> int:
        return len(self.starts)

    def __getitem__(self, index: int) -> bytes:
        """Return a name.

        :raises IndexError: there are not so many
        """
        if not 0 <= index < len(self):
            raise IndexError(index)
        return self.names[index * NAME_BYTES : (index + 1) * NAME_BYTES]

    def __iter__(self) -> Iterator[bytes]:
        return map(self.__getitem__, range(len(self)))

    def under(self, start: int) -> int:
        """Return which name covers a place of the image, or is the last one
        before it."""
        return max(0, bisect.bisect_right(self.starts, start) - 1)

    def between(self, start: int, stop: int) -> range:
        """Return which names a range of the image needs."""
        return range(self.under(start), bisect.bisect_left(self.starts, stop))


class TableCache:
    """Tables that were read last. Safe for several threads.

    Each is named by its bytes: what was read once stays true.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kept: OrderedDict[tuple[bytes, int], Table] = OrderedDict()

    def get(self, key: tuple[bytes, int]) -> Table | None:
        with self._lock:
            if key in self._kept:
                self._kept.move_to_end(key)
            return self._kept.get(key)

    def put(self, key: tuple[bytes, int], table: Table) -> None:
        with self._lock:
            self._kept[key] = table
            while len(self._kept) > _KEPT:
                self._kept.popitem(last=False)


class Tables:
    """Of one manifest.

    Each method raises ChunkMissing if the root, or the segment that it needs,
    is not here.

    :param view: returns what is here of it. That has files open: kept for as
        long as these tables, it would keep the room of what is deleted.
    """

    def __init__(self, view: Callable[[], ChunkView], cache: TableCache):
        self._view = view
        self._cache = cache
        self._root: tuple[Manifest, Table] | None = None

    def _read_root(self) -> tuple[Manifest, Table]:
        if self._root is None:
            root = self._view().manifest()
            self._root = root, Table.of_root(root)
        return self._root

    @property
    def root(self) -> Manifest:
        return self._read_root()[0]

    def table(self, number: int) -> Table:
        """Return a table.

        :raises IndexError: there are not so many
        """
        root, segments = self._read_root()
        if not number:
            return segments
        ref, offset = root.segments[number - 1], segments.starts[number - 1]
        found = self._cache.get((ref.name, offset))
        if found is None:
            found = Table(self._view().segment(ref), offset)
            self._cache.put((ref.name, offset), found)
        return found

    def may_have(self, part: int) -> bool:
        """Say whether a part is one of the manifest, as far as its root
        tells."""
        number, first = bitmaps.table_of(part), bitmaps.table_index(part, 1)
        segments = self.root.segments
        if not number:
            return first < len(segments)
        return (
            number <= len(segments)
            and first * NAME_BYTES < segments[number - 1].size
        )

    def names(self, places: Mapping[int, int]) -> list[bytes]:
        """Return the names at some places, in their order.

        :raises IndexError: there is no such place
        """
        found = []
        for part, mask in places.items():
            table = self.table(bitmaps.table_of(part))
            found += [
                table[bitmaps.table_index(part, b)]
                for b in bitmaps.iter_bits(mask)
            ]
        return found

    def find(
        self, manifest: bytes, names: Collection[bytes], start: int
    ) -> tuple[dict[bytes, tuple[int, int]], bytes | None]:
        """Return the places of chunks, and what has to come before the rest
        can be found; None: there is no rest, or it has no place.

        :param manifest: its name
        :param start: where in the image they are, about
        """
        left, found, last = set(names), {}, manifest
        try:
            for part, bit, name in itertools.chain(
                self.listed(0),
                self.window(start, self.root.size),
                self.window(0, start),
            ):
                if name in left:
                    left.remove(name)
                    found[name] = part, bit
                    if not left:
                        break
                last = name
        except errors.ChunkMissing:
            return found, last
        return found, None

    def listed(self, number: int) -> Iterator[tuple[int, int, bytes]]:
        """Yield (part, mask, name) of what a table lists."""
        for index, name in enumerate(self.table(number)):
            yield *bitmaps.position_of(number, index), name

    def opening(self, start: int, stop: int, most: int) -> list[bytes]:
        """Return the names of what a read of a range needs to begin: the
        segment there, and some of its chunks."""
        root, segments = self._read_root()
        if not root.segments:
            return []
        number = segments.under(start)
        table = self.table(number + 1)
        under = table.between(start, stop)[:most]
        return [segments[number], *map(table.__getitem__, under)]

    def window(
        self, start: int, stop: int
    ) -> Iterator[tuple[int, int, bytes]]:
        """Yield (part, mask, name) of what a read of a range needs, in order:
        each segment, then its chunks."""
        _, segments = self._read_root()
        for number in segments.between(start, stop):
            yield *bitmaps.position_of(0, number), segments[number]
            table = self.table(number + 1)
            for index in table.between(start, stop):
                yield *bitmaps.position_of(number + 1, index), table[index]
