# SPDX-License-Identifier: Apache-2.0
"""A Merkle-style tree of record digests, for anti-entropy between two sites.

Each hexadecimal digit of the hash of a record's key selects one of 16
subranges. A range is summarized by the sum of its records' digests (an
incremental hash; Bellare and Micciancio, 1997). A change therefore updates
only the ranges that contain the record, and two sites locate a difference
among any number of records in a few steps. The tree is not thread-safe.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator

from glance_geo.core.records import digests

DIGITS = '0123456789abcdef'
DEPTH = 15
"""Number of hexadecimal digits in the name of the smallest ranges."""
SUM_BYTES = 8
"""Size of a range's sum. Different ranges have equal sums by chance with a
probability of 2 ** -64. A malicious peer could forge its sums at any size.
"""
_MODULUS = 1 << (8 * SUM_BYTES)
# A range with more records than this is split into subranges.
_MAX_LEAF_RECORDS = 64
_UNREADABLE = bytes(digests.BYTES)


def key_hash(key: str) -> str:
    """Return the hexadecimal hash of a record key that locates it in the
    digest tree.
    """
    return hashlib.blake2b(key.encode(), digest_size=8).hexdigest()[:DEPTH]


class _Range:
    """A node of the digest tree.

    :ivar total: sum of the digests of the records in the range
    :ivar records: digest and key of each record, until the range is split
    :ivar parts: the 16 subranges, or None until the range is split
    """

    __slots__ = ('count', 'parts', 'records', 'total')

    def __init__(self) -> None:
        self.total = self.count = 0
        self.records: list[bytes] = []
        self.parts: list[_Range] | None = None

    def split(self, depth: int) -> None:
        self.parts = [_Range() for _ in DIGITS]
        for entry in self.records:
            part = self.parts[int(key_hash(_key(entry))[depth], 16)]
            part.records.append(entry)
            part.count += 1
            part.total = (part.total + _value(entry)) % _MODULUS
        self.records = []

    def entries(self) -> Iterator[bytes]:
        yield from self.records
        for part in self.parts or ():
            yield from part.entries()


def _entry(key: str, digest: bytes) -> bytes:
    # A single bytes object per record saves memory, as there may be millions.
    return (digest or _UNREADABLE) + key.encode()


def _key(entry: bytes) -> str:
    return entry[digests.BYTES :].decode()


def _digest(entry: bytes) -> bytes:
    digest = entry[: digests.BYTES]
    return digests.UNREADABLE if digest == _UNREADABLE else digest


def _value(entry: bytes) -> int:
    return digests.summand(_key(entry), _digest(entry))


class DigestTree:
    """A hash tree of record digests, by which two sites find records that
    differ.

    Records are grouped into ranges by the hash of their key, and each range
    has the sum of its records' digests. The name of a range is a hexadecimal
    prefix of the hash; the empty prefix names all records.
    """

    def __init__(self) -> None:
        self._all = _Range()

    def __len__(self) -> int:
        return self._all.count

    @property
    def total(self) -> int:
        """The sum of the digests of all records, modulo 2 ** 64."""
        return self._all.total

    def set(
        self, key: str, digest: bytes, like: DigestTree | None = None
    ) -> None:
        """Store the digest of a record, replacing any previous digest for its
        key.

        :param like: another tree with mostly the same contents; equal entries
            are shared with it to save memory
        """
        entry = _entry(key, digest)
        if like is not None:
            shared = like._path(key_hash(key))[-1].records
            if entry in shared:
                entry = shared[shared.index(entry)]
        self._replace(key, entry)

    def remove(self, key: str) -> None:
        """Remove a record's digest from the tree, if it is present."""
        self._replace(key, None)

    def _replace(self, key: str, entry: bytes | None) -> None:
        path = self._path(key_hash(key))
        records, name = path[-1].records, key.encode()
        count = total = 0
        for number, before in enumerate(records):
            if before.endswith(name) and before[digests.BYTES :] == name:
                del records[number]
                count, total = -1, -_value(before)
                break
        if entry is not None:
            records.append(entry)
            count, total = count + 1, total + _value(entry)
        for node in path:
            node.count += count
            node.total = (node.total + total) % _MODULUS
        if len(records) > _MAX_LEAF_RECORDS and len(path) <= DEPTH:
            path[-1].split(len(path) - 1)

    def _path(self, digits: str) -> list[_Range]:
        """Return the existing tree nodes from the root to a hash prefix."""
        path = [self._all]
        for digit in digits:
            parts = path[-1].parts
            if parts is None:
                break
            path.append(parts[int(digit, 16)])
        return path

    def _entries(self, prefix: str) -> Iterator[bytes]:
        path = self._path(prefix)
        is_exact_node = len(path) > len(prefix)
        for entry in path[-1].entries():
            if is_exact_node or key_hash(_key(entry)).startswith(prefix):
                yield entry

    def count(self, prefix: str) -> int:
        """Return the number of records whose key hash starts with a
        hexadecimal prefix.
        """
        path = self._path(prefix)
        if len(path) > len(prefix):
            return path[-1].count
        return sum(1 for _ in self._entries(prefix))

    def sums(self, prefix: str) -> list[bytes]:
        """Return 16 checksums that narrow down which records differ from a
        peer's.

        The records whose key hash starts with ``prefix`` are grouped by the
        next hexadecimal digit of the hash. Each checksum is the sum of one
        group's record digests, in digit order.

        :param prefix: hexadecimal digits; fewer than the 15 digits of a key
            hash
        """
        path = self._path(prefix)
        if len(path) > len(prefix) and path[-1].parts is not None:
            totals = [part.total for part in path[-1].parts]
        else:
            totals = [0] * len(DIGITS)
            for entry in self._entries(prefix):
                totals[int(key_hash(_key(entry))[len(prefix)], 16)] += _value(
                    entry
                )
        return [
            (total % _MODULUS).to_bytes(SUM_BYTES, 'big') for total in totals
        ]

    def records(self, prefix: str) -> dict[str, bytes]:
        """Return the digests, by key, of the records whose key hash starts
        with a prefix.
        """
        return {_key(entry): _digest(entry) for entry in self._entries(prefix)}
