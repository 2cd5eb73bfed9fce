# SPDX-License-Identifier: Apache-2.0
"""Sites whose indexes are audited in small batches."""

import contextlib
import itertools

import pytest

from glance_geo.core import errors
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records import replication_log
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import anti_entropy, bootstrap
from tests.support.records import audits
from tests.support.records.sync import Peer, pull

NAMES = ('paris', 'rennes', 'nantes')


BATCH = 7


class Counting(MemoryBackend):
    """A backend that counts the entries that it returns."""

    def __init__(self):
        super().__init__()
        self.given = 0

    def fetch_many(self, ranges):
        entries = super().fetch_many(ranges)
        self._count(sum(map(len, entries)))
        return entries

    def get_many(self, keys):
        entries = super().get_many(keys)
        self._count(len(entries))
        return entries

    def scan_and_get(self, ranges, keys=()):
        entries = super().scan_and_get(ranges, keys)
        self._count(sum(map(len, entries[0])) + len(entries[1]))
        return entries

    def _count(self, number):
        self.given += number


class Link(Peer):
    """A peer whose link can fail, and whose requests are counted.

    :ivar left: calls until the link fails; None for never
    :ivar most: the largest number of entries that one request read
    :ivar asked: number of records that were requested by key
    """

    def __init__(self, origin, left=None):
        super().__init__(origin)
        self.left, self.calls, self.received, self.most = left, 0, 0, 0
        self.asked = 0

    @contextlib.contextmanager
    def _call(self):
        before = self.origin.backend.given
        self.calls += 1
        if self.left is not None:
            self.left -= 1
            if self.left < 0:
                raise errors.Unreachable('disconnected')
        yield
        self.most = max(self.most, self.origin.backend.given - before)

    @contextlib.contextmanager
    def records(self, vector, bootstrap=False, **continuation):
        with (
            self._call(),
            super().records(vector, bootstrap, **continuation) as frames,
        ):
            self.received += len(frames)
            yield frames

    @contextlib.contextmanager
    def states(self, keys):
        self.asked += len(keys)
        with self._call(), super().states(keys) as frames:
            yield frames

    def digest(self, request):
        with self._call():
            return super().digest(request)

    def ranges(self, sums):
        own = audits.digests_of(self.origin)  # a real agent has these cached
        with self._call():
            return audits.ranges_response(own, sums)


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(anti_entropy, 'BATCH_SIZE', BATCH)
    monkeypatch.setattr(anti_entropy, '_COUNTED', BATCH)
    monkeypatch.setattr(framing, 'PAGE', BATCH)
    monkeypatch.setattr(replication_log, '_BATCH', BATCH)
    monkeypatch.setattr(bootstrap, '_RETRY_DELAYS', (0.0, 0.0))


def sites(rng, count, records=60):
    """Return synchronized sites with records from each of them."""
    stores = [RecordStore(Counting(), site) for site in NAMES[:count]]
    for number in range(records):
        store = rng.choice(stores)
        store.create(
            rng.choice(('image', 'task', 'namespace')),
            f'{rng.getrandbits(64):016x}',
            lambda present, n=number: {'name': f'{n}'},
        )
        if rng.random() < 0.2:
            sync_all(stores)
            record = rng.choice([*store.list('image')] or [None])
            if record is not None:
                rng.choice(stores).update(
                    'image', record.id, lambda present: {'name': 'changed'}
                )
    sync_all(stores)
    return stores


def sync_all(stores):
    for _ in stores:
        for to, source in itertools.permutations(stores, 2):
            pull(to, source)
