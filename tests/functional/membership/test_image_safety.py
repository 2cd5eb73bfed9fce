# SPDX-License-Identifier: Apache-2.0
"""P8: all commands agree on whether an image is safe without a site or node,
and count only the nodes that respond.
"""

import random

import pytest

from tests.support.cloud.replicas import create_and_read, metrics
from tests.support.records.callers import ADMIN
from tests.support.records.locations import FILE, location

DATA = random.Random(0).randbytes(1_500_000)


def at_risk(node):
    return {row['id']: row['at_risk'] for row in node.run('image', 'list')}


def assert_refused(node, image, *words):
    result = node.attempt(*words)
    assert result.status == 1 and image in result.messages, result


def drains(cloud, node):
    """Return True if a site's drain finishes within a minute."""
    node.attempt('site', 'drain', '--no-wait')
    cloud.sleep(60)
    return node.status().drain.safe


def test_p8_a_replica_at_a_dead_site_does_not_count(make_cloud):
    cloud = make_cloud('paris', 'rennes', 'nantes', site_dead_after_hours=0.01)
    paris, rennes, nantes = cloud
    image = create_and_read(
        cloud, rennes, DATA, nantes, geo_policy='sites', geo_sites='nantes'
    )
    assert at_risk(paris) == {image: False}
    nantes.kill()
    cloud.wait_for(lambda: paris.agent.peer_table['nantes'].is_dead, 300)
    assert_refused(paris, image, 'site', 'retire', 'rennes')
    assert at_risk(paris) == {image: True}
    assert not drains(cloud, rennes)
    forced = paris.attempt('site', 'retire', 'rennes', '--force')
    assert forced.output['lost_images'] == [image]


@pytest.mark.parametrize('fault', ['kill', 'suspend'])
@pytest.mark.parametrize('is_trashed', [False, True])
def test_p8_a_site_that_has_just_failed_counts_again_when_it_is_back(
    cloud, fault, is_trashed
):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, rennes, DATA, nantes)
    if is_trashed:
        paris.images.delete(image)
        cloud.sync()
    getattr(nantes, fault)()
    assert_refused(paris, image, 'site', 'retire', 'rennes')
    (nantes.start if fault == 'kill' else nantes.resume)()
    cloud.sleep(30)
    assert paris.run('site', 'retire', 'rennes')['lost_images'] == []


def test_p8_a_dead_node_at_a_live_site_does_not_count(make_cloud):
    cloud = make_cloud('paris', 'rennes', 'nantes/a', 'nantes/b')
    paris, rennes, first, second = cloud
    cloud.sleep(30)
    image = create_and_read(cloud, rennes, DATA, second)
    assert not first.has(image) and at_risk(paris) == {image: False}
    second.kill()
    assert_refused(paris, image, 'site', 'retire', 'rennes')
    assert at_risk(paris) == at_risk(first) == {image: True}


def test_p8_a_node_is_not_removed_while_the_other_replica_is_down(make_cloud):
    first, second, rennes = cloud = make_cloud('paris/a', 'paris/b', 'rennes')
    cloud.sleep(30)
    image = create_and_read(cloud, rennes, DATA, second)
    second.stop()
    rennes.kill()
    cloud.sleep(30)
    assert_refused(first, image, 'node', 'remove', second.name)
    rennes.start()
    cloud.sleep(30)
    assert first.run('node', 'remove', second.name)['lost_images'] == []


def test_p8_shards_at_an_unreachable_site_do_not_count(cloud):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, rennes, DATA, geo_policy='spread')
    cloud.wait_for(lambda: at_risk(paris) == {image: False})
    assert not paris.has(image)
    cloud.sync()
    nantes.kill()
    assert_refused(paris, image, 'site', 'retire', 'rennes')
    assert at_risk(paris) == {image: True}
    nantes.start()
    cloud.sleep(30)
    assert paris.run('site', 'retire', 'rennes')['lost_images'] == []


def test_p8_a_drained_site_does_not_count(cloud):
    """Its operator was told that it may be switched off."""
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, rennes, DATA, nantes)
    nantes.run('site', 'drain')
    cloud.sync()
    assert_refused(paris, image, 'site', 'retire', 'rennes')
    assert at_risk(paris) == {image: True}


