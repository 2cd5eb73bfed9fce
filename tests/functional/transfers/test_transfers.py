# SPDX-License-Identifier: Apache-2.0
"""Downloads of image data, with link failures and concurrent readers.

The tests count bytes, requests and simulated seconds.
"""

import gc
import logging
import random

import pytest

from glance_geo.core import errors
from glance_geo.core.transfer import blocks
from glance_geo.replication.transfer.dispatcher import ImageDownload
from glance_geo.replication.transfer.manifest_index import ManifestIndex
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import MB, create_and_read, stored_chunks
from tests.support.cloud.transfers import (
    data_of,
    failures,
    read_together,
    record_exchanges,
    stats,
)
from tests.support.image_data.packs import names_of

DATA = random.Random(3).randbytes(12 * MB)
SMALL = DATA[: MB // 2]


@pytest.fixture
def exchanges(cloud, monkeypatch):
    return record_exchanges(cloud, monkeypatch)


@pytest.fixture
def cloud(make_cloud):
    """Three sites on links of 1 MB/s, which do not encode blocks."""
    cloud = make_cloud(transfer_encoding='stored')
    cloud.environment.network.bytes_per_second = MB
    return cloud


def upload(cloud, data=DATA, **properties):
    """Create an image at the first site, and wait until all sites list it."""
    return create_and_read(cloud, next(iter(cloud)), data, **properties)


def start_read(cloud, node, image):
    """Start a download, and return its future once some data is stored."""
    read = cloud.background(node.images.download, image)
    cloud.wait_for(lambda: node.status().chunks_received > 10)
    assert not read.done()
    return read


def timed(cloud, function, *arguments):
    """Return the result of a function, and the simulated seconds it took."""
    started_at = cloud.environment.monotonic()
    return function(*arguments), cloud.environment.monotonic() - started_at


def result_of(cloud, future):
    cloud.wait_for(future.done)
    return future.result()


def chunk_count(node, image):
    return stored_chunks(node, image).chunk_counts()[1]


def fill_disk(node, monkeypatch):
    directory = node.agent.transfers.writer.store.directory
    monkeypatch.setattr(directory, 'free_bytes', lambda: -1)


# -- outages ------------------------------------------------------------------
def test_p5_a_started_read_waits_for_its_only_source(cloud, caplog):
    paris, rennes, _ = cloud
    image = upload(cloud)
    read = start_read(cloud, rennes, image)
    paris.kill()
    cloud.sleep(10)
    paris.start()
    assert result_of(cloud, read) == DATA
    # The warning is logged once, however many retries there were.
    (warning,) = (
        record.getMessage()
        for record in caplog.records
        if 'is waiting for a source' in record.getMessage()
        and record.levelno == logging.WARNING
    )
    assert 'site paris' in warning
    assert rennes.status().chunks_received == chunk_count(paris, image)


def test_p2_a_read_fails_after_the_stall_timeout(cloud):
    paris, rennes, _ = cloud
    rennes.restart(read_stall_timeout=5)
    read = start_read(cloud, rennes, upload(cloud))
    paris.kill()
    cloud.sleep(4.9)
    assert not read.done()
    cloud.sleep(10)
    with pytest.raises(RequestFailed, match='503.*paris'):
        read.result(0)


def test_p5_a_read_that_starts_in_an_outage_waits(cloud):
    paris, rennes, _ = cloud
    image = upload(cloud, SMALL)
    paris.kill()
    read = cloud.background(rennes.images.download, image)
    cloud.sleep(5)
    paris.start()
    assert result_of(cloud, read) == SMALL


def test_a_read_succeeds_right_after_a_failed_one(cloud):
    paris, rennes, _ = cloud
    rennes.restart(read_stall_timeout=0)
    image = upload(cloud, SMALL)
    paris.kill()
    with pytest.raises(RequestFailed, match='503'):
        rennes.images.download(image)
    paris.start()
    assert rennes.images.download(image) == SMALL


@pytest.mark.parametrize('rejections', [3, 1000])
def test_a_busy_source_is_asked_again_for_a_while(
    cloud, monkeypatch, rejections
):
    paris, rennes, _ = cloud
    rennes.restart(read_stall_timeout=0)
    image, server = upload(cloud, SMALL), paris.agent.block_server
    remaining, respond = list(range(rejections)), server._respond

    def busy(*arguments):
        if remaining:
            remaining.pop()
            raise errors.PeerBusy('too many concurrent requests')
        return respond(*arguments)

    monkeypatch.setattr(server, '_respond', busy)
    reads = [cloud.background(rennes.images.download, image) for _ in range(3)]
    cloud.sleep(6)
    assert {bool(read.exception(0)) for read in reads} == {bool(remaining)}
    assert bool(remaining) == (rejections == 1000)


# -- local changes during a download ------------------------------------------
def test_p2_a_read_that_began_on_a_full_disk_is_stored_later(
    cloud, monkeypatch
):
    """The manifest that was read on the full disk was not stored."""
    _, rennes, _ = cloud
    image = upload(cloud)
    with monkeypatch.context() as patch:
        fill_disk(rennes, patch)
        read = cloud.background(rennes.images.download, image)
        cloud.wait_for(lambda: rennes.status().chunks_passed_through > 10)
    assert result_of(cloud, read) == DATA
    assert stored_chunks(rennes, image).manifest().size == len(DATA)


def test_p8_blocks_are_not_stored_without_their_manifest(cloud, monkeypatch):
    """Garbage collection would remove them before the reader needs them."""
    _, rennes, _ = cloud
    image = upload(cloud)
    with monkeypatch.context() as patch:
        fill_disk(rennes, patch)
        cloud.background(rennes.images.download, image)
        cloud.sleep(1)
    cloud.wait_for(lambda: rennes.status().chunks_received > 100)
    received = rennes.status().chunks_received
    assert stored_chunks(rennes, image).chunk_counts()[0] >= received


def test_p2_a_read_survives_a_change_of_dedup_scope(cloud):
    """The image becomes public, and its replica is evicted."""
    paris, rennes, _ = cloud
    image = upload(cloud)
    read = start_read(cloud, rennes, image)
    paris.images.update(image, visibility='public')
    cloud.sync()
    rennes.store.drop_replica(*data_of(rennes, image))
    assert result_of(cloud, read) == DATA


def test_p9_a_lost_manifest_is_not_blamed_on_the_source(cloud, monkeypatch):
    paris, rennes, _ = cloud
    data = data_of(paris, image := upload(cloud, SMALL))
    pull = rennes.agent.transfers.fetcher.pull

    def lost(*arguments):
        raise errors.ChunkMissing('the segment is not stored on this node')

    with monkeypatch.context() as patch:
        patch.setattr(ManifestIndex, 'numbers_in', lost)
        with pytest.raises(errors.ImageDataUnavailable, match='local store'):
            rennes.agent_program.run(pull, *data)
    assert not failures(rennes)
    rennes.agent_program.run(pull, *data)
    assert rennes.has(image)


def test_no_state_of_an_image_outlives_its_download(cloud):
    def count_downloads():
        gc.collect()
        return sum(type(found) is ImageDownload for found in gc.get_objects())

    _, rennes, _ = cloud
    image, before = upload(cloud, SMALL), count_downloads()
    rennes.images.download(image)
    assert count_downloads() > before
    cloud.sleep(70)
    assert count_downloads() <= before
    assert not list(rennes.store.directory.sessions.iterdir())


# -- shared downloads ---------------------------------------------------------
def test_p5_readers_and_a_pull_share_one_transfer(cloud):
    paris, rennes, _ = cloud
    cloud.environment.network.bytes_per_second = 100 * MB
    image, starts = upload(cloud), (0, 0, 5 * MB)
    pull = rennes.agent.transfers.fetcher.pull
    cloud.background(rennes.agent_program.run, pull, *data_of(paris, image))
    reads = [
        cloud.background(rennes.images.download, image, n) for n in starts
    ]
    for start, read in zip(starts, reads, strict=True):
        assert result_of(cloud, read) == DATA[start:]
    assert paris.status().chunks_sent == chunk_count(paris, image)


def test_p5_pass_through_readers_share_one_transfer(cloud, monkeypatch):
    paris, rennes, _ = cloud
    image = upload(cloud)
    fill_disk(rennes, monkeypatch)
    assert read_together(cloud, [rennes] * 3, image) == [DATA] * 3
    assert paris.status().chunks_sent == chunk_count(paris, image)
    assert not rennes.status().chunks_received


def test_p7_chunks_in_memory_do_not_serve_another_image(cloud, monkeypatch):
    paris, rennes, _ = cloud
    image, twin = upload(cloud, SMALL), upload(cloud, SMALL)
    fill_disk(rennes, monkeypatch)
    assert rennes.images.download(image) == SMALL
    paris.kill()
    with pytest.raises(errors.ImageDataUnavailable):
        rennes.agent_program.run(
            rennes.agent.transfers.fetcher.read,
            *data_of(rennes, twin),
            names_of(stored_chunks(paris, twin)),
        )


def test_p9_images_with_identical_content_have_their_own_figures(cloud):
    _, rennes, _ = cloud
    image, twin = upload(cloud, SMALL), upload(cloud, SMALL)
    assert data_of(rennes, image).manifest == data_of(rennes, twin).manifest
    rennes.images.download(image)
    moved = stats(rennes, image).moved
    assert moved > len(SMALL) and stats(rennes, twin) is None
    rennes.images.download(twin)
    assert stats(rennes, twin).moved < 1000
    assert stats(rennes, image).moved == moved


def test_p9_received_bytes_are_counted_before_a_block_is_complete(cloud):
    """Otherwise monitoring would show no traffic on a slow link."""
    _, rennes, _ = cloud
    cloud.environment.network.bytes_per_second = 100_000
    image = upload(cloud, DATA[: 2 * MB])
    cloud.background(rennes.images.download, image)
    cloud.sleep(5)
    status = rennes.status()
    assert status.chunks_received < 5
    assert status.transfers.received.total_bytes('paris') > 300_000
    assert stats(rennes, image).moved > 300_000


# -- priorities and limits ----------------------------------------------------
def test_p5_the_first_bytes_do_not_wait_for_a_whole_block(cloud, exchanges):
    _, rennes, _ = cloud
    rennes.images.abort_download(upload(cloud))
    first = next(e for e in exchanges if blocks.is_data(e.request.number))
    assert len(first.response.chunks) == 1 and exchanges.index(first) <= 2


@pytest.mark.parametrize('offset', [3 * MB, 11 * MB], ids=['near', 'far'])
@pytest.mark.parametrize('policy', ['on-demand', 'everywhere'])
@pytest.mark.parametrize('limited', [None, 'paris', 'rennes'])
def test_p6_a_range_read_does_not_wait_behind_a_download(
    make_cloud, limited, policy, offset
):
    cloud = make_cloud('paris', 'rennes', transfer_encoding='stored')
    paris, rennes = cloud
    if limited:
        (paris if limited == 'paris' else rennes).reload(transfer_rate='1M')
    else:
        cloud.environment.network.bytes_per_second = MB
    image = paris.images.create(DATA, geo_policy=policy)
    cloud.sync()
    if policy == 'on-demand':
        cloud.background(rennes.images.download, image)
    cloud.sleep(2)
    part, seconds = timed(cloud, rennes.images.download, image, offset, 4096)
    assert part == DATA[offset:][:4096] and not rennes.has(image)
    # A block takes two seconds.
    assert seconds < 0.5


@pytest.mark.parametrize('is_stored', [True, False])
def test_p6_a_limit_holds_and_is_used(cloud, monkeypatch, is_stored):
    paris, rennes, _ = cloud
    rennes.restart(transfer_rate='100K')
    image = upload(cloud, DATA[: 3 * MB])
    if not is_stored:
        fill_disk(rennes, monkeypatch)
    _, seconds = timed(cloud, rennes.images.download, image)
    assert 0.95 < seconds / 30 < 1.2
    assert paris.status().chunks_sent == chunk_count(paris, image)


# -- several sources ----------------------------------------------------------
def test_p5_two_sources_share_a_download(cloud, exchanges):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, paris, DATA, nantes)
    cloud.sleep(30)  # Until then, paris refers readers to nantes.
    exchanges.clear()
    _, seconds = timed(cloud, rennes.images.download, image)
    assert seconds < 0.7 * len(DATA) / MB
    assert sum(exchange.size for exchange in exchanges) < 1.01 * len(DATA)


