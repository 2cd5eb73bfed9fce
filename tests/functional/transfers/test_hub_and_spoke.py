# SPDX-License-Identifier: Apache-2.0
"""Edge sites that reach only a core site still exchange image data."""

import itertools
import random

import pytest

from glance_geo.replication.rpc import messages
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import (
    create_and_read,
    holders,
    shown,
    states,
)

DATA = random.Random(0).randbytes(200_000)
LARGE = random.Random(1).randbytes(5_000_000)
SPOKES = 'east', 'west', 'north'
PEER_TIMEOUT = 10
FORBIDDEN = 'placement does not allow the core site hub to relay'


def settle(cloud, *nodes):
    """Wait until nodes know which site reaches each site that they cannot."""
    cloud.wait_for(
        lambda: all(
            peer.reached_by
            for node in nodes
            for peer in node.status().peers
            if (node.site, peer.site) in cloud.cuts
        ),
        300,
    )


@pytest.fixture
def make_star(make_cloud):
    """Return a function that starts a core site and its spokes."""

    def make(spokes=2, **options):
        cloud = make_cloud('hub', *SPOKES[:spokes], edge=SPOKES, **options)
        _, *edges = cloud
        for pair in itertools.combinations(edges, 2):
            cloud.cut(*pair)
        settle(cloud, *edges)
        return cloud

    return make


@pytest.fixture
def cloud(make_star):
    return make_star()


@pytest.fixture
def chain(make_cloud):
    """The sites east, hub, hub2 and west, which reach their neighbours."""
    cloud = make_cloud('east', 'hub', 'hub2', 'west', edge=SPOKES)
    east, hub, hub2, west = cloud
    for pair in (east, hub2), (east, west), (hub, west):
        cloud.cut(*pair)
    settle(cloud, *cloud)
    return cloud


def upload(cloud, home, data=DATA, **properties):
    image = home.images.create(data, **properties)
    cloud.sync()
    return image


def timed(cloud, function):
    """Return the simulated seconds that a call takes."""
    started = cloud.environment.monotonic()
    function()
    return cloud.environment.monotonic() - started


def check_read(node, image, data=DATA):
    assert node.images.download(image) == data


def check_failure(node, image, message):
    with pytest.raises(RequestFailed, match=f'HTTP 503.*{message}'):
        node.images.download(image)


# -- reads -------------------------------------------------------------------
def test_a_spoke_reads_ranges_and_whole_images_without_a_timeout(cloud):
    hub, east, west = cloud
    image = upload(cloud, east, LARGE, geo_fill='never')

    def read():
        assert (
            west.images.download(image, 4_000_000, 9) == LARGE[4_000_000:][:9]
        )
        assert cloud.environment.network.bytes['east', 'hub'] < len(LARGE) / 5
        check_read(west, image, LARGE)

    assert timed(cloud, read) < PEER_TIMEOUT / 2
    assert cloud.environment.network.bytes['east', 'hub'] < 1.1 * len(LARGE)


def test_a_read_just_after_a_link_has_failed_costs_one_timeout(make_cloud):
    cloud = make_cloud('hub', 'east', 'west', edge=SPOKES)
    _, east, west = cloud
    image = upload(cloud, east)
    cloud.cut(east, west)
    assert timed(cloud, lambda: check_read(west, image)) < 1.5 * PEER_TIMEOUT


def test_data_and_leases_pass_two_core_sites(chain):
    east, hub, hub2, west = chain
    image = create_and_read(chain, east, DATA, west)
    for node in hub2, hub, west:
        assert node.run('image', 'evict', image)['stored_bytes']
    assert holders(chain, image) == [east]


def test_a_core_site_with_a_full_store_relays(cloud):
    hub, east, west = cloud
    hub.restart(geo_store_size_limit=1)
    image = upload(cloud, east, LARGE)
    check_read(west, image, LARGE)
    assert not hub.has(image)


