# SPDX-License-Identifier: Apache-2.0
"""``geo_fill`` downloads the rest of a partly read image, without delaying
reads or evicting other replicas (P5, P6, P8).
"""

import random

import pytest

from tests.support.cloud.replicas import (
    MB,
    create_and_read,
    holders,
    shown,
    states,
)

DATA = random.Random(1).randbytes(3 * MB)


def read_part(node, image):
    assert len(node.images.download(image, 10, 5)) == 5


def received(node):
    return node.status().transfers.received.total_bytes()


@pytest.fixture
def filling(cloud):
    """An image whose rest rennes downloads slowly."""
    paris, rennes, _ = cloud
    rennes.reload(transfer_rate='50K')
    image = create_and_read(cloud, paris, DATA, geo_fill='always')
    read_part(rennes, image)
    cloud.wait_for(lambda: received(rennes) > 500_000)
    return image


def test_p5_a_range_read_starts_a_fill_only_with_geo_fill_always(cloud, rng):
    paris, rennes, nantes = cloud
    nantes.reload(geo_fill='always')
    images = {
        fill: paris.images.create(rng.randbytes(MB), geo_fill=fill)
        for fill in ('always', 'read', 'never')
    }
    images['default'] = paris.images.create(rng.randbytes(MB))
    unread = paris.images.create(rng.randbytes(MB), geo_fill='always')
    cloud.sync()
    for image in images.values():
        read_part(rennes, image)
        read_part(nantes, image)
    cloud.sleep(60)
    assert {fill: holders(cloud, image) for fill, image in images.items()} == {
        'always': [paris, rennes, nantes],
        'read': [paris],
        'never': [paris],
        'default': [paris, nantes],
    }
    assert holders(cloud, unread) == [paris]
    assert rennes.status().transfers.received.bytes['paris']['prefetch'] > 0
    # A filled replica can be evicted like any cached replica.
    assert rennes.run('image', 'evict', images['always'])['stored_bytes']


@pytest.mark.parametrize('fill', ['always', 'read', 'never'])
def test_p5_an_aborted_download_is_completed_unless_geo_fill_is_never(
    make_cloud, rng, fill
):
    cloud = make_cloud('paris', 'rennes', transfer_rate='1M')
    paris, rennes = cloud
    # The image is larger than the read-ahead.
    image = create_and_read(
        cloud, paris, rng.randbytes(32 * MB), geo_fill=fill
    )
    rennes.images.abort_download(image)
    cloud.sleep(90)
    assert rennes.has(image) is (fill != 'never')


def test_p9_the_reason_for_a_fill_is_reported(cloud, filling, caplog):
    caplog.set_level('INFO')
    _, rennes, _ = cloud
    row = shown(rennes, filling)['rennes']
    assert (row['state'], row['placement']) == ('pulling', 'allowed')
    assert row['reason'] == (
        'geo_fill=always: the rest of the image is downloaded because part '
        'of it was read at this site'
    )
    assert filling in rennes.status().pulling
    cloud.wait_for(
        lambda: 'a background fill (geo_fill=always)' in caplog.text
    )
    row = shown(rennes, filling)['rennes']
    assert row['state'] == 'complete' and 'on-demand' in row['reason']


@pytest.mark.parametrize('change', ['policy', 'deletion'])
def test_p6_a_fill_stops_when_it_is_no_longer_required(cloud, filling, change):
    paris, rennes, _ = cloud
    if change == 'policy':
        paris.images.update(filling, geo_fill='never')
    else:
        paris.images.delete(filling)
    cloud.sleep(120)
    assert not rennes.status().pulling and received(rennes) < len(DATA) / 2


def test_p6_a_fill_can_be_paused(cloud, filling):
    _, rennes, _ = cloud
    rennes.run('transfer', 'pause', '--image', filling)
    cloud.sleep(120)
    assert states(rennes, filling)['rennes'] == 'paused'
    rennes.run('transfer', 'resume')
    cloud.wait_for(lambda: rennes.has(filling))


def test_p8_a_fill_evicts_no_replica(cloud, rng):
    paris, rennes, _ = cloud
    rennes.restart(geo_store_size_limit=5)
    cached = create_and_read(cloud, paris, rng.randbytes(2 * MB), rennes)
    image = create_and_read(cloud, paris, DATA, geo_fill='always')
    read_part(rennes, image)
    cloud.sleep(60)
    row = shown(rennes, image)['rennes']
    assert row['state'] == 'does not fit' and rennes.has(cached)
    assert 'without evicting other replicas' in row['error']
    # The image is not required here, so there is no alert.
    assert rennes.status().pulls['does not fit'] == 0
    rennes.run('image', 'evict', cached)
    rennes.run('store', 'gc', '--compact')
    cloud.wait_for(lambda: rennes.has(image))
