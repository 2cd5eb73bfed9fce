# SPDX-License-Identifier: Apache-2.0
"""An index check reports no problems in an undamaged database."""

import contextlib
import random
from concurrent import futures

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Trait
from glance_geo.core.records.record import REMOVED
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from tests.support.harness.seeds import seed_of
from tests.support.servers import metadata_backends

VALUES = {
    'name': ('a', 'é' * 40, None),
    'size': (0, 1 << 40),
    'owner': ('tenant', 'other'),
    'created_at': (1, 2),
    'tag:red': ([1, 0],),
    'prop:os': (
        {'value': 'x', 'removed': False},
        {'value': 'x', 'removed': True},
    ),
}
DELETION = {'deleted': True, 'deleted_at': 1, 'status': 'deleted'}


def change(rng):
    if rng.random() < 0.1:
        return {'deletion': DELETION}
    return {
        name: REMOVED if rng.random() < 0.1 else rng.choice(VALUES[name])
        for name in rng.sample(sorted(VALUES), 3)
    }


def write(rng, stores):
    changes = change(rng)
    with contextlib.suppress(errors.IdTaken):
        rng.choice(stores).update(
            rng.choice(('image', 'namespace', 'task')),
            f'i{rng.randrange(8)}',
            lambda present: changes,
        )


def index_problems(store):
    result = store.audit.check_index()
    return result.missing_entries, result.orphans, result.lost


@pytest.fixture(params=metadata_backends.variants())
def store(request, tmp_path):
    records = RecordStore(
        open_backend(metadata_backends.url(request.param, tmp_path)), 'paris'
    )
    yield records
    records.backend.close()


def test_p4_an_index_check_finds_nothing_after_any_writes(store, request):
    """Covers local writes, which the backend numbers when it stores them, and
    replicated writes, which already have numbers.
    """
    rng = random.Random(seed_of(request.node.name))
    other = RecordStore(open_backend('memory://'), 'rennes')
    for _ in range(60):
        write(rng, (store, store, other))
        if rng.random() < 0.3:
            for record in other.everything():
                store.merge(record)
    assert list(store.everything())
    assert index_problems(store) == ([], [], [])


def test_p4_an_index_check_finds_nothing_during_writes(store, request):
    if Trait.COMPARE_AND_SET not in store.backend.traits:
        pytest.skip('does not apply: the backend has no compare-and-set')
    rng = random.Random(seed_of(request.node.name))
    with futures.ThreadPoolExecutor(1) as pool:
        writing = pool.submit(
            lambda: [write(rng, (store,)) for _ in range(150)]
        )
        while not writing.done():
            assert index_problems(store) == ([], [], [])
        writing.result()
