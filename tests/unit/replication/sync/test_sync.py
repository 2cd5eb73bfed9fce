# SPDX-License-Identifier: Apache-2.0
"""A pull sends each write once, and relays records that it cannot read."""

import pytest

from glance_geo.core import errors
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.sync.pull import pull
from tests.support.attacks import mutations
from tests.support.records.stored_records import memory_store
from tests.support.records.sync import Peer


@pytest.fixture
def origin():
    store = memory_store('paris')
    store.create('image', 'i', lambda present: {'name': 'x'})
    return store


def test_p4_writes_of_an_old_incarnation_are_sent_once(origin):
    """Regression test from Redis: after a restart the vector lacked the old
    incarnation, so every pull resent its last writes.
    """
    local = memory_store('rennes')
    old = origin.replication.incarnation
    origin.rollbacks.renew_incarnation()
    assert origin.replication.vector()[old] == 1
    assert [pull(local, Peer(origin)) for _ in range(2)] == [1, 0]
    assert not list(origin.replication.newer(local.replication.vector()))


def test_p4_a_process_that_missed_a_restore_does_not_claim_lost_writes():
    """Regression test from Redis: an idle agent attributed the sequence
    numbers of the new generation to the old incarnation.
    """
    backend = MemoryBackend()
    writing, agent = (RecordStore(backend, 'paris') for _ in range(2))
    old = writing.replication.incarnation
    writing.create('image', 'i', lambda present: {'name': 'x'})
    backend.renew_generation()
    for number in range(5):
        writing.update('image', f'{number}', lambda present: {'name': 'y'})
    agent.replication.advance({'rennes.1': 3, old: 1})
    assert agent.replication.vector() == {
        old: 1,
        writing.replication.incarnation: 6,
        'rennes.1': 3,
    }


def newer_release(record, seen):
    """Return a record as a later release might write it."""
    return mutations.sealed(
        {
            'k': record.kind,
            'i': record.id,
            'b': [
                record.creation.hlc,
                record.creation.site,
                record.creation.nonce,
            ],
            'c': [[name, n] for name, n in seen.items()],
            'shape': 'unknown',
        },
        version=99,
    )


def test_p4_a_newer_releases_record_is_kept_and_passed_on(origin, caplog):
    local = memory_store('rennes')
    third = memory_store('nantes')
    pull(local, Peer(origin))
    record = origin.get('image', 'i')
    newer = newer_release(record, {**record.context, 'lyon.1': 7})
    assert pull(local, Peer(origin, lambda sent: [newer, *sent])) == 1
    assert pull(local, Peer(origin, lambda sent: [newer, *sent])) == 0
    with pytest.raises(errors.RecordTooNew, match='image i.*version 99'):
        local.get('image', 'i')
    assert not list(local.list('image')) and 'version 99' in caplog.text
    # A concurrent write does not discard the unreadable state.
    origin.update('image', 'i', lambda present: {'name': 'y'})
    pull(local, Peer(origin))
    pull(third, Peer(local))
    (passed,) = third.replication.newer({})
    assert [part.value for part in passed.sealed] == [newer]
    assert resolved_values(passed)['name'] == 'y'
    # A state that dominates it replaces it.
    seen = passed.copy()
    seen.sealed, seen.context = (), {**passed.context, 'lyon.1': 8}
    third.merge(seen)
    assert resolved_values(third.get('image', 'i'))['name'] == 'y'
