# SPDX-License-Identifier: Apache-2.0
"""Digests over records, by which two sites find out where they differ.

Keys fall into 256 buckets by their hash; a bucket's digest is the sum of its
records' digests, so that their order does not matter (an incremental hash as
of Bellare and Micciancio, 1997).
"""

import dataclasses
import hashlib
from collections.abc import Iterable

from glance_geo.core.records import codec
from glance_geo.core.records.record import Record, Unreadable

BUCKETS = 256
BYTES = 16
UNREADABLE = b''
"""Stands for the digest of a record that a site has and can't read: the site
wants a copy, and does not claim that the record is absent."""
_MODULUS = 1 << (8 * BYTES)


@dataclasses.dataclass(frozen=True)
class Digests:
    """The digests of one site.

    :ivar counts: how many records each bucket has
    """

    sums: tuple[bytes, ...]
    counts: tuple[int, ...]

    def differing(self, other: 'Digests') -> list[int]:
        """Return the buckets that two sites do not have alike."""
        return [
            number
            for number in range(BUCKETS)
            if self.sums[number] != other.sums[number]
        ]


def bucket(key: str) -> int:
    """Return the bucket of a record's key."""
    return hashlib.blake2b(key.encode(), digest_size=1).digest()[0]


def digest(record: Record | Unreadable) -> bytes:
    """Return the digest of one record; equal records have equal ones."""
    if isinstance(record, Unreadable):
        return UNREADABLE
    return hashlib.blake2b(codec.encode(record), digest_size=BYTES).digest()


@dataclasses.dataclass(frozen=True)
class RecordDigest:
    """The digest of one record.

    :ivar position: in its index, by which two sites cut it alike
    """

    position: bytes
    key: str
    digest: bytes


def folded(found: Iterable[RecordDigest]) -> bytes:
    """Return one digest over some, whatever their order."""
    total = sum(mark(each.key, each.digest) for each in found)
    return (total % _MODULUS).to_bytes(BYTES, 'big')


def mark(key: str, digest: bytes) -> int:
    """Return what a record adds to the sum of some records' digests."""
    # Unreadable records count too, or two sites that differ in them might
    # look alike.
    return int.from_bytes(
        digest
        or hashlib.blake2b(
            f'unreadable {key}'.encode(), digest_size=BYTES
        ).digest(),
        'big',
    )


def of(found: Iterable[Record | Unreadable]) -> Digests:
    """Return the digests of some records."""
    sums, counts = [0] * BUCKETS, [0] * BUCKETS
    for record in found:
        number = bucket(record.key)
        counts[number] += 1
        sums[number] += mark(record.key, digest(record))
    return Digests(
        tuple((value % _MODULUS).to_bytes(BYTES, 'big') for value in sums),
        tuple(counts),
    )
