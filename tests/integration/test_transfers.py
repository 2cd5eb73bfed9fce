# SPDX-License-Identifier: Apache-2.0
"""Transfers between real agents, with link failures and concurrent readers."""

import logging
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from glance_geo.replication.transfer.download import Download

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.core.transfer import schedule
from glance_geo.replication.rpc import messages
from glance_geo.replication.transfer import writer
from glance_geo.store.chunks.view import LocalChunkView
from glance_geo.store.download import ImageReader
from tests.support import agents
from tests.support.agents import (
    IMAGE,
    Site,
    data_of,
    has_complete_replica,
    read,
    wait,
)

authority = agents.authority  # fixtures
sites = agents.sites


def wait_for_metadata(manifest, *readers):
    for site in readers:
        wait(lambda site=site: site.records.get('image', IMAGE))


def start_read(site, manifest):
    """Start a read; return its first piece and an iterator over the rest."""
    pieces, _ = ImageReader(
        site.store, IMAGE, manifest, site.agent.storage
    ).read()
    return next(pieces), pieces


def block_all_but_first_request(site, monkeypatch):
    """Make a site answer only the first request of a read.

    :returns: an event that releases the other requests
    """
    release, calls = threading.Event(), site.agent.peer_server._calls
    answer = calls[messages.PARTS.path]

    def slow(caller, document):
        assert document.start is not None or release.wait(30)
        return answer(caller, document)

    monkeypatch.setitem(calls, messages.PARTS.path, slow)
    return release


def test_p5_a_started_read_waits_for_its_only_source(sites, caplog):
    paris, rennes, _ = sites
    data = data_of(40_000_000)
    manifest = paris.create(data)
    wait_for_metadata(manifest, rennes)
    caplog.set_level(logging.INFO)
    first, rest = start_read(rennes, manifest)
    paris.serving.stop()
    assert not has_complete_replica(rennes, manifest)
    back = threading.Timer(2.0, paris.serve, [paris.port])
    back.start()
    assert first + b''.join(rest) == data
    back.join()
    # The warning is logged once, however many retries there were.
    warnings = [
        record.getMessage()
        for record in caplog.records
        if 'is waiting for a source' in record.getMessage()
        and record.levelno == logging.WARNING
    ]
    assert len(warnings) == 1
    assert 'site paris' in warnings[0]
    total = paris.store.view([IMAGE], manifest).chunk_counts()[1]
    assert rennes.agent.transfers.fetcher.chunks_received <= total


@pytest.mark.agent_settings(read_stall_timeout=1.0)
def test_p2_a_read_fails_after_the_stall_timeout(sites):
    paris, rennes, _ = sites
    manifest = paris.create(data_of(40_000_000))
    wait_for_metadata(manifest, rennes)
    _, rest = start_read(rennes, manifest)
    paris.serving.stop()
    start_time = time.monotonic()
    with pytest.raises(errors.ImageDataUnavailable, match='paris'):
        list(rest)
    assert time.monotonic() - start_time >= 1.0


@pytest.mark.agent_settings(read_stall_timeout=120.0)
def test_p5_a_read_that_starts_in_an_outage_waits(sites, caplog):
    paris, rennes, _ = sites
    data = data_of(1_000_000)
    manifest = paris.create(data)
    wait_for_metadata(manifest, rennes)
    paris.serving.stop()
    with ThreadPoolExecutor() as pool:
        reading = pool.submit(read, rennes, manifest)
        wait(lambda: 'is waiting for a source' in caplog.text)
        paris.serve(paris.port)
        assert reading.result() == data


@pytest.mark.agent_settings(read_stall_timeout=1.0)
def test_p2_a_read_that_began_on_a_full_disk_goes_on_when_there_is_room(
    sites, monkeypatch
):
    """The manifest data that was read on the full disk was not stored."""
    paris, rennes, _ = sites
    data = data_of(12_000_000)
    manifest = paris.create(data)
    wait_for_metadata(manifest, rennes)

    def is_full(copies=False):
        raise errors.StoreFull('no room')

    with monkeypatch.context() as full:
        full.setattr(rennes.store, 'check_space', is_full)
        first, rest = start_read(rennes, manifest)
    assert first + b''.join(rest) == data
    assert rennes.store.view([IMAGE], manifest).manifest().size == len(data)


