# SPDX-License-Identifier: Apache-2.0
"""A conflict is shown on the image to the users who may resolve it, and the
commands resolve it.
"""

import json

import pytest

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records.resolution import (
    conflicting_deletion_time,
    conflicts,
    resolved_values,
)
from glance_geo.db import api
from glance_geo.db.calls import rows
from tests.support.callers import ADMIN, caller
from tests.support.conflicts import (
    ID,
    delayed_deletion,
    merge_all,
    scrub,
    trashed,
)
from tests.support.migrations import command, configure


@pytest.fixture
def sites(tmp_path):
    """Two sites that changed one image concurrently."""
    data_apis = []
    for name in ('paris', 'rennes'):
        data_apis.append(
            api.load(f'sqlite:///{tmp_path}/{name}.db', site=name)
        )
    paris, rennes = data_apis
    paris.image_create(
        ADMIN,
        {
            'id': ID,
            'name': 'first',
            'status': 'queued',
            'owner': 'one',
            'visibility': 'public',
            'properties': {'os': 'linux'},
        },
    )
    merge_all(paris, rennes)
    paris.image_update(
        ADMIN, ID, {'name': 'by-paris', 'properties': {'os': 'a'}}
    )
    rennes.image_update(
        ADMIN, ID, {'name': 'by-rennes', 'properties': {'os': 'b'}}
    )
    merge_all(paris, rennes)
    yield data_apis
    for data_api in data_apis:
        data_api.close()


def conflict_of(data_api, context):
    image = data_api.image_get(context, ID)
    listed = data_api.image_get_all(context, {'deleted': False})[0]
    conflict = [
        p.value for p in image['properties'] if p.name == rows.CONFLICTS
    ]
    assert conflict == [
        p.value for p in listed['properties'] if p.name == rows.CONFLICTS
    ]
    return json.loads(conflict[0]) if conflict else None


def test_owner_and_admin_see_the_conflict_and_others_do_not(sites):
    for data_api in sites:
        for context in (ADMIN, caller('one')):
            conflict = conflict_of(data_api, context)
            assert {
                value['site']: value['value'] for value in conflict['name']
            } == {'paris': 'by-paris', 'rennes': 'by-rennes'}
            assert sorted(v['value'] for v in conflict['os']) == ['a', 'b']
            assert [v['shown'] for v in conflict['name']] == [True, False]
        assert conflict_of(data_api, caller('two')) is None


def test_a_conflict_property_sent_by_a_client_is_not_stored(sites):
    paris, _ = sites
    image = paris.image_get(ADMIN, ID)
    paris.image_update(
        ADMIN,
        ID,
        {'properties': {p.name: p.value for p in image['properties']}},
        purge_props=True,
    )
    assert 'prop:os_geo_conflicts' not in paris.records.get('image', ID).fields
    assert conflict_of(paris, ADMIN)['name']


def test_the_commands_list_show_and_resolve(sites, tmp_path):
    paris, rennes = sites
    config = configure(tmp_path, f'sqlite:///{tmp_path}/paris.db')
    listed = json.loads(command(config, 'conflicts', 'list', '-f', 'json'))
    assert {(row['field'], row['site'], row['value']) for row in listed} == {
        ('name', 'paris', 'by-paris'),
        ('name', 'rennes', 'by-rennes'),
        ('os', 'paris', 'a'),
        ('os', 'rennes', 'b'),
    }
    assert json.loads(
        command(config, 'conflicts', 'show', ID, '-f', 'json')
    ) == [
        {k: v for k, v in row.items() if k not in ('kind', 'id')}
        for row in listed
    ]
    command(config, 'conflicts', 'resolve', ID, 'name', '--keep', 'paris')
    command(config, 'conflicts', 'resolve', ID, 'os', '--value', '"c"')
    text = command(
        config, 'conflicts', 'resolve', ID, 'os', '--keep', 'paris', ok=False
    )
    assert 'no conflict' in text
    merge_all(paris, rennes)
    for data_api in sites:
        image = data_api.image_get(ADMIN, ID)
        assert image['name'] == 'by-paris'
        assert [(p.name, p.value) for p in image['properties']] == [
            ('os', 'c')
        ]
        assert not conflicts(data_api.records.get('image', ID))


def test_a_displaced_image_is_a_conflict_until_resolved(tmp_path):
    data_apis = [
        api.load(f'sqlite:///{tmp_path}/{name}.db', site=name)
        for name in ('paris', 'rennes')
    ]
    for data_api in data_apis:
        data_api.image_create(
            ADMIN,
            {
                'id': ID,
                'name': data_api.records.site,
                'status': 'queued',
                'owner': 'one',
                'visibility': 'public',
            },
        )
    merge_all(*data_apis)
    config = configure(tmp_path, f'sqlite:///{tmp_path}/paris.db')
    (row,) = json.loads(command(config, 'conflicts', 'list', '-f', 'json'))
    assert (row['field'], row['value'], row['state']) == (
        'id',
        ID,
        'displaced',
    )
    command(config, 'conflicts', 'resolve', row['id'], 'id', '--keep-current')
    assert json.loads(command(config, 'conflicts', 'list', '-f', 'json')) == []
    for data_api in data_apis:
        data_api.close()


