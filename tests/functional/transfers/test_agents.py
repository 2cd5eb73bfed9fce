# SPDX-License-Identifier: Apache-2.0
"""Agents serve image data to other sites, and only the data that they may."""

import gc
import random
import weakref

import pytest

from glance_geo.core import errors
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.local_messages import LOCAL_ROUTES
from glance_geo.replication.rpc.messages import PEER_ROUTES
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.transfers import FIRST_BLOCK, request_block

DATA = random.Random(3).randbytes(2_000_000)


def manifest_of(node):
    """Return the hash of the manifest of a node's only image."""
    (reference,) = node.store.refs.all()
    return reference.manifest


def test_p5_a_range_read_fetches_only_its_chunks(cloud):
    paris, rennes, _ = cloud
    data = random.Random(3).randbytes(12_000_000)
    image = paris.images.create(data)
    cloud.sync()
    part = rennes.images.download(image, 8_000_000, 100_000)
    assert part == data[8_000_000:8_100_000]
    assert paris.status().chunks_sent < 12


def test_a_cached_replica_serves_other_sites_while_the_home_is_down(cloud):
    paris, rennes, nantes = cloud
    image = paris.images.create(DATA)
    cloud.sync()
    rennes.images.download(image)
    paris.kill()
    assert nantes.images.download(image) == DATA


@pytest.mark.parametrize('policy', ['local', 'unknown', 'sites'])
def test_p7_both_ends_enforce_the_placement_policy(cloud, policy):
    paris, rennes, nantes = cloud
    image = paris.images.create(DATA, geo_sites='rennes')
    # The API would reject a policy that this release does not know.
    change = {'prop:geo_policy': {'value': policy, 'removed': False}}
    paris.records.update('image', image, lambda _: change)
    cloud.sleep(15)
    assert rennes.has(image) == (policy == 'sites')
    with pytest.raises(RequestFailed, match='paris|rennes'):
        nantes.images.download(image)
    with pytest.raises(errors.PeerRefused, match='geo_policy'):
        request_block(nantes, paris, (image, manifest_of(paris)))


def test_p7_the_hash_of_another_images_chunk_grants_nothing(cloud):
    paris, rennes, _ = cloud
    image = paris.images.create(DATA)
    data = image, manifest_of(paris)
    session = paris.store.session()
    secret = session.put_blob(b'a chunk of another image')
    session.commit((image, secret, 'x'))
    with pytest.raises(errors.PeerRefused, match='has no record'):
        request_block(rennes, paris, (image, secret))
    # Only positions in the image's own manifest can be requested.
    for number, mask in (0, 2), (1, 1), (FIRST_BLOCK + 1, 1), (1 << 40, 1):
        with pytest.raises(errors.GeoError, match='outside the manifest'):
            request_block(rennes, paris, data, number, mask)


def test_p7_a_response_is_freed_without_garbage_collection(cloud, request):
    """The decompressor uses megabytes that Python's collector cannot count."""
    paris, rennes, _ = cloud
    image = paris.images.create()
    request.addfinalizer(gc.enable)
    gc.disable()
    with rennes.client(paris).states([f'image/{image}']) as frames:
        assert list(frames)
    reference = weakref.ref(frames)
    del frames
    assert reference() is None


def test_p7_malformed_requests_get_a_client_error(cloud):
    paris, rennes, _ = cloud
    block = {'image': 'image', 'manifest': bytes(32), 'number': 0}
    for path, body, status in (
        ('/v1/block', framing.pack({}), 400),
        ('/v1/block', b'\xc1', 400),
        ('/v1/block', framing.pack({**block, 'mask': b'short'}), 400),
        ('/v1/block', framing.pack({**block, 'image': 'x' * 99}), 400),
        ('/v1/records', framing.pack({'vector': [1]}), 400),
        *(
            ('/v1/reach', framing.pack({'sites': sites}), 400)
            for sites in (None, 7, [7], ['x'] * 65, ['\n'])
        ),
        ('/v1/nothing', b'\x80', 404),
        ('/v1/hint', framing.pack([1, 2]), 400),
        ('/v1/hint', bytes(framing.REQUEST_MAXIMUM + 1), 413),
    ):
        assert rennes.post(paris, path, body)[0] == status, (path, body[:99])


def test_every_declared_route_has_a_handler(make_cloud):
    (paris,) = make_cloud('paris')
    assert paris.agent.peer_server._calls.keys() == PEER_ROUTES.keys()
    assert paris.agent.local_server._endpoints.keys() == LOCAL_ROUTES.keys()


def test_p8_data_is_freed_by_a_deletion_but_not_by_a_missing_record(
    make_cloud,
):
    cloud = make_cloud('paris', 'rennes', geo_trash_days=0)
    paris, rennes = cloud
    image = paris.images.create(DATA, geo_policy='everywhere')
    cloud.wait_for(lambda: rennes.has(image))
    rennes.images.delete(image)
    cloud.wait_for(lambda: not any(node.store.refs.all() for node in cloud))
    for node in cloud:
        node.run('store', 'gc')
        assert node.store.index.totals()[0] == 0
    cloud.isolate(paris)
    image = paris.images.create(DATA)
    paris.records.backend.delete(f'image/{image}')
    for _ in range(3):
        paris.attempt('store', 'gc')
    present, total, _ = paris.store.view(
        [image], manifest_of(paris)
    ).chunk_counts()
    assert present == total > 0


def test_only_one_site_accepts_the_upload_of_a_queued_image(cloud):
    paris, rennes, nantes = cloud
    image, other = paris.images.create(), paris.images.create()
    cloud.sync()
    # Nantes can call the other sites, but it receives none of their writes.
    for node in (paris, rennes):
        node.tamper['/v1/records'] = lambda body: b''
    rennes.images.upload(image, b'first')
    with pytest.raises(RequestFailed, match='HTTP 409'):
        nantes.images.upload(image, b'second')
    paris.kill()
    with pytest.raises(RequestFailed, match='paris'):
        nantes.images.upload(other, b'second')
    rennes.tamper.clear()
    cloud.sync()
    assert nantes.images.download(image) == b'first'
