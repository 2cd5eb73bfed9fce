# SPDX-License-Identifier: Apache-2.0
"""Received chunks are stored in groups, even after disk errors."""

import functools
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.core.images.compression import StoredChunk
from glance_geo.core.images.manifest import name_of
from glance_geo.replication.transfer.sink import GroupWriter
from glance_geo.store.chunks.packs import PackWriter
from tests.support.harness.polling import poll
from tests.support.image_data import chunks

store = chunks.store  # a fixture


@pytest.fixture
def writer(runtime, store):
    writer = GroupWriter(runtime, store, mock.Mock(), mock.Mock())
    yield writer
    writer.close_idle_sessions(force=True)


def write(writer, data):
    return writer.write('', {name_of(data): StoredChunk(0, data, len(data))})


def test_blocks_that_wait_for_the_disk_share_one_sync(writer, monkeypatch):
    syncs, sync = [], PackWriter.sync

    def slow(pack):
        assert syncs or poll(lambda: len(writer._queue) == 5, 60, 0.01)
        syncs.append(sync(pack))

    monkeypatch.setattr(PackWriter, 'sync', slow)
    with ThreadPoolExecutor(6) as pool:
        first = pool.submit(write, writer, b'first')
        assert poll(lambda: writer._sessions, 60, 0.01)
        others = pool.map(lambda n: write(writer, bytes([n])), range(5))
        assert (first.result(), list(others)) == ([5], [[1]] * 5)
    assert len(syncs) == 2


def test_blocks_of_a_fast_download_share_commits(writer, runtime, simulation):
    stored = []

    def receive(number):
        runtime.clock.sleep(number / 100)
        data = bytes([number])
        chunk = StoredChunk(0, data, 1)
        stored.extend(writer.write('', {name_of(data): chunk}, may_wait=True))

    for number in range(30):
        runtime.scheduler.spawn('fetch', functools.partial(receive, number))
    with mock.patch.object(
        PackWriter, 'sync', autospec=True, side_effect=PackWriter.sync
    ) as sync:
        simulation.run(0.45)
    assert stored == [1] * 30
    assert sync.call_count == 4  # the first block, and one for each 0.1 s


def test_p1_a_failed_write_is_reported_and_can_be_repeated(writer):
    with (
        mock.patch.object(PackWriter, 'sync', side_effect=OSError(28, 'full')),
        pytest.raises(errors.StoreFull),
    ):
        write(writer, b'data')
    assert write(writer, b'data') == [4]


def test_p8_a_writer_that_fails_to_close_leaves_no_session(writer, store):
    """Otherwise no later write could be garbage-collected."""
    writer.unknown('', [bytes(32)])
    session = writer._sessions[''].session  # as a traceback does
    with (
        mock.patch.object(store.epochs, 'end', side_effect=errors.StoreFull),
        pytest.raises(errors.StoreFull),
    ):
        writer.close_idle_sessions(force=True)
    assert session._lock.closed
    assert not list(store.directory.sessions.iterdir())
