# SPDX-License-Identifier: Apache-2.0
"""Updates of compressed qcow2 images cross a link as deltas (P2, P5, P7).

Complete agents run in simulated time. Every read compares all bytes.
"""

import zlib
from unittest import mock

import pytest
from glance_geo.core.transfer.delta_frames import FrameDecoder
from glance_geo.core.transfer.encoding import EncodingMode
from glance_geo.core.transfer.requests import ComparisonRequest
from glance_geo.replication.api.delta_indexer import DeltaIndexer
from glance_geo.replication.transfer.writer import ChunkBatchWriter

from glance_geo.core import errors
from glance_geo.core.images import compression, qcow2
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.store.chunks.index import ChunkIndex
from glance_geo.store.chunks.packs import PackReader, PackWriter
from tests.faults import simulated_cloud
from tests.support.qcow2_images import compress, convert, disk, update

make_cloud = simulated_cloud.make_cloud  # a fixture


@pytest.fixture
def cloud(make_cloud, rng):
    with make_cloud(rng.getrandbits(32)) as cloud:
        # The tests measure the encoding by the received bytes. Hedged requests
        # may repeat 8 chunks, which is over a tenth of these small images.
        restart(cloud, transfer_encoding=EncodingMode.SMALLEST, hedge_budget=0)
        yield cloud


@pytest.fixture
def old(rng):
    return disk(rng, 4 << 20)


@pytest.fixture
def new(rng, old):
    return update(rng, old)


def restart(cloud, **settings):
    for site in cloud.sites:
        site.stop()
        site.start(**settings)
    cloud.clock.run(5)


def transfer(cloud, file, **properties):
    """Upload a file at paris and read it at rennes; return the image, and the
    received bytes as a fraction of the file.
    """
    image = cloud['paris'].upload(file, **properties)
    cloud.clock.run(5)
    cloud['rennes'].read(image)
    cloud.clock.run(10)
    traffic = cloud['rennes'].agent.transfers.traffic
    assert not traffic.incoming.state().failures
    return image, stats(cloud['rennes'], image).moved / len(file)


def stats(site, image):
    return site.agent.transfers.traffic.tracker.get_stats(image.manifest)


def test_p5_an_update_is_sent_as_deltas_of_its_clusters(cloud, rng, old, new):
    transfer(cloud, compress(old))
    for _ in range(2):  # These are more recent, and of the same size.
        assert transfer(cloud, compress(disk(rng, len(old))))[1] > 0.9
    image, fraction = transfer(cloud, compress(new))
    assert fraction < 0.15
    assert stats(cloud['rennes'], image).encoding == 'qcow2-delta'
    with mock.patch.object(qcow2, 'deflate') as deflate:
        cloud['rennes'].read(image)
    assert not deflate.called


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
    transfer(cloud, encode_old(old))
    assert transfer(cloud, encode_new(new))[1] < 0.3


@pytest.mark.parametrize(
    'old_size, new_size', [('64k', '2M'), ('2M', '4k'), ('4k', '64k')]
)
def test_p5_qemu_images_may_differ_in_cluster_size(
    cloud, tmp_path, old, new, old_size, new_size
):
    path = tmp_path / 'image'
    transfer(cloud, convert(path, old, f'cluster_size={old_size}'))
    image, _ = transfer(cloud, convert(path, new, f'cluster_size={new_size}'))
    assert stats(cloud['rennes'], image).moved < 0.4 * len(compress(new))


def test_p2_clusters_of_another_zlib_are_sent_as_they_are(cloud, old, new):
    transfer(cloud, compress(old))
    with mock.patch.object(qcow2, 'deflate', wraps=qcow2.deflate) as deflate:
        assert 0.85 < transfer(cloud, compress(new, level=1))[1] < 1.05
    assert 0 < deflate.call_count <= 4


