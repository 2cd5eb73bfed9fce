# SPDX-License-Identifier: Apache-2.0
"""In-memory metadata backend, for tests and as a minimal reference
implementation.
"""

import bisect
import itertools
import threading
import time
import uuid
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import (
    Entry,
    MetadataBackend,
    Position,
    PutResult,
    Range,
    Repair,
    Term,
    Trait,
)


class MemoryBackend(MetadataBackend):
    """Non-durable metadata backend that keeps entries in a dictionary and
    indexes in sorted lists, under one lock.
    """

    traits = frozenset((Trait.COMPARE_AND_SET, Trait.CHANGE_FEED))

    def __init__(self) -> None:
        self._lock = threading.Condition(threading.RLock())
        self._generation = uuid.uuid4().hex
        self._number = 0
        self.reset()

    def generation(self) -> str:
        return self._generation

    def renew_generation(self) -> None:
        with self._lock:
            self._generation = uuid.uuid4().hex

    def skip(self, number: int) -> None:
        with self._lock:
            self._number = max(self._number, number)

    def reset(self) -> None:
        with self._lock:
            self._entries: dict[str, Entry] = {}
            self._terms: dict[str, list[tuple[str, bytes]]] = {}
            self._indexes: dict[str, list[tuple[bytes, str]]] = {}
            self._number = 0
            self._tokens = itertools.count(1)

    def get_many(self, keys: Sequence[str]) -> dict[str, Entry]:
        with self._lock:
            return {
                key: self._entries[key] for key in keys if key in self._entries
            }

    def put(
        self,
        key: str,
        value: bytes,
        token: Any,
        terms: Iterable[Term],
        numbered: bool = False,
        generation: str | None = None,
    ) -> PutResult:
        with self._lock:
            self._check(key, token)
            if generation not in (None, self._generation):
                raise errors.StaleToken(key)
            number = 0
            if numbered:
                self._number += 1
                number = self._number
            self._unindex(key)
            self._entries[key] = Entry((value,), number, next(self._tokens))
            self._terms[key] = []
            for term in terms:
                suffix = b'%016x' % number if term.stamped else b''
                position = (term.value + suffix, key)
                bisect.insort(
                    self._indexes.setdefault(term.index, []), position
                )
                self._terms[key].append((term.index, position[0]))
            self._lock.notify_all()
            return PutResult(number)

    def _check(self, key: str, token: Any) -> None:
        present = self._entries.get(key)
        if (present.token if present else None) != token:
            raise errors.StaleToken(key)

    def _unindex(self, key: str) -> None:
        for index, term in self._terms.pop(key, ()):
            positions = self._indexes[index]
            del positions[bisect.bisect_left(positions, (term, key))]

    def delete(self, key: str, token: Any = None) -> None:
        with self._lock:
            if token is not None:
                self._check(key, token)
            self._unindex(key)
            self._entries.pop(key, None)

    def scan_and_get(
        self, ranges: Sequence[Range], keys: Sequence[str] = ()
    ) -> tuple[list[list[Position]], dict[str, Entry]]:
        with self._lock:
            return (
                [self._positions(range) for range in ranges],
                self.get_many(keys),
            )

    def _positions(self, range: Range) -> list[Position]:
        positions = self._indexes.get(range.index, [])
        low = (
            0
            if range.start is None
            else bisect.bisect_left(positions, (range.start, ''))
        )
        high = (
            len(positions)
            if range.stop is None
            else bisect.bisect_left(positions, (range.stop, ''))
        )
        if range.limit is not None and range.reverse:
            low = max(low, high - range.limit)
        elif range.limit is not None:
            high = min(high, low + range.limit)
        selected = positions[low:high]
        return selected[::-1] if range.reverse else selected

    def indexes(self, prefix: str) -> list[str]:
        with self._lock:
            return sorted(
                name
                for name, positions in self._indexes.items()
                if name.startswith(prefix) and positions
            )

    def entries(self) -> Iterator[tuple[str, Entry]]:
        with self._lock:
            snapshot = list(self._entries.items())
        yield from snapshot

    def postings(self) -> Iterator[tuple[str, bytes, str]]:
        with self._lock:
            snapshot = [
                (index, term, key)
                for index, positions in self._indexes.items()
                for term, key in positions
            ]
        yield from snapshot

    def repair(self, repair: Repair) -> bool:
        with self._lock:
            if self._entries.get(repair.key) != repair.entry:
                return False
            for positions in self._indexes.values():
                positions[:] = [
                    (term, key) for term, key in positions if key != repair.key
                ]
            for index, term in repair.postings:
                bisect.insort(
                    self._indexes.setdefault(index, []), (term, repair.key)
                )
            self._terms[repair.key] = list(repair.postings)
            return True

    def last_number(self) -> int:
        with self._lock:
            return self._number

    def wait(self, number: int, timeout: float) -> int:
        deadline = time.monotonic() + timeout
        with self._lock:
            while self._number <= number:
                remaining = deadline - time.monotonic()
                if remaining <= 0 or not self._lock.wait(remaining):
                    break
            return self._number

    def close(self) -> None:
        pass


def open_backend(url: str, **requirements: Any) -> MemoryBackend:
    """Return a new, empty in-memory backend. The arguments are ignored."""
    return MemoryBackend()
