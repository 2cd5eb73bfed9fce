# SPDX-License-Identifier: Apache-2.0
"""P8: a replica is evicted only if placement does not require it, and only
under leases from other sites.

``tests/unit/replication/replicas/test_eviction_interleavings.py`` tries every
order of concurrent evictions.
"""

import random

import pytest

from glance_geo.store.chunks import gc
from tests.support.cloud.programs import CommandFailed
from tests.support.cloud.replicas import (
    MB,
    create_and_read,
    damage_manifest,
    holders,
    states,
)
from tests.support.image_data.packs import flip_data

DATA = random.Random(1).randbytes(1_500_000)


def evict(node, image):
    """Evict a replica, and return its stored bytes."""
    return node.run('image', 'evict', image)['stored_bytes']


def test_p8_a_replica_is_evicted_under_a_lease(cloud, leases):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, paris, DATA, rennes)
    assert evict(rennes, image) >= len(DATA)
    assert evict(rennes, image) == 0
    rennes.run('store', 'gc')
    assert rennes.run('store', 'show')['packs'] == 0
    assert leases(paris) == 1
    cloud.wait_for(lambda: states(nantes, image)['rennes'] == 'none')
    assert rennes.images.download(image) == DATA


def test_p8_the_home_and_required_replicas_are_not_evicted(cloud):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, paris, DATA, geo_policy='everywhere')
    for node, reason in (paris, 'the home site'), (rennes, 'policy requires'):
        with pytest.raises(CommandFailed, match=reason):
            evict(node, image)
        node.restart(geo_store_size_limit=1)
        node.run('store', 'gc')
    assert holders(cloud, image) == [paris, rennes, nantes]


def test_p8_a_disconnected_site_evicts_nothing(cloud):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, paris, DATA, rennes, nantes)
    cloud.isolate(rennes)
    with pytest.raises(CommandFailed, match='no other site granted a lease'):
        evict(rennes, image)
    assert rennes.has(image)


def test_p8_eviction_needs_a_lease_for_each_required_replica(cloud):
    paris, *others = cloud
    image = create_and_read(cloud, paris, DATA, geo_policy='replicas')
    surplus, required = sorted(others, key=lambda node: node.has(image))
    surplus.images.download(image)
    required.stop()
    with pytest.raises(CommandFailed, match='2 other sites .* only paris'):
        evict(surplus, image)
    required.start()
    assert evict(surplus, image) >= len(DATA)


@pytest.mark.parametrize('delay', [0, 0.01, 0.03, 1])
def test_p8_concurrent_evictions_keep_one_of_the_last_two_replicas(
    cloud, delay
):
    paris, *others = cloud
    image = create_and_read(cloud, paris, DATA, *others)
    paris.stop()
    commands = []
    for node in others * 2:
        commands.append(
            cloud.background(node.attempt, 'image', 'evict', image)
        )
        cloud.sleep(delay)
    cloud.wait_for(lambda: all(command.done() for command in commands))
    assert any(command.result().status for command in commands)
    assert holders(others, image)


@pytest.mark.parametrize('flaw', ['partial', 'chunk', 'manifest'])
def test_p8_only_a_complete_and_intact_replica_is_leased(cloud, flaw, leases):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, paris, DATA, rennes)
    nantes.images.download(image, 0, 10 if flaw == 'partial' else None)
    cloud.sleep(5)
    if flaw == 'chunk':
        flip_data(nantes.store.directory.packs, DATA, 700_000)
    elif flaw == 'manifest':
        damage_manifest(nantes, image)
    paris.stop()
    with pytest.raises(CommandFailed, match='nantes has no complete replica'):
        evict(rennes, image)
    assert leases(nantes) == 0


def test_p8_no_lease_is_granted_on_chunks_that_gc_is_about_to_remove(
    cloud, monkeypatch
):
    """A short read registers an evicted replica again, after garbage
    collection has listed the replicas to keep. The replica then looks complete
    until the sweep reaches its chunks.
    """
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, paris, DATA, rennes, nantes)
    (replica,) = rennes.store.cached_replicas()
    manifest = replica.manifest
    project = rennes.store.add_replica(image, manifest, '')
    cloud.cut(nantes, paris)
    sweep, results = gc.sweep, []

    def read_and_sweep(*arguments):
        monkeypatch.undo()
        rennes.store.add_replica(image, manifest, project)
        rennes.store.count([image], manifest)
        assert rennes.has(image)
        results.append(nantes.attempt('image', 'evict', image))
        return sweep(*arguments)

    monkeypatch.setattr(gc, 'sweep', read_and_sweep)
    evict(rennes, image)
    cloud.wait_for(lambda: results)
    rennes.run('store', 'gc')
    assert [result.status for result in results] == [1]
    assert holders([rennes, nantes], image) == [nantes]


def test_the_least_recently_read_replica_is_evicted_once(cloud, rng):
    """Concurrent collections together evict no more than one collection."""
    paris, rennes, _ = cloud
    rennes.restart(geo_store_size_limit=4)
    images = [
        create_and_read(cloud, paris, rng.randbytes(MB), rennes)
        for _ in range(3)
    ]
    rennes.run('store', 'gc')
    assert all(map(rennes.has, images))
    rennes.restart(geo_store_size_limit=3)
    runs = [cloud.background(rennes.run, 'store', 'gc') for _ in range(6)]
    cloud.wait_for(lambda: all(run.done() for run in runs))
    assert [*map(rennes.has, images)] == [False, True, True]
    status = rennes.status()
    assert status.evicted.replicas == 1 and status.evicted.bytes >= MB


def test_an_idle_surplus_replica_is_evicted_before_an_older_cached_one(
    cloud, rng
):
    paris, rennes, _ = cloud
    cached, surplus = (
        create_and_read(cloud, paris, rng.randbytes(MB), rennes, **placement)
        for placement in ({}, {'geo_policy': 'replicas', 'geo_replicas': '1'})
    )
    rennes.clock_error = 2 * 86_400
    rennes.restart(geo_store_size_limit=2)
    rennes.run('store', 'gc')
    assert rennes.has(cached) and not rennes.has(surplus)


def test_unreferenced_data_is_compacted_without_eviction(cloud, rng):
    paris, rennes, _ = cloud
    image = create_and_read(cloud, paris, DATA, rennes)
    garbage = rennes.images.create(rng.randbytes(MB))
    rennes.images.delete(garbage)
    rennes.run('trash', 'purge', garbage)
    rennes.run('store', 'gc')
    rennes.restart(geo_store_size_limit=2)
    rennes.run('store', 'gc', '--compact')
    assert rennes.has(image) and rennes.status().store.used_bytes < 2 * MB
