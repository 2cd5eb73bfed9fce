# SPDX-License-Identifier: Apache-2.0
"""What was set aside is listed, shown, restored as a new write, discarded."""

import json

import pytest

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.record import Creation, Record, Sibling
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import quarantine
from glance_geo.replication.sync import anti_entropy
from glance_geo.replication.sync.pull import pull
from tests.property.sync import Peer
from tests.support import metadata_backends
from tests.support.damage import damage
from tests.support.migrations import SITE, command, configure

DELETED = {'status': 'deleted', 'deleted': True, 'deleted_at': 1}


@pytest.fixture(params=('memory', 'sqlite', 'redis'))
def store(request, tmp_path):
    made = RecordStore(
        open_backend(metadata_backends.url(request.param, str(tmp_path))),
        'paris',
    )
    yield made
    made.backend.close()


def dropped(store, kind='image'):
    """Let an audit remove a record that is deleted for good elsewhere."""
    store.create(kind, 'i', lambda present: {'name': 'x'})
    store.is_marked = lambda key, creation: key == f'{kind}/i'
    assert (
        anti_entropy.audit(
            store, Peer(RecordStore(MemoryBackend(), 'rennes'))
        ).dropped
        == 1
    )
    (one,) = quarantine.list_entries(store)
    return one


def test_p4_what_was_dropped_is_restored_as_a_new_write(store):
    one = dropped(store, 'namespace')
    assert (one.kind, one.key) == ('dropped', 'namespace/i')
    assert quarantine.values_of(one) == {'name': 'x'}
    store.is_marked = lambda key, creation: False
    seen = store.vector()
    made = quarantine.restore(store, one.id)
    assert resolved_values(store.get('namespace', 'i')) == {'name': 'x'}
    assert list(store.newer(seen)) == [made]  # so that it spreads
    there = RecordStore(MemoryBackend(), 'rennes')
    there.advance(seen)
    pull(there, Peer(store))
    assert there.get('namespace', 'i') == made
    assert not list(quarantine.list_entries(store))


@pytest.mark.parametrize('how', ('marked', 'tombstone'))
def test_p4_a_deleted_image_is_restored_under_another_id(store, how):
    """An id never comes back; the bits are found by the one it had."""
    one = dropped(store)
    if how == 'tombstone':
        store.is_marked = lambda key, creation: False
        store.create('image', 'i', lambda present: {'deletion': DELETED})
    made = quarantine.restore(store, one.id)
    assert made.id != 'i' and resolved_values(made)['name'] == 'x'
    assert made.id in [record.id for record in store.images_of('i')]


def test_nothing_is_restored_over_what_is_there(store):
    one = dropped(store, 'namespace')
    store.create('namespace', 'i', lambda present: {'name': 'new'})
    with pytest.raises(errors.RecordInvalid, match='would be overwritten'):
        quarantine.restore(store, one.id)
    assert resolved_values(store.get('namespace', 'i'))['name'] == 'new'
    assert quarantine.find(store, one.id) == one
    assert quarantine.discard(store, one.id) == one
    with pytest.raises(
        errors.QuarantineEntryNotFound, match='quarantine list'
    ):
        quarantine.discard(store, one.id)


def test_what_a_peer_sent_is_restored_only_if_it_can_be_meant(store):
    bad = Record(
        'image',
        'bad',
        Creation(1, 'lyon', 'n'),
        {'lyon.1': 1},
        {'visibility': {('lyon.1', 1): Sibling(1, 'everybody')}},
    )
    origin = RecordStore(MemoryBackend(), 'rennes')
    pull(store, Peer(origin, lambda found: [codec.encode(bad), b'\1x']))
    listed = sorted(quarantine.list_entries(store), key=lambda one: one.key)
    assert [(one.kind, one.peer, one.key) for one in listed] == [
        ('refused', 'rennes', 'image/bad'),
        ('refused', 'rennes', 'not known'),
    ]
    for one in listed:
        with pytest.raises(errors.RecordInvalid):
            quarantine.restore(store, one.id)
        quarantine.discard(store, one.id)
    assert not list(quarantine.list_entries(store))


def configured(tmp_path):
    url = f'sqlite:///{tmp_path}/paris.db'
    made = api.load(url, site=SITE)
    for id in ('i', 'k'):
        made.records.create(
            'namespace',
            id,
            lambda present, id=id: {'id': 7, 'description': f'about {id}'},
        )
    return made, configure(tmp_path, url)


def test_the_commands_show_and_settle_what_is_kept(tmp_path):
    made, config = configured(tmp_path)
    damage(made.records, 'namespace/i', 'cut short')
    made.records.add_to_quarantine(
        'dropped',
        'namespace/k',
        'the record was permanently deleted at other sites',
        codec.encode(made.records.get('namespace', 'k')),
    )
    made.records.update(
        'namespace', 'k', lambda present: {'deleted': True, 'deleted_at': 1}
    )
    listed = {
        row['kind']: row
        for row in json.loads(
            command(config, 'quarantine', 'list', '-f', 'json')
        )
    }
    assert listed['unreadable']['record'] == 'namespace/i'
    assert 'discard' in listed['unreadable']['advice']
    shows = json.loads(
        command(
            config, 'quarantine', 'show', '-f', 'json', listed['dropped']['id']
        )
    )
    assert shows['values']['description'] == 'about k'
    done = command(
        config, 'quarantine', 'restore', listed['dropped']['id'], '-f', 'json'
    )
    assert json.loads(done) == {'kind': 'namespace', 'id': 'k'}
    assert (
        resolved_values(made.records.get('namespace', 'k'))['description']
        == 'about k'
    )
    command(config, 'quarantine', 'discard', listed['unreadable']['id'])
    assert made.records.get('namespace', 'i') is None
    assert not json.loads(command(config, 'quarantine', 'list', '-f', 'json'))
    made.close()


def test_what_is_kept_for_review_outlives_a_bootstrap(store):
    store.create('namespace', 'n', lambda present: {'name': 'n'})
    dropped(store)
    store.add_to_quarantine('damaged', 'namespace/n', 'a test', b'\1x')
    kept = list(quarantine.list_entries(store))
    quarantine.reset_metadata(store)
    assert store.get('namespace', 'n') is None
    assert {
        (one.id, one.kind, one.key, one.value)
        for one in quarantine.list_entries(store)
    } == {(one.id, one.kind, one.key, one.value) for one in kept}
