# SPDX-License-Identifier: Apache-2.0
"""A deleted image is an ordinary image until its trash period ends (P10)."""

import random
import time
import uuid
from datetime import UTC, datetime

import pytest
from glance.common import exception
from glance.context import get_admin_context

from glance_geo.core.records import trash
from glance_geo.replication.cluster.recovery import Recovery
from tests.support.cloud.images import PROJECT, RequestFailed
from tests.support.cloud.replicas import MB, create_and_read, holders
from tests.support.records.signed_sites import DELETION

DATA = random.Random(3).randbytes(1_000_000)
SITES = ('paris', 'rennes', 'lyon')


@pytest.fixture
def cloud(make_cloud):
    return make_cloud(*SITES, edge=['rennes', 'lyon'])


def wait_for_data_at(cloud, *sites):
    cloud.wait_for(
        lambda: {n.site for n in cloud if n.store.refs.all()} == {*sites}
    )
    cloud.sleep(10)  # for the replica reports


def now():
    return datetime.fromtimestamp(time.time(), UTC).isoformat()


def noise(seed, size):
    return random.Random(seed).randbytes(size)


def settle(cloud):
    cloud.sleep(15)
    cloud.sync()


def restorable(node):
    return {r['id'] for r in node.run('trash', 'list') if r['restorable']}


def restore(cloud, node, image):
    restored = node.run('trash', 'restore', image)['id']
    settle(cloud)
    return restored


def revert(node, since, *options, format='json'):
    return node.attempt(
        'site', 'revert', 'lyon', '--since', since, *options, format=format
    )


def squeeze(cloud, node):
    """Make a node evict all the data that it may evict."""
    node.restart(geo_store_size_limit=1)
    cloud.sleep(30)
    node.attempt('store', 'gc')
    settle(cloud)


def create_trimmed(cloud, *properties_by):
    """Upload an image at the first site, which then keeps only its shard."""
    home, *_ = cloud
    data = noise(1, 4 * MB)
    image = home.images.create(data)
    settle(cloud)
    since = now()
    for node in properties_by:
        node.images.update(image, geo_policy='spread', geo_replicas='2')
    cloud.sleep(120)
    squeeze(cloud, home)
    assert not holders(cloud, image)
    return image, data, since


# -- restoring ----------------------------------------------------------------
def test_an_image_deleted_at_its_core_home_is_restored(cloud):
    paris, rennes, _ = cloud
    image = paris.images.create(
        DATA, geo_policy='replicas', geo_replicas='3', geo_zones='*n*,paris'
    )
    wait_for_data_at(cloud, *SITES)
    paris.images.delete(image)
    settle(cloud)
    for node in cloud:
        node.run('store', 'gc')
    assert len(holders(cloud, image)) == 3
    assert restorable(paris) == {image}
    restored = restore(cloud, paris, image)
    assert rennes.images.download(restored) == DATA
    properties = paris.images.show(restored).extra_properties
    assert properties['geo_zones'] == '*n*,paris'
    assert not restorable(paris)


@pytest.mark.parametrize(
    'home, policy',
    [('paris', 'everywhere'), ('lyon', 'everywhere'), ('paris', 'spread')],
)
def test_p10_a_deletion_is_reverted(cloud, home, policy):
    paris, _, lyon = cloud
    creator = paris if home == 'paris' else lyon
    image = creator.images.create(DATA, geo_policy=policy)
    wait_for_data_at(cloud, *SITES)
    since = now()
    cloud.sleep(2)
    lyon.images.delete(image)
    settle(cloud)
    (row,) = paris.run('trash', 'list')
    assert (row['deleted_by'], {*row['kept_at']}) == ('lyon', {*SITES})
    assert paris.status().trash.stored_bytes >= len(DATA)
    assert not revert(paris, since, '--keep-site').status
    settle(cloud)
    assert all(node.images.download(image) == DATA for node in cloud)
    assert not paris.status().trash.stored_bytes


