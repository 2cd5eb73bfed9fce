# SPDX-License-Identifier: Apache-2.0
"""Multi-node sites: any node serves any image and responds to other sites.

``tests/functional/membership/test_agent_processes.py`` repeats a failover on
real servers.
"""

import random

import pytest

from glance_geo.core import errors
from glance_geo.core.site_info import SiteInfo
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.programs import CommandFailed
from tests.support.cloud.replicas import create_and_read, holders

DATA = random.Random(1).randbytes(2_000_000)


@pytest.fixture
def cloud(make_cloud):
    """paris/a, which leads and which rennes lists in ``peers``, paris/b and
    rennes.
    """
    cloud = make_cloud('paris/a', 'paris/b', 'rennes')
    cloud.sleep(10)
    return cloud


def node_states(node):
    return {row['node']: row['state'] for row in node.run('node', 'list')}


def sent(node):
    return node.status().transfers.sent.total_bytes()


def test_p3_every_node_of_the_home_site_stores_an_upload(cloud, caplog):
    a, b, _ = cloud
    image = a.images.create(DATA)
    assert b.images.download(image) == DATA
    unread = a.images.create(DATA[::-1])
    cloud.wait_for(lambda: holders(cloud, unread) == [a, b])
    assert not b.status().store.damaged and 'is damaged' not in caplog.text


def test_p5_an_image_is_transferred_to_a_site_once(cloud):
    a, b, rennes = cloud
    image = rennes.images.create(DATA, geo_policy='everywhere')
    cloud.wait_for(lambda: holders(cloud, image) == [a, b, rennes])
    create_and_read(cloud, rennes, DATA[::-1], a, b)
    assert sent(rennes) < 2.05 * len(DATA)


def test_p5_only_one_node_fills_a_partly_read_image(cloud):
    a, b, rennes = cloud
    image = create_and_read(cloud, rennes, DATA, geo_fill='always')
    for node in (b, a):
        node.reload(transfer_rate='100K')
        assert node.images.download(image, 10, 5) == DATA[10:15]
    cloud.sleep(60)
    assert holders([a, b], image) == [a]


def test_p9_each_node_of_a_site_is_shown_with_its_live_status(cloud):
    *_, rennes = cloud
    image = create_and_read(cloud, rennes, DATA, geo_policy='everywhere')
    cloud.sleep(20)
    for node in cloud:
        assert {
            row['node']: (row['state'], bool(row['transferred_bytes']))
            for row in node.run('image', 'show', image)
        } == {
            'paris/a': ('complete', True),
            'paris/b': ('complete', True),
            'rennes/rennes': ('complete', False),
        }
    table = rennes.attempt('image', 'show', image, format='table').text
    assert '| paris/a ' in table and '| rennes ' in table


@pytest.mark.parametrize('removed', [0, 1])
@pytest.mark.parametrize('seconds', [60, 75])
def test_p3_a_site_is_reached_after_it_shrinks_to_one_node(
    make_cloud, removed, seconds
):
    cloud = make_cloud('paris/a', 'paris/b', 'rennes', 'nantes')
    *nodes, rennes, _ = cloud
    gone, kept = nodes[removed], nodes[1 - removed]
    cloud.sleep(40)
    # Rennes tries the nodes in turn, and learns of the removal from nantes.
    cloud.cut(rennes, kept)
    cloud.remove(gone)
    cloud.sleep(seconds)
    kept.run('node', 'remove', gone.name)
    cloud.sleep(90)
    cloud.heal()
    cloud.wait_for(lambda: rennes.agent.peer_table.get('paris').reachable)


def test_p3_a_site_is_reached_after_another_takes_one_of_its_addresses(
    make_cloud,
):
    cloud = make_cloud('paris/a', 'paris/b', 'rennes', 'nantes')
    gone, _, rennes, nantes = cloud
    cloud.sleep(40)
    servers = cloud.environment.network.servers
    cloud.remove(gone)
    servers[gone.address] = servers[nantes.address]
    rennes.restart(peers=f'paris@{gone.address}')
    cloud.wait_for(lambda: rennes.agent.peer_table.get('paris').reachable)


@pytest.mark.parametrize('isolated_seconds', [0, 300])
def test_p9_a_node_that_is_not_the_leader_finds_a_relay(
    make_cloud, isolated_seconds
):
    cloud = make_cloud('paris/a', 'paris/b', 'rennes', 'brest', edge=['brest'])
    a, b, _, brest = cloud
    image = brest.images.create(DATA)
    cloud.sleep(40)
    cloud.isolate(a, b)
    b.restart()
    cloud.sleep(isolated_seconds)
    cloud.heal()
    cloud.cut(b, brest)
    cloud.sleep(300)
    assert b.attempt('image', 'list', '--unavailable').output == []
    assert b.images.download(image) == DATA