def test_a_new_source_is_used_after_a_failed_read(sites, monkeypatch):
    paris, rennes, _ = sites
    data = data_of(1_000_000)
    manifest = paris.create(data)
    wait_for_metadata(manifest, rennes)
    sources = rennes.agent.transfers.metered_sources
    find = sources.candidates
    monkeypatch.setattr(sources, 'candidates', lambda *image: [])
    with pytest.raises(errors.ImageDataUnavailable):
        read(rennes, manifest)
    (transfer,) = (
        rennes.agent.transfers.fetcher._dispatcher._downloads.values()
    )
    assert transfer.is_idle
    monkeypatch.setattr(sources, 'candidates', find)
    assert read(rennes, manifest) == data


def test_p5_two_readers_at_different_places_share_one_transfer(sites):
    paris, rennes, _ = sites
    data = data_of(12_000_000)
    manifest = paris.create(data)
    wait_for_metadata(manifest, rennes)
    results = {}

    def go(start):
        results[start] = read(rennes, manifest, start=start)

    readers = [
        threading.Thread(target=go, args=(start,)) for start in (0, 5_000_000)
    ]
    for thread in readers:
        thread.start()
    for thread in readers:
        thread.join()
    assert results == {0: data, 5_000_000: data[5_000_000:]}
    total = paris.store.view([IMAGE], manifest).chunk_counts()[1]
    assert paris.agent.chunk_handlers.sent == total
    # A chunk can be read a moment before it is counted.
    wait(lambda: rennes.agent.transfers.fetcher.chunks_received == total)


def test_p5_chunks_that_arrive_with_the_manifest_are_fetched_once(
    sites, monkeypatch
):
    """The reader needs the first segment before it is on the disk."""
    paris, rennes, _ = sites
    data = data_of(1_000_000)
    manifest = paris.create(data)
    wait_for_metadata(manifest, rennes)
    segment_wanted = threading.Event()
    want, write = (
        Download.request_chunks,
        writer.ChunkBatchWriter._store_batch,
    )

    def want_and_signal(transfer, waiter, places):
        want(transfer, waiter, places)
        segment_wanted.set()

    def write_only_the_manifest_early(writer, project, batch):
        assert batch[0].name == manifest or segment_wanted.wait(60)
        write(writer, project, batch)

    monkeypatch.setattr(Download, 'request_chunks', want_and_signal)
    monkeypatch.setattr(writer, 'BATCH', 1)
    monkeypatch.setattr(
        writer.ChunkBatchWriter, '_store_batch', write_only_the_manifest_early
    )
    assert read(rennes, manifest) == data
    total = paris.store.view([IMAGE], manifest).chunk_counts()[1]
    assert paris.agent.chunk_handlers.sent == total


def test_read_ahead_does_not_recheck_local_chunks(sites, monkeypatch):
    """On a fast link that meant 32,768 lookups four times a second. The reader
    waited for them, and a 20 GB read slowed to 3 MB/s.
    """
    for name in ('_READ_AHEAD_MIN', '_READ_AHEAD_MAX'):
        monkeypatch.setattr(schedule, name, 16)
    paris, rennes, _ = sites
    manifest = paris.create(data_of(12_000_000))
    wait_for_metadata(manifest, rennes)
    read(rennes, manifest, length=4_000_000)
    fetcher, lookups, missing = (
        rennes.agent.transfers.fetcher,
        [],
        LocalChunkView.missing,
    )

    def counted(view, names):
        if names and threading.current_thread() is threading.main_thread():
            lookups.append(names)
        return missing(view, names)

    def reader_is_at(start):
        reading = ReadPosition('slow', start, 12_000_000, 0, True)
        fetcher.ensure(IMAGE, manifest, [], reading=reading)

    reader_is_at(0)
    monkeypatch.setattr(LocalChunkView, 'missing', counted)
    for start in range(50):
        reader_is_at(start)
    assert not lookups
    before = fetcher.chunks_received
    reader_is_at(3_900_000)
    wait(lambda: fetcher.chunks_received > before)


