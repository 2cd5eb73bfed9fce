# SPDX-License-Identifier: Apache-2.0
"""Copy-on-write metadata backends, so that simulated sites share memory."""

import copy
import dataclasses
import itertools
from collections import defaultdict
from collections.abc import Iterator, Sequence, Set
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import (
    Entry,
    Position,
    Range,
    Repair,
    Trait,
)
from glance_geo.db.backends.memory import MemoryBackend
from studylib.clock import Clock


class BaseLayer(MemoryBackend):
    """The base layer that all sites share. Read-only once sites use it."""

    def __init__(self) -> None:
        super().__init__()
        self._named: dict[str, list[str]] = {}

    def ends_before(self, index: str, start: bytes | None) -> bool:
        """Return whether an index has no term at or after ``start``.

        This is the usual case when sites ask for new records.
        """
        positions = self._indexes.get(index)
        return not positions or (
            start is not None and positions[-1][0] < start
        )

    def entry(self, key: str) -> Entry | None:
        return self._entries.get(key)

    def places(self, key: str) -> Sequence[tuple[str, bytes]]:
        """Return the (index, term) pairs of a key."""
        return self._terms.get(key, ())

    def indexes(self, prefix: str) -> list[str]:
        if prefix not in self._named:
            self._named[prefix] = super().indexes(prefix)
        return self._named[prefix]


class LayeredBackend(MemoryBackend):
    """One site's metadata: its own changes on top of the shared base layer.

    The inherited memory backend holds the site's own entries and positions.
    ``_hidden`` lists the keys of the base layer that they replace.

    :param origin: the backend in which the site wrote its part of the base
        layer; this backend continues its generation and numbering
    :ivar changes: number of modifications so far
    """

    def __init__(self, base: BaseLayer, origin: MemoryBackend):
        super().__init__()
        self.changes = 0
        self._base = base
        self._generation = origin.generation()
        self._number = origin.last_number()
        # Tokens must not collide with those of the base layer.
        self._tokens = itertools.count(1 << 40)
        self._hidden: set[str] = set()
        self._gone: dict[str, set[Position]] = defaultdict(set)
        for key, entry in origin.entries():
            if key.startswith('local/'):
                self.put(key, entry.values[0], None, ())

    def get_many(self, keys: Sequence[str]) -> dict[str, Entry]:
        entries = {}
        for key in keys:
            entry = self._entries.get(key)
            if entry is None and key not in self._hidden:
                entry = self._base.entry(key)
            if entry is not None:
                entries[key] = entry
        return entries

    def _check(self, key: str, token: Any) -> None:
        present = self.get(key)
        if (present.token if present else None) != token:
            raise errors.StaleToken(key)

    def _unindex(self, key: str) -> None:
        """Called before anything at a key changes."""
        self.changes += 1
        super()._unindex(key)
        if key not in self._hidden and self._base.entry(key) is not None:
            self._hidden.add(key)
            for index, term in self._base.places(key):
                self._gone[index].add((term, key))

    def _positions(self, range: Range) -> list[Position]:
        if range.index not in self._indexes and self._base.ends_before(
            range.index, range.start
        ):
            return []
        own = super()._positions(range)
        gone: Set[Position] = self._gone.get(range.index, frozenset())
        limit = range.limit
        if gone and limit is not None:
            range = dataclasses.replace(range, limit=limit + len(gone))
        shared = self._base._positions(range)
        if not own and not gone:
            return shared
        merged = [
            position for position in shared if position not in gone
        ] + own
        merged.sort(reverse=range.reverse)
        return merged if limit is None else merged[:limit]

    def indexes(self, prefix: str) -> list[str]:
        shared, own = self._base.indexes(prefix), super().indexes(prefix)
        return sorted({*shared, *own}) if own else shared

    def entries(self) -> Iterator[tuple[str, Entry]]:
        yield from super().entries()
        for key, entry in self._base.entries():
            if key not in self._hidden:
                yield key, entry

    def postings(self) -> Iterator[tuple[str, bytes, str]]:
        yield from super().postings()
        for index, term, key in self._base.postings():
            if key not in self._hidden:
                yield index, term, key

    def repair(self, repair: Repair) -> bool:
        raise NotImplementedError('a simulated backend never needs repair')

    def skip(self, number: int) -> None:
        self.changes += 1
        super().skip(number)

    def renew_generation(self) -> None:
        self.changes += 1
        super().renew_generation()

    # -- backups ----------------------------------------------------------
    def snapshot(self) -> tuple[Any, ...]:
        """Return a backup for ``restore``."""
        return copy.deepcopy(
            (
                self._entries,
                self._terms,
                self._indexes,
                self._number,
                self._hidden,
                self._gone,
            )
        )

    def restore(self, backup: tuple[Any, ...]) -> None:
        """Restore a backup from ``snapshot``."""
        self.changes += 1
        (
            self._entries,
            self._terms,
            self._indexes,
            self._number,
            self._hidden,
            self._gone,
        ) = copy.deepcopy(backup)


class SharedLayeredBackend(LayeredBackend):
    """The metadata backend of a site with several nodes."""

    traits = LayeredBackend.traits | {Trait.SHARED}

    def __init__(self, base: BaseLayer, origin: MemoryBackend, clock: Clock):
        super().__init__(base, origin)
        self._clock = clock

    def wait(self, number: int, timeout: float) -> int:
        self._clock.wait_for(lambda: self.last_number() > number, timeout)
        return self.last_number()
