# SPDX-License-Identifier: Apache-2.0
"""Listing, showing, restoring and discarding quarantined records."""

import pytest

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.record import Creation, Record, Sibling
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import quarantine
from glance_geo.replication.sync.pull import pull
from tests.support.records import audits
from tests.support.records.damage import damage
from tests.support.records.stored_records import memory_store
from tests.support.records.sync import Peer
from tests.support.servers import metadata_backends

DELETED = {'status': 'deleted', 'deleted': True, 'deleted_at': 1}


@pytest.fixture(params=('memory', 'sqlite', 'redis'))
def store(request, tmp_path):
    record_store = RecordStore(
        open_backend(metadata_backends.url(request.param, str(tmp_path))),
        'paris',
    )
    yield record_store
    record_store.backend.close()


def dropped(store, kind='image'):
    """Let an audit quarantine a record that a peer permanently deleted."""
    store.create(kind, 'i', lambda present: {'name': 'x'})
    store.gc.is_marked = lambda key, creation: key == f'{kind}/i'
    assert audits.audit(store, Peer(memory_store('rennes'))).dropped == 1
    (entry,) = quarantine.list_entries(store)
    return entry


def test_p4_a_dropped_record_is_restored_as_a_new_write(store):
    entry = dropped(store, 'namespace')
    assert (entry.kind, entry.key) == ('dropped', 'namespace/i')
    assert quarantine.values_of(entry) == {'name': 'x'}
    store.gc.is_marked = lambda key, creation: False
    seen = store.replication.vector()
    restored = quarantine.restore(store, entry.id)
    assert resolved_values(store.get('namespace', 'i')) == {'name': 'x'}
    assert list(store.replication.newer(seen)) == [
        restored
    ]  # so that it replicates
    remote = memory_store('rennes')
    remote.replication.advance(seen)
    pull(remote, Peer(store))
    assert remote.get('namespace', 'i') == restored
    assert not list(quarantine.list_entries(store))


@pytest.mark.parametrize('how', ('marked', 'tombstone'))
def test_p4_a_deleted_image_is_restored_under_another_id(store, how):
    """An id is never reused. The image data is found through the old id."""
    entry = dropped(store)
    if how == 'tombstone':
        store.gc.is_marked = lambda key, creation: False
        store.create('image', 'i', lambda present: {'deletion': DELETED})
    restored = quarantine.restore(store, entry.id)
    assert restored.id != 'i' and resolved_values(restored)['name'] == 'x'
    assert restored.id in [record.id for record in store.images_of('i')]


def test_restore_does_not_overwrite_an_existing_record(store):
    entry = dropped(store, 'namespace')
    store.create('namespace', 'i', lambda present: {'name': 'new'})
    with pytest.raises(errors.RecordInvalid, match='would be overwritten'):
        quarantine.restore(store, entry.id)
    assert resolved_values(store.get('namespace', 'i'))['name'] == 'new'
    assert quarantine.find(store, entry.id) == entry
    assert quarantine.discard(store, entry.id) == entry
    with pytest.raises(
        errors.QuarantineEntryNotFound, match='quarantine list'
    ):
        quarantine.discard(store, entry.id)


def test_an_invalid_record_from_a_peer_cannot_be_restored(store):
    bad = Record(
        'image',
        'bad',
        Creation(1, 'lyon', 'n'),
        {'lyon.1': 1},
        {'visibility': {('lyon.1', 1): Sibling(1, 'everybody')}},
    )
    origin = memory_store('rennes')
    pull(store, Peer(origin, lambda frames: [codec.encode(bad), b'\1x']))
    listed = sorted(
        quarantine.list_entries(store), key=lambda entry: entry.key
    )
    assert [(entry.kind, entry.peer, entry.key) for entry in listed] == [
        ('refused', 'rennes', 'image/bad'),
        ('refused', 'rennes', 'not known'),
    ]
    for entry in listed:
        with pytest.raises(errors.RecordInvalid):
            quarantine.restore(store, entry.id)
        quarantine.discard(store, entry.id)
    assert not list(quarantine.list_entries(store))


def test_the_commands_list_show_restore_and_discard(make_cloud):
    (node,) = make_cloud('paris')
    node.stop()
    for id in 'ik':
        node.records.create('namespace', id, lambda _: {'description': 'text'})
    damage(node.records, 'namespace/i', 'cut short')
    value = codec.encode(node.records.get('namespace', 'k'))
    node.records.quarantine.add('dropped', 'namespace/k', 'a reason', value)
    node.records.update(
        'namespace', 'k', lambda _: {'deleted': True, 'deleted_at': 1}
    )
    gone, bad = sorted(
        node.run('quarantine', 'list'), key=lambda row: row['kind']
    )
    assert bad['record'] == 'namespace/i' and 'discard' in bad['advice']
    assert (
        node.run('quarantine', 'show', gone['id'])['values']['description']
        == 'text'
    )
    assert node.run('quarantine', 'restore', gone['id']) == {
        'kind': 'namespace',
        'id': 'k',
    }
    assert not resolved_values(node.records.get('namespace', 'k')).get(
        'deleted'
    )
    node.run('quarantine', 'discard', bad['id'])
    assert node.records.get('namespace', 'i') is None
    assert not node.run('quarantine', 'list')


def test_the_quarantine_survives_a_bootstrap(store):
    store.create('namespace', 'n', lambda present: {'name': 'n'})
    dropped(store)
    store.quarantine.add('damaged', 'namespace/n', 'a test', b'\1x')
    entries = list(quarantine.list_entries(store))
    quarantine.reset_metadata(store)
    assert store.get('namespace', 'n') is None
    assert {
        (entry.id, entry.kind, entry.key, entry.value)
        for entry in quarantine.list_entries(store)
    } == {(entry.id, entry.kind, entry.key, entry.value) for entry in entries}
