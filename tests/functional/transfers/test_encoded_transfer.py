# SPDX-License-Identifier: Apache-2.0
"""The encoded form of blocks: deltas, the encoder and its cache (P2, P5, P7).

Complete agents run in simulated time. Every read compares all bytes.
"""

import collections
import shutil
import time
from pathlib import Path
from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.core.images import qcow2
from glance_geo.core.transfer import encoded_blocks
from glance_geo.replication.transfer import encoder
from tests.support.cloud import simulation
from tests.support.cloud.replicas import MB, create_and_read, delete_packs
from tests.support.cloud.transfers import (
    FIRST_BLOCK,
    data_of,
    failures,
    record_exchanges,
    request_block,
    running_site,
    stats,
)
from tests.support.image_data.qcow2_images import (
    compress,
    convert,
    disk,
    update,
)


class Encoders:
    """Observes and delays the encoders of all nodes.

    :ivar blocks: how often a block was encoded, by (site, image, number)
    :ivar delay: the seconds for which a job produces nothing
    """

    def __init__(self):
        self.blocks, self.delay = collections.Counter(), 0

    def run(self, store, job):
        site = Path(store.cache_directory).parents[2].name.partition('-')[0]
        time.sleep(self.delay)
        for output in encoder.run(store, job):
            if output.number is not None:
                self.blocks[site, job.data.image, output.number] += 1
            yield output

    def sites(self, image):
        return {site for site, other, _ in self.blocks if other == image}


@pytest.fixture
def encoders(monkeypatch):
    encoders = Encoders()
    monkeypatch.setattr(simulation, 'run_encoder', encoders.run)
    return encoders


@pytest.fixture
def cloud(make_cloud, encoders):
    """Three sites with default options, on links of 1 MB/s."""
    cloud = make_cloud()
    cloud.environment.network.bytes_per_second = MB
    return cloud


@pytest.fixture
def old(rng):
    return disk(rng, 4 << 20)


@pytest.fixture
def new(rng, old):
    return update(rng, old)


def upload(cloud, data, *readers, **properties):
    """Create an image at paris, and read it at other sites."""
    paris, *_ = cloud
    return create_and_read(cloud, paris, data, *readers, **properties)


def read(node, image, data):
    """Download an image; return the received bytes as a fraction of it."""
    assert node.images.download(image) == data
    assert not failures(node)
    return stats(node, image).moved / len(data)


def transfer(cloud, old, new):
    """Upload and read two files in turn; return ``read`` for the second."""
    _, rennes, _ = cloud
    upload(cloud, old, rennes)
    return read(rennes, upload(cloud, new), new)


def cached_files(node):
    paths = Path(node.store.cache_directory).rglob('*')
    return [path for path in paths if path.is_file()]


# -- deltas -------------------------------------------------------------------
def test_p5_an_update_is_encoded_once_before_it_is_requested(
    cloud, encoders, old, new
):
    _, *readers = cloud
    upload(cloud, old, *readers)
    image = upload(cloud, new)
    encoded = encoders.blocks.copy()
    assert encoders.sites(image) == {'paris'} and max(encoded.values()) == 1
    for node in readers:
        assert read(node, image, new) < 0.05
        assert stats(node, image).encoding == 'delta'
    assert encoders.blocks == encoded


def test_an_image_is_not_encoded_in_advance_without_a_base_elsewhere(
    cloud, encoders, rng, old, new
):
    _, rennes, _ = cloud
    upload(cloud, old)
    upload(cloud, disk(rng, len(old)), rennes)
    assert not encoders.sites(upload(cloud, new))


def test_p5_a_receiver_serves_the_blocks_that_it_received(
    cloud, encoders, old, new
):
    paris, rennes, nantes = cloud
    upload(cloud, old, rennes, nantes)
    image = upload(cloud, new)
    read(rennes, image, new)
    paris.kill()
    encoders.delay = 1000
    cloud.sleep(5)
    assert read(nantes, image, new) < 0.05


def test_p5_an_update_is_sent_as_deltas_of_its_clusters(cloud, rng, old, new):
    _, rennes, _ = cloud
    # The last image is more recent than the base, and of the same size.
    for data in old, disk(rng, len(old)):
        upload(cloud, compress(data), rennes)
    image = upload(cloud, file := compress(new))
    assert read(rennes, image, file) < 0.15
    assert stats(rennes, image).encoding == 'qcow2-delta'
    with mock.patch.object(qcow2, 'deflate', None):
        read(rennes, image, file)


@pytest.mark.parametrize(
    'encode_old, encode_new',
    [
        pytest.param(bytes, compress, id='from raw'),
        pytest.param(compress, bytes, id='to raw'),
        pytest.param(
            lambda data: compress(data, level=1), compress, id='other zlib'
        ),
    ],
)
def test_p5_the_base_may_have_any_format(
    cloud, old, new, encode_old, encode_new
):
    assert transfer(cloud, encode_old(old), encode_new(new)) < 0.3


