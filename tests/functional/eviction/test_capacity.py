# SPDX-License-Identifier: Apache-2.0
"""Capacity checks (P8, P9).

A pull that cannot fit is not started, replicas leave free space for uploads,
and the size of the disk counts as a limit.
"""

import pytest

from glance_geo.store.chunks.directory import StoreDirectory
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import (
    MB,
    create_and_read,
    damage_manifest,
    shown,
    states,
)


@pytest.fixture
def cloud(make_cloud):
    return make_cloud('paris', 'rennes')


def test_p8_a_pull_that_cannot_fit_is_not_started_and_evicts_nothing(
    cloud, rng
):
    paris, rennes = cloud
    rennes.restart(geo_store_size_limit=5)
    cached = create_and_read(cloud, paris, rng.randbytes(MB), rennes)
    large = paris.images.create(rng.randbytes(8 * MB), geo_policy='everywhere')
    cloud.sleep(60)
    row = shown(paris, large)['rennes']
    assert (row['state'], row['present_bytes']) == ('does not fit', 0)
    assert '7.6 MiB more' in row['error'] and '5.0 MiB' in row['error']
    assert rennes.status().pulls['does not fit'] == 1
    assert rennes.has(cached)
    rennes.images.create(rng.randbytes(3 * MB))
    rennes.restart(geo_store_size_limit=20)
    cloud.wait_for(lambda: states(paris, large)['rennes'] == 'complete')


@pytest.mark.parametrize('collects_often', [False, True])
@pytest.mark.parametrize('other_pull_is_too_large', [False, True])
def test_p8_a_pull_evicts_only_as_much_as_it_needs(
    cloud, rng, collects_often, other_pull_is_too_large
):
    """A pull that has started no longer counts as waiting for space."""
    paris, rennes = cloud
    rennes.restart(
        geo_store_size_limit=13,
        transfer_rate='3M',
        gc_interval=1 if collects_often else None,
    )
    older, newer = (
        create_and_read(cloud, paris, rng.randbytes(4 * MB), rennes)
        for _ in range(2)
    )
    if other_pull_is_too_large:
        paris.images.create(rng.randbytes(15 * MB), geo_policy='everywhere')
    image = paris.images.create(rng.randbytes(7 * MB), geo_policy='everywhere')
    cloud.sleep(90)
    assert rennes.has(image) and rennes.has(newer) and not rennes.has(older)
    assert rennes.status().evicted.replicas == 1


@pytest.mark.parametrize('limited_by', ['option', 'disk'])
def test_p8_an_upload_evicts_a_replica_that_was_just_read(
    cloud, rng, monkeypatch, limited_by
):
    """The write session of the replica's transfer is still open."""
    paris, rennes = cloud

    def free_bytes(directory):
        size = 10 * MB if directory.path == rennes.data / 'chunks' else 99 * MB
        return size - sum(directory.pack_sizes().values())

    if limited_by == 'disk':
        monkeypatch.setattr(StoreDirectory, 'free_bytes', free_bytes)
    else:
        rennes.restart(geo_store_size_limit=10)
    cached = paris.images.create(rng.randbytes(6 * MB))
    cloud.sleep(5)
    rennes.images.download(cached)
    uploaded = rennes.images.create(rng.randbytes(8 * MB))
    assert not rennes.has(cached)
    with pytest.raises(RequestFailed, match='HTTP 413'):
        rennes.images.create(rng.randbytes(8 * MB))
    assert rennes.has(uploaded)


def test_p8_a_read_leaves_the_reserve_for_uploads(cloud, rng):
    paris, rennes = cloud
    rennes.restart(geo_store_size_limit=12, geo_upload_reserve=50)
    image = create_and_read(cloud, paris, rng.randbytes(9 * MB), rennes)
    assert not rennes.has(image)
    assert rennes.status().store.used_bytes < 7 * MB
    rennes.images.create(rng.randbytes(5 * MB))


def test_a_pull_stops_when_an_upload_uses_the_free_space(cloud, rng):
    paris, rennes = cloud
    rennes.restart(
        geo_store_size_limit=20, geo_upload_reserve=25, transfer_rate='1M'
    )
    image = paris.images.create(
        rng.randbytes(11 * MB), geo_policy='everywhere'
    )
    cloud.wait_for(lambda: rennes.status().store.used_bytes > MB)
    uploaded = rennes.images.create(rng.randbytes(12 * MB))
    cloud.wait_for(lambda: states(rennes, image)['rennes'] == 'does not fit')
    assert rennes.status().store.free_bytes > 2 * MB
    # The partial replica is useless, and is evicted to free space for uploads.
    cloud.wait_for(lambda: rennes.status().store.free_bytes > 8 * MB)
    assert rennes.has(uploaded)


def test_p9_gc_reports_why_it_cannot_free_space(cloud, rng):
    paris, rennes = cloud
    image = create_and_read(cloud, paris, rng.randbytes(2 * MB), rennes)
    assert rennes.attempt('store', 'gc').messages == ''
    paris.stop()
    rennes.restart(geo_store_size_limit=1)
    result = rennes.attempt('store', 'gc')
    assert result.status == 1 and 'granted a lease' in result.messages
    assert list(result.output['kept']) == [image]
    damage_manifest(paris, image)
    paris.start()
    result = paris.attempt('store', 'gc')
    assert result.status == 1 and '--repair' in result.messages
    assert result.output['blocked'] == [image]
