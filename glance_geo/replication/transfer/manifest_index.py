# SPDX-License-Identifier: Apache-2.0
"""Looks up the blocks of a manifest by number or by byte offset.

For the numbering, see ``core.transfer.blocks``.
"""

import bisect
import functools
from array import array
from collections.abc import Callable, Iterable, Iterator

from glance_geo.core.images import manifest as manifests
from glance_geo.core.images.manifest import NAME_BYTES, Extent, Manifest
from glance_geo.core.transfer import blocks
from glance_geo.core.transfer.blocks import FIRST_CHUNK_LIST, Block


class _List:
    """The entries of a manifest's root or of a segment, in compact form.

    :param extents: the entries in image order; those without a name are holes
    :param offset: the byte offset in the image of the first extent
    """

    def __init__(self, extents: Iterable[Extent], offset: int):
        names = []
        self.lengths, self.offsets = array('Q'), array('Q')
        for extent in extents:
            if extent.name is not None:
                names.append(extent.name)
                self.lengths.append(extent.length)
                self.offsets.append(offset)
            offset += extent.length
        self._names = b''.join(names)

    def names(self, entries: slice) -> list[bytes]:
        return [
            self._names[entry * NAME_BYTES : (entry + 1) * NAME_BYTES]
            for entry in range(len(self.offsets))[entries]
        ]

    def between(self, start: int, stop: int) -> range:
        """Return the entries that may overlap a byte range of the image."""
        first = max(0, bisect.bisect_right(self.offsets, start) - 1)
        return range(first, bisect.bisect_left(self.offsets, stop))


class ManifestIndex:
    """The blocks of one manifest. Thread-safe.

    All methods raise ``ChunkMissing`` if they need a part of the manifest that
    is not on this node, and ``ManifestInvalid`` if that part is malformed.

    :param manifest: the hash of the manifest's root
    :param read: returns the root or a segment, given its hash
    :param cached_segments: the number of parsed segments to keep
    """

    def __init__(
        self,
        manifest: bytes,
        read: Callable[[bytes], bytes],
        cached_segments: int = 8,
    ):
        self._manifest = manifest
        self._read = read
        self._chunk_list = functools.lru_cache(cached_segments)(self._parse)

    @functools.cached_property
    def root(self) -> Manifest:
        """The parsed root, which has the image's size and its segments."""
        return manifests.parse_root(self._read(self._manifest))

    @functools.cached_property
    def distinct_segments(self) -> dict[bytes, int]:
        """Maps each segment's hash to its first position in the root."""
        return {ref.name: n - 1 for ref, n in self.root.numbers.items()}

    @functools.cached_property
    def _segments(self) -> _List:
        refs = self.root.segments
        return _List((Extent(ref.length, ref.name) for ref in refs), 0)

    def _parse(self, segment: int) -> _List:
        ref = self.root.segments[segment]
        extents = manifests.parse_segment(ref, self._read(ref.name))
        return _List(extents, self._segments.offsets[segment])

    def block(self, number: int) -> Block:
        """Return a block by its number.

        :raises IndexError: the manifest has no such block
        """
        list_number, first = blocks.locate(number)
        entries = slice(first, first + blocks.CHUNKS)
        if not number:
            return Block(0, [self._manifest], [blocks.MAX_ROOT_BYTES], [0])
        if list_number == blocks.ROOT_LIST:
            raise IndexError(number)
        if list_number == blocks.SEGMENT_LIST:
            listed = self._segments
            lengths = [ref.size for ref in self.root.segments[entries]]
        else:
            listed = self._chunk_list(list_number - FIRST_CHUNK_LIST)
            lengths = listed.lengths[entries].tolist()
        if not lengths:
            raise IndexError(number)
        names, offsets = listed.names(entries), listed.offsets[entries]
        return Block(number, names, lengths, offsets)

    def segments_between(self, start: int, stop: int) -> range:
        """Return the positions of the segments that cover a byte range."""
        return self._segments.between(start, stop)

    def segment_entry(self, segment: int) -> tuple[int, bytes]:
        """Return the number of the block that has a segment, and its hash."""
        number = blocks.number_of(blocks.SEGMENT_LIST, segment)
        return number, self.root.segments[segment].name

    def numbers_in(
        self, segment: int, start: int = 0, stop: int | None = None
    ) -> range:
        """Return the numbers of a segment's blocks, or only of those that may
        overlap a byte range of the image.
        """
        stop = self.root.size if stop is None else stop
        if not (entries := self._chunk_list(segment).between(start, stop)):
            return range(0)
        first, last = (
            blocks.number_of(FIRST_CHUNK_LIST + segment, entry)
            for entry in (entries[0], entries[-1])
        )
        return range(first, last + 1)

    def data_blocks(self) -> Iterator[Block]:
        """Yield the data blocks, without those of repeated segments."""
        for segment in self.distinct_segments.values():
            yield from map(self.block, self.numbers_in(segment))

    def chunks_between(
        self, start: int, stop: int
    ) -> Iterator[tuple[int, bytes]]:
        """Yield the offset and the name of the chunks in a byte range."""
        for segment in self.segments_between(start, stop):
            listed = self._chunk_list(segment)
            entries = listed.between(start, stop)
            part = slice(entries.start, entries.stop)
            yield from zip(
                listed.offsets[part], listed.names(part), strict=True
            )
