# SPDX-License-Identifier: Apache-2.0
"""P9: health reports unreadable images, and writes that are not replicated."""

import random

import pytest

from glance_geo.assembly.local import local_agent
from glance_geo.core.records import replica_index
from glance_geo.core.records.image_fields import to_us
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.replicas import index_pages
from glance_geo.replication.rpc.local_messages import SiteViewRequest
from tests.model.health import DETECTION_SECONDS
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import create_and_read, delete_packs, metrics

DATA = random.Random(0).randbytes(200_000)


def check(node):
    return node.attempt('check', format='value').text


def unavailable(node):
    return [row['id'] for row in node.run('image', 'list', '--unavailable')]


def views(node, images, field='availability'):
    """Return what the node's glance-api would show about some images."""
    request = SiteViewRequest(dict.fromkeys(images))
    answer = local_agent(node.api.program.conf).site_views(request)
    return [getattr(answer[image], field) for image in images]


def wait_until_unavailable(cloud, nodes, images):
    cloud.wait_for(
        lambda: all(unavailable(node) == images for node in nodes),
        DETECTION_SECONDS,
    )
    for node in nodes:
        assert metrics(node)['glance_geo_unavailable_images'] == len(images)
        assert {*views(node, images)} <= {'unavailable', 'forbidden'}
        text = check(node)
        assert ('image list --unavailable' in text) == bool(images)
        assert text.startswith('CRITICAL') == bool(images)


def wait_until_ok(cloud):
    cloud.wait_for(
        lambda: all(check(node).startswith('OK') for node in cloud),
        DETECTION_SECONDS,
    )


@pytest.mark.parametrize('repair', ['list', 'retire'])
def test_a_site_that_was_only_removed_from_the_peers(cloud, repair):
    paris, rennes, nantes = cloud
    cloud.sync()
    for node in paris, rennes:
        node.restart(peers=f'paris@{paris.address},rennes@{rennes.address}')
    cloud.sleep(DETECTION_SECONDS)
    for node in paris, rennes:
        assert 'does not trust site nantes' in check(node)
    if repair == 'list':
        paris.restart(peers=cloud.peers_option())
    else:
        cloud.remove(nantes)
        paris.run('site', 'retire', 'nantes', '--force')
    wait_until_ok(cloud)


@pytest.mark.parametrize('policy', [{}, {'geo_policy': 'local'}])
def test_an_image_that_was_lost_with_its_site(cloud, policy):
    paris, rennes, nantes = cloud
    lost = create_and_read(cloud, nantes, DATA, **policy)
    create_and_read(cloud, nantes, DATA[::-1], rennes)
    nantes.images.create()
    cloud.sleep(15)
    cloud.remove(nantes)
    paris.run('site', 'retire', 'nantes', '--force')
    wait_until_unavailable(cloud, cloud, [lost])
    assert views(rennes, [lost], 'home') == ['paris']
    paris.images.delete(lost)
    wait_until_ok(cloud)


def test_the_availability_predicts_the_result_of_a_download(cloud):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, paris, DATA, rennes)
    cloud.sleep(15)
    assert [views(n, [image])[0] for n in cloud] == [
        'local',
        'local',
        'remote',
    ]
    assert views(paris, [paris.images.create()]) == [None]
    # Rennes keeps its replica, but no longer serves it.
    paris.images.update(image, geo_zones='paris,nantes')
    cloud.sync()
    assert views(rennes, [image]) == ['forbidden'] and rennes.has(image)
    with pytest.raises(RequestFailed):
        rennes.images.download(image)
    cloud.isolate(nantes)
    wait_until_unavailable(cloud, [nantes], [image])
    with pytest.raises(RequestFailed):
        nantes.images.download(image)


