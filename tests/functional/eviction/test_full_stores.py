# SPDX-License-Identifier: Apache-2.0
"""A full store is the normal state.

Data that can be downloaded again is evicted first, and nothing irreplaceable
is removed to make room for a copy. In these tests, rennes has the full store.
"""

import hashlib
import io
import random

import pytest

from glance_geo.assembly import stores
from glance_geo.core.placement import capacity
from glance_geo.operations.adoption.copier import ImageCopier
from glance_geo.operations.adoption.verification import GeoStore
from glance_geo.replication.replicas.leases import LeaseManager
from glance_geo.store.chunks import gc
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import (
    MB,
    create_and_read,
    delete_packs,
    states,
)
from tests.support.sites.migrations import Files

LIMIT_MIB = 10
DATA = random.Random(1).randbytes(5 * MB)


@pytest.fixture
def cloud(make_cloud):
    cloud = make_cloud('paris', 'rennes')
    _, rennes = cloud
    rennes.restart(geo_store_size_limit=LIMIT_MIB)
    return cloud


def fill(cloud, rng, trashed=(), cached=()):
    """Store images of the given sizes in MB at rennes; return their IDs."""
    paris, rennes, *_ = cloud
    trash = [rennes.images.create(rng.randbytes(n * MB)) for n in trashed]
    for image in trash:
        rennes.images.delete(image)
        cloud.sleep(1)
    cache = [
        create_and_read(cloud, paris, rng.randbytes(n * MB), rennes)
        for n in cached
    ]
    assert all(map(rennes.has, trash + cache))
    return trash, cache


def health(node):
    return node.attempt('check', format=None).text


# -- the ways for data to enter a store ---------------------------------------
# Each function prepares the entry of DATA while rennes is empty, yields, and
# then stores DATA at rennes. It raises an error if that fails.
def upload(cloud, paris, rennes, directory):
    """The import methods that create an image also call the driver so."""
    yield
    rennes.images.create(DATA)


def copy_image(cloud, paris, rennes, directory):
    image, api = create_in_file_store(rennes, directory), rennes.api
    yield
    api.program.run(api.store.add, image, io.BytesIO(DATA), 0, 'sha512')


def adoption(cloud, paris, rennes, directory):
    image, api = create_in_file_store(rennes, directory), rennes.api
    yield

    def adopt():
        geo = GeoStore('geo', stores.chunk_store(api.program.conf), False)
        copier = ImageCopier(
            rennes.records,
            Files(),
            geo,
            api.store._keys.signing,
            api.db.placement,
        )
        return list(copier.run([image]))

    (outcome,) = api.program.run(adopt)
    assert not outcome.is_problem, outcome


def seeding(cloud, paris, rennes, directory):
    image = create_and_read(cloud, paris, DATA)
    (directory / 'image').write_bytes(DATA)
    yield
    rennes.run('prefetch', image, '--from-file', directory / 'image')


def image_restore(cloud, paris, rennes, directory):
    image = paris.images.create(DATA)
    paris.run('backup', 'create', directory / 'backup')
    yield
    rennes.run('backup', 'restore', directory / 'backup', '--image', image)


def repair(cloud, paris, rennes, directory):
    """The agent downloads a lost replica of its own site's image again."""
    image = lose_replica(cloud, DATA)
    yield
    rennes.run('transfer', 'resume', '--image', image)
    cloud.sleep(60)
    rennes.run('store', 'check', '--repair')
    assert rennes.has(image)


def prefetch(cloud, paris, rennes, directory):
    image = create_and_read(cloud, paris, DATA)
    yield
    rennes.run('prefetch', image)
    cloud.sleep(60)
    assert rennes.has(image)


def required_replica(cloud, paris, rennes, directory):
    yield
    image = paris.images.create(DATA, geo_policy='everywhere')
    cloud.sleep(60)
    assert rennes.has(image)


def lose_replica(cloud, data):
    """Return an image that rennes has lost, and pause its transfer."""
    paris, rennes = cloud
    image = create_and_read(cloud, rennes, data, paris)
    rennes.run('transfer', 'pause', '--image', image)
    delete_packs(rennes)
    rennes.attempt('store', 'gc')
    return image


