# SPDX-License-Identifier: Apache-2.0
"""P4 on a backend that accepts every write: no value is lost, whichever
replica a writer reads from.

The tests run on the Riak at ``GLANCE_GEO_TEST_RIAK``, or on a fake of its
interface.
"""

import random

import pytest

from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from tests.support.servers import metadata_backends

SITES = ('paris', 'rennes', 'nantes')


def open_stale(url, rng):
    """Open a backend whose reads may be stale, like a lagging replica's."""
    backend, history = open_backend(url), {}
    get = backend.get

    def get_many(keys):
        for key in keys:
            history.setdefault(key, [None]).append(get(key))
        return {
            key: entry
            for key in keys
            if (entry := rng.choice(history[key][-3:]))
        }

    backend.get = lambda key: get_many([key]).get(key)
    backend.get_many = get_many
    backend.get_available = lambda keys, allow_stale=False: (
        get_many(keys),
        {},
    )
    return backend


@pytest.mark.parametrize('seed', range(20))
def test_p4_siblings_keep_every_value_whatever_replicas_answer(seed):
    """Several writers share one Riak, and each reads from lagging replicas."""
    rng = random.Random(seed)
    url = metadata_backends.url('riak', None)
    plain = RecordStore(open_backend(url), 'judge')
    writers = [RecordStore(open_stale(url, rng), site) for site in SITES]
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
    for store in (plain, *writers):
        store.backend.close()
