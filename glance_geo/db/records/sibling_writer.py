# SPDX-License-Identifier: Apache-2.0
"""Assigns dots to writes on backends that keep concurrent values
(siblings).
"""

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


class _ProcessState:
    """One process's incarnation, counter and the records written under it."""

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
        """Return the incarnation and its next counter atomically, so that no
        dot is issued twice.

        :param remember: number of cached records at which a new incarnation
            starts
        """
        with self._lock:
            if len(self.written) >= remember:
                self.rename()
            self._counter += 1
            return WriteName(self.name, counter=self._counter)


class SiblingWriter:
    """Writes records to a backend that keeps concurrent values (siblings).

    A version vector is exact only if each writer sees its own earlier writes
    of a record, which quorums do not guarantee while nodes are down. Each
    process therefore has its own ID in version vectors, serializes writes per
    key, and caches the records that it wrote. When the cache is full, the
    process takes a new ID.
    """

    numbered = False
    identity = Identity('', '')
    remember = 2000
    """Number of cached records at which a new incarnation starts."""

    def __init__(self, backend: MetadataBackend, site: str):
        self._backend = backend
        self._site = site
        # Forked processes must not share an incarnation.
        self._states = forks.PerProcess(lambda: _ProcessState(site))

    def refresh(self) -> None:
        """Give this process a new ID in version vectors for its further
        writes.

        This also resets the process's sequence number and its cache of written
        records.
        """
        self._states.get().rename()

    def check(self) -> None:
        """Do nothing: this writer never has to block writes.

        Other writers raise an error here while a restored site catches up with
        its peers. A backend with its own replication needs no such check.
        """

    @property
    def incarnation(self) -> str:
        """The ID in version vectors under which this process numbers
        writes.
        """
        return self._states.get().name

    @contextmanager
    def writing(self, key: str) -> Iterator[None]:
        """Return a context manager that serializes this process's writes to a
        key.
        """
        locks = self._states.get().locks
        with locks[hash(key) % len(locks)]:
            yield

    def seen(self, key: str, record: Record | None) -> Record | None:
        """Merge this process's last write of ``key`` into a possibly stale
        read.

        This ensures that the process reads its own writes.

        :param record: the record as read from the backend; None if it was
            absent
        :returns: the merged record; None if it was neither read nor cached
        """
        cached = self._states.get().written.get(key)
        if cached is None:
            return record
        if record is None:
            return cached
        if record.creation != cached.creation:
            return collisions.reconcile(record, cached)[0]
        return merge(record, cached)

    def name(self) -> WriteName:
        """Allocate the version vector entry that identifies the next write.

        The result holds this process's writer ID and its next sequence number.
        """
        return self._states.get().next(self.remember)

    def put(
        self, after: Record, entry: Entry | None, name: WriteName
    ) -> Record:
        """Store a record and return it merged with any concurrent values.

        :param after: the new version of the record
        :param entry: the backend entry on which the write is based, or None
        :param name: the write's writer ID and sequence number; unused, because
            ``after`` already contains them
        """
        # Cache the record first, because a failed put may still have been
        # stored.
        self._states.get().written[after.key] = after
        result = self._backend.put(
            after.key,
            codec.encode(after),
            entry.token if entry else None,
            index_terms.best_effort_terms(after, numbered=False),
        )
        return self.repair(after.key, result, after)

    def repair(self, key: str, result: PutResult, after: Record) -> Record:
        """Merge any concurrent values that a write left at a key, and store
        the result.

        :param result: the backend's response to the write
        :param after: the record that was written
        :returns: the merged record
        """
        for _ in range(_ATTEMPTS):
            if result.entry is None or len(result.entry.values) < 2:
                return after
            after, *displaced = decode(result.entry)
            if displaced:
                # The record store moves displaced records on the next read.
                return after
            result = self._backend.put(
                key,
                codec.encode(after),
                result.entry.token,
                index_terms.best_effort_terms(after, numbered=False),
            )
        return after
