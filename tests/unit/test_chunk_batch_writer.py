# SPDX-License-Identifier: Apache-2.0
"""Received chunks are stored, even after disk errors."""

import queue

import pytest
from glance_geo.replication.transfer.writer import ChunkBatchWriter

from glance_geo.core import errors
from glance_geo.core.images.manifest import name_of
from tests.support import chunks

store = chunks.store  # a fixture


def test_p8_writer_that_fails_to_close_leaves_no_session(
    runtime, store, monkeypatch
):
    """Otherwise no later write could be garbage-collected."""
    writer = ChunkBatchWriter(runtime, store, list, lambda writer, error: None)
    writer.unknown('', [bytes(32)])

    def is_full(session):
        raise errors.StoreFull('no room')

    with monkeypatch.context() as full:
        full.setattr(store.epochs, 'end', is_full)
        session = writer._sessions[''].session  # as a traceback does
        with pytest.raises(errors.StoreFull):
            writer.close_idle_sessions(force=True)
    assert session._lock.closed
    assert not list(store.directory.sessions.iterdir())


def test_p2_writer_continues_after_a_callback_fails(threaded_runtime, store):
    """There is only one writer thread, so all later reads would hang."""
    failures = queue.Queue()

    def kept(writer):
        raise errors.StoreFull('no room to note it')

    writer = ChunkBatchWriter(
        threaded_runtime, store, kept, lambda _, error: failures.put(error)
    )
    for data in (b'first', b'second'):
        writer.put([(name_of(data), data)], '', None)
        assert isinstance(failures.get(timeout=60), errors.StoreFull)
    writer.close_idle_sessions(force=True)
