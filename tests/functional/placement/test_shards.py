# SPDX-License-Identifier: Apache-2.0
"""P2, P8: a sharded image is complete nowhere, but readable everywhere."""

import random

import pytest

from tests.support.cloud.replicas import (
    create_and_read,
    holders,
    states,
    stored_chunks,
)
from tests.support.image_data.packs import flip

DATA = random.Random(1).randbytes(4_000_000)


def stored_fraction(node, image):
    """Return the fraction of an image's chunks that a node has."""
    present, total, _ = stored_chunks(node, image).chunk_counts()
    return present / total if total else 0.0


def free_space(node):
    """Make a node free all space that it can; return the result of gc."""
    node.restart(geo_store_size_limit=1)
    result = node.attempt('store', 'gc')
    node.restart(geo_store_size_limit=None)
    return result


@pytest.fixture
def image(cloud):
    """An image of which every site has its shard, and paris all data."""
    paris, *_ = cloud
    return create_and_read(cloud, paris, DATA, geo_policy='spread')


def test_p2_a_trimmed_image_is_readable_while_one_site_is_down(cloud, image):
    paris, rennes, nantes = cloud
    free_space(paris)
    cloud.sleep(30)
    assert all(0.5 < stored_fraction(node, image) < 0.8 for node in cloud)
    assert {*states(nantes, image).values()} == {'shard'}
    # The missing chunks stay missing, and are not mistaken for damage.
    assert paris.run('store', 'gc')['chunks'] == 0
    assert not paris.status().store.damaged
    rennes.kill()
    assert (
        nantes.images.download(image) == paris.images.download(image) == DATA
    )


@pytest.mark.parametrize('restores', [False, True])
def test_a_trimmed_image_is_healthy_after_a_rebuild(
    cloud, image, tmp_path, restores
):
    paris, *_ = cloud
    free_space(paris)
    cloud.sleep(30)
    if restores:
        paris.run('backup', 'create', tmp_path / 'backup')
        paris.lose_disk()
        paris.run('backup', 'restore', tmp_path / 'backup')
    else:
        assert 'is running' in paris.attempt('store', 'rebuild-index').messages
        paris.stop()
        paris.run('store', 'rebuild-index')
    assert stored_fraction(paris, image) < 0.8
    assert not paris.run('store', 'check')


def test_a_rebuild_does_not_expect_the_uploads_of_another_node(make_cloud):
    first, second = cloud = make_cloud('paris/a', 'paris/b')
    second.stop()
    image = first.images.create(DATA)
    cloud.sleep(30)
    assert not second.has(image)
    second.run('store', 'rebuild-index')
    assert not second.run('store', 'check')


def test_chunks_shared_with_another_image_are_counted_as_freed_once(
    cloud, image, rng
):
    """Otherwise eviction would never move on to other replicas."""
    paris, rennes, _ = cloud
    paris.images.create(DATA)
    cached = create_and_read(cloud, rennes, rng.randbytes(1_200_000), paris)
    paris.restart(geo_store_size_limit=5)
    cloud.wait_for(lambda: not paris.has(cached))
    assert paris.has(image)


def test_a_prefetch_completes_a_shard_until_it_is_cancelled(cloud, image):
    *_, nantes = cloud
    nantes.run('prefetch', image, '--wait')
    free_space(nantes)
    assert nantes.has(image)
    nantes.run('prefetch', 'cancel', '--all')
    free_space(nantes)
    assert 0.5 < stored_fraction(nantes, image) < 0.8


@pytest.mark.parametrize('fault', ['down', 'damaged'])
def test_p8_trimming_needs_a_lease_on_every_other_shard(cloud, image, fault):
    paris, _, nantes = cloud
    if fault == 'down':
        nantes.stop()
    else:
        nantes.run('transfer', 'pause')
        pack = max(nantes.store.pack_files(), key=lambda p: p.stat().st_size)
        flip(pack, pack.stat().st_size // 2)
    result = free_space(paris)
    assert 'site nantes did not grant a lease on its shard' in result.messages
    assert paris.has(image)


def test_p8_a_site_without_a_shard_can_evict_its_replica(cloud):
    paris, rennes, nantes = cloud
    image = create_and_read(
        cloud, paris, DATA, geo_policy='spread', geo_sites='paris,rennes'
    )
    free_space(paris)
    # With two replicas of each chunk, both sites would have all chunks.
    assert stored_fraction(paris, image) + stored_fraction(rennes, image) < 1.1
    assert nantes.images.download(image) == DATA
    free_space(nantes)
    assert stored_fraction(nantes, image) == 0
    assert nantes.images.download(image) == DATA


def test_p8_replicas_are_completed_when_the_policy_changes(cloud, image):
    paris, *_ = cloud
    free_space(paris)
    assert not holders(cloud, image)
    paris.images.update(image, geo_policy='everywhere')
    cloud.wait_for(lambda: holders(cloud, image) == list(cloud))