@pytest.mark.parametrize('end', ['sender', 'receiver'])
def test_p6_a_slow_link_does_not_delay_a_read_with_another_source(cloud, end):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, paris, DATA, nantes)
    # Of two equal sources, rennes prefers the one whose name comes first.
    if end == 'sender':
        nantes.reload(site_transfer_rate='rennes 50K')
    else:
        rennes.reload(site_transfer_rate='nantes 50K')
    data, seconds = timed(cloud, rennes.images.download, image)
    # The slow link needs 40 seconds for one block.
    assert data == DATA and seconds < 30


@pytest.mark.parametrize(
    'policy, fault',
    [('everywhere', None), ('on-demand', 'lies'), ('everywhere', 'stalls')],
)
def test_p5_the_origin_of_a_swarm_sends_about_one_copy(
    make_cloud, rng, policy, fault
):
    names = [f'site{number}' for number in range(5)]
    cloud = make_cloud(*names, transfer_encoding='stored')
    origin, *readers = cloud
    network, data = cloud.environment.network, rng.randbytes(20 * MB)
    network.bytes_per_second = MB
    image = origin.images.create(data, geo_policy=policy)
    cloud.sync()
    if policy == 'on-demand':
        for node in readers:
            cloud.background(node.images.download, image)
    cloud.sleep(3)
    if fault == 'stalls':
        readers.pop().suspend()
    elif fault == 'lies':
        readers.pop().tamper['/v1/block'] = lambda body: body[::-1]
    _, seconds = timed(
        cloud, cloud.wait_for, lambda: all(n.has(image) for n in readers)
    )
    sent = sum(network.bytes[origin.site, name] for name in names)
    # Without the swarm, it would send four copies.
    assert sent < (2 if fault else 1.15) * len(data)
    assert seconds < 1.5 * len(data) / MB
