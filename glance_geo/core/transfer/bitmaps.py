# SPDX-License-Identifier: Apache-2.0
"""Compact sets of chunk positions in a manifest.

Nodes refer to chunks by position, which takes far fewer bytes than their names
(hashes). The root of a manifest lists its segments, and each segment lists
chunks. These lists are called *tables*: table 0 is the root, and table n + 1
is segment n. A *part* is a group of 64 consecutive entries of a table. A set
of positions (``ChunkBitmaps``) maps part numbers to 64-bit masks, in which the
lowest bit stands for the first entry of the part.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import TypeVar

from glance_geo.core import errors

PART_SIZE = 64
ALL = (1 << PART_SIZE) - 1
# Maximum number of parts in a table. A 1 MiB segment needs about a tenth.
_PARTS_PER_TABLE = 1 << 12
_PART_LIMIT = _PARTS_PER_TABLE << 32

ChunkBitmaps = dict[int, int]
Key = TypeVar('Key')


def position_of(table: int, index: int) -> tuple[int, int]:
    """Convert an entry of a manifest table to its bitmap position.

    :param table: 0 for the root of the manifest, n + 1 for segment n
    :param index: index of the entry in that table
    :returns: (number of the 64-entry part, mask with only the entry's bit set)
    """
    return (
        table * _PARTS_PER_TABLE + index // PART_SIZE,
        1 << index % PART_SIZE,
    )


def table_of(part: int) -> int:
    """Return the number of the manifest table that contains a 64-entry part.

    Table 0 is the root of the manifest, and table n + 1 is segment n.
    """
    return part // _PARTS_PER_TABLE


def iter_bits(mask: int) -> Iterator[int]:
    """Yield each set bit of ``mask`` as a one-bit mask, lowest first."""
    while mask:
        bit = mask & -mask
        yield bit
        mask ^= bit


def iter_positions(positions: Mapping[int, int]) -> Iterator[tuple[int, int]]:
    """Split a map of part number to bit mask into single chunk positions.

    :returns: (part number, one-bit mask) pairs in the order of the map, with
        the lowest bit of each mask first
    """
    for part, mask in positions.items():
        for bit in iter_bits(mask):
            yield part, bit


def table_index(part: int, bit: int) -> int:
    """Convert a bitmap position to the index of the entry in its manifest
    table.

    :param part: number of a group of 64 consecutive entries
    :param bit: mask with only the entry's bit set
    """
    return part % _PARTS_PER_TABLE * PART_SIZE + bit.bit_length() - 1


def lowest_bits(mask: int, limit: int) -> int:
    """Return ``mask`` with only its lowest ``limit`` set bits kept."""
    if mask.bit_count() <= limit:
        return mask
    lowest = 0
    for bit in iter_bits(mask):
        if not limit:
            break
        lowest |= bit
        limit -= 1
    return lowest


def count(positions: Mapping[int, int]) -> int:
    """Return the number of chunk positions (set bits) in a map of bit
    masks.
    """
    return sum(mask.bit_count() for mask in positions.values())


def add(masks: dict[Key, int], key: Key, mask: int) -> None:
    """Set the bits of ``mask`` in ``masks[key]``, creating the entry if
    needed.
    """
    if mask:
        masks[key] = masks.get(key, 0) | mask


def remove(masks: dict[Key, int], key: Key, mask: int) -> None:
    """Clear the bits of ``mask`` in ``masks[key]``, and drop an empty
    entry.
    """
    remaining = masks.get(key, 0) & ~mask
    if remaining:
        masks[key] = remaining
    else:
        masks.pop(key, None)


def first_positions(
    positions: Iterable[tuple[int, int]], limit: int
) -> ChunkBitmaps:
    """Return the first ``limit`` chunk positions, or all if there are fewer.

    :param positions: (part number, bit mask) pairs, with one bit per chunk
    """
    selected: ChunkBitmaps = {}
    for part, mask in positions:
        mask = lowest_bits(mask, limit)
        add(selected, part, mask)
        limit -= mask.bit_count()
        if not limit:
            break
    return selected


def last_positions(
    positions: Iterable[tuple[int, int]], limit: int
) -> ChunkBitmaps:
    """Return the last ``limit`` chunk positions, or all if there are fewer.

    :param positions: (part number, bit mask) pairs, with one bit per chunk
    """
    selected = dict(positions)
    for position in first_positions(
        selected.items(), max(0, count(selected) - limit)
    ).items():
        remove(selected, *position)
    return {part: mask for part, mask in selected.items() if mask}


def validate_positions(message: object, limit: int) -> ChunkBitmaps:
    """Validate a set of chunk positions received from a peer, and return it.

    :param message: should map part numbers to non-zero 64-bit masks
    :param limit: maximum number of positions (set bits)
    :raises PeerMisbehaved: the value is malformed or exceeds the limit
    """
    if (
        not isinstance(message, dict)
        or len(message) > limit
        or any(
            type(part) is not int
            or type(mask) is not int
            or not 0 <= part < _PART_LIMIT
            or not 0 < mask <= ALL
            for part, mask in message.items()
        )
        or count(message) > limit
    ):
        raise errors.PeerMisbehaved(
            'the chunk positions in the message are missing, malformed or '
            'too many'
        )
    return message
