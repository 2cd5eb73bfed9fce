# SPDX-License-Identifier: Apache-2.0
"""Rights never move to an edge site, and a core site inherits them (P10)."""

import pytest

from glance_geo.core import errors
from glance_geo.replication.rpc.messages import PlacementRequest
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import create_and_read, holders

pytestmark = pytest.mark.hostile

DATA = bytes(range(256)) * 400


@pytest.fixture
def sites(make_cloud):
    """The core site paris, and three edge sites in the zone west."""
    edges = 'rennes', 'nantes', 'brest'
    cloud = make_cloud('paris', *edges, edge=edges)
    paris, *_ = cloud
    for edge in edges:
        paris.run('site', 'set', edge, '--zone', 'west')
    cloud.sync()
    return cloud, *cloud


def leave(cloud, node):
    node.run('site', 'leave')
    cloud.remove(node)
    cloud.sync()


def test_p10_a_drain_gives_no_site_a_right(sites):
    cloud, paris, *edges = sites
    images = [paris.images.create(DATA, protected=True) for _ in range(3)]
    queued = paris.images.create()
    cloud.sync()
    before = [paris.records.get('image', id) for id in (*images, queued)]
    paris.run('site', 'drain')
    keepers = [holders(edges, image)[0] for image in images]
    for image, keeper in zip(images, keepers, strict=True):
        with pytest.raises(RequestFailed, match='403.*protected'):
            keeper.images.update(image, protected=False)
        assert keeper.attempt('image', 'evict', image).status
    assert not paris.run('prefetch', 'list')
    paris.run('site', 'drain', '--cancel')
    cloud.sync()
    assert before == [paris.records.get('image', r.id) for r in before]
    keepers[0].run('image', 'evict', images[0])


def test_p7_a_site_outside_the_zones_cannot_claim_an_upload(sites):
    cloud, paris, rennes, nantes, _ = sites
    image = paris.images.create(geo_zones='paris,nantes')
    cloud.sync()
    with pytest.raises(errors.PeerRefused, match='outside the zones'):
        rennes.client(paris).claim_home(image)
    nantes.images.upload(image, DATA)
    cloud.sync()
    with pytest.raises(RequestFailed, match='403'):
        rennes.images.download(image)


def test_p7_claiming_an_upload_does_not_allow_a_widening(sites):
    cloud, paris, rennes, *_ = sites
    image = paris.images.create(geo_policy='local')
    cloud.sync()
    rennes.client(paris).claim_home(image)
    cloud.sync()
    with pytest.raises(RequestFailed, match='403'):
        rennes.images.update(image, geo_policy='everywhere')
    request = PlacementRequest(image, {'prop:geo_policy': None})
    with pytest.raises(errors.PeerRefused):
        rennes.client(paris).widen_placement(request)


@pytest.mark.parametrize('origin', [0, 3])
def test_p3_an_upload_moves_from_one_edge_site_to_another(sites, origin):
    cloud, *nodes = sites
    paris, rennes, nantes, _ = nodes
    image = nodes[origin].images.create()
    cloud.sync()
    rennes.client(nodes[origin]).claim_home(image)
    cloud.sync()
    nantes.images.upload(image, DATA)
    cloud.sync()
    assert paris.images.download(image) == DATA
    # The uploader is still a site that may ask for a widening.
    nantes.images.update(image, geo_zones='west')
    cloud.sync()
    nantes.images.update(image, geo_zones=None)


def test_p8_a_core_site_inherits_images_that_it_may_not_store(sites):
    cloud, paris, *edges = sites
    rennes = edges.pop(0)
    image = rennes.images.create(DATA, geo_zones='west')
    replicated = rennes.images.create(
        DATA[::-1], geo_zones='west', geo_policy='replicas'
    )
    cloud.sync()
    leave(cloud, rennes)
    (keeper,) = holders(edges, image)
    edges.remove(keeper)
    cloud.wait_for(lambda: holders(edges, replicated))
    assert {row['home'] for row in paris.run('image', 'list')} == {'paris'}
    leave(cloud, keeper)
    (last,) = edges
    assert last.has(image) and not paris.has(image)
    last.images.update(image, geo_zones=None)
    assert paris.images.download(image) == DATA