def test_a_pause_of_a_reachable_site_is_not_bypassed_by_a_relay(make_cloud):
    cloud = make_cloud('hub', 'east', 'west', edge=SPOKES)
    hub, east, west = cloud
    image = upload(cloud, east)
    west.run('transfer', 'pause', '--site', 'east')
    for _ in range(2):
        check_failure(west, image, 'paused')
        cloud.sleep(60)
    assert not hub.has(image)


def test_a_core_site_with_two_nodes_relays_while_one_is_down(make_cloud):
    cloud = make_cloud('hub/a', 'hub/b', 'east', 'west', edge=SPOKES)
    first, _, east, west = cloud
    cloud.cut(east, west)
    settle(cloud, east, west)
    check_read(west, upload(cloud, east))
    first.kill()
    cloud.sleep(60)
    check_read(west, upload(cloud, east, LARGE), LARGE)


def test_a_read_waits_for_a_core_site_that_restarts(cloud):
    hub, east, west = cloud
    image = upload(cloud, east)
    cloud.sleep(60)
    hub.stop()
    read = cloud.background(west.images.download, image)
    cloud.sleep(1.5 * PEER_TIMEOUT)
    hub.start()
    cloud.wait_for(read.done)
    assert read.result() == DATA


def test_a_dead_origin_costs_one_timeout(make_star):
    cloud = make_star(3)
    _, east, west, _ = cloud
    image = upload(cloud, east)
    cloud.isolate(east)
    cloud.wait_for(
        lambda: 'down' in [peer.state for peer in west.status().peers], 300
    )
    seconds = timed(
        cloud, lambda: check_failure(west, image, 'site east is unreachable')
    )
    assert seconds < 1.5 * PEER_TIMEOUT


def test_core_sites_that_ask_each_other_do_not_deadlock(make_cloud):
    cloud = make_cloud(read_stall_timeout=1)
    paris, *readers = cloud
    image = upload(cloud, paris)
    paris.kill()
    reads = [
        cloud.background(check_failure, node, image, 'paris is unreachable')
        for node in readers
    ]
    cloud.wait_for(lambda: all(read.done() for read in reads), PEER_TIMEOUT)
    for read in reads:
        read.result()


# -- placement ---------------------------------------------------------------
@pytest.mark.parametrize(
    'properties',
    [
        {'geo_policy': 'sites', 'geo_sites': 'west,hub'},
        {'geo_policy': 'everywhere'},
        {'geo_policy': 'replicas', 'geo_replicas': '3'},
    ],
    ids=lambda properties: properties['geo_policy'],
)
def test_a_policy_replicates_from_spoke_to_spoke(cloud, properties):
    _, east, west = cloud
    image = upload(cloud, east, **properties)
    cloud.wait_for(lambda: west.has(image), PEER_TIMEOUT)
    cloud.wait_for(lambda: states(east, image)['west'] == 'complete')


def test_a_spread_image_is_read_from_the_shards_of_other_spokes(make_star):
    cloud = make_star(3)
    _, east, west, _ = cloud
    image = upload(cloud, east, LARGE, geo_policy='spread', geo_replicas='2')
    cloud.sleep(30)
    assert east.run('image', 'list', '--missing') == []
    assert not west.has(image)
    check_read(west, image, LARGE)


def test_a_prefetch_passes_the_core_site_and_respects_pauses(cloud):
    hub, east, west = cloud
    image = upload(cloud, east)
    for node in east, hub, west:
        node.run('transfer', 'pause')
    west.run('prefetch', image)
    for node in west, hub, east:
        cloud.sleep(3 * PEER_TIMEOUT)
        cloud.wait_for(lambda: states(west, image)['west'] == 'paused')
        node.run('transfer', 'resume')
    cloud.wait_for(lambda: west.has(image))


