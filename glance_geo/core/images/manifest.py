# SPDX-License-Identifier: Apache-2.0
"""The manifest format, which lists the chunks and holes of an image.

A manifest consists of a *root* that lists *segments*, each of which lists
chunks. Roots and segments are stored like chunks, under the BLAKE3 hash of
their content. The hash of the root is the name of the manifest. All integers
are little-endian.

Root: ``GGM1``, u64 image size, u32 number of segments, and then for each
segment: u64 image bytes covered, u32 size of the encoded segment, 32-byte
name.

Segment: ``GGS1``, and then a u32 for each entry. If its top bit is set, the
entry is a hole whose length is in the low 31 bits. Otherwise the u32 is the
length of a chunk, and the chunk's 32-byte name follows.

Segment boundaries depend on the chunk names, so an insertion early in an image
leaves later segments unchanged. The first segment is short, because no image
data can be verified until the segment that lists it has been downloaded.
"""

from __future__ import annotations

import dataclasses
import itertools
import struct
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

import blake3

from glance_geo.core import errors
from glance_geo.core.images.chunker import MAXIMUM, Data, Hole

NAME_BYTES = 32
SEGMENT_MAXIMUM = 1024 * 1024
_ROOT_MAGIC = b'GGM1'
_SEGMENT_MAGIC = b'GGS1'
_ROOT_HEAD = struct.Struct('<4sQI')
_ROOT_ENTRY = struct.Struct('<QI32s')
_LENGTH = struct.Struct('<I')
_HOLE_BIT = 0x80000000
_FIRST_ENTRIES = 64
_MIN_ENTRIES = 512
_MAX_ENTRIES = 8192
_BOUNDARY_MASK = 2047


def name_of(data: Data) -> bytes:
    """Return the name under which a chunk or a part of a manifest is stored:
    its 32-byte BLAKE3 hash.
    """
    return blake3.blake3(data).digest()


class Extent(NamedTuple):
    """A contiguous range of an image: a chunk, or a run of zeros (a hole) if
    ``name`` is None.
    """

    length: int
    name: bytes | None


@dataclasses.dataclass(frozen=True, slots=True)
class SegmentRef:
    """A reference to one segment of a manifest.

    A manifest's list of chunks is split into segments, which are stored
    separately. The top level of the manifest is a list of these references.

    :ivar length: number of image bytes that the segment covers
    :ivar size: size of the encoded segment in bytes
    :ivar name: content hash of the segment
    """

    length: int
    size: int
    name: bytes


@dataclasses.dataclass(frozen=True)
class Manifest:
    """The top level of an image's manifest.

    The image's list of chunks is split into segments, which are stored
    separately.

    :ivar size: size of the image in bytes
    :ivar segments: references to the segments, in image order
    """

    size: int
    segments: tuple[SegmentRef, ...]

    @property
    def distinct(self) -> Mapping[SegmentRef, int]:
        """Maps each distinct segment to its number of occurrences, in order.

        A manifest can repeat a few segments a million times. Iterate over this
        mapping to examine each segment only once.
        """
        return Counter(self.segments)

    @property
    def numbers(self) -> Mapping[SegmentRef, int]:
        """Maps each distinct segment to its first position in the manifest.

        A segment can occur more than once. Positions are counted from 1.
        """
        positions: dict[SegmentRef, int] = {}
        for number, ref in enumerate(self.segments, 1):
            positions.setdefault(ref, number)
        return positions


@dataclasses.dataclass(frozen=True)
class Coverage:
    """How much of an image a chunk store contains, in bytes.

    :ivar size: size of the image; 0 if the image is empty or its size is not
        yet known
    :ivar present: image bytes that are available locally; runs of zeros count
        once the section of the manifest that lists them is present
    :ivar data: total size of the chunks, counting a repeated chunk once per
        section (segment) of the manifest
    :ivar missing: the number of bytes of ``data`` that must still be stored
    """

    size: int = 0
    present: int = 0
    data: int = 0
    missing: int = 0