def test_leadership_fails_over_to_another_node(cloud):
    a, b, rennes = cloud
    assert node_states(b) == {a.name: 'leader', b.name: 'running'}
    a.suspend()
    cloud.wait_for(
        lambda: node_states(b) == {a.name: 'down', b.name: 'leader'}
    )
    image = rennes.images.create()
    cloud.wait_for(lambda: image in b.images.list())
    a.resume()
    cloud.sleep(10)
    assert node_states(a) == {a.name: 'running', b.name: 'leader'}
    # An agent that stops hands over without the timeout of 8 seconds.
    b.stop()
    cloud.wait_for(lambda: node_states(a)[a.name] == 'leader', 3)


def test_p3_another_site_reaches_the_node_that_is_left(cloud):
    a, b, rennes = cloud
    image = create_and_read(cloud, a, DATA)
    a.kill()
    assert rennes.images.download(image) == DATA
    created = {b.images.create(), rennes.images.create()}

    def is_replicated():
        assert rennes.status().peers[0].reachable
        return all(created <= {*node.images.list()} for node in (b, rennes))

    cloud.wait_for(is_replicated)


def test_p3_nodes_that_did_not_respond_are_asked_again(cloud):
    a, _, rennes = cloud
    image = create_and_read(cloud, a, DATA)
    cloud.isolate(rennes)
    with pytest.raises(RequestFailed, match='HTTP 503'):
        rennes.images.download(image)
    cloud.heal()
    cloud.sleep(60)
    assert rennes.images.download(image) == DATA


def test_p7_a_node_cannot_impersonate_another(cloud, caplog):
    a, b, _ = cloud
    b.kill()
    impostor = cloud.add('paris/c')
    impostor.address = b.address
    image = impostor.images.create(DATA)
    impostor.start()
    with pytest.raises(RequestFailed, match='HTTP 503'):
        a.images.download(image)
    assert 'is node paris/c, not' in caplog.text


def test_p8_the_node_with_the_replica_grants_the_lease(cloud, leases):
    """It need not be the node that the draining site lists as its peer."""
    a, b, rennes = cloud
    create_and_read(cloud, rennes, DATA, b)
    rennes.run('site', 'drain')
    assert (leases(a), leases(b)) == (0, 1)


def test_p8_a_drain_applies_to_all_nodes_of_the_site(cloud, leases):
    a, b, rennes = cloud
    create_and_read(cloud, rennes, DATA[::-1], b)
    image = create_and_read(cloud, a, DATA, rennes)
    assert a.run('site', 'drain')['images'] == 2
    assert leases(rennes) == 2
    with pytest.raises(CommandFailed, match='is draining.*is draining'):
        rennes.run('image', 'evict', image)
    b.run('site', 'drain', '--cancel')
    cloud.wait_for(lambda: not (a.status().drain or rennes.status().leaving))
    assert rennes.run('image', 'evict', image)['stored_bytes']


def test_a_pause_applies_to_all_nodes_but_not_between_them(cloud):
    a, b, rennes = cloud
    a.run('transfer', 'pause', '--site', 'rennes')
    image = create_and_read(cloud, rennes, DATA)
    with pytest.raises(RequestFailed, match='paused'):
        b.images.download(image)
    create_and_read(cloud, a, DATA[::-1], b)
    a.run('transfer', 'resume')
    cloud.sleep(5)
    assert b.images.download(image) == DATA


@pytest.mark.parametrize('edge', [[], ['paris']], ids=['core', 'edge'])
def test_a_node_that_will_not_return_is_removed(make_cloud, edge):
    cloud = make_cloud('paris/a', 'paris/b', 'rennes', edge=edge)
    a, b, rennes = cloud
    rennes.run('site', 'set', 'paris', '--zone', 'west')
    cloud.sleep(10)
    image = create_and_read(cloud, b, DATA)
    with pytest.raises(CommandFailed, match='is running'):
        a.run('node', 'remove', b.name)
    b.kill()
    cloud.wait_for(lambda: node_states(a)[b.name] == 'down')
    assert a.run('node', 'remove', b.name)['lost_images'] == []
    assert list(node_states(a)) == [a.name]
    a.run('node', 'remove', b.name)
    cloud.sleep(20)
    assert list(node_states(a)) == [a.name]
    rows = rennes.run('image', 'show', image)
    assert {row['node'] for row in rows} == {a.name, rennes.name}


def test_p8_a_node_with_an_unreported_upload_is_not_removed(cloud):
    a, b, _ = cloud
    b.kill()
    image = b.images.create(DATA)
    cloud.wait_for(lambda: node_states(a)[b.name] == 'down')
    with pytest.raises(CommandFailed, match=image):
        a.run('node', 'remove', b.name)
    assert a.run('node', 'remove', b.name, '--force')['lost_images'] == [image]


def test_a_second_node_is_refused_where_the_metadata_is_a_file(make_cloud):
    cloud = make_cloud('paris', 'rennes')
    paris, rennes = cloud
    site = SiteInfo.from_record(rennes.records.get('site', 'paris'))
    assert (site.node, site.nodes) == ('paris/paris', {})
    second = cloud.add('paris/b', metadata_backend=None)
    # The second node learns of the first through another site.
    second.records.merge(rennes.records.get('site', 'paris'))
    with pytest.raises(errors.ConfigurationInvalid, match='share'):
        second.start()
    # A renamed node does not count as a second node.
    paris.stop()
    second.start()