@pytest.mark.parametrize('fate', ['kept', 'purged', 'retired'])
def test_p10_a_revert_succeeds_only_if_it_finds_the_data(cloud, fate):
    paris, _, lyon = cloud
    image = lyon.images.create(DATA)
    settle(cloud)
    since = now()
    lyon.images.delete(image)
    if fate == 'purged':
        lyon.run('trash', 'purge', image)
    settle(cloud)
    assert bool(paris.run('trash', 'list')) == (fate != 'purged')
    result = revert(paris, since, *['--keep-site'] * (fate != 'retired'))
    (row,) = result.output
    if fate == 'kept':
        assert (result.status, row['outcome']) == (0, 'restored')
        cloud.sync()
        assert paris.images.download(image) == DATA
    else:
        assert (result.status, row['outcome']) == (1, 'failed')
        assert not paris.images.list()
        assert paris.attempt('trash', 'restore', image).status == 1


def test_p10_a_change_of_policy_before_a_deletion_loses_no_shard(cloud):
    paris, rennes, lyon = cloud
    image, data, since = create_trimmed(cloud, lyon)
    lyon.images.update(image, geo_policy='on-demand')
    cloud.sleep(120)
    lyon.images.delete(image)
    settle(cloud)
    squeeze(cloud, rennes)
    lyon.kill()
    result = revert(paris, since)
    assert [row['outcome'] for row in result.output] == ['restored']
    cloud.sync()
    assert paris.images.download(image) == data


def test_a_trimmed_image_is_restored(cloud):
    paris, rennes, _ = cloud
    image, data, _ = create_trimmed(cloud, paris)
    paris.restart(geo_store_size_limit=None)
    paris.images.delete(image)
    cloud.sleep(180)
    assert restorable(paris) == {image}
    assert rennes.images.download(restore(cloud, paris, image)) == data


def test_p10_a_reverted_upload_moves_to_the_trash(cloud):
    paris, rennes, lyon = cloud
    image = paris.images.create(name='snapshot')
    settle(cloud)
    since = now()
    lyon.images.upload(image, DATA)
    settle(cloud)
    rennes.images.download(image)
    settle(cloud)
    lyon.kill()
    report = revert(paris, since, format='table').text
    assert paris.images.show(image).status == 'queued'
    (entry,) = restorable(paris)
    assert f'trash restore {entry}' in report
    restored = restore(cloud, paris, entry)
    assert paris.images.download(restored) == DATA
    paris.images.delete(restored)
    paris.run('trash', 'purge', '--all')
    wait_for_data_at(cloud, 'lyon')


def test_a_revert_reports_the_records_that_the_agent_reverts(
    cloud, monkeypatch
):
    paris, _, lyon = cloud
    images = [paris.images.create(DATA) for _ in range(3)]
    settle(cloud)
    since = now()
    for image in images:
        lyon.images.update(image, name='changed')
    settle(cloud)
    keep_reverting = Recovery.keep_reverting

    def let_the_agent_win(self, *arguments):
        keep_reverting(self, *arguments)
        self.resume()

    monkeypatch.setattr(Recovery, 'keep_reverting', let_the_agent_win)
    records = {row['record'] for row in revert(paris, since).output}
    assert records == {f'image/{image}' for image in images}


def test_p10_a_deletion_concurrent_with_protection_is_undone(cloud):
    paris, _, lyon = cloud
    image = paris.images.create(DATA, geo_policy='everywhere')
    wait_for_data_at(cloud, *SITES)
    cloud.isolate(lyon)
    lyon.images.delete(image)
    lyon.restart(geo_trash_days=0)
    wait_for_data_at(cloud, 'paris', 'rennes')
    paris.images.update(image, protected=True)
    cloud.heal()
    cloud.wait_for(lambda: image in lyon.images.list() and lyon.has(image))


