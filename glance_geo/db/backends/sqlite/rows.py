# SPDX-License-Identifier: Apache-2.0
"""Rows of entries in the SQLite engine, whole or damaged. Pure functions.

An entry lists its own terms, so that no second index over the terms must be
kept to find them again, and so that the index can be made anew. Before them
lies a checksum of what the entry holds, since SQLite has none. Rows of earlier
versions begin with the terms.
"""

import zlib
from collections.abc import Iterable
from typing import Any

import msgpack

from glance_geo.core.interfaces.backend import UNREADABLE, Entry

_SUMMED = b'\xc1'  # no MessagePack begins so
SUM_BYTES = 5


def _sum(key: str, value: bytes, stamp: int) -> bytes:
    summed = zlib.crc32(value, zlib.crc32(f'{key} {stamp}'.encode()))
    return _SUMMED + summed.to_bytes(4, 'big')


def listed(
    key: str, value: bytes, stamp: int, terms: Iterable[tuple[str, bytes]]
) -> bytes:
    """Return what is kept in an entry's column ``terms``."""
    return _sum(key, value, stamp) + msgpack.packb(sorted(terms))


def terms(packed: Any) -> set[tuple[str, bytes]]:
    """Return the terms that an entry lists.

    :raises ValueError: they can't be read
    """
    try:
        if packed.startswith(_SUMMED):
            packed = packed[SUM_BYTES:]
        return {(index, term) for index, term in msgpack.unpackb(packed)}
    except Exception as error:  # whatever damaged bytes trip
        raise ValueError(f'no terms: {error}') from error


def entry(key: str, value: Any, stamp: Any, revision: Any, head: Any) -> Entry:
    """Return the entry of a row; of a damaged one, with nothing to read.

    :param head: the first ``SUM_BYTES`` of its column ``terms``
    """
    whole = (
        isinstance(value, bytes)
        and isinstance(stamp, int)
        and (
            not isinstance(head, bytes)
            or not head.startswith(_SUMMED)
            or head == _sum(key, value, stamp)
        )
    )
    return Entry(
        (value if whole else UNREADABLE,), stamp if whole else 0, revision
    )