class ManifestBuilder:
    """Builds a manifest from an image's chunks and runs of zeros.

    The entries are added in image order, and are grouped into separately
    stored sections called segments. ``add`` and ``finish`` yield the encoded
    segments, which the caller must store. ``root`` then returns the encoded
    top level of the manifest, which lists the segments.
    """

    def __init__(self) -> None:
        self._refs: list[SegmentRef] = []
        self._entries = bytearray()
        self._count = 0
        self._length = 0

    def add(self, extent: Extent) -> Iterator[bytes]:
        """Append a chunk or a run of zeros to the manifest.

        If the entry completes a segment, yield the encoded segment for the
        caller to store.
        """
        if extent.name is None:
            remaining = extent.length
            while remaining:
                part = min(remaining, _HOLE_BIT - 1)
                self._entries += _LENGTH.pack(_HOLE_BIT | part)
                remaining -= part
        else:
            self._entries += _LENGTH.pack(extent.length) + extent.name
        self._count += 1
        self._length += extent.length
        boundary = (
            extent.name is not None
            and self._count >= _MIN_ENTRIES
            and not int.from_bytes(extent.name[:4], 'little') & _BOUNDARY_MASK
        )
        max_entries = _MAX_ENTRIES if self._refs else _FIRST_ENTRIES
        if boundary or self._count >= max_entries:
            yield self._close()

    def finish(self) -> Iterator[bytes]:
        """End the manifest, and yield the entries that are still buffered.

        The entries are encoded as one last segment, which the caller must
        store. Nothing is yielded if no entries remain.
        """
        if self._count:
            yield self._close()

    def _close(self) -> bytes:
        data = _SEGMENT_MAGIC + bytes(self._entries)
        self._refs.append(SegmentRef(self._length, len(data), name_of(data)))
        self._entries = bytearray()
        self._count = self._length = 0
        return data

    def root(self) -> bytes:
        """Return the encoded top level of the manifest.

        The top level contains the image size and the hash of each segment.
        Call this method after ``finish`` has yielded the last segment.
        """
        size = sum(ref.length for ref in self._refs)
        return _ROOT_HEAD.pack(_ROOT_MAGIC, size, len(self._refs)) + b''.join(
            _ROOT_ENTRY.pack(ref.length, ref.size, ref.name)
            for ref in self._refs
        )


def has_root_length(length: int) -> bool:
    """Return False if data of a length in bytes cannot be a manifest root."""
    return length % _ROOT_ENTRY.size == _ROOT_HEAD.size


def is_root(data: Data) -> bool:
    """Return True if data has the header and the length of a manifest root."""
    if data[:4] != _ROOT_MAGIC or len(data) < _ROOT_HEAD.size:
        return False
    count: int = _ROOT_HEAD.unpack_from(data)[2]
    return len(data) == _ROOT_HEAD.size + count * _ROOT_ENTRY.size


def split_roots(pieces: Iterable[Hole | Data]) -> Iterator[Hole | Data]:
    """Split the chunks that look like a manifest root, because a chunk store
    never returns a root as image data.
    """
    for piece in pieces:
        if not isinstance(piece, Hole) and is_root(piece):
            yield from (piece[:1], piece[1:])
        else:
            yield piece


def parse_root(data: bytes) -> Manifest:
    """Parse the top level (root) of a manifest.

    The root contains the image size and refers to the separately stored
    sections of the chunk list. The caller must have verified its hash.

    :raises ManifestInvalid: the root is malformed or inconsistent
    """
    try:
        magic, size, count = _ROOT_HEAD.unpack_from(data)
    except struct.error as error:
        raise errors.ManifestInvalid(
            'the image manifest is truncated'
        ) from error
    if magic != _ROOT_MAGIC:
        raise errors.ManifestInvalid(
            'the data is not an image manifest: its magic number is wrong'
        )
    if len(data) != _ROOT_HEAD.size + count * _ROOT_ENTRY.size:
        raise errors.ManifestInvalid(
            'the length of the image manifest does not match its number of '
            'segments'
        )
    distinct: dict[SegmentRef, SegmentRef] = {}
    refs = tuple(
        distinct.setdefault(ref, ref)
        for ref in itertools.starmap(
            SegmentRef, _ROOT_ENTRY.iter_unpack(data[_ROOT_HEAD.size :])
        )
    )
    if any(
        not ref.length or not 0 < ref.size <= SEGMENT_MAXIMUM for ref in refs
    ):
        raise errors.ManifestInvalid(
            'the image manifest lists a segment with an invalid size'
        )
    # A segment's content determines its lengths. Without this check, every
    # occurrence would have to be verified separately.
    if len({ref.name for ref in distinct}) < len(distinct):
        raise errors.ManifestInvalid(
            'the image manifest lists the same segment with different sizes'
        )
    if sum(ref.length for ref in refs) != size:
        raise errors.ManifestInvalid(
            'the image size in the manifest differs from the total length '
            'of its segments'
        )
    return Manifest(size, refs)


