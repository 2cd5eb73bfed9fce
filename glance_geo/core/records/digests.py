# SPDX-License-Identifier: Apache-2.0
"""Digests of records, which two sites compare to find differences.

Keys are hashed into 256 buckets. The digest of a bucket is the sum of its
records' digests, so their order does not matter (an incremental hash; Bellare
and Micciancio, 1997).
"""

import dataclasses
import hashlib
from collections.abc import Iterable

from glance_geo.core.records import codec
from glance_geo.core.records.record import Record, Unreadable

BUCKETS = 256
BYTES = 16
UNREADABLE = b''
"""Digest of a record that a site has but cannot read. It shows that the site
needs a copy, without claiming that the record is absent.
"""
_MODULUS = 1 << (8 * BYTES)


@dataclasses.dataclass(frozen=True)
class Digests:
    """A summary of all records of a site, in 256 hash buckets, for
    anti-entropy.

    :ivar sums: combined digest of the records in each bucket
    :ivar counts: number of records in each bucket
    """

    sums: tuple[bytes, ...]
    counts: tuple[int, ...]

    def differing(self, other: 'Digests') -> list[int]:
        """Return the numbers of the buckets whose digests differ from those in
        ``other``.
        """
        return [
            number
            for number in range(BUCKETS)
            if self.sums[number] != other.sums[number]
        ]


def bucket(key: str) -> int:
    """Return the number (0 to 255) of the anti-entropy bucket for a record
    key.
    """
    return hashlib.blake2b(key.encode(), digest_size=1).digest()[0]


def digest(record: Record | Unreadable) -> bytes:
    """Return a 16-byte hash of a record's contents, or empty bytes if it is
    unreadable.
    """
    if isinstance(record, Unreadable):
        return UNREADABLE
    return hashlib.blake2b(
        codec.encode(record.content), digest_size=BYTES
    ).digest()


@dataclasses.dataclass(frozen=True)
class RecordDigest:
    """The key and content hash of one record, as compared by anti-entropy.

    :ivar position: the record's sort position in an index, which lets two
        sites split the index at the same points
    """

    position: bytes
    key: str
    digest: bytes


def combine(record_digests: Iterable[RecordDigest]) -> bytes:
    """Combine record digests into one order-independent 16-byte digest."""
    total = sum(summand(entry.key, entry.digest) for entry in record_digests)
    return (total % _MODULUS).to_bytes(BYTES, 'big')


def summand(key: str, digest: bytes) -> int:
    """Convert a record's hash to an integer that can be added to a checksum.

    Sites compare the sums of these integers to detect records that differ.

    :param key: key of the record; hashed instead if ``digest`` is empty
    :param digest: content hash of the record, or empty if the record is
        unreadable
    """
    # Unreadable records must contribute too, or two sites that differ only in
    # them would appear equal.
    return int.from_bytes(
        digest
        or hashlib.blake2b(
            f'unreadable {key}'.encode(), digest_size=BYTES
        ).digest(),
        'big',
    )


def summarize(records: Iterable[Record | Unreadable]) -> Digests:
    """Hash records into 256 buckets, and return each bucket's digest and
    count.
    """
    sums, counts = [0] * BUCKETS, [0] * BUCKETS
    for record in records:
        number = bucket(record.key)
        counts[number] += 1
        sums[number] += summand(record.key, digest(record))
    return Digests(
        tuple((value % _MODULUS).to_bytes(BYTES, 'big') for value in sums),
        tuple(counts),
    )
