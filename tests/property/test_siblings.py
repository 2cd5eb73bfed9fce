# SPDX-License-Identifier: Apache-2.0
"""P4 on a backend that accepts every write: no value is lost, whichever
replica a writer reads from.

The tests run on the Riak at ``GLANCE_GEO_TEST_RIAK``, or on a fake of its
interface.
"""

import random

import pytest

from glance_geo.core.interfaces.backend import MetadataBackend
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from tests.support import metadata_backends

SITES = ('paris', 'rennes', 'nantes')


class StaleBackend(MetadataBackend):
    """Backend wrapper that may return stale values, like a lagging replica."""

    def __init__(self, backend, rng):
        self._backend, self._rng = backend, rng
        self.traits = backend.traits
        self._before = {}

    def get_many(self, keys):
        values = self._backend.get_many(keys)
        for key in keys:
            history = self._before.setdefault(key, [None])
            history.append(values.get(key))
            chosen = self._rng.choice(history[-3:])
            if chosen is None:
                values.pop(key, None)
            else:
                values[key] = chosen
        return values

    def put(self, *arguments, **options):
        return self._backend.put(*arguments, **options)

    def delete(self, key, token=None):
        self._backend.delete(key, token)

    def scan_and_get(self, ranges, keys=()):
        return self._backend.scan_and_get(ranges)[0], self.get_many(keys)

    def indexes(self, prefix):
        return []

    def entries(self):
        return self._backend.entries()

    def postings(self):
        return self._backend.postings()

    def repair(self, repair):
        return self._backend.repair(repair)

    def last_number(self):
        return 0

    def reset(self):
        self._backend.reset()

    def close(self):
        self._backend.close()


@pytest.mark.parametrize('seed', range(20))
def test_p4_siblings_keep_every_value_whatever_replicas_answer(seed):
    """Several writers share one Riak, and each reads from lagging replicas."""
    rng = random.Random(seed)
    url = metadata_backends.url('riak', None)
    plain = RecordStore(open_backend(url), 'judge')
    writers = [
        RecordStore(StaleBackend(open_backend(url), rng), site)
        for site in SITES
    ]
    for store in writers:
        store.replication.writer.remember = rng.choice((1, 2, 50))
    writers[0].update('image', 'i', lambda present: {'name': 'first'})
    acknowledged, superseded = {}, set()
    for number in range(40):
        store = rng.choice(writers)
        field = rng.choice(('prop:a', 'prop:b'))
        seen = []

        def change(present, field=field, number=number, seen=seen):
            seen[:] = [] if present is None else present.fields.get(field, {})
            return {field: {'value': str(number), 'removed': False}}

        store.update('image', 'i', change)
        superseded.update(seen)
        counter = store.replication.writer._states.get()._counter
        acknowledged[store.replication.incarnation, counter] = (field, number)
    values = {}
    for _ in range(3):  # reads merge siblings and displaced records
        records_now = list(plain.everything())
    for record in records_now:
        for siblings in record.fields.values():
            values.update(siblings)
    lost = {
        dot: value
        for dot, value in acknowledged.items()
        if dot not in values and dot not in superseded
    }
    assert not lost, (seed, lost)
    plain.backend.close()
