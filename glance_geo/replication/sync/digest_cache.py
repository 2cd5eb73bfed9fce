# SPDX-License-Identifier: Apache-2.0
"""The digests of this site's records, kept at hand for all audits.

They come from reading all records once when an agent starts. What changes is
read again then, and everything again now and then, a stretch at a time: disks
change records without a write. That is local work, however many sites compare
their records with these.
"""

import dataclasses
import itertools
import threading
import time
from collections.abc import Callable, Iterable, Sequence

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import digests, vectors
from glance_geo.core.records.digest_tree import DigestTree
from glance_geo.core.records.record import Context, Record, Unreadable
from glance_geo.replication.runtime.worker import Worker

_STRETCH = 500
# Several writes in a row are looked at together.
_GATHER_SECONDS = 1.0
_FOLLOW_SECONDS = 10.0
# Of the time that reading takes, so much more is left to others: the first
# time audits wait for it, later nobody does.
_FIRST_PAUSE = 1.0
_LATER_PAUSE = 9.0


@dataclasses.dataclass
class _Reading:
    """All records being read, a stretch at a time.

    :ivar began: when, in seconds of the monotonic clock
    :ivar incarnation: under which the site wrote then: another one may mean
        that its data was put back
    :ivar indexes: those that are not through yet
    :ivar after: how far the first of them is
    """

    began: float
    incarnation: str
    indexes: list[str]
    after: bytes = b''
    tree: DigestTree = dataclasses.field(default_factory=DigestTree)