def create_in_file_store(node, directory):
    file = directory / 'image'
    file.write_bytes(DATA)
    location = {'url': f'file://{file}', 'metadata': {}, 'status': 'active'}
    values = {
        'status': 'active',
        'owner': 'demo',
        'size': len(DATA),
        'os_hash_algo': 'sha256',
        'os_hash_value': hashlib.sha256(DATA).hexdigest(),
        'locations': [location],
    }
    return node.api.db.image_create(node.images.context, values)['id']


COPIES = [
    copy_image,
    adoption,
    seeding,
    image_restore,
    repair,
    prefetch,
    required_replica,
]


@pytest.mark.parametrize('entrance', [upload, *COPIES])
def test_p8_every_entrance_evicts_cached_replicas_and_keeps_the_trash(
    cloud, rng, tmp_path, entrance
):
    _, rennes = cloud
    steps = entrance(cloud, *cloud, tmp_path)
    next(steps)
    (trashed,), _ = fill(cloud, rng, trashed=[2], cached=[3, 4])
    next(steps, None)
    cloud.sleep(60)
    assert rennes.has(trashed)


@pytest.mark.parametrize('entrance', COPIES)
def test_p8_no_copy_purges_the_trash(cloud, rng, tmp_path, entrance):
    _, rennes = cloud
    steps = entrance(cloud, *cloud, tmp_path)
    next(steps)
    (trashed,), _ = fill(cloud, rng, trashed=[8])
    with pytest.raises(
        Exception, match=r'free space|for uploads|has\(|not repaired'
    ):
        next(steps, None)
    cloud.sleep(60)
    assert rennes.has(trashed)


def test_p8_a_read_evicts_a_cached_replica_and_keeps_the_trash(cloud, rng):
    paris, rennes = cloud
    (trashed,), (old, new) = fill(cloud, rng, trashed=[2], cached=[3, 4])
    image = create_and_read(cloud, paris, DATA[:800_000], rennes)
    cloud.sleep(60)
    stored = filter(rennes.has, (trashed, old, new, image))
    assert [*stored] == [trashed, new, image]


def test_the_repair_command_obtains_space(cloud, rng):
    """Blocks are stored whole, so the last 5% must be larger than a block."""
    _, rennes = cloud
    rennes.restart(geo_store_size_limit=70)
    image = lose_replica(cloud, rng.randbytes(8 * MB))
    rennes.images.create(rng.randbytes(57 * MB))
    fill(cloud, rng, cached=[4, 5])
    rennes.run('transfer', 'resume', '--image', image)
    rennes.run('store', 'check', '--repair')
    assert rennes.has(image)


def test_p8_a_drain_hands_the_trash_to_a_full_store(make_cloud, rng):
    _, rennes, lyon = cloud = make_cloud('paris', 'rennes', 'lyon')
    rennes.restart(geo_store_size_limit=LIMIT_MIB)
    fill(cloud, rng, cached=[4, 5])
    rennes.run('store', 'gc')  # It counts the evictable bytes.
    image = lyon.images.create(DATA, geo_zones='lyon,rennes')
    lyon.images.delete(image)
    assert lyon.attempt('site', 'drain', timeout=300).status == 0
    assert rennes.has(image)


def test_placement_selects_a_site_that_is_full_of_cached_replicas(
    cloud, rng, monkeypatch
):
    paris, rennes = cloud
    monkeypatch.setattr(capacity, '_MIN_ADVERTISED_BYTES', MB)
    fill(cloud, rng, cached=[4, 5])
    rennes.run('store', 'gc')
    rennes.restart()  # It advertises its free space.
    cloud.sync()
    image = paris.images.create(DATA, geo_policy='replicas', geo_replicas='2')
    cloud.wait_for(lambda: rennes.has(image))


def test_p8_a_relay_does_not_purge_the_trash(make_cloud, rng):
    cloud = make_cloud('paris', 'rennes', 'lyon', edge=['paris', 'lyon'])
    paris, rennes, lyon = cloud
    rennes.restart(geo_store_size_limit=LIMIT_MIB)
    (trashed,), _ = fill(cloud, rng, trashed=[9])
    cloud.cut(paris, lyon)
    image = paris.images.create(DATA)
    cloud.sleep(120)
    assert lyon.images.download(image) == DATA
    cloud.sleep(60)
    assert rennes.has(trashed)