def test_p10_another_image_does_not_block_a_restore(cloud):
    paris, _, lyon = cloud
    image = paris.images.create(DATA)
    paris.images.delete(image)
    settle(cloud)
    deleted_at = trash.claimed_time(lyon.records.get('image', image))
    taken = str(uuid.uuid5(uuid.NAMESPACE_OID, f'{image} {deleted_at}'))
    lyon.images.create(DATA, id=taken)
    settle(cloud)
    restored = restore(cloud, paris, image)
    assert paris.images.download(restored) == DATA
    paris.images.delete(restored)
    assert restored in paris.attempt('trash', 'restore', image).messages


def test_an_image_is_restored_again_after_each_deletion(cloud):
    paris, rennes, _ = cloud
    image = rennes.images.create(DATA)
    for node in cloud:
        settle(cloud)
        node.images.delete(image)
        settle(cloud)
        assert restorable(paris) == {image}
        image = restore(cloud, paris, image)
    cloud.skip(40 * 86400)
    squeeze(cloud, rennes)
    assert paris.images.download(image) == DATA


def test_p10_a_deletion_in_the_name_of_a_site_is_reverted(cloud, monkeypatch):
    """The name must not make that site's local store count as freed."""
    paris, _, lyon = cloud
    image = paris.images.create()
    locations = [{'url': 'file:///a', 'metadata': {}, 'status': 'active'}]
    values = {'status': 'active', 'size': 1, 'locations': locations}
    paris.api.db.image_update(paris.images.context, image, values)
    settle(cloud)
    since = now()
    monkeypatch.setattr(trash, 'attribute_deletion', lambda _, new, __: new)
    deletion = {**DELETION, 'by': 'paris'}
    lyon.records.update('image', image, lambda _: {'deletion': deletion})
    settle(cloud)
    (row,) = revert(paris, since).output
    assert row['outcome'] == 'restored'


# -- space --------------------------------------------------------------------
def test_p8_leases_protect_the_last_replica_in_the_trash(make_cloud):
    cloud = make_cloud(*SITES, edge=['lyon'])
    paris, rennes, lyon = cloud
    image = create_and_read(cloud, paris, noise(1, 2 * MB), rennes, lyon)
    lyon.images.delete(image)
    settle(cloud)
    squeeze(cloud, paris)
    assert holders(cloud, image) == [rennes, lyon]
    squeeze(cloud, rennes)  # The lease of the deleting site does not count.
    squeeze(cloud, lyon)
    assert holders(cloud, image) == [rennes]
    assert rennes.status().trash.stored_bytes
    paris.run('trash', 'purge', image)
    wait_for_data_at(cloud)
    assert not rennes.status().trash.stored_bytes


@pytest.mark.parametrize('edge', [[], ['paris']])
def test_a_rotation_of_backups_leaves_space_for_other_projects(
    make_cloud, edge
):
    cloud = make_cloud('rennes', 'paris', edge=edge, geo_store_size_limit=20)
    rennes, paris = cloud
    cached = create_and_read(cloud, rennes, DATA, paris)
    backups = []
    for seed in range(10, 17):
        backups.append(paris.images.create(noise(seed, 4 * MB)))
        paris.images.delete(backups[-1])
        cloud.sleep(1)
    paris.images.of('other').create(noise(20, 12 * MB))
    kept = [image for image in backups if paris.has(image)]
    assert kept in (backups[-1:], backups[-2:])
    assert not paris.has(cached)
    settle(cloud)
    assert restorable(rennes) == {i for i in backups if paris.has(i)}


def test_an_upload_waits_until_the_purged_images_share_no_chunks(make_cloud):
    (paris,) = make_cloud('paris', geo_store_size_limit=20)
    for _ in range(6):
        paris.images.delete(paris.images.create(noise(1, 8 * MB)))
    paris.images.of('other').create(noise(2, 16 * MB))


