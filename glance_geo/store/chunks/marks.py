# SPDX-License-Identifier: Apache-2.0
"""A memory-efficient set of the chunk hashes that garbage collection must
keep.
"""

from collections.abc import Iterable, Iterator

_MARK_BYTES = 6


class MarkSet:
    """A compact set of the chunk hashes that garbage collection must keep.

    The set covers only hashes in [low, high), and tracks each deduplication
    domain (per-project or shared chunk namespace) separately.

    Only the first seven bytes of each hash are stored. Two hashes collide with
    a probability of 2**-56, and a collision can only retain garbage, never
    remove a live chunk.
    """

    def __init__(self, low: bytes, high: bytes):
        self._low, self._high = low, high
        self._packed: dict[int, list[bytearray]] = {}
        self._sets: tuple[int, dict[int, set[bytes]]] = (-1, {})

    def add(self, domain: int, names: Iterable[bytes]) -> None:
        """Mark chunks as in use, so that garbage collection keeps them.

        :param domain: number of the deduplication domain (per-project or
            shared chunk namespace) that uses the chunks
        :param names: chunk hashes; those outside the interval of hashes that
            this set covers are ignored
        """
        buckets = self._packed.get(domain)
        if buckets is None:
            buckets = self._packed[domain] = [bytearray() for _ in range(256)]
        low, high, end = self._low, self._high, _MARK_BYTES + 1
        for name in names:
            if low <= name < high:
                buckets[name[0]] += name[1:end]

    def has(self, domain: int, name: bytes) -> bool:
        """Return True if the chunk with hash ``name`` is marked as in use.

        For speed, query hashes in sorted order: only the hashes that share one
        leading byte are unpacked at a time.

        :param domain: number of the deduplication domain (per-project or
            shared chunk namespace) to look in
        """
        if self._sets[0] != name[0]:
            self._sets = (name[0], {})
        sets = self._sets[1]
        if domain not in sets:
            packed = bytes(
                self._packed[domain][name[0]]
                if domain in self._packed
                else b''
            )
            sets[domain] = {
                packed[offset : offset + _MARK_BYTES]
                for offset in range(0, len(packed), _MARK_BYTES)
            }
        return name[1 : _MARK_BYTES + 1] in sets[domain]


def ranges(rows: int, rows_per_range: int) -> Iterator[tuple[bytes, bytes]]:
    """Split the space of chunk hashes into intervals [low, high).

    Garbage collection processes one interval at a time, to limit its memory
    use.

    :param rows: total number of chunks
    :param rows_per_range: approximate maximum number of chunks in one interval
    """
    parts = max(1, -(-rows // rows_per_range))
    edges = [
        (position * 65536 // parts).to_bytes(3, 'big')[1:]
        for position in range(parts)
    ]
    yield from zip([b'', *edges[1:]], [*edges[1:], b'\xff' * 33], strict=True)
