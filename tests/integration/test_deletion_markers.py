# SPDX-License-Identifier: Apache-2.0
"""An image id is never reused: every site that receives a deletion keeps a
permanent deletion marker.
"""

import functools
import itertools
import os
import uuid

import pytest
import webob.exc
from glance.common import exception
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
from glance_geo.db.records import index_terms
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import record_files
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import bootstrap, gc
from tests.support import manual_sync, metadata_backends
from tests.support.agents import Site
from tests.support.backend_images import image
from tests.support.callers import ADMIN
from tests.support.manual_sync import (
    collect_tombstones,
    compare,
    create,
    delete,
    sync_sites,
)
from tests.support.markers import ID
from tests.support.stored_records import digest_of, markers_of

sites = manual_sync.sites  # a fixture


def data_api(site):
    return api.DataAPI(site.records, api.NoAgent())


def take(site, owner='another project', id=ID):
    """Create an image as Glance does for a user who gives the id."""
    return data_api(site).image_create(
        ADMIN,
        {
            'id': id,
            'name': 'taken',
            'status': 'queued',
            'owner': owner,
            'properties': {},
            'visibility': 'private',
        },
    )


def deleted_everywhere(sites, id=ID):
    create(sites['paris'], id, name='x', owner='one project')
    sync_sites(sites)
    delete(sites['rennes'], id)
    sync_sites(sites)


# -- A5, OSSN-0075 ------------------------------------------------------------
@pytest.mark.parametrize(
    'forgetful',
    [(), ('paris',), ('nantes', 'rennes'), ('paris', 'rennes', 'nantes')],
)
def test_p7_a_deleted_images_id_is_taken_at_every_site(sites, forgetful):
    """This holds permanently, whichever sites have collected the tombstone."""
    deleted_everywhere(sites)
    if forgetful:
        collect_tombstones(sites, *forgetful)
    for _ in range(2):
        for site in sites.values():
            with pytest.raises(exception.Duplicate, match='already exists'):
                take(site)
        sync_sites(sites)
        for name in sites:
            compare(sites, name, *(other for other in sites if other != name))
        collect_tombstones(sites)
    assert len({digest_of(site.records) for site in sites.values()}) == 1
    for site in sites.values():
        with pytest.raises(exception.ImageNotFound):
            data_api(site).image_get(ADMIN, ID)
        assert site.records.images_of(ID) == []
        assert ID not in {r.id for r in site.records.list('image')}


def test_p7_a_site_that_joins_later_receives_markers(sites, tmp_path):
    deleted_everywhere(sites)
    collect_tombstones(sites)
    for name, begin in (
        ('lyon', functools.partial(bootstrap.run, SystemClock())),
        ('lille', lambda records, peer: sync_from(records, peer)),
    ):
        new = Site(name, tmp_path, tmp_path / 'ca')
        sites['nantes'].agent.contacts.admission.named.add(name)
        peer = new.client('nantes', sites['nantes'].port)
        begin(new.records, peer)
        with pytest.raises(exception.Duplicate):
            take(new)
        peer.close()
        new.store.close()


def sync_from(records, peer):
    from glance_geo.replication.sync.pull import pull

    pull(records, peer)


def test_p7_an_image_that_reuses_a_deleted_id_is_displaced(sites, tmp_path):
    """Users of the old image must not receive different data."""
    deleted_everywhere(sites)
    collect_tombstones(sites)
    new = Site('lyon', tmp_path, tmp_path / 'ca')
    take(new)
    (record,) = new.records.list('image')
    for name in ('paris', 'nantes'):
        sites[name].records.merge(record)
        assert sites[name].records.get('image', ID) is None
        (moved,) = sites[name].records.list('image')
        assert resolved_values(moved)['visibility'] == 'private'
        assert resolved_values(moved)['owner'] == 'another project'
        assert moved.extra['moved_from'] == ID
    marker = next(
        candidate
        for candidate in markers_of(sites['paris'].records)
        if candidate.id == ID
    )
    new.records.merge(marker)
    assert [r.id for r in new.records.list('image')] == [moved.id]
    new.store.close()


