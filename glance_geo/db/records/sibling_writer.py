# SPDX-License-Identifier: Apache-2.0
"""Dots of writes on engines that take every put and keep siblings."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from glance_geo import forks
from glance_geo.core.interfaces.backend import (
    Entry,
    MetadataBackend,
    PutResult,
)
from glance_geo.core.records import codec, collisions
from glance_geo.core.records.record import Record, merge
from glance_geo.db.records import index_terms
from glance_geo.db.records.identity import Identity
from glance_geo.db.records.incarnations import (
    WriteName,
    decode,
    fresh_incarnation,
)

_ATTEMPTS = 20


class _Memory:
    """What one process writes under a name."""

    def __init__(self, site: str):
        self._site = site
        self._lock = threading.RLock()
        self.locks = [threading.RLock() for _ in range(64)]
        self.rename()

    def rename(self) -> None:
        with self._lock:
            self.name = fresh_incarnation(self._site)
            self._counter = 0
            self.written: dict[str, Record] = {}

    def next(self, remember: int) -> WriteName:
        """Return a name and its next number, in one step: a number of one
        name given under another would be given twice.

        :param remember: how many records, before the next name
        """
        with self._lock:
            if len(self.written) >= remember:
                self.rename()
            self._counter += 1
            return WriteName(self.name, counter=self._counter)


class SiblingWriter:
    """Writes of one process, on an engine that refuses none.

    A context vector is exact only if whoever writes under one name has seen
    its own earlier writes of a record. No quorum ensures that while nodes
    are down, so each process has a name of its own, writes one key at a time
    and remembers what it wrote. When that gets too much, it takes a new name.
    """

    numbered = False
    identity = Identity('', '')
    remember = 2000
    """How many records, before the next name."""

    def __init__(self, engine: MetadataBackend, site: str):
        self._engine = engine
        self._site = site
        # Two children of a fork must not write under one name.
        self._memories = forks.PerProcess(lambda: _Memory(site))

    def refresh(self) -> None:
        self._memories.get().rename()

    def check(self) -> None:
        """A site whose engine replicates writes whenever the engine can."""

    @property
    def incarnation(self) -> str:
        return self._memories.get().name

    @contextmanager
    def writing(self, key: str) -> Iterator[None]:
        locks = self._memories.get().locks
        with locks[hash(key) % len(locks)]:
            yield

    def seen(self, key: str, record: Record | None) -> Record | None:
        """Add what this process wrote, where a stale replica lacks it."""
        mine = self._memories.get().written.get(key)
        if mine is None:
            return record
        if record is None:
            return mine
        if record.creation != mine.creation:
            return collisions.reconcile(record, mine)[0]
        return merge(record, mine)

    def name(self) -> WriteName:
        """Return the name and the number of the next write."""
        return self._memories.get().next(self.remember)

    def put(
        self, after: Record, entry: Entry | None, name: WriteName
    ) -> Record:
        # Remembered first: a put that fails may have been stored.
        self._memories.get().written[after.key] = after
        done = self._engine.put(
            after.key,
            codec.encode(after),
            entry.token if entry else None,
            index_terms.best_effort_terms(after, numbered=False),
        )
        return self.repair(after.key, done, after)

    def repair(self, key: str, done: PutResult, after: Record) -> Record:
        """Unite siblings at a key, and with them their index terms."""
        for _ in range(_ATTEMPTS):
            if done.entry is None or len(done.entry.values) < 2:
                return after
            after, *aside = decode(done.entry)
            if aside:
                # The store moves them when it reads: nothing is lost here.
                return after
            done = self._engine.put(
                key,
                codec.encode(after),
                done.entry.token,
                index_terms.best_effort_terms(after, numbered=False),
            )
        return after
