# SPDX-License-Identifier: Apache-2.0
"""Transfer faults that need an exact order of events."""

import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.core.images.compression import RAW, StoredChunk
from glance_geo.core.transfer import blocks
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.schedule import (
    Demand,
    Download,
    Schedule,
    SourceRank,
)
from glance_geo.replication.transfer.sink import GroupWriter
from tests.support.servers.servers import until

pytestmark = pytest.mark.faults

FIRST = blocks.number_of(blocks.FIRST_CHUNK_LIST, 0)


def test_a_relay_does_not_queue_behind_the_requests_that_wait_for_it():
    """This core site has asked another, which asks this one in turn."""
    schedule, download = Schedule(), Download('image', 'project')
    download.set_sources([('core/core', SourceRank.COMPLETE, True)])

    def demand(numbers, relays):
        wanted = {FIRST + n: {bytes([n])} for n in numbers}
        awaited = {bytes([n]) for n in numbers}
        schedule.demands.append(
            Demand(download, Priority.READ, wanted, awaited, relays=relays)
        )
        return schedule.start_requests(0.0)

    assert 0 < len(demand(range(20), relays=2)) < 20
    assert [request.relays for request in demand([19], relays=0)] == [0]


def test_p2_an_earlier_request_does_not_end_a_backoff():
    schedule, download = Schedule(), Download('image', 'project')
    download.set_sources((n, SourceRank.COMPLETE, False) for n in 'ab')
    wanted = {FIRST + n: {bytes([n])} for n in range(20)}
    schedule.demands.append(
        Demand(download, Priority.READ, wanted, set().union(*wanted.values()))
    )
    bad, good, *_ = schedule.start_requests(0.0)
    assert bad.source is good.source
    for request in (bad, good):
        schedule.record_response(request, set(), 1, 0.1)
    schedule.finish(bad, set(), errors.ChunkCorrupt('wrong hash'), 0.1)
    schedule.record_chunks(download, good.names, True)
    schedule.finish(good, good.names, None, 0.1)
    assert bad.source not in [r.source for r in schedule.start_requests(0.1)]
    assert bad.source in [r.source for r in schedule.start_requests(0.7)]


def test_p1_no_write_of_a_group_succeeds_on_a_broken_store(runtime):
    """Even the abort of a session fails."""
    session = mock.Mock(unknown=list)
    session.abort.side_effect = errors.StoreUnusable('cannot abort')
    is_writing, gate = threading.Event(), threading.Event()

    def flush():
        is_writing.set()
        gate.wait()
        raise errors.StoreFull('the disk is full')

    session.flush = flush
    store = mock.Mock(session=lambda *_: session)
    writer = GroupWriter(runtime, store, mock.Mock(), mock.Mock())
    chunks = {b'name': StoredChunk(RAW, b'x', 1)}
    with ThreadPoolExecutor(3) as pool:
        writes = [pool.submit(writer.write, 'first', chunks)]
        try:
            assert is_writing.wait(60)
            writes += [pool.submit(writer.write, p, chunks) for p in 'ab']
            until(lambda: len(writer._queue) == 2, 60, 'two waiting writes')
        finally:
            gate.set()
    assert {type(write.exception()) for write in writes} == {errors.StoreFull}
