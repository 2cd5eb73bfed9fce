# SPDX-License-Identifier: Apache-2.0
"""Blocks, the unit in which nodes request and send image data.

A manifest is a tree of lists: its root lists segments, and each segment lists
chunks. A block is 64 consecutive entries of one list, or about 2 MiB of image
data. The root and the segments are stored like chunks, and are therefore
requested in the same way. A block's number identifies its list and its
position in that list. The numbers of data blocks ascend in image order.
"""

import enum
from collections.abc import Container, Sequence
from typing import NamedTuple

from glance_geo.core.images import chunker
from glance_geo.core.images.qcow2 import Span

CHUNKS = 64
AVERAGE_BYTES = CHUNKS * chunker.AVERAGE
"""The typical uncompressed size of a block."""
ROOT_LIST = 0
"""The number of the list whose only entry is the manifest's root."""
SEGMENT_LIST = 1
"""The number of the list of the manifest's segments."""
FIRST_CHUNK_LIST = 2
"""The chunks of segment n are in the list ``FIRST_CHUNK_LIST + n``."""
MAX_ROOT_BYTES = 8 * 1024 * 1024
MAX_RESPONSE_BYTES = 4 * 1024 * 1024
"""A response has at most this much data, unless it is a single chunk."""
# The largest root lists fewer than 64 times this many segments.
_BLOCKS_PER_LIST = 4096


class EncodingMode(enum.StrEnum):
    """The values of the option ``transfer_encoding``."""

    AUTO = 'auto'
    SMALLEST = 'smallest'
    STORED = 'stored'


class EncodingName(enum.StrEnum):
    """The form in which a block arrived, as shown in progress output."""

    STORED = 'stored'
    COMPRESSED = 'compressed'
    DELTA = 'delta'
    QCOW2_DELTA = 'qcow2-delta'


class ImageData(NamedTuple):
    """Identifies stored data by its image's ID and its manifest's hash."""

    image: str
    manifest: bytes


def number_of(list_number: int, entry: int) -> int:
    """Return the number of the block that contains an entry of a list."""
    return list_number * _BLOCKS_PER_LIST + entry // CHUNKS


def locate(number: int) -> tuple[int, int]:
    """Return the list that contains a block, and the block's first entry."""
    list_number, index = divmod(number, _BLOCKS_PER_LIST)
    return list_number, index * CHUNKS


def is_data(number: int) -> bool:
    """Return False for a block that consists of parts of the manifest."""
    return locate(number)[0] >= FIRST_CHUNK_LIST


def positions_in(mask: int) -> list[int]:
    """Return the positions of the chunks that a 64-bit mask selects."""
    return [position for position in range(CHUNKS) if mask >> position & 1]


class Block(NamedTuple):
    """The chunks of one block, as the manifest lists them.

    :ivar lengths: the uncompressed size of each chunk in bytes. The size of
        the root is unknown, so its value is an upper limit.
    :ivar offsets: the byte offset of each chunk in the image
    """

    number: int
    names: Sequence[bytes]
    lengths: Sequence[int]
    offsets: Sequence[int]

    def mask_of(self, names: Container[bytes]) -> int:
        """Return the mask that selects each of the named chunks once."""
        first: dict[bytes, int] = {}
        for position, name in enumerate(self.names):
            if name in names:
                first.setdefault(name, 1 << position)
        return sum(first.values())

    def size_of(self, mask: int) -> int:
        """Return the uncompressed size in bytes of the selected chunks."""
        return sum(map(self.lengths.__getitem__, positions_in(mask)))

    def names_between(self, start: int, stop: int) -> set[bytes]:
        """Return the names of the chunks that overlap a byte range."""
        return {
            name
            for name, length, offset in zip(*self[1:], strict=True)
            if start < offset + length and offset < stop
        }

    def spans_of(self, mask: int) -> list[Span]:
        """Return the contiguous byte ranges of the selected chunks."""
        spans: list[Span] = []
        for position in positions_in(mask):
            span = Span(self.offsets[position], self.lengths[position])
            if spans and spans[-1].end == span.offset:
                span = Span(spans[-1].offset, spans.pop().length + span.length)
            spans.append(span)
        return spans