def test_p2_a_receiver_with_another_zlib_falls_back(
    cloud, old, new, monkeypatch, caplog
):
    def decode_with_other_zlib(*arguments, decode=FrameDecoder.decode):
        with mock.patch.object(
            qcow2, 'deflate', lambda data, _: zlib.compress(data, 1, -12)
        ):
            return decode(*arguments)

    caplog.set_level('INFO')
    monkeypatch.setattr(FrameDecoder, 'decode', decode_with_other_zlib)
    transfer(cloud, compress(old))
    assert 0.85 < transfer(cloud, compress(new))[1] < 1.1
    assert caplog.text.count('does not reproduce') == 1


@pytest.mark.parametrize('seconds, uses_deltas', [(10, True), (1000, False)])
def test_p5_the_wait_for_a_slow_sender_is_bounded(
    cloud, old, new, monkeypatch, seconds, uses_deltas
):
    def build_slowly(*arguments, build=DeltaIndexer._build_index):
        cloud.clock.wait(seconds)
        build(*arguments)

    # Enable hedging, because a request that waits for deltas can look late.
    restart(cloud, transfer_encoding=EncodingMode.SMALLEST)
    monkeypatch.setattr(DeltaIndexer, '_build_index', build_slowly)
    transfer(cloud, compress(old))
    started_at = cloud.clock.now
    assert (transfer(cloud, compress(new))[1] < 0.15) == uses_deltas
    assert cloud.clock.now - started_at < 60


def test_p5_sites_that_replicate_an_update_together_use_deltas(cloud, rng):
    """They send each other deltas before they have the qcow2 tables."""
    restart(cloud, transfer_rate=RateSchedule(1_000_000))
    paris, *others = cloud.sites
    old = disk(rng, 12 << 20)
    for data in old, update(rng, old):
        sent = sum(site.agent.chunk_handlers.sent for site in others)
        image = paris.upload(compress(data), geo_policy='everywhere')
        cloud.clock.run(90)
    assert sum(site.agent.chunk_handlers.sent for site in others) > sent + 50
    for site in others:
        assert site.has(image)
        assert stats(site, image).moved < 0.3 * len(image.data)


def test_p7_a_comparison_reveals_nothing_of_a_forbidden_image(cloud, old):
    paris = cloud['paris']
    secret = paris.upload(compress(old), geo_zones='west')
    guess = paris.upload(old)
    cloud.clock.run(5)

    def compare(site, image, other):
        request = ComparisonRequest(
            image.id,
            image.manifest,
            [(other.id, other.manifest)],
            Priority.READ,
        )
        return cloud[site].agent.peers['paris'].compare(request).similar

    assert compare('rennes', guess, secret) == [0]
    assert compare('nantes', guess, secret) == []
    with pytest.raises(errors.PeerRefused):
        compare('nantes', secret, guess)


def test_p5_stored_chunks_are_processed_in_batches(cloud, rng):
    """Guards the CPU time of fast links, by counting calls."""
    restart(cloud, transfer_encoding=EncodingMode.STORED)
    image = cloud['paris'].upload(disk(rng, 32 << 20), geo_policy='on-demand')
    cloud.clock.run(5)

    def spy(owner, name):
        original = getattr(owner, name)
        return mock.patch.object(
            owner, name, autospec=True, side_effect=original
        )

    with (
        spy(compression, 'compress') as compressions,
        spy(ChunkBatchWriter, 'put') as hand_offs,
        spy(PackWriter, 'sync') as commits,
        spy(PackReader, 'read') as reads,
        spy(ChunkIndex, 'locate') as queries,
    ):
        cloud['rennes'].agent.transfers.fetcher.pull(image.id, image.manifest)
    assert cloud['rennes'].has(image) and compressions.call_count == 1
    assert 0 < commits.call_count <= hand_offs.call_count
    assert hand_offs.call_count < len(image.chunks) / 16
    assert max(reads.call_count, queries.call_count) < len(image.chunks) / 6
