# SPDX-License-Identifier: Apache-2.0
"""An image id is never reused: every site that receives a deletion keeps a
permanent deletion marker. ``test_membership`` checks this between agents.
"""

import itertools
import os
import uuid

import pytest
import webob.exc
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.records import codec, collisions, deletion_markers
from glance_geo.core.records.record import GONE, Creation, Record, write
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.migration import copy
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import record_files
from tests.support.records.backend_images import image
from tests.support.records.callers import ADMIN
from tests.support.records.deletions import SyncedStores
from tests.support.records.markers import ID
from tests.support.records.stored_records import markers_of, memory_store
from tests.support.servers import metadata_backends


def test_a_namespace_name_is_reusable_without_its_old_contents():
    """Users do not trust a name as they trust an image ID."""
    sites = SyncedStores()
    values = {'namespace': 'N', 'owner': 'p', 'visibility': 'public'}
    sites.api('paris').metadef_namespace_create(ADMIN, values)
    sites.meet()
    stale = sites['rennes'].get('namespace', 'N')
    sites.api('nantes').metadef_namespace_delete(ADMIN, 'N')
    sites.forget()
    assert sites['rennes'].gc.is_marked(stale.key, stale.creation)
    assert not sites['rennes'].gc.is_marked(stale.key, Creation(1, 'x', 'y'))
    sites.api('paris').metadef_namespace_create(ADMIN, values | {'owner': 'q'})
    assert sites['paris'].gc.is_marked(stale.key, stale.creation)
    sites['nantes'].merge(stale)
    sites.meet()
    for store in sites.stores.values():
        (record,) = store.list('namespace')
        assert resolved_values(record)['owner'] == 'q'


# -- export, migration and backends -------------------------------------------
def create_marker(store, id=ID, owner='p'):
    store.update(
        'image',
        id,
        lambda present: {
            'name': 'x',
            'owner': owner,
            'deletion': {
                'status': 'deleted',
                'deleted': True,
                'deleted_at': 1,
            },
        },
    )
    entry = store.backend.get(f'image/{id}')
    assert store.gc.compact_tombstone(
        store.state(f'image/{id}', entry), entry.token
    )


def test_exports_and_migrations_carry_markers(tmp_path):
    origin = memory_store('paris')
    create_marker(origin)
    origin.update('image', 'other', lambda present: {'name': 'y'})
    path = str(tmp_path / 'file')
    record_files.write(path, origin.everything(), 2)
    total, exported, _ = record_files.read(path)
    imported = memory_store('rennes')
    for record in exported:
        imported.merge(record)
    migrated = RecordStore(open_backend(f'sqlite:///{tmp_path}/m.db'), 'paris')
    source = copy.RecordSource(origin)
    assert source.count() == 2
    source.copy_to(migrated, lambda: None)
    assert not list(source.find_differences(migrated, lambda: None))
    for store in (imported, migrated):
        with pytest.raises(errors.IdTaken):
            store.create('image', ID, lambda present: {'name': 'again'})
        assert [m.key for m in markers_of(store)] == [f'image/{ID}']


@pytest.mark.parametrize('name', metadata_backends.variants())
def test_every_backend_keeps_markers(name, tmp_path):
    store = RecordStore(
        open_backend(metadata_backends.url(name, tmp_path)), 'paris'
    )
    ids = [str(uuid.UUID(int=number)) for number in range(450)]
    store.update('image', 'live', lambda present: {'name': 'x'})
    for id in ids[:3]:
        create_marker(store, id)
    for id in ids[3:]:
        store.merge(
            Record(
                'image',
                id,
                Creation(1, 'paris', id[-12:]),
                extra={GONE: b'12345678'},
            )
        )
    assert [r.id for r in store.list('image')] == ['live']
    assert len(list(store.everything())) == 451
    assert not list(store.gc.tombstones(1 << 60))
    for change in (store.create, store.update):
        with pytest.raises(errors.IdTaken):
            change('image', ids[1], lambda present: {'name': 'again'})
    assert store.update('image', ids[1], lambda present: None) is None
    assert store.get('image', ids[1]) is None
    assert list(store.get_keys([f'image/{id}' for id in ids])) == []
    (marker,) = store.states([f'image/{ids[1]}'])
    assert store.gc.is_marked(marker.key, marker.creation)
    store.backend.close()