def test_p10_another_edge_sites_deletion_stays_and_counts_as_usage(cloud):
    paris, rennes, lyon = cloud
    by_core, by_edge = (paris.images.create(noise(n, MB)) for n in (1, 2))
    own = lyon.images.create(b'only at lyon')
    settle(cloud)
    paris.images.delete(by_core)
    lyon.images.delete(by_edge)
    lyon.images.delete(own)
    settle(cloud)
    usage = [
        node.api.db.user_get_storage_usage(node.images.context, PROJECT)
        for node in cloud
    ]
    assert usage == [MB + 12, MB + 12, MB]
    squeeze(cloud, paris)
    with pytest.raises(RequestFailed, match='413'):
        paris.images.create(noise(3, 4 * MB))
    settle(cloud)
    assert restorable(rennes) == {by_edge, own}
    assert paris.has(by_edge)


def test_the_scrubber_does_not_restore_an_image_that_was_purged_early(
    make_cloud,
):
    (paris,) = cloud = make_cloud('paris')
    purged, kept = [paris.images.create(noise(n, 600_000)) for n in (1, 2)]
    context = get_admin_context(show_deleted=True)
    for image in (purged, kept):
        status = {'status': 'pending_delete'}
        paris.api.db.image_update(context, image, status, purge_props=True)
        settle(cloud)
    squeeze(cloud, paris)
    paris.images.create(b'an upload purges the oldest deletion')
    settle(cloud)
    paris.api.db.image_restore(context, kept)
    assert paris.images.download(kept)
    with pytest.raises(exception.Conflict, match='purged'):
        paris.api.db.image_restore(context, purged)


# -- removing sites -----------------------------------------------------------
@pytest.mark.parametrize('is_spread', [False, True])
def test_p8_a_drain_hands_over_the_trash(make_cloud, is_spread):
    paris, rennes, lyon = cloud = make_cloud(*SITES, edge=['lyon'])
    if is_spread:
        image, data, _ = create_trimmed(cloud, paris)
    else:
        image, data = paris.images.create(DATA), DATA
    settle(cloud)
    lyon.images.delete(image)
    settle(cloud)
    refusal = rennes.attempt('site', 'retire', 'paris')
    assert image in refusal.messages and 'trash purge' in refusal.messages
    paris.run('site', 'leave')
    assert rennes.has(image) and not lyon.has(image)
    cloud.remove(paris)
    assert lyon.images.download(restore(cloud, rennes, image)) == data


def test_p7_a_drain_names_a_deleted_image_that_no_other_site_may_store(cloud):
    paris, rennes, _ = cloud
    image = rennes.images.create(DATA, geo_zones='rennes')
    rennes.images.delete(image)
    settle(cloud)
    rennes.attempt('site', 'drain', timeout=30)
    assert 'trash purge' in rennes.status().drain.stuck[image]
    rennes.run('trash', 'purge', image)
    rennes.run('site', 'leave')
    assert not paris.has(image)


def test_p8_node_remove_names_the_last_replica_in_the_trash(make_cloud):
    first, second = cloud = make_cloud('paris/a', 'paris/b')
    image = second.images.create(DATA)
    second.images.delete(image)
    settle(cloud)
    second.stop()
    cloud.sleep(120)
    refusal = first.attempt('node', 'remove', 'paris/b')
    assert image in refusal.messages and 'trash purge' in refusal.messages


def test_a_report_of_an_unreachable_site_is_no_proof_of_data(make_cloud):
    cloud = make_cloud('paris', 'rennes', 'lyon', edge=['rennes', 'lyon'])
    paris, rennes, lyon = cloud
    images = [rennes.images.create(bytes([n]) * 50_000) for n in (1, 2)]
    cloud.sleep(10)
    for image in images:
        lyon.images.delete(image)
    cloud.sync()
    cloud.isolate(rennes)
    refused = paris.attempt('trash', 'restore', images[0])
    assert refused.status and 'no reachable site' in refused.messages
    cloud.heal()
    paris.run('trash', 'restore', images[0])
    rennes.lose_disk()
    result = paris.attempt('site', 'revert', 'lyon', '--since', '2000-01-01')
    assert result.status
    assert {row['outcome'] for row in result.output} == {'failed'}