def test_the_views_of_a_list_cost_no_read_per_image(make_cloud, monkeypatch):
    (paris,) = cloud = make_cloud('paris')
    images = [paris.images.create(b'%d' % number) for number in range(12)]
    cloud.sleep(30)
    reads, get = [], RecordStore.get

    def counted(records, kind, id):
        reads.append(id)
        return get(records, kind, id)

    monkeypatch.setattr(RecordStore, 'get', counted)
    agent = local_agent(paris.api.program.conf)
    versions = {
        image: to_us(paris.images.show(image).updated_at) for image in images
    }
    reads.clear()
    assert len(agent.site_views(SiteViewRequest(versions))) == 12
    assert not reads
    # Here the version of every image differs from the one that was examined.
    assert views(paris, images) == ['local'] * 12
    assert len(reads) == 3


def test_an_image_at_a_site_that_is_down(make_cloud):
    """The node that is not its site's leader must notice it too."""
    cloud = make_cloud('paris/a', 'paris/b', 'nantes')
    *paris, nantes = cloud
    image = create_and_read(cloud, nantes, DATA)
    cloud.sleep(15)
    nantes.kill()
    wait_until_unavailable(cloud, paris, [image])
    nantes.start()
    wait_until_ok(cloud)


def test_an_image_on_a_node_that_stops_and_is_removed(make_cloud):
    first, second, rennes = cloud = make_cloud('paris/a', 'paris/b', 'rennes')
    cloud.sleep(30)  # Rennes learns the address of the second node.
    first.stop()  # It would copy the image.
    cloud.sleep(60)
    image = create_and_read(cloud, second, DATA)
    second.stop()
    first.start()
    wait_until_unavailable(cloud, [first, rennes], [image])
    first.run('node', 'remove', second.name, '--force')
    cloud.remove(second)
    cloud.sleep(120)
    wait_until_unavailable(cloud, [first, rennes], [image])


def test_an_image_on_a_lost_disk(make_cloud, monkeypatch):
    monkeypatch.setattr(index_pages, '_MIN_REPORTS', 1)
    paris, rennes = cloud = make_cloud('paris', 'rennes')
    image = create_and_read(cloud, rennes, DATA)
    page = replica_index.page_id(rennes.name, '')
    cloud.wait_for(lambda: paris.records.get('holding', page), 200)
    rennes.lose_disk()
    rennes.run('site', 'bootstrap', '--from', 'paris')
    rennes.restart()
    wait_until_unavailable(cloud, cloud, [image])


def test_an_image_whose_only_replica_is_damaged(cloud):
    paris, *_ = cloud
    image = create_and_read(cloud, paris, DATA)
    cloud.sleep(15)
    delete_packs(paris)
    with pytest.raises(RequestFailed):
        paris.images.download(image)
    wait_until_unavailable(cloud, cloud, [image])


def test_a_site_that_accepts_no_connections(make_cloud):
    cloud = make_cloud('paris', 'rennes', 'nantes/a', 'nantes/b')
    paris, rennes, *nantes = cloud
    for node in (paris, rennes):
        cloud.cut(node, nantes[0], both_ways=False)
    for _ in range(8):  # Other traffic must not hide the backlog.
        for node in cloud:
            node.images.create()
        cloud.sleep(20)
    for node in nantes:
        assert check(node).startswith('CRITICAL')
        assert 'are not reaching site paris and 1 more' in check(node)
        assert metrics(node)['glance_geo_stalled_writes'] >= 16
    assert 'are not arriving from site nantes' in check(paris)
    # One inbound link is enough, because paris passes the writes on.
    cloud.cuts.remove(('paris', 'nantes'))
    wait_until_ok(cloud)


def test_a_hub_and_spoke_network_is_healthy_while_the_hub_may_relay(
    make_cloud,
):
    cloud = make_cloud('hub', 'east', 'west', edge=('east', 'west'))
    hub, east, west = cloud
    cloud.cut(east, west)
    image = east.images.create(DATA)
    for _ in range(10):  # A backlog is no fault while it moves.
        for node in cloud:
            node.images.create()
        cloud.sleep(19.99)
    assert [check(node)[:2] for node in cloud] == ['OK'] * 3
    assert metrics(west)['glance_geo_peer_relayed'] == 1
    hub.images.update(image, geo_policy='sites', geo_sites='east,west')
    wait_until_unavailable(cloud, [west], [image])
    assert not unavailable(hub)
