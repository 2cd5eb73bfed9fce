# SPDX-License-Identifier: Apache-2.0
"""P4: a deletion survives the restore of an older backup, even after all sites
have collected the tombstone.

The tests cover every kind of record and every part that can be deleted.
"""

import pytest
from glance.common import exception

from glance_geo.core.records import deletion_markers, lifetimes, validation
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.records import index_terms
from glance_geo.db.records.local_state import wall_ms
from glance_geo.operations import quarantine
from glance_geo.replication.sync import gc
from tests.support.records.callers import ADMIN
from tests.support.records.convergence import snapshot
from tests.support.records.deletions import (
    DELETED,
    SITES,
    SyncedStores,
    _delete_image_with_replica,
    _image,
    _image_with_replica,
    _namespace,
    _resource_type,
    _task,
    report_replica,
)
from tests.support.records.markers import ID
from tests.support.records.stored_records import markers_of, memory_store

DAY_US = 86_400_000_000


@pytest.fixture
def sites():
    return SyncedStores()


def test_every_record_kind_is_covered():
    assert {kind for kind, *_ in DELETED.values()} == (
        validation.KINDS - {'site'}
    )  # site records are never deleted


@pytest.mark.parametrize('name', SITES)
@pytest.mark.parametrize('what', DELETED)
def test_p4_purged_record_stays_deleted_after_a_restore(sites, what, name):
    kind, make, delete = DELETED[what]
    make(sites.api('paris'))
    sites.meet()
    assert sites.live(kind)
    backup = snapshot(sites[name].backend)
    delete(sites.api('paris'))
    sites.meet()
    assert not sites.live(kind)
    sites.forget()
    sites.restore_backup(name, backup)
    sites.compare()
    assert not sites.live(kind)
    sites.forget()
    sites.compare()
    sites.check_equal()
    assert not sites.live(kind)
    assert sites.forget() == 0
    # Node reports and records that can be recreated are not quarantined.
    assert {
        entry.key.partition('/')[0]
        for entry in sites[name].quarantine.pending()
    } <= {'image', 'namespace', 'task'}


#: part -> (function that creates the record, deletes the part, reads the part)
PARTS = {
    'a member': (
        _image,
        lambda calls: calls.image_member_delete(
            ADMIN, calls.image_member_find(ADMIN, image_id=ID)[0]['id']
        ),
        lambda calls: calls.image_member_find(ADMIN, image_id=ID),
    ),
    'a tag': (
        _image,
        lambda calls: calls.image_tag_delete(ADMIN, ID, 'blue'),
        lambda calls: calls.image_tag_get_all(ADMIN, ID),
    ),
    'a property': (
        _image,
        lambda calls: calls.image_update(
            ADMIN, ID, {'properties': {}}, purge_props=True
        ),
        lambda calls: [
            each
            for each in calls.image_get(ADMIN, ID)['properties']
            if not each['deleted']
        ],
    ),
    'a location': (
        _image,
        lambda calls: calls.image_location_delete(
            ADMIN,
            ID,
            calls.image_get(ADMIN, ID)['locations'][0]['id'],
            'deleted',
        ),
        lambda calls: calls.image_get(ADMIN, ID)['locations'],
    ),
    'a definition': (
        _namespace,
        lambda calls: calls.metadef_tag_delete(ADMIN, 'N', 'u'),
        lambda calls: calls.metadef_tag_get_all(ADMIN, 'N'),
    ),
    'an association': (
        _namespace,
        lambda calls: calls.metadef_resource_type_association_delete(
            ADMIN, 'N', 'OS::Nova::Flavor'
        ),
        lambda calls: (
            calls.metadef_resource_type_association_get_all_by_namespace(
                ADMIN, 'N'
            )
        ),
    ),
}


@pytest.mark.parametrize('part', PARTS)
def test_p4_deleted_part_stays_deleted_after_a_restore(sites, part):
    make, delete, shows = PARTS[part]
    make(sites.api('paris'))
    sites.meet()
    backup = snapshot(sites['rennes'].backend)
    assert shows(sites.api('rennes'))
    delete(sites.api('paris'))
    sites.forget()
    sites.restore_backup('rennes', backup)
    sites.compare()
    sites.check_equal()
    for name in SITES:
        assert not shows(sites.api(name))


def test_report_of_an_evicted_replica_is_deleted_with_its_image(sites):
    """The replica report of a live image may be written again."""
    _image_with_replica(sites.api('paris'))
    report_replica(sites['paris'], 0)
    sites.forget()
    report_replica(sites['paris'], 3)
    sites.meet()
    assert sites.live('holding')
    _delete_image_with_replica(sites.api('paris'))
    sites.forget()
    sites.forget()
    sites.compare()
    sites.check_equal()
    assert not any(list(sites[name].list('holding')) for name in SITES)


