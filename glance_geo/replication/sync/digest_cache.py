# SPDX-License-Identifier: Apache-2.0
"""In-memory digests of the local records, shared by all anti-entropy audits.

The agent scans all records at startup, and then rereads those that change. It
also repeats the full scan periodically, in batches, to detect disk corruption.
This work is local and does not grow with the number of peers.
"""

import dataclasses
import itertools
import math
import threading
from collections.abc import Iterable, Sequence

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import digests, vectors
from glance_geo.core.records.digest_tree import DigestTree
from glance_geo.core.records.record import Context, Record, Unreadable
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import Signal

_BATCH_SIZE = 500
# Delay that combines a burst of writes into one update.
_DEBOUNCE_SECONDS = 1.0
_FOLLOW_SECONDS = 10.0
# Pause between batches, as a multiple of the batch's duration. Audits wait for
# the first scan, so it pauses less.
_FIRST_PAUSE = 1.0
_LATER_PAUSE = 9.0


@dataclasses.dataclass
class _FullScan:
    """State of a full scan of the records.

    :ivar incarnation: the site's incarnation at the start; a change may mean
        that a backup was restored
    :ivar indexes: the indexes that remain to be scanned
    :ivar after: the position reached in the first of these indexes
    """

    incarnation: str
    indexes: list[str]
    after: bytes = b''
    tree: DigestTree = dataclasses.field(default_factory=DigestTree)


class DigestCache:
    """Merkle tree of the digests of all local records, kept up to date for
    anti-entropy. Thread-safe.

    :ivar damage_found: emitted when records were damaged or lost without a
        write
    :ivar completed_scans: number of full scans so far
    """

    def __init__(self, records: SiteRecords):
        self._records = records
        self.damage_found = Signal()
        self.completed_scans = 0
        # Held from reading records until their digests are stored, so that an
        # older digest never replaces a newer one.
        self._reads = threading.RLock()
        self._lock = threading.Lock()
        self._tree = DigestTree()
        self._touched: set[str] = set()
        self._cursor: Context = {}
        self._scan: _FullScan | None = None
        self._scanned_records = 0
        # The incarnation at the last complete scan.
        self._incarnation: str | None = None
        records.watch(self.read_again)

    # -- queries ------------------------------------------------------------
    @property
    def is_ready(self) -> bool:
        """True if the digests are complete and can be compared with a peer's.

        This requires a full scan of the records since the site's writer ID
        (incarnation) last changed, because such a change may mean that a
        backup was restored.
        """
        return self._incarnation == self._records.replication.incarnation

    def __len__(self) -> int:
        with self._lock:
            return len(self._tree)

    def count(self, name: str) -> int:
        """Return the number of records whose key hash starts with the prefix
        ``name``.
        """
        with self._lock:
            return self._tree.count(name)

    def sums(self, name: str) -> bytes:
        """Return the checksums of a Merkle tree node's children.

        :param name: the key hash prefix that identifies the node
        :returns: the checksums, concatenated in order
        """
        with self._lock:
            return b''.join(self._tree.sums(name))

    def read(self, names: Sequence[str]) -> list[dict[str, bytes]]:
        """Return fresh digests of the records below some Merkle tree nodes.

        The records are read again from the metadata backend, so that
        anti-entropy does not rely on outdated cached digests.

        :param names: the key hash prefixes that identify the tree nodes
        :returns: for each prefix, a mapping from record key to digest
        :raises BackendUnavailable: the records cannot be read
        """
        with self._lock:
            cached = [self._tree.records(name) for name in names]
        current = {
            state.key: digests.digest(state)
            for state in self._records.states(
                [key for range_digests in cached for key in range_digests]
            )
        }
        for range_digests in cached:
            for key, digest in range_digests.items():
                if current.get(key) != digest:
                    self.read_again(key)
        return [
            {key: current[key] for key in range_digests if key in current}
            for range_digests in cached
        ]

    # -- incremental updates ------------------------------------------------
    def read_again(self, key: str) -> None:
        """Mark a record as possibly changed, so that the next update
        recomputes its digest.
        """
        with self._lock:
            self._touched.add(key)

    def prepare(self, rescan: bool = False) -> None:
        """Bring the digests up to date before a comparison, scanning all
        records if necessary.

        :param rescan: read all records again, to find damage on the disk
        :raises BackendUnavailable: the records cannot be read; retry later
        """
        with self._reads:
            self.follow()
            if rescan:
                self._scan = None
            elif self.is_ready:
                return
            while self.scan_batch():
                pass

    def try_prepare(self, max_records: int) -> bool:
        """Continue the first scan with a bounded amount of work, and without
        waiting for another thread. Return True if the digests are ready.

        :param max_records: approximate number of records to read at most
        :raises BackendUnavailable: the records cannot be read; retry later
        """
        if self._records.replicates:
            return False  # its change feed allows only one consumer
        if self.is_ready or not self._reads.acquire(blocking=False):
            return self.is_ready
        try:
            limit = self._scanned_records + max_records
            while not self.is_ready and self._scanned_records < limit:
                self.scan_batch()
        finally:
            self._reads.release()
        return self.is_ready

    def follow(self, waits: bool = True) -> None:
        """Update the digests of the records that changed since the last
        update.

        :param waits: if False, return immediately when another thread is
            reading records
        :raises BackendUnavailable: the records cannot be read; retry later
        """
        if not self._reads.acquire(blocking=waits):
            return
        try:
            if self._incarnation is None and self._scan is None:
                return  # the first scan has not started
            with self._lock:
                touched, self._touched = self._touched, set()
            try:
                self._follow(set(touched))
            except Exception:
                with self._lock:
                    self._touched |= touched
                raise
        finally:
            self._reads.release()

    def _follow(self, touched: set[str]) -> None:
        # Ignore seals: an audit may still deliver writes of a sealed
        # incarnation.
        vector = vectors.without_seals(self._records.replication.vector())
        if vector != self._cursor:
            for state in self._records.replication.newer(self._cursor):
                self._store_digest(state)
                touched.discard(state.key)
            self._cursor = vector
        keys = iter(touched)
        while batch := list(itertools.islice(keys, _BATCH_SIZE)):
            self._read_again(batch)

    def _trees(self) -> Iterable[DigestTree]:
        return (
            (self._tree,)
            if self._scan is None
            else (self._tree, self._scan.tree)
        )

    def _store_digest(self, state: Record | Unreadable) -> None:
        digest = digests.digest(state)
        with self._lock:
            for tree in self._trees():
                tree.set(state.key, digest)

    def _read_again(self, keys: Sequence[str]) -> None:
        missing = set(keys)
        for state in self._records.states(keys):
            self._store_digest(state)
            missing.discard(state.key)
        with self._lock:
            for tree in self._trees():
                for key in missing:
                    tree.remove(key)

    # -- full scan ----------------------------------------------------------
    def scan_batch(self) -> bool:
        """Scan one batch of records. Return True if more remain."""
        with self._reads:
            if (
                self._scan is None
                or self._scan.incarnation
                != self._records.replication.incarnation
            ):
                self._begin()
            scan = self._scan
            assert scan is not None
            if scan.indexes:
                entries, last = self._records.audit.list_digests(
                    scan.indexes[0], scan.after, _BATCH_SIZE
                )
                with self._lock:
                    for key, digest in entries.items():
                        scan.tree.set(key, digest, self._tree)
                self._scanned_records += len(entries)
                scan.after = last or b''
                if last is None:
                    scan.indexes.pop(0)
            if not scan.indexes:
                self._end(scan)
            return self._scan is not None

    def _begin(self) -> None:
        vector = vectors.without_seals(self._records.replication.vector())
        incarnation = self._records.replication.incarnation
        if self._incarnation != incarnation:
            self._cursor = vector
        self._scan = _FullScan(
            incarnation, [*self._records.audit.kind_indexes()]
        )

    def _end(self, scan: _FullScan) -> None:
        self.follow()
        with self._lock:
            differs = self.is_ready and self._tree.total != scan.tree.total
            self._tree, self._scan = scan.tree, None
        self._incarnation = scan.incarnation
        self.completed_scans += 1
        if differs:
            self.damage_found.emit()


