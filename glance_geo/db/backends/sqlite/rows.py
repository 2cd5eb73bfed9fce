# SPDX-License-Identifier: Apache-2.0
"""Encodes and verifies the entry rows of the SQLite backend.

Each entry lists its own index terms. This avoids a reverse index and allows
the index to be rebuilt. The list is preceded by a checksum of the entry,
because SQLite has none.
"""

import zlib
from collections.abc import Iterable
from typing import Any

import msgpack

from glance_geo.core.interfaces.backend import UNREADABLE, Entry

_MARKER = b'\xc1'
SUM_BYTES = 5


def _sum(key: str, value: bytes, stamp: int) -> bytes:
    summed = zlib.crc32(value, zlib.crc32(f'{key} {stamp}'.encode()))
    return _MARKER + summed.to_bytes(4, 'big')


def encode_terms(
    key: str, value: bytes, stamp: int, terms: Iterable[tuple[str, bytes]]
) -> bytes:
    """Encode the ``terms`` column of a metadata entry's SQLite row.

    The column holds a checksum of ``key``, ``value`` and ``stamp``, which
    detects corruption, followed by the list of the entry's index rows.

    :param stamp: sequence number of the write
    :param terms: the (index name, indexed value) pairs that list the entry
    """
    return _sum(key, value, stamp) + msgpack.packb(sorted(terms))


def terms(packed: Any) -> set[tuple[str, bytes]]:
    """Return the (index name, indexed value) pairs that list an entry.

    :param packed: the ``terms`` column of the metadata entry's SQLite row
    :raises ValueError: the column is corrupt
    """
    try:
        listed = msgpack.unpackb(packed[SUM_BYTES:])
        return {(index, term) for index, term in listed}
    except Exception as error:  # corrupt bytes can raise any exception
        raise ValueError(
            'cannot decode the search index keys stored with a metadata '
            f'record in SQLite: {error}'
        ) from error


def entry(key: str, value: Any, stamp: Any, revision: Any, head: Any) -> Entry:
    """Build a metadata entry from an SQLite row, verifying its checksum.

    A corrupt row yields an entry with the placeholder value ``UNREADABLE``.

    :param stamp: sequence number of the write that stored the row
    :param revision: becomes the entry's compare-and-set token
    :param head: the stored checksum, which is the first ``SUM_BYTES`` bytes of
        the row's ``terms`` column
    """
    intact = (
        isinstance(value, bytes)
        and isinstance(stamp, int)
        and head == _sum(key, value, stamp)
    )
    return Entry(
        (value if intact else UNREADABLE,), stamp if intact else 0, revision
    )