# -- early purges -------------------------------------------------------------
def test_p9_a_store_that_the_trash_fills_is_reported(cloud, rng):
    paris, rennes = cloud
    (trashed,), _ = fill(cloud, rng, trashed=[10])
    image = paris.images.create(DATA, geo_policy='everywhere')
    cloud.sleep(60)
    assert rennes.has(trashed)
    assert states(rennes, image)['rennes'] == 'does not fit'
    assert 'may purge deleted images early' in health(rennes)
    rennes.run('trash', 'purge', trashed)
    rennes.run('store', 'gc', '--compact')
    cloud.wait_for(lambda: rennes.has(image))
    cloud.sleep(10)
    assert 'may purge' not in health(rennes)


def test_an_upload_purges_after_all_evictions_and_only_what_it_needs(
    cloud, rng
):
    _, rennes = cloud
    (old, new), (cached,) = fill(cloud, rng, trashed=[4, 3], cached=[2])
    rennes.images.create(rng.randbytes(7 * MB))
    cloud.sleep(60)
    assert [*filter(rennes.has, (old, new, cached))] == [new]


def test_an_upload_waits_for_a_slow_lease_rather_than_purging(
    cloud, rng, monkeypatch
):
    _, rennes = cloud
    (trashed,), _ = fill(cloud, rng, trashed=[3], cached=[6])
    is_intact = LeaseManager._is_intact

    def verify_slowly(*arguments):
        cloud.sleep(15)
        return is_intact(*arguments)

    monkeypatch.setattr(LeaseManager, '_is_intact', verify_slowly)
    rennes.images.create(DATA)
    assert rennes.has(trashed)


def test_p3_a_disconnected_site_purges_only_for_an_upload(cloud, rng):
    """A deleted image that another site also has is purged first."""
    paris, rennes = cloud
    (last,), cache = fill(cloud, rng, trashed=[2], cached=[1, 1, 1])
    replicated = create_and_read(cloud, rennes, rng.randbytes(4 * MB), paris)
    rennes.images.delete(replicated)
    cloud.sleep(10)
    cloud.isolate(rennes)
    cloud.sleep(30)
    rennes.images.create(rng.randbytes(MB))
    cloud.sleep(300)
    assert all(map(rennes.has, (last, replicated, *cache)))
    assert 'may purge deleted images early' in health(rennes)
    rennes.images.create(rng.randbytes(3 * MB))
    assert all(map(rennes.has, (last, *cache)))
    assert not rennes.has(replicated)


def test_the_trash_is_not_purged_while_garbage_collection_is_blocked(
    cloud, rng, monkeypatch
):
    _, rennes = cloud
    trash, _ = fill(cloud, rng, trashed=[3, 3, 3])

    def sweep(*arguments):
        raise gc.UnreadableManifests({'damaged'})

    monkeypatch.setattr(gc, 'sweep', sweep)
    assert rennes.attempt('store', 'gc').output['blocked']
    with pytest.raises(RequestFailed, match='413'):
        rennes.images.create(DATA)
    assert all(map(rennes.has, trash))


def test_p8_a_shard_in_the_trash_survives_a_read(make_cloud, rng):
    paris, rennes, _ = cloud = make_cloud('paris', 'rennes', 'lyon')
    data = rng.randbytes(4 * MB)
    image = paris.images.create(data, geo_policy='spread', geo_replicas='1')
    cloud.sleep(120)
    paris.restart(geo_store_size_limit=1)
    cloud.sleep(30)
    paris.images.delete(image)
    cloud.sleep(30)
    rennes.restart(geo_store_size_limit=3)
    paris.restart(geo_store_size_limit=None)
    create_and_read(cloud, paris, DATA, rennes)
    cloud.sleep(60)
    restored = paris.run('trash', 'restore', image)['id']
    cloud.sleep(15)
    assert paris.images.download(restored) == data