@pytest.mark.parametrize(
    'old_size, new_size', [('64k', '2M'), ('2M', '4k'), ('4k', '64k')]
)
def test_p5_qemu_images_may_differ_in_cluster_size(
    cloud, tmp_path, old, new, old_size, new_size
):
    base = convert(tmp_path / 'image', old, f'cluster_size={old_size}')
    file = convert(tmp_path / 'image', new, f'cluster_size={new_size}')
    assert transfer(cloud, base, file) * len(file) < 0.4 * len(compress(new))


def test_p2_clusters_of_another_zlib_are_sent_as_they_are(cloud, old, new):
    assert 0.85 < transfer(cloud, compress(old), compress(new, level=1)) < 1.05


def test_p2_a_receiver_with_another_zlib_falls_back(
    cloud, old, new, monkeypatch, caplog
):
    caplog.set_level('INFO')
    monkeypatch.setattr(
        encoded_blocks, 'deflater', lambda: len(running_site(cloud))
    )
    assert 0.85 < transfer(cloud, compress(old), compress(new)) < 1.15
    assert caplog.text.count('does not reproduce') == 1


@pytest.mark.parametrize('site', ['paris', 'rennes'])
def test_p2_a_lost_base_is_not_the_peers_failure(cloud, old, new, site):
    _, rennes, _ = cloud
    base, image = upload(cloud, old, rennes), upload(cloud, new)
    (node,) = (node for node in cloud if node.site == site)
    if node is rennes:
        delete_packs(node)
    else:
        (ref,) = node.store.refs.all(base)
        node.store.refs.drop(base, ref.manifest, ref.nonce)
    assert read(rennes, image, new) > 0.45


def test_p5_sites_that_replicate_an_update_together_use_deltas(cloud, rng):
    paris, *others = cloud
    old = disk(rng, 8 << 20)
    for node in others:
        node.reload(transfer_rate='1M')
    for data in old, update(rng, old):
        image = paris.images.create(compress(data), geo_policy='everywhere')
        cloud.sleep(30)
    for node in others:
        assert node.has(image) and stats(node, image).moved < 0.1 * len(old)


def test_p7_a_delta_reveals_nothing_of_a_forbidden_image(cloud, old, new):
    paris, rennes, nantes = cloud
    secret = data_of(paris, upload(cloud, old, geo_zones='paris,rennes'))
    guess = data_of(paris, upload(cloud, new))

    def uses_base(node, data, base):
        for _ in range(2):  # The first request starts the encoder.
            response = request_block(
                node,
                paris,
                data,
                FIRST_BLOCK,
                0xFFFF,
                encoding='auto',
                bases=[base],
            )
            cloud.sleep(5)
        return response.base is not None

    assert uses_base(rennes, guess, secret)
    assert not uses_base(nantes, guess, secret)
    with pytest.raises(errors.PeerRefused):
        uses_base(nantes, secret, guess)


def test_p5_a_delta_crosses_once_to_a_site_with_two_nodes(
    make_cloud, encoders, old, new
):
    cloud = make_cloud('paris', 'rennes/a', 'rennes/b')
    paris, first, second = cloud
    network = cloud.environment.network
    network.bytes_per_second = MB
    upload(cloud, old, first)
    image = upload(cloud, new)
    assert read(first, image, new) < 0.1
    cloud.sleep(5)
    before = network.bytes[paris.site, first.site]
    assert second.images.download(image) == new
    assert network.bytes[paris.site, first.site] - before < 0.01 * len(new)


def test_p6_the_read_ahead_of_a_range_is_sent_as_stored(
    cloud, rng, monkeypatch
):
    _, rennes, _ = cloud
    upload(cloud, old := disk(rng, 12 << 20), rennes)
    image = upload(cloud, new := update(rng, old, 0.1), geo_fill='never')
    exchanges = record_exchanges(cloud, monkeypatch)
    assert rennes.images.download(image, 1, len(new) - 2) == new[1:-1]
    assert exchanges and not any(e.response.encoded for e in exchanges)


# -- waiting and backpressure -------------------------------------------------
def test_a_busy_sender_does_not_delay_an_image_with_2_mib_clusters(
    cloud, encoders, old, new
):
    _, rennes, _ = cloud
    upload(cloud, compress(old, cluster_bits=21), rennes)
    encoders.delay = 1000
    image = upload(cloud, file := compress(new, cluster_bits=21))
    started_at = time.monotonic()
    size = read(rennes, image, file) * len(file)
    assert time.monotonic() - started_at < size / MB + 1
    assert not encoders.sites(image)


