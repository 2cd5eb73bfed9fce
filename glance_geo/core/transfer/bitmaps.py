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
    """Return the bitmap position that identifies an entry of a manifest.

    Nodes request chunks by position, which is shorter than a hash. A manifest
    consists of numbered lists (tables): table 0 lists the sections of the
    manifest, and table n + 1 lists the chunks of section n.

    :param table: number of the list
    :param index: index of the entry in that list
    :returns: (number of the group of 64 entries that contains the entry,
        64-bit mask with only the entry's bit set)
    """
    return (
        table * _PARTS_PER_TABLE + index // PART_SIZE,
        1 << index % PART_SIZE,
    )


def table_of(part: int) -> int:
    """Return which list of a manifest a group of chunk positions is in.

    A manifest consists of numbered lists (tables): table 0 lists the sections
    of the manifest, and table n + 1 lists the chunks of section n.

    :param part: manifest-wide number of a group of 64 consecutive entries
    """
    return part // _PARTS_PER_TABLE


def iter_bits(mask: int) -> Iterator[int]:
    """Yield each set bit of ``mask`` as a one-bit mask, lowest first."""
    while mask:
        bit = mask & -mask
        yield bit
        mask ^= bit


def iter_positions(positions: Mapping[int, int]) -> Iterator[tuple[int, int]]:
    """Yield each chunk position of a bitmap separately.

    :param positions: maps the number of each group of 64 manifest entries to a
        mask with one bit per selected chunk
    :returns: (group number, one-bit mask) pairs in the order of the map, with
        the lowest bit of each mask first
    """
    for part, mask in positions.items():
        for bit in iter_bits(mask):
            yield part, bit


def table_index(part: int, bit: int) -> int:
    """Convert a chunk's bitmap position to its index in a manifest list.

    A manifest consists of several lists (tables) of entries. The result is the
    index within the list that contains the position.

    :param part: manifest-wide number of a group of 64 consecutive entries
    :param bit: 64-bit mask with only the entry's bit set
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
    """Keep only the first ``limit`` chunks of a set of chunk positions.

    :param positions: (number of a group of 64 manifest entries, mask with one
        bit per selected chunk) pairs
    :returns: the masks by group number; all chunks if there are fewer than
        ``limit``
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
    """Keep only the last ``limit`` chunks of a set of chunk positions.

    :param positions: (number of a group of 64 manifest entries, mask with one
        bit per selected chunk) pairs
    :returns: the masks by group number; all chunks if there are fewer than
        ``limit``
    """
    selected = dict(positions)
    for position in first_positions(
        selected.items(), max(0, count(selected) - limit)
    ).items():
        remove(selected, *position)
    return {part: mask for part, mask in selected.items() if mask}


def validate_positions(message: object, limit: int) -> ChunkBitmaps:
    """Validate and return a set of chunk positions received from a peer.

    :param message: the decoded value, which should map the number of each
        group of 64 manifest entries to a non-zero mask with one bit per
        selected chunk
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
            'the peer sent a list of image chunks that is missing, is '
            f'malformed or has too many entries (the limit is {limit})'
        )
    return message
