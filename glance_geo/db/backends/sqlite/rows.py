# SPDX-License-Identifier: Apache-2.0
"""Encodes and verifies the entry rows of the SQLite backend.

Each entry lists its own index terms. This avoids a reverse index and allows
the index to be rebuilt. The list is preceded by a checksum of the entry,
because SQLite has none. Rows from earlier versions have no checksum.
"""

import zlib
from collections.abc import Iterable
from typing import Any

import msgpack

from glance_geo.core.interfaces.backend import UNREADABLE, Entry

_SUMMED = b'\xc1'  # a byte that MessagePack never uses
SUM_BYTES = 5


def _sum(key: str, value: bytes, stamp: int) -> bytes:
    summed = zlib.crc32(value, zlib.crc32(f'{key} {stamp}'.encode()))
    return _SUMMED + summed.to_bytes(4, 'big')


def encode_terms(
    key: str, value: bytes, stamp: int, terms: Iterable[tuple[str, bytes]]
) -> bytes:
    """Return the value of an entry's ``terms`` column: a checksum of the
    entry, followed by its (index, term) pairs.
    """
    return _sum(key, value, stamp) + msgpack.packb(sorted(terms))


def terms(packed: Any) -> set[tuple[str, bytes]]:
    """Decode an entry's ``terms`` column into a set of (index, term).

    :raises ValueError: the column is corrupt
    """
    try:
        if packed.startswith(_SUMMED):
            packed = packed[SUM_BYTES:]
        return {(index, term) for index, term in msgpack.unpackb(packed)}
    except Exception as error:  # corrupt bytes can raise any exception
        raise ValueError(
            f"cannot decode the entry's index terms: {error}"
        ) from error


def entry(key: str, value: Any, stamp: Any, revision: Any, head: Any) -> Entry:
    """Build an entry from a database row, verifying its checksum.

    A corrupt row yields an entry with the value ``UNREADABLE``.

    :param head: the first ``SUM_BYTES`` bytes of the row's ``terms`` column
    """
    intact = (
        isinstance(value, bytes)
        and isinstance(stamp, int)
        and (
            not isinstance(head, bytes)
            or not head.startswith(_SUMMED)
            or head == _sum(key, value, stamp)
        )
    )
    return Entry(
        (value if intact else UNREADABLE,), stamp if intact else 0, revision
    )
