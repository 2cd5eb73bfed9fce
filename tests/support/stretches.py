# SPDX-License-Identifier: Apache-2.0
"""Sites whose index is compared piece by piece."""

import contextlib
import itertools

import pytest

from glance_geo.core import errors
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records import batches as pieces
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import anti_entropy, bootstrap
from tests.property.sync import Peer, pull
from tests.support import audits

NAMES = ('paris', 'rennes', 'nantes')


STRETCH = 7


class Counting(MemoryBackend):
    """Counts the entries that it gives."""

    def __init__(self):
        super().__init__()
        self.given = 0

    def fetch_many(self, ranges):
        found = super().fetch_many(ranges)
        self._count(sum(map(len, found)))
        return found

    def get_many(self, keys):
        found = super().get_many(keys)
        self._count(len(found))
        return found

    def scan_and_get(self, ranges, keys=()):
        found = super().scan_and_get(ranges, keys)
        self._count(sum(map(len, found[0])) + len(found[1]))
        return found

    def _count(self, number):
        self.given += number


class Link(Peer):
    """A peer whose link breaks, and whose requests are counted.

    :ivar left: calls until it breaks; None: it does not
    :ivar most: entries that one request read
    :ivar asked: records that were asked for by their keys
    """

    def __init__(self, origin, left=None):
        super().__init__(origin)
        self.left, self.calls, self.came, self.most = left, 0, 0, 0
        self.asked = 0

    @contextlib.contextmanager
    def _call(self):
        before = self.origin.backend.given
        self.calls += 1
        if self.left is not None:
            self.left -= 1
            if self.left < 0:
                raise errors.Unreachable('cut off')
        yield
        self.most = max(self.most, self.origin.backend.given - before)

    @contextlib.contextmanager
    def records(self, vector, bootstrap=False, **going_on):
        with (
            self._call(),
            super().records(vector, bootstrap, **going_on) as frames,
        ):
            self.came += len(frames)
            yield frames

    @contextlib.contextmanager
    def states(self, keys):
        self.asked += len(keys)
        with self._call(), super().states(keys) as frames:
            yield frames

    def digest(self, document):
        with self._call():
            return super().digest(document)

    def ranges(self, sums):
        own = audits.digests_of(self.origin)  # which its agent has
        with self._call():
            return audits.told(own, sums)


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(anti_entropy, 'BATCH_SIZE', STRETCH)
    monkeypatch.setattr(anti_entropy, '_COUNTED', STRETCH)
    monkeypatch.setattr(framing, 'PAGE', STRETCH)
    monkeypatch.setattr(pieces, '_BATCH', STRETCH)
    monkeypatch.setattr(bootstrap, '_RETRY_DELAYS', (0.0, 0.0))


def sites(rng, count, records=60):
    """Sites that know of each other, with records of each of them."""
    made = [RecordStore(Counting(), site) for site in NAMES[:count]]
    for number in range(records):
        store = rng.choice(made)
        store.create(
            rng.choice(('image', 'task', 'namespace')),
            f'{rng.getrandbits(64):016x}',
            lambda present, n=number: {'name': f'{n}'},
        )
        if rng.random() < 0.2:
            together(made)
            record = rng.choice([*store.list('image')] or [None])
            if record is not None:
                rng.choice(made).update(
                    'image', record.id, lambda present: {'name': 'changed'}
                )
    together(made)
    return made


def together(made):
    for _ in made:
        for to, source in itertools.permutations(made, 2):
            pull(to, source)