def test_resource_type_can_be_recreated(sites):
    _resource_type(sites.api('paris'))
    sites.api('paris').metadef_resource_type_delete(ADMIN, 'T')
    assert sites.forget() == 0  # the existing records stay unchanged
    _resource_type(sites.api('nantes'))
    sites.compare()
    sites.check_equal()
    assert sites.live('resource_type') == {'T'}


# -- tasks --------------------------------------------------------------------
def task(store, id, age_days, **fields):
    store.create(
        'task',
        id,
        lambda present: {
            'status': 'processing',
            'deleted': False,
            'owner': 'p',
            'type': 'import',
            'created_at': wall_ms() * 1000 - int(age_days * DAY_US),
            **fields,
        },
    )


def test_task_id_is_not_reused(sites):
    _task(sites.api('paris'))
    sites.api('paris').task_delete(ADMIN, ID)
    sites.forget()
    for name in SITES:
        with pytest.raises(exception.Duplicate):
            _task(sites.api(name))
        with pytest.raises(exception.TaskNotFound):
            sites.api(name).task_get(ADMIN, ID)


def test_p4_task_marker_expires_with_the_task(sites, monkeypatch):
    """The marker lasts exactly as long as the task could return unfinished."""
    task(sites['paris'], ID, lifetimes.TASK_DAYS - 1)
    sites.meet()
    backup = snapshot(sites['rennes'].backend)
    sites.api('paris').task_delete(ADMIN, ID)
    assert sites.forget() == 3
    assert [
        len(list(markers_of(store))) for store in sites.stores.values()
    ] == [1, 1, 1]
    assert sites.forget() == 0
    later = wall_ms() + 2 * DAY_US // 1000
    monkeypatch.setattr('time.time_ns', lambda: later * 1_000_000)
    # Each site collects its own marker, and peers do not resend theirs.
    gc.collect_tombstones(sites['paris'], SITES, gc.TombstoneStats())
    sites.compare()
    assert list(markers_of(sites['paris'])) == []
    assert sites.forget() == 2
    sites.check_equal()
    sites.restore_backup('rennes', backup)
    sites.compare()
    assert not sites.live('task')
    sites.forget()
    sites.compare()
    sites.check_equal()
    assert not any(list(store.list('task')) for store in sites.stores.values())


def test_unfinished_task_expires_after_its_lifetime(sites):
    calls, store = sites.api('paris'), sites['paris']
    task(store, 'new', lifetimes.TASK_DAYS - 1)
    task(store, 'old', lifetimes.TASK_DAYS + 1)
    far = (wall_ms() + 1) * 1000 + DAY_US
    task(store, 'ended', lifetimes.TASK_DAYS + 1, expires_at=far)
    rows = {row['id']: row for row in calls.task_get_all(ADMIN)}
    assert {id: row['deleted'] for id, row in rows.items()} == {
        'new': False,
        'old': True,
        'ended': False,
    }
    assert rows['old']['deleted_at'] is not None
    assert sites.forget() == 3
    assert sites.live('task') == {'new', 'ended'}


def test_task_marker_holds_only_its_expiry():
    store = memory_store('paris')
    task(store, ID, 1)
    record = store.get('task', ID)
    marker = deletion_markers.make_marker(record)
    assert marker.extra == {
        deletion_markers.GONE: b'',
        deletion_markers.UNTIL: (
            resolved_values(record)['created_at']
            + lifetimes.TASK_DAYS * DAY_US
        ),
    }
    assert [term.index for term in index_terms.of(marker)] == [
        index_terms.MARKERS_UNTIL
    ]


def test_task_removed_by_a_marker_is_quarantined(sites):
    """A site that missed the deletion still had the task. It is quarantined
    and can be restored under a new ID.
    """
    _task(sites.api('paris'))
    sites.meet()
    live = sites['rennes'].get('task', ID)
    sites.api('paris').task_delete(ADMIN, ID)
    sites.forget()
    rennes = sites['rennes']
    rennes.gc.purge(f'task/{ID}', rennes.backend.get(f'task/{ID}').token)
    rennes.merge(live)
    sites.compare()
    assert not sites.live('task')
    (quarantined,) = rennes.quarantine.pending()
    restored = quarantine.restore(rennes, quarantined.id)
    assert restored.kind == 'task' and restored.id != ID
    sites.meet()
    assert sites.live('task') == {restored.id}
