# SPDX-License-Identifier: Apache-2.0
"""P4: pulls and bootstraps fetch records in pages, skip nothing between two
pages, and resume after an interruption.
"""

import contextlib
import dataclasses
import itertools
import tempfile
import time

import pytest
from benchlib.inprocess import record_server

from glance_geo.core import errors
from glance_geo.core.records.record import includes
from glance_geo.db.backends import open_backend
from glance_geo.db.records import index_terms
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.rpc import framing
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import bootstrap
from glance_geo.replication.sync.pull import pull as pull_records
from tests.support.records import batched_audits, metadata_sites
from tests.support.records.batched_audits import BATCH, Counting, Link, sites
from tests.support.records.marked_pages import Marked
from tests.support.records.stored_records import (
    digest_of,
    markers_of,
    memory_store,
)
from tests.support.records.sync import pull
from tests.support.servers import metadata_backends

small = batched_audits.small  # a fixture


def create_markers(store, count):
    """Create ``count`` deletion markers."""
    for number in range(count):
        store.create(
            'image',
            f'gone{number}',
            lambda present: {
                'deletion': {
                    'deleted': True,
                    'deleted_at': 1,
                    'status': 'deleted',
                }
            },
        )
    for record, token in list(store.gc.tombstones(10)):
        assert store.gc.compact_tombstone(record, token)


@pytest.mark.parametrize('engine', ['memory', 'sqlite'])
def test_p4_paged_fetch_is_complete_and_resumes_after_failures(
    engine, rng, tmp_path
):
    stores = sites(rng, 3, 150)
    create_markers(stores[0], 3 * BATCH)
    all_keys = {result.key for result in stores[0].all_states()}
    new = RecordStore(
        open_backend(metadata_backends.url(engine, str(tmp_path))), 'lyon'
    )
    progress_steps, link = [], FlakyLink(stores[0], rng)
    result = bootstrap.run(
        SystemClock(),
        new,
        link,
        progress=lambda *step: progress_steps.append(step),
    )
    assert link.cuts > 3
    # Each interruption resends at most one page. Records that two sites wrote
    # may be sent twice.
    assert link.received - link.again <= 2 * len(all_keys)
    assert link.again <= link.cuts * (BATCH + 1)
    assert digest_of(new) == digest_of(stores[0])
    assert (result.merged, result.dropped, result.lacking) == (0, 0, [])
    for phase in ('fetch', 'load'):
        steps = [step[1:] for step in progress_steps if step[0] == phase]
        assert steps == sorted(steps), 'neither goes back'
        assert len(all_keys) <= steps[-1][0] == steps[-1][1]
    assert (
        new.replication.vector().items()
        >= stores[0].replication.vector().items()
    )
    assert link.most < len(all_keys), 'of one request'


def test_p1_failed_fetch_changes_nothing(rng):
    """This holds however many pages arrived before the failure."""
    stores = sites(rng, 2)
    new = memory_store('lyon')
    new.create('image', 'mine', lambda present: {'name': 'x'})
    before, begun = (digest_of(new), new.replication.vector()), []
    probe = Marked(stores[0])
    with tempfile.TemporaryFile() as file:
        bootstrap.fetch(SystemClock(), probe, file)
    for left in range(probe.calls):
        link = Marked(stores[0], left)
        with pytest.raises(errors.Unreachable):
            bootstrap.run(SystemClock(), new, link, begun.append)
        assert (
            not begun and (digest_of(new), new.replication.vector()) == before
        )
        assert link.calls <= left + 1 + len(bootstrap._RETRY_DELAYS)


class FlakyLink(Marked):
    """A link that fails during some responses of a fetch, never the first.

    :ivar again: number of records in the interrupted responses
    """

    def __init__(self, origin, rng):
        super().__init__(origin)
        self.rng, self.cuts, self.again, self.pages = rng, 0, 0, 0

    @contextlib.contextmanager
    def records(self, vector, bootstrap=False, **continuation):
        with super().records(vector, bootstrap, **continuation) as frames:
            self.pages += 1
            if bootstrap == framing.FETCH and self.pages % 3 == 2:
                self.cuts += 1
                here = frames[: self.rng.randrange(len(frames) + 1)]
                self.again += len(frames)
                yield itertools.chain(here, interrupt())
                raise AssertionError('it was taken to its end')
            yield frames


def interrupt():
    """An iterator that raises a link failure at its first step."""
    raise errors.Unreachable('cut off')
    yield


