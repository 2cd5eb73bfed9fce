# SPDX-License-Identifier: Apache-2.0
"""``geo_policy=replicas``: one site chooses the replica set, all sites apply
it, lost replicas are replaced, and every site shows the reason (P8, P9).
"""

import random

import pytest

from glance_geo.core import decisions
from glance_geo.core.site_info import SiteInfo
from glance_geo.store.chunks.directory import StoreDirectory
from tests.support.cloud.replicas import (
    create_and_read,
    holders,
    metrics,
    shown,
)

DATA = random.Random(1).randbytes(300_000)
MINUTE = 1 / 60  # in hours


@pytest.fixture
def cloud(make_cloud):
    return make_cloud(
        'paris', 'rennes', 'nantes', 'lyon', site_dead_after_hours=MINUTE
    )


def chosen(node, image):
    """Return the sites that must store an image, as a node shows them."""
    rows = shown(node, image)
    return {site for site in rows if rows[site]['placement'] == 'required'}


def sites(nodes):
    return {node.site for node in nodes}


def test_p9_the_replica_set_follows_the_policy(cloud):
    paris, _, nantes, _ = cloud
    image = create_and_read(cloud, paris, DATA, geo_policy='replicas')
    pair = holders(cloud, image)
    assert len(pair) == 2
    assert all(chosen(node, image) == sites(pair) for node in cloud)
    other = next(node for node in cloud if node not in pair)
    rows = shown(other, image)
    reason = rows['paris']['reason']
    assert reason.startswith('geo_replicas=2: the farthest site is ')
    assert rows[other.site]['reason'] == (
        f'{reason}; downloaded to this site when it is read'
    )
    # Neither cached replicas nor a periodic check change the replica set.
    before = paris.records.get('placement', image)
    assert other.images.download(image) == DATA
    paris.restart()
    cloud.sleep(70)
    assert paris.records.get('placement', image) == before
    # Any site can change the policy. The home chooses the sites.
    nantes.images.update(image, geo_replicas='4')
    cloud.wait_for(lambda: holders(cloud, image) == list(cloud))
    nantes.images.update(image, geo_replicas='1')
    cloud.wait_for(lambda: chosen(nantes, image) == {'paris'})
    nantes.images.update(image, geo_policy='local', geo_replicas=None)
    cloud.sleep(10)
    for node in cloud:
        assert not decisions.replica_set_of(
            node.records.get('placement', image)
        )


def test_p9_placement_respects_zones_and_free_space(cloud):
    paris, rennes, nantes, _ = cloud
    rennes.restart(geo_store_size_limit=1)
    cloud.sync()
    image = create_and_read(
        cloud,
        paris,
        DATA,
        geo_policy='replicas',
        geo_replicas='4',
        geo_zones='paris,rennes,nantes',
    )
    assert holders(cloud, image) == [paris, nantes]
    reason = shown(paris, image)['nantes']['reason']
    assert '2 more not placed: no eligible site is left' in reason


def test_p9_another_site_is_chosen_if_the_image_does_not_fit(
    cloud, monkeypatch
):
    """The disk of the first choice fills up before it reports that."""
    paris, *others = cloud
    for node in others:
        node.run('transfer', 'pause')
    image = create_and_read(cloud, paris, DATA, geo_policy='replicas')
    (full,) = (node for node in others if node.site in chosen(paris, image))
    monkeypatch.setattr(
        StoreDirectory,
        'free_bytes',
        lambda store: 100_000 if store.path.parent == full.data else 1 << 34,
    )
    for node in others:
        node.run('transfer', 'resume')
    cloud.wait_for(lambda: len(holders(cloud, image)) == 2, 50)
    assert full.site not in chosen(paris, image)


def test_p9_a_replica_at_a_retired_site_is_replaced(cloud):
    paris, *others = cloud
    image = create_and_read(cloud, paris, DATA, geo_policy='replicas')
    (lost,) = holders(others, image)
    cloud.remove(lost)
    paris.run('site', 'retire', lost.site, '--force')
    cloud.wait_for(lambda: len(holders(cloud, image)) == 2, 30)


def test_p9_another_site_coordinates_while_the_home_is_down(cloud):
    paris, rennes, *_ = cloud
    image = create_and_read(cloud, paris, DATA, rennes)
    paris.kill()
    rennes.images.update(image, geo_policy='replicas', geo_replicas='3')
    cloud.wait_for(lambda: len(holders(cloud, image)) >= 3)
    assert rennes.status().retired == []