class OwnDigests:
    """Knows the digest of each record here. Safe for several threads.

    :param interval: seconds between the times that all is read; 0: once
    :param found: called when reading all showed that records had changed
        without a write: they were damaged or lost
    """

    def __init__(
        self,
        log: SiteRecords,
        interval: float = 0.0,
        found: Callable[[], None] = lambda: None,
    ):
        self._log = log
        self._interval = interval
        self._found = found
        # Held from reading records until their digests are noted, so that
        # no older one replaces a newer one.
        self._reads = threading.RLock()
        self._lock = threading.Lock()
        self._tree = DigestTree()
        self._touched: set[str] = set()
        self._cursor: Context = {}
        self._now: _Reading | None = None
        # Of the last time that all was read: when, and of which data.
        self._began = 0.0
        self._incarnation: str | None = None
        self._next = 0.0
        self.worker = Worker('digests', self._run, debounce=_GATHER_SECONDS)
        log.watch(self.read_again)

    def start(self) -> None:
        # Where an engine replicates, nothing is audited.
        if not self._log.replicates:
            self.worker.start()

    def stop(self) -> None:
        self.worker.stop(0)

    # -- what is known ------------------------------------------------------
    @property
    def is_ready(self) -> bool:
        """Whether all records were read, of the data that is here now."""
        return self._incarnation == self._log.incarnation

    def __len__(self) -> int:
        with self._lock:
            return len(self._tree)

    def count(self, name: str) -> int:
        """Return how many records a range has."""
        with self._lock:
            return self._tree.count(name)

    def sums(self, name: str) -> bytes:
        """Return the sums of the ranges that make up one, in their order."""
        with self._lock:
            return b''.join(self._tree.sums(name))

    def read(self, names: Sequence[str]) -> list[dict[str, bytes]]:
        """Return key -> digest of the records in some ranges, which are read
        for it.

        :raises EngineUnavailable: they can't be
        """
        with self._lock:
            known = [self._tree.records(name) for name in names]
        there = {
            found.key: digests.digest(found)
            for found in self._log.states(
                [key for its in known for key in its]
            )
        }
        for its in known:
            for key, digest in its.items():
                if there.get(key) != digest:
                    self.read_again(key)
        return [
            {key: there[key] for key in its if key in there} for its in known
        ]

    # -- keeping it so ------------------------------------------------------
    def read_again(self, key: str) -> None:
        """A record may have changed: it is to be read again."""
        with self._lock:
            self._touched.add(key)

    def changed(self) -> None:
        """Records changed: look at them soon."""
        self.worker.wake()

    def prepare(self, since: float = 0.0) -> None:
        """Read what is needed before records are compared.

        :param since: everything, unless it was read after this time (seconds
            of the monotonic clock)
        :raises EngineUnavailable: repeat it
        """
        with self._reads:
            self.follow()
            if self.is_ready and self._began >= since:
                return
            if self._now is not None and self._now.began < since:
                self._now = None
            while self._read_on():
                pass

    def follow(self, waits: bool = True) -> None:
        """Take in what changed since the last time.

        :param waits: whether to wait for who is reading records already
        :raises EngineUnavailable: repeat it
        """
        if not self._reads.acquire(blocking=waits):
            return
        try:
            if self._incarnation is None and self._now is None:
                return  # all is to be read yet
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
        # What is closed may still come, by an audit.
        vector = vectors.without_seals(self._log.vector())
        if vector != self._cursor:
            for found in self._log.newer(self._cursor):
                self._note(found)
                touched.discard(found.key)
            self._cursor = vector
        keys = iter(touched)
        while some := list(itertools.islice(keys, _STRETCH)):
            self._read_again(some)

    def _trees(self) -> Iterable[DigestTree]:
        return (
            (self._tree,)
            if self._now is None
            else (self._tree, self._now.tree)
        )

    def _note(self, found: Record | Unreadable) -> None:
        digest = digests.digest(found)
        with self._lock:
            for tree in self._trees():
                tree.set(found.key, digest)

    def _read_again(self, keys: Sequence[str]) -> None:
        gone = set(keys)
        for found in self._log.states(keys):
            self._note(found)
            gone.discard(found.key)
        with self._lock:
            for tree in self._trees():
                for key in gone:
                    tree.remove(key)

    # -- reading everything -------------------------------------------------
    def _read_on(self) -> bool:
        """Read one stretch; say whether there is more."""
        with self._reads:
            if (
                self._now is None
                or self._now.incarnation != self._log.incarnation
            ):
                self._begin()
            now = self._now
            assert now is not None
            if now.indexes:
                found, last = self._log.list_digests(
                    now.indexes[0], now.after, None, _STRETCH
                )
                with self._lock:
                    for each in found:
                        now.tree.set(each.key, each.digest, self._tree)
                now.after = last or b''
                if last is None:
                    now.indexes.pop(0)
            if not now.indexes:
                self._end(now)
            return self._now is not None

    def _begin(self) -> None:
        began = time.monotonic()
        vector = vectors.without_seals(self._log.vector())
        incarnation = self._log.incarnation
        if self._incarnation != incarnation:
            self._cursor = vector
        self._now = _Reading(began, incarnation, [*self._log.kind_indexes()])

    def _end(self, now: _Reading) -> None:
        self.follow()
        with self._lock:
            differs = self.is_ready and self._tree.total != now.tree.total
            self._tree, self._now = now.tree, None
        self._began, self._incarnation = now.began, now.incarnation
        self._next = time.monotonic() + self._interval
        if differs:
            self._found()

    def _run(self) -> float:
        self.worker.attempt('Following changed records', self.follow)
        if self.is_ready and self._now is None and not self._interval:
            return _FOLLOW_SECONDS
        if time.monotonic() < self._next:
            return min(_FOLLOW_SECONDS, self._next - time.monotonic())
        began = time.monotonic()
        first = not self.is_ready
        if self.worker.attempt('Reading all records', self._read_on) and (
            self._now is not None
        ):
            took = time.monotonic() - began
            pause = took * (_FIRST_PAUSE if first else _LATER_PAUSE)
            self._next = time.monotonic() + pause
            return pause
        self._next = max(self._next, time.monotonic() + _FOLLOW_SECONDS)
        return _FOLLOW_SECONDS