@pytest.mark.parametrize('uploader', [0, 2])
def test_a_queued_image_of_a_retired_site_accepts_an_upload(sites, uploader):
    cloud, *nodes = sites
    paris, rennes, _, brest = nodes
    image = rennes.images.create()
    cloud.sync()
    cloud.remove(rennes)
    paris.run('site', 'retire', 'rennes', '--force')
    cloud.sync()
    nodes[uploader].images.upload(image, DATA)
    cloud.sync()
    assert brest.images.download(image) == DATA


def test_p8_a_replica_outside_the_zones_is_not_safe(sites):
    cloud, paris, rennes, *others = sites
    image = create_and_read(cloud, rennes, DATA, paris)
    rennes.images.update(image, geo_zones='west')
    cloud.sleep(30)
    assert 'only replica' in paris.attempt('site', 'retire', 'rennes').messages
    rennes.run('site', 'drain')
    assert holders(others, image)


def test_p4_a_restored_site_does_not_replace_an_upload(sites):
    cloud, paris, rennes, nantes, _ = sites
    image = paris.images.create()
    cloud.sync()
    backup = paris.directory / 'backup'
    paris.run('backup', 'create', backup)
    rennes.images.upload(image, DATA)
    cloud.sync()
    cloud.isolate(paris)
    paris.lose_disk()
    paris.run('backup', 'restore', backup)
    paris.start()
    paris.run('site', 'resume')
    paris.images.upload(image, DATA[::-1])
    cloud.heal()
    (conflict,) = cloud.wait_for(lambda: nantes.run('conflicts', 'list'), 600)
    cloud.sync()
    for node in cloud:
        assert node.images.download(image) == DATA
        assert node.images.download(conflict['id']) == DATA[::-1]
        assert not node.run('quarantine', 'list')


@pytest.mark.parametrize('origin', [0, 1])
def test_p7_a_former_home_does_not_take_back_an_upload(make_cloud, origin):
    """It signs its handover for one site, and the reversal for another."""
    names = 'lille', 'rennes', 'paris', 'lyon'
    cloud = make_cloud(*names, edge=['rennes', 'lyon'])
    *_, paris, lyon = nodes = list(cloud)
    uploader = nodes[origin]
    image = uploader.images.create(geo_policy='local')
    cloud.sync()
    lyon.client(uploader).claim_home(image)
    cloud.sync()
    cloud.isolate(uploader, lyon)
    cloud.cut(lyon, uploader, both_ways=False)
    uploader.images.upload(image, DATA)
    cloud.heal()
    cloud.isolate(uploader)
    cloud.sleep(1)
    lyon.records.update('image', image, lambda present: {'home': 'lyon'})
    cloud.sync(lyon, paris)
    cloud.heal()
    cloud.sync()
    with pytest.raises(RequestFailed, match='403'):
        lyon.images.download(image)
    assert uploader.images.download(image) == DATA


def test_p10_only_a_core_site_is_a_successor(sites):
    cloud, paris, rennes, nantes, brest = sites
    image = rennes.images.create()
    cloud.sync()
    cloud.remove(rennes)
    paris.run('site', 'retire', 'rennes', '--force')
    cloud.remove(brest)
    # A site that has not joined yet, or hides its role, has none.
    paris.records.update('site', 'brest', lambda present: {'site': None})
    cloud.sync()
    nantes.images.upload(image, DATA)


@pytest.mark.parametrize('second', [DATA, DATA[::-1]], ids=['same', 'other'])
def test_p4_a_second_upload_of_a_local_image_is_not_rejected(sites, second):
    cloud, paris, rennes, nantes, _ = sites
    image = paris.images.create(geo_policy='local')
    cloud.sync()
    backup = paris.directory / 'backup'
    paris.run('backup', 'create', backup)
    cloud.isolate(nantes)
    rennes.images.upload(image, DATA)
    cloud.sync(paris, rennes)
    cloud.sleep(5)
    cloud.heal()
    cloud.isolate(paris, nantes)
    paris.lose_disk()
    paris.run('backup', 'restore', backup)
    paris.start()
    paris.attempt('site', 'resume')
    cloud.sleep(30)
    nantes.images.upload(image, second)
    cloud.heal()
    cloud.sleep(120)
    cloud.sync()
    assert rennes.images.download(image) == DATA
    others = [row['id'] for row in paris.run('conflicts', 'list')]
    kept = [nantes.images.download(other) for other in others]
    assert kept == ([] if second == DATA else [second])
    assert not any(node.run('quarantine', 'list') for node in cloud)