def test_a_deletion_with_a_concurrent_update_keeps_data_in_the_trash(sites):
    paris, rennes = sites
    url = f'geo://geo/{ID}/{"a" * 64}/{"0" * 16}/k1.{"b" * 64}'
    paris.image_location_add(
        ADMIN, ID, {'url': url, 'metadata': {}, 'status': 'active'}
    )
    merge_all(paris, rennes)
    (location,) = paris.image_get(ADMIN, ID)['locations']
    paris.image_location_delete(ADMIN, ID, location['id'], 'deleted')
    paris.image_destroy(ADMIN, ID)
    assert conflicting_deletion_time(paris.records.get('image', ID)) is None
    rennes.image_update(ADMIN, ID, {'name': 'still in use'})
    merge_all(paris, rennes)
    for data_api in sites:
        record = data_api.records.get('image', ID)
        assert resolved_values(record)['deletion']['deleted']  # deletion wins
        assert conflicting_deletion_time(record) is not None
        at = record.receipt.at_us
        assert read_image_info(record, at - 1).manifests
        assert not read_image_info(record, at - 1).deleted
        assert read_image_info(record, at + 1).deleted
        assert read_image_info(record).deleted


def test_p4_imports_on_both_sides_of_a_partition_do_not_conflict(
    sites, tmp_path
):
    """Each site removed the lock of its own import."""
    paris, rennes = sites
    paris.image_update(ADMIN, ID, {'status': 'active'})
    merge_all(paris, rennes)
    for data_api in sites:
        lock = data_api.records.site
        data_api.image_set_property_atomic(ID, 'os_glance_import_task', lock)
        data_api.image_update(
            ADMIN,
            ID,
            {
                'name': 'same',
                'properties': {
                    'os': 'same',
                    'os_glance_importing_to_stores': lock,
                },
            },
        )
        data_api.image_update(
            ADMIN, ID, {'properties': {'os_glance_importing_to_stores': ''}}
        )
        data_api.image_delete_property_atomic(
            ID, 'os_glance_import_task', lock
        )
    merge_all(paris, rennes)
    config = configure(tmp_path, f'sqlite:///{tmp_path}/paris.db')
    assert json.loads(command(config, 'conflicts', 'list', '-f', 'json')) == []
    for data_api in sites:
        assert conflict_of(data_api, ADMIN) is None


def test_resolving_to_null_removes_the_property(sites, tmp_path):
    paris, _ = sites
    config = configure(tmp_path, f'sqlite:///{tmp_path}/paris.db')
    command(config, 'conflicts', 'resolve', ID, 'os', '--value', 'null')
    assert 'os' not in conflict_of(paris, ADMIN)
    assert 'os' not in {
        p.name
        for p in paris.image_get(ADMIN, ID)['properties']
        if not p.deleted
    }


@pytest.fixture
def stored(sites):
    url = f'geo://geo/{ID}/{"a" * 64}/{"0" * 16}/k1.{"b" * 64}'
    sites[0].image_update(
        ADMIN,
        ID,
        {
            'status': 'active',
            'locations': [{'url': url, 'metadata': {}, 'status': 'active'}],
        },
    )
    merge_all(*sites)
    return sites


def test_p8_a_scrubbed_image_is_not_in_the_trash(stored):
    """The scrubber's write follows the deletion, so it is not a conflict."""
    paris, rennes = stored
    delayed_deletion(paris)
    merge_all(paris, rennes)
    for data_api in stored:
        assert not read_image_info(data_api.records.get('image', ID)).deleted
    # Both sites scrub the image concurrently.
    scrub(paris)
    scrub(rennes)
    for data_api in stored:
        assert not trashed(data_api)
    merge_all(paris, rennes)
    for data_api in stored:
        assert not trashed(data_api)


@pytest.mark.parametrize('met', ['before', 'between', 'after'])
def test_p4_a_scrubbed_image_with_a_concurrent_update_is_in_the_trash(
    stored, met
):
    """The change arrives before, during or after the local scrub."""
    paris, rennes = stored
    delayed_deletion(paris)
    rennes.image_update(ADMIN, ID, {'name': 'still in use'})
    if met == 'before':
        merge_all(paris, rennes)
        scrub(paris)
        scrub(rennes)
    elif met == 'between':
        scrub(paris)
    else:
        scrub(paris)
        paris.image_tag_set_all(ADMIN, ID, ['late'])
    merge_all(paris, rennes)
    for data_api in stored:
        assert trashed(data_api)