def test_p8_replicas_of_a_dead_site_are_recreated_elsewhere(cloud):
    paris, *others = cloud
    image = create_and_read(cloud, paris, DATA, geo_policy='replicas')
    (lost,) = holders(others, image)
    lost.kill()
    cloud.sleep(50)
    assert holders(others, image) == [lost]
    cloud.wait_for(lambda: len(holders(others, image)) == 2, 300)
    assert lost.site not in chosen(paris, image)
    cloud.wait_for(lambda: not paris.status().under_replicated.images)
    # The site returns with a surplus replica, and no data is transferred.
    replicas = holders(cloud, image)
    lost.start()
    cloud.sleep(70)
    assert chosen(paris, image) < sites(replicas)
    assert holders(cloud, image) == replicas and not paris.status().retired


def test_p8_a_chosen_site_that_never_downloads_is_excluded(cloud):
    paris, *others = cloud
    for node in others:
        node.run('transfer', 'pause')
    image = create_and_read(cloud, paris, DATA, geo_policy='replicas')
    (stalled,) = chosen(paris, image) - {'paris'}
    for node in others:
        if node.site != stalled:
            node.run('transfer', 'resume')
    cloud.wait_for(lambda: len(holders(cloud, image)) == 2, 300)
    cloud.wait_for(lambda: not paris.status().under_replicated.images)
    # The site is now excluded for other images too.
    other = create_and_read(
        cloud, paris, DATA[::-1], geo_policy='replicas', geo_replicas='4'
    )
    assert chosen(paris, other) == sites(cloud) - {stalled}


def test_p9_under_replication_is_visible_at_every_site(make_cloud):
    cloud = make_cloud()
    paris, rennes, _ = cloud
    rennes.run('transfer', 'pause')
    image = paris.images.create(DATA, geo_policy='sites', geo_sites='rennes')
    entry = cloud.wait_for(lambda: paris.status().under_replicated.oldest)[
        image
    ]
    assert (entry.healthy_replicas, entry.required_replicas) == (1, 2)
    cloud.sleep(20)
    for node in cloud:
        text = node.attempt('image', 'show', image, format='table').text
        assert (
            '1 of 2 replicas are healthy' in text and 'rennes: paused' in text
        )
    # Only one site reports the image, and it warns only after an hour.
    assert [n.status().under_replicated.images for n in cloud] == [1, 0, 0]
    assert paris.attempt('check').status == 0
    for node in cloud:
        node.clock_error = 3600
    cloud.wait_for(lambda: paris.status().under_replicated.overdue)
    assert '1 of 2 replicas, since' in paris.attempt('check').text
    assert metrics(paris)['glance_geo_under_replicated_overdue_images'] == 1
    assert metrics(paris)['glance_geo_unavailable_images'] == 0


def test_p9_a_clock_that_was_ahead_suppresses_no_warning(make_cloud):
    cloud = make_cloud('paris', 'rennes')
    paris, rennes = cloud
    rennes.run('transfer', 'pause')
    paris.images.create(DATA, geo_policy='everywhere')
    image = rennes.images.create(DATA[::-1])
    cloud.sleep(20)
    paris.stop()
    rennes.clock_error = 31 * 86_400
    rennes.images.update(image, geo_policy='replicas', geo_replicas='3')
    rennes.run('transfer', 'resume')
    cloud.sleep(180)
    status = rennes.status()
    assert not (status.under_replicated.overdue or status.pulls_failing)
    rennes.clock_error = 3600  # an hour later, with a correct clock
    cloud.sleep(20)
    status = rennes.status()
    assert (status.under_replicated.overdue, status.pulls_failing) == (1, 1)
    assert 'no eligible site is left' in rennes.attempt('check').text


def test_sites_report_free_space_in_steps(make_cloud):
    (paris,) = make_cloud('paris')

    def advertised(limit):
        paris.restart(geo_store_size_limit=limit)
        site = SiteInfo.from_record(paris.records.get('site', 'paris'))
        return site.free_bytes >> 20

    assert [*map(advertised, (1100, 1000, 550, 1))] == [1024, 1024, 512, 0]