@pytest.mark.parametrize('ends', [False, True])
def test_p4_both_kinds_of_marker_are_paged(ends, rng):
    """The two kinds are permanent markers and expiring markers."""
    (paris,) = sites(rng, 1)
    create_markers(paris, 2 * BATCH + 1)
    if ends:
        for number in range(2 * BATCH + 1):
            paris.create(
                'task',
                f'task{number}',
                lambda present: {
                    'created_at': time.time_ns() // 1000,
                    'expires_at': 1,
                    'deleted': True,
                    'deleted_at': 1,
                },
            )
        for record, token in list(paris.gc.tombstones(10)):
            assert paris.gc.compact_tombstone(record, token)
        assert paris.backend.scan(index_terms.MARKERS_UNTIL)
    expected = sorted(item.key for item in markers_of(paris))
    cursor, received = b'', []
    while cursor is not None:
        page = paris.replication.newer_page({}, BATCH, cursor)
        item = [record.key for record in page.records]
        assert len(item) <= BATCH + 1
        received += (
            item
            if page.marker_cursor is not None
            else [key for key in item if key in expected]
        )
        cursor = page.marker_cursor
    assert sorted(received) == expected


def test_p4_gap_filled_between_pages_is_not_skipped(rng):
    """A record that the sender receives behind the cursor arrives with a later
    pull, because the vector does not cover it.
    """
    paris, nantes = (
        RecordStore(Counting(), name) for name in ('paris', 'nantes')
    )
    for number in range(BATCH):
        nantes.create('image', f'n{number}', lambda present: {'name': 'x'})
    middle = f'image/n{rng.randrange(BATCH - 1)}'
    written = list(nantes.replication.newer({}))
    for record in written:
        if record.key != middle:
            paris.merge(record)  # as anti-entropy does
    for number in range(4 * BATCH):
        paris.create('task', f't{number}', lambda present: {'name': 'x'})
    here = memory_store('rennes')

    class Meanwhile(Link):
        @contextlib.contextmanager
        def records(self, vector, bootstrap=False, **continuation):
            if self.calls == 2:
                pull(paris, nantes)
            with super().records(vector, bootstrap, **continuation) as frames:
                yield frames

    pull_records(here, Meanwhile(paris))
    pull(here, paris)
    assert digest_of(here) == digest_of(paris)
    assert here.get('image', middle[6:]) is not None


def test_p4_vector_covers_exactly_the_received_pages(rng):
    """Records received before a failure are not requested again; all others
    are.
    """
    for _ in range(5):
        stores = sites(rng, 3)
        here = memory_store('lyon')
        while True:
            vector = here.replication.vector()
            have = {record.key: record for record in here.everything()}
            for record in stores[0].everything():
                if all(
                    number <= vector.get(name, 0)
                    for name, number in record.seen.items()
                ):
                    assert have[record.key].seen == record.seen
            try:
                pull_records(here, Link(stores[0], rng.randrange(1, 3)))
                break
            except errors.Unreachable:
                assert includes(here.replication.vector(), vector)
                assert here.replication.vector() != vector
        assert digest_of(here) == digest_of(stores[0])


def test_p4_unreadable_records_do_not_block_paging(rng):
    (paris,) = sites(rng, 1)
    keys = sorted(record.key for record in paris.everything())
    for key in rng.sample(keys, 3 * BATCH):
        entry = paris.backend._entries[key]
        paris.backend._entries[key] = type(entry)(
            (b'',), entry.stamp, entry.token
        )
    rennes = memory_store('rennes')
    notices = []
    pull_records(rennes, Link(paris), unsent=notices.append)
    assert len({notice.key for notice in notices}) == 3 * BATCH
    assert len(list(rennes.everything())) == len(keys) - 3 * BATCH


def test_p7_peer_that_repeats_a_page_is_rejected(rng):
    (paris,) = sites(rng, 1)
    rennes = memory_store('rennes')

    class Again(Link):
        @contextlib.contextmanager
        def records(self, vector, bootstrap=False, **continuation):
            with super().records({}, bootstrap) as frames:
                yield frames

    with pytest.raises(errors.PeerMisbehaved):
        pull_records(rennes, Again(paris))


def test_p7_paging_terminates_for_a_dot_in_many_records():
    """No honest site reuses a dot, but paging must still terminate."""
    harmful, paris = (memory_store(name) for name in ('harmful', 'paris'))
    first = harmful.create('image', 'x', lambda present: {'name': 'x'})
    for number in range(500):
        paris.merge(dataclasses.replace(first, id=f'x{number}'))
    assert len(list(paris.replication.newer({}))) == 500
    assert len(list(paris.replication.newer_page({}, 10).records)) == 500


def connect(site, new):
    """Return a client for a site's server."""
    server = record_server(site.site, site, [new.site])
    return metadata_sites.connect(new.site, site.site, lambda _: server)


def test_p4_pages_over_the_wire(rng):
    """The server identifies the new site and returns the cursor."""
    paris, rennes = sites(rng, 2)
    create_markers(paris, 2 * BATCH + 1)
    new = memory_store('lyon')
    bootstrap.run(SystemClock(), new, connect(paris, new))
    assert digest_of(new) == digest_of(paris)
    assert len([*markers_of(new)]) > 2 * BATCH


def test_p4_site_without_writes_pulls_all_pages(rng):
    """Its vector has an entry of 0 for itself."""
    paris, rennes = sites(rng, 2)
    new = memory_store('lyon')
    assert 0 in new.replication.vector().values()
    pull_records(new, connect(paris, new))
    assert digest_of(new) == digest_of(paris)
