# SPDX-License-Identifier: Apache-2.0
"""A restored image never allows more access than the original did (P7)."""

import pytest

from glance_geo.core.records import codec, image_fields
from tests.support.cloud.images import RequestFailed

DATA = bytes(range(256)) * 400
FLAGS = {'deactivated': True, 'os_hidden': True, 'protected': True}


@pytest.fixture
def sites(make_cloud):
    """The core site paris, and two edge sites."""
    cloud = make_cloud('paris', 'rennes', 'lyon', edge=['rennes', 'lyon'])
    return cloud, *cloud


def change(node, image, changes):
    node.records.update('image', image, lambda present: changes)


def share(node, image, member):
    values = {'image_id': image, 'member': member, 'status': 'accepted'}
    return node.api.db.image_member_create(node.images.context, values)['id']


def members(node, image):
    rows = image_fields.memberships(node.records.get('image', image))
    return {row.member: row.status for row in rows if not row.deleted}


def assert_restricted(node, image, zones):
    shown = node.images.show(image)
    assert (shown.status, shown.visibility) == ('deactivated', 'private')
    assert shown.os_hidden and shown.protected
    assert shown.extra_properties.get('geo_zones') == zones


def test_p7_the_trash_keeps_the_restrictions_of_an_image(make_cloud):
    (paris,) = make_cloud('paris')
    image = paris.images.create(DATA, geo_zones='paris', licence='paid')
    share(paris, image, 'guest')
    paris.images.delete(image)
    # Another site can protect an image concurrently with its deletion.
    change(paris, image, FLAGS)
    restored = paris.run('trash', 'restore', image)['id']
    assert_restricted(paris, restored, 'paris')
    assert paris.images.show(restored).extra_properties['licence'] == 'paid'
    assert not members(paris, restored)


def test_p7_the_trash_does_not_bring_back_a_removed_site(sites):
    cloud, paris, rennes, _ = sites
    image = paris.images.create(DATA, geo_policy='sites', geo_sites='rennes')
    paris.images.update(image, geo_policy='local', geo_sites=None)
    paris.images.update(image, geo_policy='sites')
    paris.images.delete(image)
    restored = paris.run('trash', 'restore', image)['id']
    cloud.sync()
    with pytest.raises(RequestFailed, match='403'):
        rennes.images.download(restored)


def test_p7_the_trash_keeps_zones_that_won_against_a_removal(make_cloud):
    cloud = make_cloud('paris', 'lille')
    paris, lille = cloud
    image = paris.images.create(DATA, geo_zones='paris,lille')
    cloud.sync()
    cloud.isolate(lille)
    paris.images.update(image, geo_zones='paris')
    cloud.sleep(1)
    lille.images.update(image, geo_zones=None)
    cloud.heal()
    cloud.sleep(90)
    paris.images.delete(image)
    restored = paris.images.show(paris.run('trash', 'restore', image)['id'])
    assert restored.extra_properties.get('geo_zones') == 'paris'


def test_p7_a_reverted_upload_keeps_its_restrictions(sites):
    cloud, paris, _, lyon = sites
    image = paris.images.create()
    cloud.sync()
    lyon.images.upload(image, DATA)
    lyon.images.update(image, geo_zones='paris,lyon')
    cloud.sync()
    change(paris, image, FLAGS)
    (row,) = paris.run(
        'site', 'revert', 'lyon', '--since', '2000-01-01', '--keep-site'
    )
    cloud.sync()
    restored = paris.run('trash', 'restore', row['trashed_as'])['id']
    assert_restricted(paris, restored, 'paris,lyon')


def test_p7_a_reverted_deletion_leaves_an_image_deactivated(sites):
    cloud, paris, _, lyon = sites
    image = paris.images.create(DATA)
    change(paris, image, {'deactivated': True})
    cloud.sync()
    lyon.images.delete(image)
    cloud.sync()
    paris.run('site', 'revert', 'lyon', '--since', '2000-01-01')
    assert paris.images.show(image).status == 'deactivated'


def restore_from_backup(node, backup, image):
    before = node.images.list().keys()
    node.run('backup', 'restore', backup, '--image', image)
    (restored,) = node.images.list().keys() - before
    return restored


@pytest.mark.parametrize('is_deleted', [False, True])
def test_p7_restrictions_apply_to_an_older_backup(sites, is_deleted):
    _, paris, *_ = sites
    image = paris.images.create(DATA, visibility='shared')
    removed = share(paris, image, 'former')
    share(paris, image, 'guest')
    backup = paris.directory / 'backup'
    paris.run('backup', 'create', backup)
    paris.api.db.image_member_delete(paris.images.context, removed)
    share(paris, image, 'later')
    paris.images.update(image, visibility='private', geo_zones='paris')
    if is_deleted:
        paris.images.delete(image)
    change(paris, image, FLAGS)
    restored = restore_from_backup(paris, backup, image)
    assert_restricted(paris, restored, 'paris')
    assert members(paris, restored) == {'guest': 'accepted'}


def test_p10_an_attacker_neither_gains_nor_blocks_a_restore(sites):
    _, paris, *_ = sites
    image = paris.images.create(DATA, visibility='private')
    backup = paris.directory / 'backup'
    paris.run('backup', 'create', backup)
    nowhere = {'value': 'nowhere', 'removed': False}
    evil = {'owner': 'evil', 'visibility': 'public', 'prop:geo_zones': nowhere}
    change(paris, image, evil)
    shown = paris.images.show(restore_from_backup(paris, backup, image))
    assert (shown.owner, shown.visibility) == ('demo', 'private')
    # The change of owner may also have been an honest transfer.
    assert shown.status == 'deactivated'


def test_p7_a_quarantined_image_is_restored_as_a_private_image(make_cloud):
    (paris,) = make_cloud('paris')
    image = paris.images.create(DATA, visibility='public')
    share(paris, image, 'guest')
    stale = paris.records.get('image', image)
    paris.records.quarantine.add(
        'dropped', stale.key, 'a reason', codec.encode(stale)
    )
    paris.images.update(image, geo_zones='paris')
    paris.images.delete(image)
    change(paris, image, FLAGS)
    (entry,) = paris.run('quarantine', 'list')
    restored = paris.run('quarantine', 'restore', entry['id'])['id']
    assert_restricted(paris, restored, 'paris')
    assert not members(paris, restored)


def test_p7_a_displaced_image_keeps_its_restrictions(make_cloud):
    cloud = make_cloud('paris', 'lille')
    paris, lille = cloud
    cloud.isolate(lille)
    image = paris.images.create()
    cloud.sleep(1)
    lille.images.create(DATA, image, visibility='public', geo_zones='lille')
    change(lille, image, FLAGS)
    cloud.heal()
    (conflict,) = cloud.wait_for(lambda: paris.run('conflicts', 'list'))
    assert_restricted(paris, conflict['id'], 'lille')


def test_a_revert_does_not_restore_a_collected_member_status(sites):
    cloud, paris, rennes, lyon = sites
    image = lyon.images.create()
    cloud.sync()
    member = share(lyon, image, 'guest')
    cloud.sync()
    rennes.images.update(image, name='stolen')
    cloud.sync()
    cloud.remove(rennes)
    paris.run('site', 'revert', 'rennes', '--since', '2000-01-01')
    lyon.api.db.image_member_delete(lyon.images.context, member)
    cloud.sleep(300)
    settled = paris.records.get('image', image).context
    cloud.sleep(200)
    assert paris.records.get('image', image).context == settled