@pytest.mark.parametrize(
    'options, policy, delay, uses_deltas',
    [
        ({'transfer_encoding': 'smallest'}, 'on-demand', 20, True),
        ({'transfer_encoding': 'smallest'}, 'on-demand', 1000, False),
        ({'transfer_encoding': 'stored'}, 'on-demand', 0, False),
        ({'transfer_rate': '1M'}, 'everywhere', 20, True),
        ({'transfer_rate': '1M'}, 'on-demand', 20, False),
        ({}, 'everywhere', 20, False),
    ],
    ids=str,
)
def test_p5_only_downloads_that_must_be_small_wait_for_the_encoder(
    make_cloud, encoders, old, new, options, policy, delay, uses_deltas
):
    cloud = make_cloud('paris', 'rennes', **options)
    _, rennes = cloud
    upload(cloud, old, rennes)
    encoders.delay = delay
    image = upload(cloud, new, geo_policy=policy)
    if policy == 'on-demand':
        cloud.background(rennes.images.download, image)
    cloud.wait_for(lambda: rennes.has(image), 90)
    assert (read(rennes, image, new) < 0.05) == uses_deltas


def test_p5_blocks_are_sent_as_stored_to_a_busy_decoder(
    cloud, rng, monkeypatch
):
    def decode_slowly(*arguments, decode=encoded_blocks.decode):
        time.sleep(0.5)
        return decode(*arguments)

    def count_stored_blocks(bytes_per_second, mode):
        rennes.restart(transfer_encoding=mode)
        cloud.environment.network.bytes_per_second = bytes_per_second
        exchanges.clear()
        read(rennes, image, new)
        assert any(exchange.response.encoded for exchange in exchanges)
        cloud.sleep(5)
        rennes.run('image', 'evict', image)
        rennes.run('store', 'gc')
        return sum(len(e.response.chunks) > 16 for e in exchanges)

    _, rennes, _ = cloud
    upload(cloud, old := disk(rng, 40 << 20), rennes)
    image = upload(cloud, new := update(rng, old, 0.1))
    monkeypatch.setattr(encoded_blocks, 'decode', decode_slowly)
    exchanges = record_exchanges(cloud, monkeypatch)
    # The first responses arrive together, and fill the queue for a moment.
    assert count_stored_blocks(100_000, 'auto') <= 1
    assert count_stored_blocks(1e9, 'smallest') == 0
    assert count_stored_blocks(1e9, 'auto') >= 2


# -- the cache ----------------------------------------------------------------
@pytest.mark.parametrize('rate', [10 * MB, 50_000], ids=['whole', 'in parts'])
@pytest.mark.parametrize('is_deleted', [True, False])
def test_p2_the_cache_may_be_lost_during_a_download(
    cloud, rng, old, is_deleted, rate
):
    paris, rennes, _ = cloud
    upload(cloud, old, rennes)
    # The new data makes each delta larger than any other response.
    image = upload(cloud, new := update(rng, old, new_fraction=0.2))
    cloud.sleep(10)
    assert cached_files(paris)
    rennes.reload(transfer_rate=rate)

    def damage(body):
        if len(body) > 10_000 and is_deleted:
            shutil.rmtree(paris.store.cache_directory, ignore_errors=True)
        elif len(body) > 10_000:
            for path in cached_files(paris):
                path.write_bytes(path.read_bytes()[:-1])
        return body

    paris.tamper['/v1/block'] = damage
    assert read(rennes, image, new) > 0.2


@pytest.mark.parametrize('size, is_cached', [(0, False), (2, True)])
def test_the_option_limits_the_cache(make_cloud, rng, size, is_cached):
    cloud = make_cloud(
        'paris',
        'rennes',
        transfer_cache_size=size,
        transfer_encoding='smallest',
    )
    paris, rennes = cloud
    # Only compression across chunks finds these repetitions.
    data = b''.join(
        update(rng, part := disk(rng, MB)) + part for _ in range(4)
    )
    started_at = time.monotonic()
    upload(cloud, data, rennes)
    assert time.monotonic() - started_at < 15
    for node in cloud:
        assert sum(p.stat().st_size for p in cached_files(node)) <= size << 20
    assert bool(cached_files(paris)) == is_cached


@pytest.mark.parametrize('deleted', ['image', 'base'])
def test_encoded_blocks_are_removed_with_their_data(
    make_cloud, old, new, deleted
):
    cloud = make_cloud('paris', 'rennes', geo_trash_days=0)
    paris, rennes = cloud
    images = {'base': upload(cloud, old, rennes), 'image': upload(cloud, new)}
    read(rennes, images['image'], new)

    def deltas():
        paths = (path for node in cloud for path in cached_files(node))
        return {path.parent for path in paths if '-' in path.parent.name}

    assert len(deltas()) == 2
    paris.images.delete(images[deleted])
    cloud.sync()
    for node in cloud:
        node.run('store', 'gc')
    assert not deltas()
