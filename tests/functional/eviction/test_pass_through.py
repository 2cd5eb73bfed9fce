# SPDX-License-Identifier: Apache-2.0
"""Pass-through reads, whose chunks cannot be stored locally.

A read succeeds even if the store is at its limit, or the disk is full or
read-only.
"""

import errno
import itertools
import random
from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.replication.rpc import local_client
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.damaged import DamagedChunks
from glance_geo.store.chunks.packs import PackWriter
from glance_geo.store.chunks.view import LocalChunkView
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import MB, create_and_read
from tests.support.cloud.transfers import data_of
from tests.support.image_data.packs import flip_data

DATA = random.Random(3).randbytes(9 * MB)


def _at_its_limit(store, patch):
    patch.setattr(store, 'limit', 1)


def _disk_full(store, patch):
    patch.setattr(store.directory, 'free_bytes', lambda: -1)


def _disk_fills_up(store, patch):
    append, calls = PackWriter.append, itertools.count()

    def append_until_full(*arguments):
        if next(calls) >= 30:
            raise OSError(errno.ENOSPC, 'No space left on device')
        return append(*arguments)

    patch.setattr(PackWriter, 'append', append_until_full)


def _read_only(store, patch):
    refuse = mock.Mock(side_effect=errors.StoreUnusable('read-only'))
    patch.setattr(store, 'session', refuse)
    patch.setattr(store, 'add_replica', refuse)


def _index_full(store, patch):
    refuse = mock.Mock(side_effect=errors.StoreFull('disk full'))
    patch.setattr(store, 'add_replica', refuse)


@pytest.fixture
def cloud(make_cloud):
    return make_cloud(
        'paris', 'rennes', transfer_encoding='stored', read_stall_timeout=0
    )


@pytest.fixture
def image(cloud):
    paris, _ = cloud
    return create_and_read(cloud, paris, DATA)


@pytest.fixture
def store(cloud):
    """The chunk store into which the agent of rennes writes."""
    _, rennes = cloud
    return rennes.agent.transfers.writer.store


@pytest.mark.parametrize(
    'fault',
    [_at_its_limit, _disk_full, _disk_fills_up, _read_only, _index_full],
)
def test_p3_a_read_succeeds_if_chunks_cannot_be_stored(
    cloud, image, store, fault
):
    paris, rennes = cloud
    rennes.images.create(b'an upload, which cannot be evicted')
    with pytest.MonkeyPatch.context() as patch:
        fault(store, patch)
        for start, length in ((0, None), (5 * MB, 100_000), (0, None)):
            part = rennes.images.download(image, start, length)
            assert part == DATA[start:][:length]
    assert rennes.status().chunks_passed_through > 100
    # The chunks are stored as soon as that is possible again.
    assert rennes.images.download(image) == DATA
    paris.kill()
    assert rennes.images.download(image) == DATA


def test_p7_pass_through_obeys_placement(cloud, image, store, monkeypatch):
    paris, rennes = cloud
    _disk_full(store, monkeypatch)
    paris.images.update(image, geo_policy='local')
    cloud.sync()
    with pytest.raises(RequestFailed, match='HTTP 403'):
        rennes.images.download(image)


def test_p2_pass_through_rejects_corrupt_chunks(
    cloud, image, store, monkeypatch
):
    _, rennes = cloud
    _disk_full(store, monkeypatch)
    load = LocalChunkView.load_unverified

    def flipped(view, places):
        return {
            name: chunk._replace(stored=chunk.stored[::-1])
            for name, chunk in load(view, places).items()
        }

    monkeypatch.setattr(LocalChunkView, 'load_unverified', flipped)
    with pytest.raises(RequestFailed, match='paris sent an invalid response'):
        rennes.images.download(image)


def test_p2_pass_through_bypasses_a_corrupt_local_chunk(
    cloud, image, store, monkeypatch
):
    """The store is full or read-only, and contains an unreadable chunk."""
    _, rennes = cloud
    assert rennes.images.download(image) == DATA
    rennes.restart()  # Ends the write session and empties the caches.
    flip_data(store.directory.packs, DATA, 4 * MB)
    refuse = mock.Mock(side_effect=errors.StoreFull('disk full'))
    monkeypatch.setattr(DamagedChunks, 'quarantine', refuse)
    monkeypatch.setattr(ChunkStore, 'session', refuse)
    assert rennes.images.download(image) == DATA
    assert rennes.status().chunks_passed_through


def test_pass_through_fails_without_a_source(cloud, image, store, monkeypatch):
    paris, rennes = cloud
    _disk_full(store, monkeypatch)
    paris.kill()
    with pytest.raises(RequestFailed, match='site paris'):
        rennes.images.download(image)


def test_p3_a_read_does_not_fail_for_chunks_that_it_needs_only_later(
    cloud, image, store, monkeypatch
):
    _, rennes = cloud
    _read_only(store, monkeypatch)
    agent = local_client.LocalAgent(str(rennes.directory / 'agent.sock'))
    data = data_of(rennes, image)
    names = [data.manifest, bytes(32)]  # No site has the second chunk.
    reading = ReadPosition('reader', 0, 9, 1, False)
    assert [*agent.ensure(*data, names, reading=reading)] == [data.manifest]
    with pytest.raises(errors.ImageDataUnavailable):
        agent.ensure(*data, names[::-1], reading=reading)