def test_p5_the_first_bytes_come_with_the_first_answer(sites, monkeypatch):
    """Otherwise the manifest, segment and chunk would cost a round trip each.
    The read also does not wait for later data, such as the next segment.
    """
    paris, rennes, _ = sites
    data = data_of(6_000_000)
    manifest = paris.create(data)
    wait_for_metadata(manifest, rennes)
    release = block_all_but_first_request(paris, monkeypatch)
    first, rest = start_read(rennes, manifest)
    release.set()
    assert first + b''.join(rest) == data


def test_p2_a_read_survives_a_change_of_dedup_scope(sites, monkeypatch):
    """This happens if the image becomes public and its replica is evicted."""
    paris, rennes, _ = sites
    data = data_of(6_000_000)
    manifest = paris.create(data)
    wait_for_metadata(manifest, rennes)
    release = block_all_but_first_request(paris, monkeypatch)
    first, rest = start_read(rennes, manifest)
    results = []
    reading = threading.Thread(
        target=lambda: results.append(first + b''.join(rest)), daemon=True
    )
    reading.start()
    fetcher = rennes.agent.transfers.fetcher
    (transfer,) = fetcher._dispatcher._downloads.values()
    wait(lambda: transfer._waiters)
    monkeypatch.setattr(fetcher._sources, 'permit', lambda *image: 'another')
    rennes.store.drop_replica(IMAGE, manifest)
    # A new replica would need the manifest from paris, which is blocked.
    rennes.store.add_replica(IMAGE, manifest, 'another')
    fetcher.ensure(IMAGE, manifest, [manifest])
    assert transfer not in fetcher._dispatcher._downloads.values()
    release.set()
    reading.join(20)
    assert results == [data]


def test_p6_a_read_does_not_wait_for_a_background_pull(sites, monkeypatch):
    """On a saturated link, that may take minutes."""
    paris, rennes, _ = sites
    data = data_of(1_000_000)
    manifest = paris.create(data)
    wait_for_metadata(manifest, rennes)
    release, asked = threading.Event(), threading.Event()
    calls = paris.agent.peer_server._calls
    answer = calls[messages.CHUNKS.path]

    def slow(caller, document):
        asked.set()
        assert release.wait(30)
        return answer(caller, document)

    monkeypatch.setitem(calls, messages.CHUNKS.path, slow)
    pull = threading.Thread(
        target=rennes.agent.transfers.fetcher.pull, args=(IMAGE, manifest)
    )
    pull.start()
    assert asked.wait(30)
    assert read(rennes, manifest) == data
    # The pull is still waiting and has not timed out.
    assert not rennes.agent.transfers.traffic.incoming.state().failures
    release.set()
    pull.join()


def test_p5_many_sites_fetch_from_the_origin_about_once(tmp_path, authority):
    all_sites = [Site(f'site{n}', tmp_path, authority) for n in range(5)]
    for site in all_sites:
        site.serve()
    for site in all_sites:
        site.connect([peer for peer in all_sites if peer is not site])
    for site in all_sites:
        site.run()
    try:
        origin, *readers = all_sites
        data = data_of(20_000_000)
        manifest = origin.create(data)
        wait_for_metadata(manifest, *readers)
        results = []
        threads = [
            threading.Thread(
                target=lambda site=site: results.append(
                    read(site, manifest) == data
                )
            )
            for site in readers
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert results == [True] * 4
        total = origin.store.view([IMAGE], manifest).chunk_counts()[1]
        # Without sharing between readers, the origin would send it four times.
        assert origin.agent.chunk_handlers.sent <= 2 * total
    finally:
        for site in all_sites:
            site.stop()
