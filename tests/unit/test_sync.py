# SPDX-License-Identifier: Apache-2.0
"""A pull merges the records that it can read and reports the others."""

from contextlib import contextmanager

import pytest

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.pages import RecordPage
from glance_geo.core.records.record import Creation
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync.pull import pull
from tests.hostile import mutations


class Frames(list):
    last = b''


class Sender:
    """A fake peer whose response the test controls."""

    site = 'paris'

    def __init__(self, origin, extra=()):
        self.origin, self.extra = origin, list(extra)

    @contextmanager
    def records(self, vector, bootstrap=False):
        response = Frames(
            self.extra
            + [codec.encode(r) for r in self.origin.replication.newer(vector)]
        )
        response.last = framing.pack(
            RecordPage(self.origin.replication.vector()).trailer(vector)
        )
        yield response


@pytest.fixture
def origin():
    store = RecordStore(MemoryBackend(), 'paris')
    store.create('image', 'i', lambda present: {'name': 'x'})
    return store


def test_p4_a_pull_advances_the_vector(origin):
    local = RecordStore(MemoryBackend(), 'rennes')
    assert pull(local, Sender(origin)) == 1
    assert pull(local, Sender(origin)) == 0
    assert not list(origin.replication.newer(local.replication.vector()))


def test_p4_writes_of_an_old_incarnation_are_sent_once(origin):
    """Regression test from Redis: after a restart the vector lacked the old
    incarnation, so every pull resent its last writes.
    """
    local = RecordStore(MemoryBackend(), 'rennes')
    old = origin.replication.incarnation
    origin.rollbacks.renew_incarnation()
    assert origin.replication.vector()[old] == 1
    assert pull(local, Sender(origin)) == 1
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


def test_corrupt_record_blocks_no_other_and_is_resent(origin):
    local = RecordStore(MemoryBackend(), 'rennes')
    assert pull(local, Sender(origin, [b'\x01garbage'])) == 1
    assert resolved_values(local.get('image', 'i'))['name'] == 'x'
    assert list(
        origin.replication.newer(local.replication.vector())
    )  # the vector did not advance
    (quarantined,) = local.quarantine.pending()
    assert (quarantined.peer, quarantined.value) == ('paris', b'\x01garbage')
    assert 'cannot decode record' in quarantined.reason


def test_p4_a_newer_releases_record_is_kept_and_passed_on(origin, caplog):
    local = RecordStore(MemoryBackend(), 'rennes')
    third = RecordStore(MemoryBackend(), 'nantes')
    pull(local, Sender(origin))
    record = origin.get('image', 'i')
    newer = newer_release(record, {**record.context, 'lyon.1': 7})
    assert pull(local, Sender(origin, [newer])) == 1
    assert pull(local, Sender(origin, [newer])) == 0
    with pytest.raises(errors.RecordTooNew, match='image i.*version 99'):
        local.get('image', 'i')
    assert not list(local.list('image')) and 'version 99' in caplog.text
    # A concurrent write does not discard the unreadable state.
    origin.update('image', 'i', lambda present: {'name': 'y'})
    pull(local, Sender(origin))
    pull(third, Sender(local))
    (passed,) = third.replication.newer({})
    assert [part.value for part in passed.sealed] == [newer]
    assert resolved_values(passed)['name'] == 'y'
    # A state that dominates it replaces it.
    seen = passed.copy()
    seen.sealed, seen.context = (), {**passed.context, 'lyon.1': 8}
    third.merge(seen)
    assert resolved_values(third.get('image', 'i'))['name'] == 'y'


def test_malformed_field_is_quarantined_and_blocks_nothing(origin):
    local = RecordStore(MemoryBackend(), 'rennes')
    bad = RecordStore(MemoryBackend(), 'nantes').create(
        'task', 'j', lambda present: {'image_id': None}
    )
    bad.kind, bad.creation = 'image', Creation(1, 'nantes', 'n')
    bad.fields['member:x'] = bad.fields.pop('image_id')
    assert pull(local, Sender(origin, [codec.encode(bad)])) == 1
    assert list(local.walk('image.created_at'))[0].id == 'i'
    assert local.get('image', 'j') is None
    (quarantined,) = local.quarantine.pending()
    assert (quarantined.key, quarantined.peer) == ('image/j', 'paris')
    assert 'member:x' in quarantined.reason


def test_corrupt_record_is_replaced_from_another_site(origin, caplog):
    local = RecordStore(MemoryBackend(), 'rennes')
    pull(local, Sender(origin))
    entry = local.backend.get('image/i')
    local.backend.put('image/i', b'\x01broken', entry.token, ())
    with pytest.raises(errors.RecordCorrupt, match='image i'):
        local.get('image', 'i')
    assert local.merge(origin.get('image', 'i'))
    assert resolved_values(local.get('image', 'i'))['name'] == 'x'