@pytest.mark.long
def test_a_marker_is_small(tmp_path):
    """About 260 bytes in SQLite, where a tombstone has thousands."""
    sizes = {}
    for kind in ('nothing', 'tombstones', 'markers'):
        path = tmp_path / f'{kind}.db'
        store = RecordStore(open_backend(f'sqlite:///{path}'), 'paris')
        calls = api.DataAPI(store, api.NoAgent())
        for number in range(0 if kind == 'nothing' else 1000):
            created = calls.image_create(
                ADMIN,
                {
                    **image(number),
                    'id': str(uuid.uuid4()),
                    'owner': uuid.uuid4().hex,
                    'properties': {f'p{n}': 'value' for n in range(8)},
                },
            )
            calls.image_destroy(ADMIN, created['id'])
        if kind == 'markers':
            assert all(
                store.gc.compact_tombstone(*each)
                for each in list(store.gc.tombstones(1 << 60))
            )
        with store.backend._transaction():
            pass
        store.backend._query(f"VACUUM INTO '{path}.packed'")
        sizes[kind] = os.path.getsize(f'{path}.packed')
        store.backend.close()
    print(
        {
            kind: (size - sizes['nothing']) / 1000
            for kind, size in sizes.items()
        }
    )
    assert sizes['markers'] - sizes['nothing'] < 350 * 1000
    assert sizes['markers'] * 3 < sizes['tombstones']


def test_a_marker_does_not_reveal_the_owner():
    record = write(
        Record('image', ID, Creation(1, 'paris', 'n')),
        'paris.1',
        1,
        {'owner': 'project', 'name': 'x'},
        1,
    )
    marker = deletion_markers.make_marker(record)
    assert marker.extra == {GONE: deletion_markers.owner_hash('project')}
    assert b'project' not in codec.encode(marker)
    assert codec.decode(codec.encode(marker)) == marker
    assert not codec.unknown_parts(marker)


# -- merge rule ---------------------------------------------------------------
def state(kind, hlc, site, dead, counter, replaces=()):
    record = Record(
        kind,
        'i',
        Creation(hlc, site, f'{site}{hlc}'),
        extra={collisions.REPLACES: sorted(replaces)} if replaces else {},
    )
    record = write(
        record, f'{site}.1', hlc, {'name': f'{site}{counter}'}, counter
    )
    return deletion_markers.make_marker(record) if dead else record


def merge_all(records):
    """Return the contents of a store after merging records in this order."""
    held = {}
    for incoming in records:
        held.update(collisions.resolve(incoming, held.get))
    return held


@given(
    st.lists(
        st.tuples(
            st.integers(1, 3),
            st.sampled_from('ab'),
            st.booleans(),
            st.integers(1, 3),
        ),
        min_size=1,
        max_size=4,
    )
)
def test_p4_images_and_markers_merge_in_any_order(found):
    states = [state('image', *each) for each in found]
    outcomes = [
        merge_all([*order, *order]) for order in itertools.permutations(states)
    ]
    dead = {record.creation for record in states if record.is_marker}
    living = [
        {key: record for key, record in held.items() if not record.is_marker}
        for held in outcomes
    ]
    for held, lives in zip(outcomes, living, strict=True):
        # A record with the creation of a marker is never live.
        assert lives == living[0]
        assert not {record.creation for record in lives.values()} & dead
        assert held['image/i'].creation == min(
            record.creation for record in states
        )
    # Sites that merged in different orders converge.
    together = [record for held in outcomes for record in held.values()]
    assert merge_all(together) == merge_all(together[::-1])


def test_a_creation_that_the_backend_cannot_store_gets_503():
    class Unavailable(MemoryBackend):
        def put(self, *arguments, **options):
            if options.get('numbered'):
                raise errors.BackendUnavailable('away')
            return super().put(*arguments, **options)

    calls = api.DataAPI(RecordStore(Unavailable(), 'paris'), api.NoAgent())
    with pytest.raises(webob.exc.HTTPServiceUnavailable):
        calls.image_create(ADMIN, image(1))
