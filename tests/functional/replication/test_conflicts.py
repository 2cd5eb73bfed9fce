# SPDX-License-Identifier: Apache-2.0
"""A conflict is shown on the image to the users who may resolve it, and the
commands resolve it.
"""

import json

import pytest

from glance_geo.core.images.image_info import read_image_info
from glance_geo.db import api
from glance_geo.db.calls import rows
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import (
    ID,
    delayed_deletion,
    merge_all,
    scrub,
    trashed,
)
from tests.support.records.locations import GEO, location


@pytest.fixture
def cloud(make_cloud):
    """Two sites that changed the name and the property ``os`` concurrently."""
    cloud = make_cloud('paris', 'rennes')
    paris, rennes = cloud
    paris.images.create(id=ID, visibility='public', os='linux')
    cloud.sync()
    paris.images.update(ID, name='by-paris', os='a')
    rennes.images.update(ID, name='by-rennes', os='b')
    cloud.sync()
    return cloud


def conflicts_shown(images):
    shown = images.show(ID).extra_properties.get(rows.CONFLICTS)
    assert shown == images.list()[ID].extra_properties.get(rows.CONFLICTS)
    return shown and json.loads(shown)


def test_owner_and_admin_see_the_conflict_and_others_do_not(cloud):
    for node in cloud:
        for images in (node.images, node.images.of('demo')):
            shown = conflicts_shown(images)
            names = {value['site']: value['value'] for value in shown['name']}
            assert names == {'paris': 'by-paris', 'rennes': 'by-rennes'}
            assert sorted(v['value'] for v in shown['os']) == ['a', 'b']
            assert [v['shown'] for v in shown['name']] == [True, False]
        assert conflicts_shown(node.images.of('another project')) is None


def test_a_conflict_property_sent_by_a_client_is_not_stored(cloud):
    paris, _ = cloud
    properties = dict(paris.images.show(ID).extra_properties)
    paris.api.db.image_update(
        ADMIN, ID, {'properties': properties}, purge_props=True
    )
    assert (
        f'prop:{rows.CONFLICTS}' not in paris.records.get('image', ID).fields
    )
    assert conflicts_shown(paris.images)['name']


@pytest.mark.parametrize('value', ['"c"', 'null'])
def test_the_commands_list_show_and_resolve(cloud, value):
    paris, _ = cloud
    listed = paris.run('conflicts', 'list')
    assert {(row['field'], row['site'], row['value']) for row in listed} == {
        ('name', 'paris', 'by-paris'),
        ('name', 'rennes', 'by-rennes'),
        ('os', 'paris', 'a'),
        ('os', 'rennes', 'b'),
    }
    assert paris.run('conflicts', 'show', ID) == [
        {k: v for k, v in row.items() if k not in ('kind', 'id')}
        for row in listed
    ]
    paris.run('conflicts', 'resolve', ID, 'name', '--keep', 'paris')
    paris.run('conflicts', 'resolve', ID, 'os', '--value', value)
    again = paris.attempt('conflicts', 'resolve', ID, 'os', '--keep', 'paris')
    assert again.status == 1 and 'no conflict' in again.messages
    cloud.sync()
    for node in cloud:
        image = node.images.show(ID)
        assert image.name == 'by-paris'
        assert image.extra_properties.get('os') == json.loads(value)
        assert not node.run('conflicts', 'list')


def test_a_displaced_image_is_a_conflict_until_resolved(make_cloud):
    cloud = make_cloud('paris', 'rennes')
    paris, _ = cloud
    for node in cloud:
        node.images.create(id=ID)
    cloud.sync()
    (row,) = paris.run('conflicts', 'list')
    assert (row['field'], row['value'], row['state']) == (
        'id',
        ID,
        'displaced',
    )
    paris.run('conflicts', 'resolve', row['id'], 'id', '--keep-current')
    assert not paris.run('conflicts', 'list')


def test_p4_imports_on_both_sides_of_a_partition_do_not_conflict(cloud):
    """Each site removed the lock of its own import."""
    lock, stores = 'os_glance_import_task', 'os_glance_importing_to_stores'
    for node in cloud:
        node.api.db.image_update(ADMIN, ID, {'status': 'active'})
        cloud.sync()
    for node in cloud:
        node.api.db.image_set_property_atomic(ID, lock, node.site)
        node.images.update(ID, name='same', os='same', **{stores: node.site})
        node.images.update(ID, **{stores: ''})
        node.api.db.image_delete_property_atomic(ID, lock, node.site)
    cloud.sync()
    for node in cloud:
        assert not node.run('conflicts', 'list')
        assert conflicts_shown(node.images) is None


# -- deletions --------------------------------------------------------------
@pytest.mark.parametrize('is_concurrent', [False, True])
def test_p8_the_scrubber_waits_for_the_end_of_the_trash_period(is_concurrent):
    paris, rennes = sites = [
        api.load('memory://', site=name, trash_days=7)
        for name in ('paris', 'rennes')
    ]
    paris.image_create(
        ADMIN, {'id': ID, 'status': 'active', 'locations': [location(GEO)]}
    )
    merge_all(*sites)
    delayed_deletion(paris)
    if is_concurrent:
        rennes.image_update(ADMIN, ID, {'name': 'still in use'})
    merge_all(*sites)
    for data_api in sites:
        assert trashed(data_api)
        with pytest.raises(ValueError, match='not enough values'):
            scrub(data_api)
        data_api.records.trash_period_us = 0
        assert not read_image_info(data_api.records.get('image', ID)).deleted
        scrub(data_api)
    merge_all(*sites)
    for data_api in sites:
        assert read_image_info(data_api.records.get('image', ID)).deleted