def parse_segment(ref: SegmentRef, data: bytes) -> list[Extent]:
    """Parse one section (segment) of a manifest's chunk list.

    :param ref: the manifest's reference to the segment, with the expected
        sizes
    :param data: the encoded segment, whose hash the caller must have verified
    :returns: the chunks and runs of zeros, in image order
    :raises ManifestInvalid: the segment is malformed or does not match ``ref``
    """
    if len(data) != ref.size or data[:4] != _SEGMENT_MAGIC:
        raise errors.ManifestInvalid(
            'a manifest segment has the wrong size or magic number'
        )
    extents = []
    position, end, covered = 4, len(data), 0
    try:
        while position < end:
            (word,) = _LENGTH.unpack_from(data, position)
            position += _LENGTH.size
            if word & _HOLE_BIT:
                extents.append(Extent(word & ~_HOLE_BIT, None))
            else:
                name = data[position : position + NAME_BYTES]
                position += NAME_BYTES
                if len(name) != NAME_BYTES or not 0 < word <= MAXIMUM:
                    raise errors.ManifestInvalid(
                        'a manifest segment lists a chunk with an invalid '
                        'name or length'
                    )
                extents.append(Extent(word, name))
            covered += extents[-1].length
    except struct.error as error:
        raise errors.ManifestInvalid(
            'a manifest segment is truncated'
        ) from error
    if covered != ref.length:
        raise errors.ManifestInvalid(
            'a manifest segment covers a different length than the manifest '
            'root declares'
        )
    return extents


def parse_names(ref: SegmentRef, data: bytes) -> list[bytes]:
    """Return the chunk hashes in one section (segment) of a manifest.

    Garbage collection needs only the hashes, and extracting them is five times
    as fast as parsing the segment fully.

    :param ref: the manifest's reference to the segment, with the expected
        sizes
    :param data: the encoded segment
    :raises ManifestInvalid: the segment is malformed or does not match ``ref``
    """
    if len(data) != ref.size or data[:4] != _SEGMENT_MAGIC:
        raise errors.ManifestInvalid(
            'a manifest segment has the wrong size or magic number'
        )
    names = []
    position, end, covered = 4, len(data), 0
    while position < end:
        word = int.from_bytes(data[position : position + 4], 'little')
        if word & _HOLE_BIT:
            covered += word & ~_HOLE_BIT
            position += 4
        else:
            names.append(data[position + 4 : position + 36])
            covered += word
            position += 36
    if position != end or covered != ref.length:
        raise errors.ManifestInvalid(
            'a manifest segment covers a different length than the manifest '
            'root declares'
        )
    return names


ChunkFilter = Callable[[bytes], bool]
"""A predicate that selects chunks of an image by name."""


def all_chunks(chunk: bytes) -> bool:
    """Return True for every chunk. This is the ``ChunkFilter`` that selects an
    entire image.
    """
    return True


def extent_of(piece: Hole | Data) -> Extent:
    """Return the manifest entry for a chunk or a run of zeros.

    :param piece: the content of a chunk, or a ``Hole`` with the number of zero
        bytes
    """
    if isinstance(piece, Hole):
        return Extent(int(piece), None)
    return Extent(len(piece), name_of(piece))


def segments_in_range(
    segments: tuple[SegmentRef, ...], start: int, stop: int
) -> Iterator[tuple[int, SegmentRef]]:
    """Find the sections of a manifest that cover a byte range of the image.

    :param segments: all sections (segments) of the manifest's chunk list, in
        order
    :param start: offset of the first byte of the range
    :param stop: offset after the last byte of the range
    :returns: (image offset at which the segment starts, segment) for each
        segment that overlaps the range
    """
    offset = 0
    for ref in segments:
        if offset >= stop:
            return
        if offset + ref.length > start:
            yield offset, ref
        offset += ref.length
