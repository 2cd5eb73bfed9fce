# SPDX-License-Identifier: Apache-2.0
"""Places of chunks in a manifest, in few bytes.

The root of a manifest lists its segments, and each of them lists chunks: these
are its *tables* of names. Table 0 is the root, table n + 1 its n-th segment.
64 names that follow each other are a *part*. A set of places is a map from
part to mask, whose lowest bit is the first name of the part.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import TypeVar

from glance_geo.core import errors

PART = 64
ALL = (1 << PART) - 1
# Parts of a table at most: a segment of a mebibyte has a tenth of them.
_TABLE = 1 << 12
_END = _TABLE << 32

ChunkBitmaps = dict[int, int]
Key = TypeVar('Key')


def place(table: int, index: int) -> tuple[int, int]:
    """Return the part of a name in its table, and the mask of it alone."""
    return table * _TABLE + index // PART, 1 << index % PART


def table_of(part: int) -> int:
    """Return the table that a part is of."""
    return part // _TABLE


def bits(mask: int) -> Iterator[int]:
    """Yield the single bits of a mask, lowest first."""
    while mask:
        bit = mask & -mask
        yield bit
        mask ^= bit


def each(parts: Mapping[int, int]) -> Iterator[tuple[int, int]]:
    """Yield (part, mask) of each single place, in their order."""
    for part, mask in parts.items():
        for bit in bits(mask):
            yield part, bit


def index(part: int, bit: int) -> int:
    """Return which name of its table one place has."""
    return part % _TABLE * PART + bit.bit_length() - 1


def first(mask: int, most: int) -> int:
    """Return the lowest bits of a mask, so many at most."""
    if mask.bit_count() <= most:
        return mask
    found = 0
    for bit in bits(mask):
        if not most:
            break
        found |= bit
        most -= 1
    return found


def count(parts: Mapping[int, int]) -> int:
    """Return how many places there are."""
    return sum(mask.bit_count() for mask in parts.values())


def add(masks: dict[Key, int], key: Key, mask: int) -> None:
    """Add places to those of a part."""
    if mask:
        masks[key] = masks.get(key, 0) | mask


def remove(masks: dict[Key, int], key: Key, mask: int) -> None:
    """Remove places from those of a part."""
    left = masks.get(key, 0) & ~mask
    if left:
        masks[key] = left
    else:
        masks.pop(key, None)


def first_of(places: Iterable[tuple[int, int]], most: int) -> ChunkBitmaps:
    """Return the first of some places, so many at most."""
    found: ChunkBitmaps = {}
    for part, mask in places:
        mask = first(mask, most)
        add(found, part, mask)
        most -= mask.bit_count()
        if not most:
            break
    return found


def last_of(places: Iterable[tuple[int, int]], most: int) -> ChunkBitmaps:
    """Return the last of some places, so many at most."""
    found = dict(places)
    for place in first_of(found.items(), max(0, count(found) - most)).items():
        remove(found, *place)
    return {part: mask for part, mask in found.items() if mask}


def checked(document: object, most: int) -> ChunkBitmaps:
    """Return the places that another node names.

    :param most: how many there may be
    :raises PeerMisbehaved: they are no such map, or more
    """
    if (
        not isinstance(document, dict)
        or len(document) > most
        or any(
            type(part) is not int
            or type(mask) is not int
            or not 0 <= part < _END
            or not 0 < mask <= ALL
            for part, mask in document.items()
        )
        or count(document) > most
    ):
        raise errors.PeerMisbehaved('places are missing or malformed')
    return document
