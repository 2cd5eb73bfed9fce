# SPDX-License-Identifier: Apache-2.0
"""Images between real agents: reads that outlast a link, and crowds."""

import logging
import threading
import time

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.core.transfer import schedule
from glance_geo.replication.rpc import framing
from glance_geo.replication.transfer import writer
from glance_geo.replication.transfer.transfer import Transfer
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


def known(manifest, *readers):
    for site in readers:
        wait(lambda site=site: site.records.get('image', IMAGE))


def begin(site, manifest):
    """Begin a read; return its first piece, and the rest."""
    pieces, _ = ImageReader(
        site.store, IMAGE, manifest, site.agent.storage
    ).read()
    return next(pieces), pieces


def hold_up_all_but_the_first(site, monkeypatch):
    """Have a site answer what a read begins with, and the rest only once the
    event is set that this returns."""
    go_on, calls = threading.Event(), site.agent.peer_server._calls
    answer = calls[framing.PARTS]

    def slow(caller, document):
        assert 'start' in document or go_on.wait(30)
        return answer(caller, document)

    monkeypatch.setitem(calls, framing.PARTS, slow)
    return go_on


def test_p5_a_read_waits_in_its_middle_for_the_only_holder(sites, caplog):
    paris, rennes, _ = sites
    data = data_of(40_000_000)
    manifest = paris.create(data)
    known(manifest, rennes)
    caplog.set_level(logging.INFO)
    first, rest = begin(rennes, manifest)
    paris.serving.stop()
    assert not has_complete_replica(rennes, manifest)
    back = threading.Timer(2.0, paris.serve, [paris.port])
    back.start()
    assert first + b''.join(rest) == data
    back.join()
    # Once, whatever it tried in the meantime.
    told = [
        record.getMessage()
        for record in caplog.records
        if 'is waiting for a source' in record.getMessage()
        and record.levelno == logging.WARNING
    ]
    assert len(told) == 1
    assert 'site paris' in told[0]
    total = paris.store.view([IMAGE], manifest).chunk_counts()[1]
    # On a busy machine one connection may be a second behind the others, which
    # then bring some of the same; what was on its way at the cut is much more.
    assert rennes.agent.transfers.fetcher.chunks_received <= 1.1 * total


def test_p2_a_read_breaks_when_its_patience_is_over(sites):
    paris, rennes, _ = sites
    manifest = paris.create(data_of(40_000_000))
    known(manifest, rennes)
    rennes.agent.storage.pass_through.stall_timeout = 1.0
    _, rest = begin(rennes, manifest)
    paris.serving.stop()
    began = time.monotonic()
    with pytest.raises(errors.ImageDataUnavailable, match='paris'):
        list(rest)
    assert time.monotonic() - began >= 1.0


def test_p2_a_read_that_has_not_begun_fails_at_once(sites):
    """It can still be said then."""
    paris, rennes, _ = sites
    manifest = paris.create(data_of(1_000_000))
    known(manifest, rennes)
    rennes.agent.storage.pass_through.stall_timeout = (
        3600.0  # the test would not end
    )
    paris.serving.stop()
    with pytest.raises(errors.ImageDataUnavailable, match='paris'):
        read(rennes, manifest)


def test_p2_a_read_that_began_on_a_full_disk_goes_on_when_there_is_room(
    sites, monkeypatch
):
    """What it read of the manifest then was not kept."""
    paris, rennes, _ = sites
    data = data_of(12_000_000)
    manifest = paris.create(data)
    known(manifest, rennes)
    rennes.agent.storage.pass_through.stall_timeout = 1.0

    def is_full(copies=False):
        raise errors.StoreFull('no room')

    with monkeypatch.context() as full:
        full.setattr(rennes.store, 'check_space', is_full)
        first, rest = begin(rennes, manifest)
    assert first + b''.join(rest) == data
    assert rennes.store.view([IMAGE], manifest).manifest().size == len(data)


def test_who_came_since_nobody_had_it_is_asked(sites, monkeypatch):
    paris, rennes, _ = sites
    data = data_of(1_000_000)
    manifest = paris.create(data)
    known(manifest, rennes)
    find = rennes.agent.transfers.fetcher._find
    monkeypatch.setattr(
        rennes.agent.transfers.fetcher, '_find', lambda *image: []
    )
    with pytest.raises(errors.ImageDataUnavailable):
        read(rennes, manifest)
    (transfer,) = rennes.agent.transfers.fetcher._streams.transfers.values()
    assert transfer.is_idle
    monkeypatch.setattr(rennes.agent.transfers.fetcher, '_find', find)
    assert read(rennes, manifest) == data


def test_p5_two_readers_at_different_places_share_one_transfer(
    sites, monkeypatch
):
    agents.disable_hedging(monkeypatch)
    paris, rennes, _ = sites
    data = data_of(12_000_000)
    manifest = paris.create(data)
    known(manifest, rennes)
    found = {}

    def go(start):
        found[start] = read(rennes, manifest, start=start)

    readers = [
        threading.Thread(target=go, args=(start,)) for start in (0, 5_000_000)
    ]
    for each in readers:
        each.start()
    for each in readers:
        each.join()
    assert found == {0: data, 5_000_000: data[5_000_000:]}
    total = paris.store.view([IMAGE], manifest).chunk_counts()[1]
    assert paris.agent.peer_server.chunks_sent == total
    # A chunk can be read a moment before it is counted.
    wait(lambda: rennes.agent.transfers.fetcher.chunks_received == total)