def test_p8_a_site_local_store_counts_only_while_its_site_responds(cloud):
    """No lease protects such a copy, as for an IPFS pin."""
    paris, rennes, nantes = cloud
    values = {'status': 'active', 'size': 5}
    image = rennes.api.db.image_create(ADMIN, values)['id']
    for node in rennes, nantes:
        node.api.db.image_location_add(ADMIN, image, location(FILE))
        cloud.sync()
    nantes.kill()
    assert_refused(paris, image, 'site', 'retire', 'rennes')
    assert not drains(cloud, rennes)
    nantes.start()
    assert drains(cloud, rennes)
    assert rennes.run('site', 'leave')['retired_by']


@pytest.mark.parametrize('fault', ['site', 'node', 'drain'])
def test_p9_a_replica_that_does_not_count_is_not_called_healthy(
    make_cloud, fault
):
    names = ['rennes/a', 'rennes/b'] if fault == 'node' else ['rennes']
    cloud = make_cloud('lyon', 'paris', *names)
    lyon, paris, *rennes = cloud
    for node in lyon, *rennes[:-1]:
        node.restart(geo_store_size_limit=1)  # too small for a replica
    cloud.sleep(30)
    holder = rennes[-1]
    image = create_and_read(cloud, paris, DATA, holder, geo_policy='replicas')
    cloud.sleep(80)
    assert at_risk(paris) == {image: False}
    assert not paris.status().under_replicated.images
    if fault == 'drain':
        holder.run('site', 'drain')
        cloud.sync()
    else:
        holder.kill()
    assert_refused(lyon, image, 'site', 'retire', 'paris')
    assert at_risk(paris) == {image: True}
    cloud.wait_for(lambda: paris.status().under_replicated.images, 620)
    assert metrics(paris)['glance_geo_under_replicated_images'] == 1
    shown = paris.attempt('image', 'show', image, format='table').text
    assert '1 of 2 replicas are healthy' in shown
    paris.clock_error = 3600
    cloud.wait_for(lambda: '1 of 2 replicas' in paris.attempt('check').text)


def test_p9_a_short_outage_is_reported_but_starts_no_repair(cloud):
    paris, *others = cloud
    image = create_and_read(cloud, paris, DATA, geo_policy='replicas')
    (holder,) = cloud.wait_for(lambda: [n for n in others if n.has(image)])
    cloud.sleep(80)
    holder.kill()
    cloud.wait_for(lambda: paris.status().under_replicated.images, 120)
    cloud.sleep(130)
    holder.start()
    cloud.wait_for(lambda: not paris.status().under_replicated.images, 120)
    assert [node for node in others if node.has(image)] == [holder]


def test_a_partial_replica_does_not_keep_a_site_from_leaving(cloud):
    _, rennes, nantes = cloud
    image = create_and_read(cloud, nantes, DATA, geo_fill='never')
    rennes.images.download(image, 0, 1000)
    cloud.sleep(15)
    nantes.kill()
    cloud.sleep(60)
    assert not rennes.has(image)
    assert rennes.run('site', 'leave')['retired_by'] == 'paris'


def test_a_node_counts_while_it_responds_through_a_relay(make_cloud):
    cloud = make_cloud('hub', 'east', 'west', edge=('east', 'west'))
    _, east, west = cloud
    image = create_and_read(cloud, east, DATA, west)
    cloud.cut(east, west)
    cloud.sleep(120)
    assert at_risk(west) == {image: False}
    east.kill()
    assert at_risk(west) == {image: True}


def test_p8_nothing_is_known_to_be_safe_without_the_agent(cloud, caplog):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, rennes, DATA, nantes)
    single = create_and_read(cloud, paris, DATA[::-1])
    paris.stop()
    assert at_risk(paris) == {image: None, single: True}
    assert len(paris.run('image', 'list', '--at-risk')) == 2
    assert_refused(paris, image, 'site', 'retire', 'rennes')
    assert 'without the agent' in caplog.text
    paris.start()
    assert paris.run('site', 'retire', 'rennes')['lost_images'] == []


def test_p8_a_backup_does_not_rely_on_an_unreachable_site(cloud, tmp_path):
    paris, rennes, _ = cloud
    create_and_read(cloud, paris, DATA, rennes)
    backup = 'backup', 'create', tmp_path / 'backup', '--data', 'none'
    assert 'no other reachable' not in paris.attempt(*backup).messages
    rennes.kill()
    assert 'no other reachable' in paris.attempt(*backup).messages