def test_p4_a_marker_removes_a_stale_live_record(sites):
    """This holds even if the record was changed later. It is quarantined."""
    create(sites['paris'], ID, name='x')
    sync_sites(sites)
    rennes = sites['rennes'].records
    stale = codec.decode(
        rennes.backend.get(f'image/{ID}').values[0],
        rennes.backend.get(f'image/{ID}').stamp,
    )
    delete(sites['paris'], ID)
    sync_sites(sites)
    collect_tombstones(sites)
    assert rennes.gc.is_marked(f'image/{ID}', stale.creation)
    assert not rennes.gc.is_marked(f'image/{ID}', Creation(1, 'x', 'other'))
    assert not rennes.gc.is_marked('image/unknown', stale.creation)
    # Roll rennes back to the old record, and change it before any audit.
    rennes.backend.put(
        f'image/{ID}',
        codec.encode(stale),
        rennes.backend.get(f'image/{ID}').token,
        index_terms.of(stale),
    )
    rennes.update('image', ID, lambda present: {'name': 'patched'})
    sync_sites(sites)
    for name in ('paris', 'nantes'):
        assert sites[name].records.get('image', ID) is None
    assert compare(sites, 'rennes', 'paris')[0] == 1
    assert rennes.get('image', ID) is None
    (quarantined,) = rennes.quarantine.pending()
    assert (quarantined.kind, quarantined.key) == ('dropped', f'image/{ID}')
    assert len({digest_of(site.records) for site in sites.values()}) == 1
    # An audit never drops a marker.
    for name in sites:
        assert compare(
            sites, name, *(other for other in sites if other != name)
        ) == (0, 0)


def test_p7_both_images_of_an_id_collision_leave_markers(sites):
    create(sites['paris'], ID, name='x', owner='p')
    create(sites['rennes'], ID, name='y', owner='q')
    sync_sites(sites)
    ids = [record.id for record in sites['nantes'].records.list('image')]
    assert len(ids) == 2
    for id in ids:
        delete(sites['nantes'], id)
    sync_sites(sites)
    collect_tombstones(sites)
    for site, id in itertools.product(sites.values(), ids):
        with pytest.raises(exception.Duplicate):
            take(site, id=id)
    assert compare(sites, 'paris', 'rennes', 'nantes') == (0, 0)


def test_a_namespace_name_is_reusable_without_its_old_contents(sites):
    """Users do not trust a name as they trust an image id, so a name can be
    reused. The old contents do not return.
    """
    paris = data_api(sites['paris'])
    values = {
        'namespace': 'OS::X',
        'owner': 'p',
        'visibility': 'public',
        'display_name': 'first',
    }
    paris.metadef_namespace_create(ADMIN, values)
    sync_sites(sites)
    stale = sites['rennes'].records.get('namespace', 'OS::X')
    data_api(sites['nantes']).metadef_namespace_delete(ADMIN, 'OS::X')
    sync_sites(sites)
    collect_tombstones(sites)
    rennes = sites['rennes'].records
    assert rennes.gc.is_marked('namespace/OS::X', stale.creation)
    assert list(rennes.list('namespace')) == []
    paris.metadef_namespace_create(ADMIN, {**values, 'display_name': 'second'})
    assert sites['paris'].records.gc.is_marked(
        'namespace/OS::X', stale.creation
    )
    sites['nantes'].records.merge(stale)
    sync_sites(sites)
    for site in sites.values():
        (record,) = site.records.list('namespace')
        assert resolved_values(record)['display_name'] == 'second'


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
    origin = RecordStore(MemoryBackend(), 'paris')
    create_marker(origin)
    origin.update('image', 'other', lambda present: {'name': 'y'})
    path = str(tmp_path / 'file')
    record_files.write(path, origin.everything(), 2)
    total, exported, _ = record_files.read(path)
    imported = RecordStore(MemoryBackend(), 'rennes')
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


@pytest.mark.parametrize('name', metadata_backends.NAMES)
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


def test_p7_a_503_and_not_a_409_where_the_marker_can_not_be_read():
    class Away(MemoryBackend):
        def put(self, *arguments, **options):
            if options.get('numbered'):
                raise errors.BackendUnavailable('away')
            return super().put(*arguments, **options)

    calls = api.DataAPI(RecordStore(Away(), 'paris'), api.NoAgent())
    with pytest.raises(webob.exc.HTTPServiceUnavailable):
        calls.image_create(ADMIN, image(1))


def test_tombstone_gc_turns_image_tombstones_into_markers():
    store = RecordStore(MemoryBackend(), 'paris')
    store.update(
        'image',
        ID,
        lambda present: {
            'name': 'x',
            'deletion': {
                'status': 'deleted',
                'deleted': True,
                'deleted_at': 1,
            },
        },
    )
    store.rounds.join_round(None, begin=True)
    stats = gc.TombstoneStats()
    store.rounds.join_round(None, begin=True)
    gc.collect_tombstones(store, ['paris'], 0, stats)
    assert stats.collected == 1
    gc.collect_tombstones(store, ['paris'], 0, stats)
    assert stats.collected == 1  # a marker is no tombstone
    assert [m.id for m in markers_of(store)] == [ID]
    assert list(store.everything()) == list(store.all_states())
