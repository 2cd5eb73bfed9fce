# SPDX-License-Identifier: Apache-2.0
"""Chunks that come are stored, whatever the disk does."""

import queue

import pytest

from glance_geo.core import errors
from glance_geo.core.images.manifest import name_of
from glance_geo.replication.transfer.writer import ChunkBatchWriter
from tests.support import chunks

store = chunks.store  # a fixture


def test_p8_a_writer_that_can_not_end_leaves_nothing_behind(
    store, monkeypatch
):
    """Or else nothing that was written since could be collected."""
    arrivals = ChunkBatchWriter(store, list, lambda arrivals, error: None)
    arrivals.unknown('', [bytes(32)])

    def is_full(session):
        raise errors.StoreFull('no room')

    with monkeypatch.context() as full:
        full.setattr(store.epochs, 'end', is_full)
        kept = arrivals._sessions[''].session  # as a traceback does
        with pytest.raises(errors.StoreFull):
            arrivals.close_idle_sessions(force=True)
    assert kept._lock.closed
    assert not list(store.directory.sessions.iterdir())


def test_p2_storing_goes_on_if_nobody_could_be_told_of_a_chunk(store):
    """There is one writer: all later reads would wait for it for ever."""
    failures = queue.Queue()

    def kept(arrivals):
        raise errors.StoreFull('no room to note it')

    arrivals = ChunkBatchWriter(
        store, kept, lambda _, error: failures.put(error)
    )
    for data in (b'first', b'second'):
        arrivals.put(name_of(data), data, '', None)
        assert isinstance(failures.get(timeout=60), errors.StoreFull)
    arrivals.close_idle_sessions(force=True)