class DigestScanner:
    """Keeps a ``DigestCache`` up to date in the background.

    :param interval: seconds between full scans; 0 scans only once
    :ivar task: wake it after records have changed
    """

    def __init__(self, runtime: Runtime, cache: DigestCache, interval: float):
        self._clock = runtime.clock
        self._cache = cache
        self._interval = interval or math.inf
        self._seen_scans = 0
        self._next_scan_at = self._next_batch_at = -math.inf
        self.task = runtime.task(
            'digests', self._run, debounce=_DEBOUNCE_SECONDS
        )

    def _run(self) -> float:
        self.task.attempt(
            'Updating the digests of changed records', self._cache.follow
        )
        began = self._clock.monotonic()
        if self._seen_scans != self._cache.completed_scans:
            self._seen_scans = self._cache.completed_scans
            self._next_scan_at = began + self._interval
        # Peers cannot audit this site until the digests are ready.
        is_first = not self._cache.is_ready
        due = max(
            self._next_batch_at, -math.inf if is_first else self._next_scan_at
        )
        if began < due:
            return min(_FOLLOW_SECONDS, due - began)
        pause = _FOLLOW_SECONDS
        if self.task.attempt(
            'Scanning all records for anti-entropy', self._cache.scan_batch
        ):
            took = self._clock.monotonic() - began
            pause = took * (_FIRST_PAUSE if is_first else _LATER_PAUSE)
        self._next_batch_at = self._clock.monotonic() + pause
        return pause
