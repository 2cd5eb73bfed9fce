# SPDX-License-Identifier: Apache-2.0
"""Digests of records, which two sites compare to find differences.

The digest of a set of records is the sum of the records' digests, so their
order does not matter (an incremental hash; Bellare and Micciancio, 1997).
"""

import hashlib

from glance_geo.core.records import codec
from glance_geo.core.records.record import Record, Unreadable

BYTES = 16
UNREADABLE = b''
"""Digest of a record that a site has but cannot read. It shows that the site
needs a copy, without claiming that the record is absent.
"""


def digest(record: Record | Unreadable) -> bytes:
    """Return a 16-byte hash of a record's contents, or empty bytes if it is
    unreadable.
    """
    if isinstance(record, Unreadable):
        return UNREADABLE
    return hashlib.blake2b(
        codec.encode(record.content), digest_size=BYTES
    ).digest()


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