def test_p5_chunks_that_arrive_with_the_manifest_are_fetched_once(
    sites, monkeypatch
):
    """The reader needs the first segment before it is on the disk."""
    agents.disable_hedging(monkeypatch)
    paris, rennes, _ = sites
    data = data_of(1_000_000)
    manifest = paris.create(data)
    known(manifest, rennes)
    segment_wanted = threading.Event()
    want, write = (
        Transfer.request_chunks,
        writer.ChunkBatchWriter._store_batch,
    )

    def want_and_signal(transfer, waiter, places):
        want(transfer, waiter, places)
        segment_wanted.set()

    def write_only_the_manifest_early(writer, project, batch):
        assert batch[0].name == manifest or segment_wanted.wait(60)
        write(writer, project, batch)

    monkeypatch.setattr(Transfer, 'request_chunks', want_and_signal)
    monkeypatch.setattr(writer, 'BATCH', 1)
    monkeypatch.setattr(
        writer.ChunkBatchWriter, '_store_batch', write_only_the_manifest_early
    )
    assert read(rennes, manifest) == data
    total = paris.store.view([IMAGE], manifest).chunk_counts()[1]
    assert paris.agent.peer_server.chunks_sent == total


def test_what_is_here_ahead_of_a_slow_reader_is_not_looked_for_again(
    sites, monkeypatch
):
    """On a fast link that is 32,768 chunks, four times a second: the reader
    waited for it, and a read of 20 GB fell to 3 MB a second."""
    for name in ('_READ_AHEAD_MIN', '_READ_AHEAD_MAX'):
        monkeypatch.setattr(schedule, name, 16)
    paris, rennes, _ = sites
    manifest = paris.create(data_of(12_000_000))
    known(manifest, rennes)
    read(rennes, manifest, length=4_000_000)
    fetcher, looks, missing = (
        rennes.agent.transfers.fetcher,
        [],
        LocalChunkView.missing,
    )

    def counted(view, names):
        if names and threading.current_thread() is threading.main_thread():
            looks.append(names)
        return missing(view, names)

    def reader_is_at(start):
        reading = ReadPosition('slow', start, 12_000_000, 0, True)
        fetcher.ensure(IMAGE, manifest, [], reading=reading)

    reader_is_at(0)
    monkeypatch.setattr(LocalChunkView, 'missing', counted)
    for start in range(50):
        reader_is_at(start)
    assert not looks
    before = fetcher.chunks_received
    reader_is_at(3_900_000)
    wait(lambda: fetcher.chunks_received > before)


def test_p5_the_first_bytes_come_with_the_first_answer(sites, monkeypatch):
    """Manifest, segment and chunk would cost a round trip each; and nothing
    that comes later is waited for, as the next segment."""
    paris, rennes, _ = sites
    data = data_of(6_000_000)
    manifest = paris.create(data)
    known(manifest, rennes)
    go_on = hold_up_all_but_the_first(paris, monkeypatch)
    first, rest = begin(rennes, manifest)
    go_on.set()
    assert first + b''.join(rest) == data


def test_p2_a_read_goes_on_when_its_chunks_are_kept_for_others(
    sites, monkeypatch
):
    """As when its image becomes public, and its copy was evicted."""
    paris, rennes, _ = sites
    data = data_of(6_000_000)
    manifest = paris.create(data)
    known(manifest, rennes)
    go_on = hold_up_all_but_the_first(paris, monkeypatch)
    first, rest = begin(rennes, manifest)
    found = []
    reading = threading.Thread(
        target=lambda: found.append(first + b''.join(rest)), daemon=True
    )
    reading.start()
    fetcher = rennes.agent.transfers.fetcher
    (transfer,) = fetcher._streams.transfers.values()
    wait(lambda: transfer._waiters)
    monkeypatch.setattr(fetcher, '_permit', lambda *image: 'another')
    rennes.store.drop_replica(IMAGE, manifest)
    fetcher.ensure(IMAGE, manifest, [manifest])
    assert fetcher._streams.transfers != {(IMAGE, manifest): transfer}
    go_on.set()
    reading.join(20)
    assert found == [data]


def test_p6_a_read_does_not_wait_for_a_planned_copy_to_begin(
    sites, monkeypatch
):
    """Where the link is full, that may take minutes."""
    paris, rennes, _ = sites
    data = data_of(1_000_000)
    manifest = paris.create(data)
    known(manifest, rennes)
    go_on, asked = threading.Event(), threading.Event()
    calls = paris.agent.peer_server._calls
    answer = calls[framing.CHUNKS]

    def slow(caller, document):
        asked.set()
        assert go_on.wait(30)
        return answer(caller, document)

    monkeypatch.setitem(calls, framing.CHUNKS, slow)
    pull = threading.Thread(
        target=rennes.agent.transfers.fetcher.pull, args=(IMAGE, manifest)
    )
    pull.start()
    assert asked.wait(30)
    assert read(rennes, manifest) == data
    # It still waits: it has not lost patience.
    assert not rennes.agent.transfers.traffic.incoming.state()['failures']
    go_on.set()
    pull.join()


def test_p5_a_crowd_takes_an_image_from_its_origin_about_once(
    tmp_path, authority
):
    made = [Site(f'site{n}', tmp_path, authority) for n in range(5)]
    for site in made:
        site.serve()
    for site in made:
        site.connect([peer for peer in made if peer is not site])
    for site in made:
        site.run()
    try:
        origin, *readers = made
        data = data_of(20_000_000)
        manifest = origin.create(data)
        known(manifest, *readers)
        found = []
        crowd = [
            threading.Thread(
                target=lambda site=site: found.append(
                    read(site, manifest) == data
                )
            )
            for site in readers
        ]
        for each in crowd:
            each.start()
        for each in crowd:
            each.join()
        assert found == [True] * 4
        total = origin.store.view([IMAGE], manifest).chunk_counts()[1]
        # Four times, if nobody gave anything to the others.
        assert origin.agent.peer_server.chunks_sent <= 2 * total
    finally:
        for site in made:
            site.stop()