@pytest.mark.parametrize(
    'properties',
    [
        {'geo_policy': 'sites', 'geo_sites': 'west'},
        {'geo_policy': 'everywhere', 'geo_zones': 'east,west'},
    ],
    ids=['sites', 'zones'],
)
def test_p7_a_core_site_that_may_not_store_an_image_does_not_relay(
    cloud, properties
):
    hub, east, west = cloud
    image = upload(cloud, east, **properties)
    check_failure(west, image, FORBIDDEN)
    for node in west, east:
        cloud.wait_for(
            lambda n=node: FORBIDDEN in str(shown(n, image)['west'])
        )
    assert not hub.store.replicas()
    cloud.heal()
    check_read(west, image)


def test_a_home_avoids_a_spoke_to_which_placement_leaves_no_path(make_cloud):
    cloud = make_cloud('hub', *SPOKES, edge=SPOKES)
    _, east, west, north = cloud
    cloud.cut(east, west)
    cloud.cut(north, west)
    settle(cloud, east)
    images = [
        east.images.create(
            DATA[number:],
            geo_policy='replicas',
            geo_replicas='2',
            geo_zones=','.join(SPOKES),
        )
        for number in range(6)
    ]
    cloud.wait_for(lambda: all(map(north.has, images)))


def test_a_spoke_is_dead_only_if_the_core_site_does_not_reach_it(make_star):
    cloud = make_star(3, site_dead_after_hours=1 / 3600)
    hub, east, west, north = cloud
    image = upload(cloud, east, geo_policy='replicas', geo_replicas='4')
    cloud.wait_for(lambda: len(holders(cloud, image)) == 4)
    cloud.remove(north)
    (shortfall,) = cloud.wait_for(
        lambda: east.status().under_replicated.oldest, 400
    ).values()
    assert shortfall.healthy_replicas == 3
    for node in hub, west:  # Only the home coordinates the image.
        assert not node.status().under_replicated.images


# -- leases ------------------------------------------------------------------
def test_p8_a_spoke_evicts_under_the_lease_of_another_spoke(cloud, leases):
    hub, east, west = cloud
    image = create_and_read(cloud, east, DATA, west)
    hub.run('image', 'evict', image)
    west.run('image', 'evict', image)
    assert holders(cloud, image) == [east]
    assert leases(east) == 1


def test_p10_an_edge_site_neither_forwards_nor_names_a_sender(cloud, leases):
    hub, east, west = cloud
    image = create_and_read(cloud, east, DATA)
    replicas = [*east.store.replicas()]
    # The hub would refuse the request if it counted these senders.
    senders = ['lyon'] * messages.MAX_RELAYS
    request = messages.LeaseRequest(replicas, target='east', senders=senders)
    status, _ = west.post(hub, messages.LEASES.path, messages.encode(request))
    assert status == 200
    assert leases(east) == 1
    request = messages.LeaseRequest(replicas, target='hub')
    status, _ = hub.post(west, messages.LEASES.path, messages.encode(request))
    assert status == 403
    assert holders(cloud, image) == [east]


def test_a_spoke_drains_and_leaves(cloud):
    hub, east, west = cloud
    shared = create_and_read(cloud, east, DATA, west)
    hub.run('image', 'evict', shared)
    only = upload(cloud, east, DATA[::-1])
    assert east.attempt('site', 'leave', timeout=120).status == 0
    cloud.remove(east)
    assert holders(cloud, shared) == [west]
    check_read(hub, shared)
    check_read(west, only, DATA[::-1])


def test_a_drain_passes_a_full_core_site(cloud):
    hub, east, west = cloud
    hub.restart(geo_store_size_limit=1)
    image = upload(cloud, east, LARGE)
    assert east.attempt('site', 'drain', timeout=300).status == 0
    assert west.has(image)


# -- what needs a direct link ------------------------------------------------
def test_an_upload_to_the_image_of_another_spoke_names_the_home(cloud):
    _, east, west = cloud
    image = upload(cloud, east, None)
    with pytest.raises(RequestFailed, match='409.*Upload .* at east'):
        west.images.upload(image, DATA)
