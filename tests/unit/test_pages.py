# SPDX-License-Identifier: Apache-2.0
"""P4: what is newer comes in pages, in pulls and in what a bootstrap fetches
first. Nothing is passed over between two, and what was cut off goes on where
it was."""

import contextlib
import dataclasses
import itertools
import tempfile
import time

import pytest

from glance_geo.core import errors
from glance_geo.core.records.record import includes
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records import index_terms
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster.admission import Admission
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.peer_server import PeerServer
from glance_geo.replication.sync import bootstrap
from glance_geo.replication.sync.pull import pull as pull_records
from tests.histories import peers
from tests.property.sync import pull
from tests.support import engines, stretches
from tests.support.marked_pages import Marked
from tests.support.stretches import STRETCH, Counting, Link, sites

small = stretches.small  # a fixture


def buried(store, count):
    """Leave markers."""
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
    for record, token in list(store.tombstones(10)):
        assert store.compact_tombstone(record, token)


@pytest.mark.parametrize('engine', ['memory', 'sqlite'])
def test_p4_a_fetch_in_pages_brings_all_and_goes_on_where_it_was_cut(
    engine, rng, tmp_path
):
    made = sites(rng, 3, 150)
    buried(made[0], 3 * STRETCH)
    every = {found.key for found in made[0].all_states()}
    new = RecordStore(open_backend(engines.url(engine, str(tmp_path))), 'lyon')
    told, link = [], Flickering(made[0], rng)
    found = bootstrap.run(new, link, progress=lambda *step: told.append(step))
    assert link.cuts > 3
    # Of what had come, at most a page comes again after each cut, and what
    # two sites wrote to.
    assert link.came - link.again <= 2 * len(every)
    assert link.again <= link.cuts * (STRETCH + 1)
    assert new.digests() == made[0].digests()
    assert (found.merged, found.dropped, found.lacking) == (0, 0, [])
    for what in ('fetch', 'load'):
        steps = [step[1:] for step in told if step[0] == what]
        assert steps == sorted(steps), 'neither goes back'
        assert len(every) <= steps[-1][0] == steps[-1][1]
    assert new.vector().items() >= made[0].vector().items()
    assert link.most < len(every), 'of one request'


def test_p1_a_fetch_that_stays_cut_off_changes_nothing(rng):
    """Wherever that is: no page, or any number of them, came."""
    made = sites(rng, 2)
    new = RecordStore(MemoryBackend(), 'lyon')
    new.create('image', 'mine', lambda present: {'name': 'x'})
    before, begun = (new.digests(), new.vector()), []
    whole = Marked(made[0])
    with tempfile.TemporaryFile() as file:
        bootstrap.fetch(whole, file)
    for left in range(whole.calls):
        link = Marked(made[0], left)
        with pytest.raises(errors.Unreachable):
            bootstrap.run(new, link, begun.append)
        assert not begun and (new.digests(), new.vector()) == before
        assert link.calls <= left + 1 + len(bootstrap._RETRY_DELAYS)


class Flickering(Marked):
    """A link that is cut within some answers of a fetch, never the first.

    :ivar again: records that came with answers that were cut
    """

    def __init__(self, origin, rng):
        super().__init__(origin)
        self.rng, self.cuts, self.again, self.pages = rng, 0, 0, 0

    @contextlib.contextmanager
    def records(self, vector, bootstrap=False, **going_on):
        with super().records(vector, bootstrap, **going_on) as frames:
            self.pages += 1
            if bootstrap == framing.FETCH and self.pages % 3 == 2:
                self.cuts += 1
                here = frames[: self.rng.randrange(len(frames) + 1)]
                self.again += len(frames)
                yield itertools.chain(here, cut_off())
                raise AssertionError('it was taken to its end')
            yield frames


def cut_off():
    """An iterator whose first step is a link that breaks."""
    raise errors.Unreachable('cut off')
    yield


@pytest.mark.parametrize('ends', [False, True])
def test_p4_markers_of_both_sorts_come_page_by_page(ends, rng):
    """Those that stay, and those that go at a time."""
    (paris,) = sites(rng, 1)
    buried(paris, 2 * STRETCH + 1)
    if ends:
        for number in range(2 * STRETCH + 1):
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
        for record, token in list(paris.tombstones(10)):
            assert paris.compact_tombstone(record, token)
        assert paris.backend.scan(index_terms.MARKERS_UNTIL)
    expected = sorted(found.key for found in paris.markers())
    marked, came = b'', []
    while marked is not None:
        page = paris.newer_page({}, STRETCH, marked)
        found = [one.key for one in page.records]
        assert len(found) <= STRETCH + 1
        came += (
            found
            if page.marker_cursor is not None
            else [key for key in found if key in expected]
        )
        marked = page.marker_cursor
    assert sorted(came) == expected


def test_p4_a_gap_that_is_filled_between_two_pages_is_not_passed_over(rng):
    """What the sender took in behind the page that had been sent comes with
    a later pull: the vector does not say that it came."""
    paris, nantes = (
        RecordStore(Counting(), name) for name in ('paris', 'nantes')
    )
    for number in range(STRETCH):
        nantes.create('image', f'n{number}', lambda present: {'name': 'x'})
    middle = f'image/n{rng.randrange(STRETCH - 1)}'
    written = list(nantes.newer({}))
    for record in written:
        if record.key != middle:
            paris.merge(record)  # as an audit does
    for number in range(4 * STRETCH):
        paris.create('task', f't{number}', lambda present: {'name': 'x'})
    here = RecordStore(MemoryBackend(), 'rennes')

    class Meanwhile(Link):
        @contextlib.contextmanager
        def records(self, vector, bootstrap=False, **going_on):
            if self.calls == 2:
                pull(paris, nantes)
            with super().records(vector, bootstrap, **going_on) as frames:
                yield frames

    pull_records(here, Meanwhile(paris))
    pull(here, paris)
    assert here.digests() == paris.digests()
    assert here.get('image', middle[6:]) is not None


def test_p4_each_page_counts_as_seen_and_no_more(rng):
    """Whatever came before the link broke is never asked for again, and
    what did not come always is."""
    for _ in range(5):
        made = sites(rng, 3)
        here = RecordStore(MemoryBackend(), 'lyon')
        while True:
            vector = here.vector()
            have = {record.key: record for record in here.everything()}
            for record in made[0].everything():
                if all(
                    number <= vector.get(name, 0)
                    for name, number in record.seen.items()
                ):
                    assert have[record.key].seen == record.seen
            try:
                pull_records(here, Link(made[0], rng.randrange(1, 3)))
                break
            except errors.Unreachable:
                assert includes(here.vector(), vector)
                assert here.vector() != vector
        assert here.digests() == made[0].digests()


def test_p4_records_that_can_not_be_read_hold_up_no_page(rng):
    (paris,) = sites(rng, 1)
    keys = sorted(record.key for record in paris.everything())
    for key in rng.sample(keys, 3 * STRETCH):
        entry = paris.backend._entries[key]
        paris.backend._entries[key] = type(entry)(
            (b'',), entry.stamp, entry.token
        )
    rennes = RecordStore(MemoryBackend(), 'rennes')
    words = []
    pull_records(rennes, Link(paris), unsent=words.append)
    assert len({word.key for word in words}) == 3 * STRETCH
    assert len(list(rennes.everything())) == len(keys) - 3 * STRETCH


def test_p7_a_peer_that_sends_one_page_for_ever_is_refused(rng):
    (paris,) = sites(rng, 1)
    rennes = RecordStore(MemoryBackend(), 'rennes')

    class Again(Link):
        @contextlib.contextmanager
        def records(self, vector, bootstrap=False, **going_on):
            with super().records({}, bootstrap) as frames:
                yield frames

    with pytest.raises(errors.PeerMisbehaved):
        pull_records(rennes, Again(paris))


def test_p7_one_write_in_very_many_records_is_read_to_its_end():
    """No honest site numbers so; none may read for ever."""
    harmful, paris = (
        RecordStore(MemoryBackend(), name) for name in ('harmful', 'paris')
    )
    first = harmful.create('image', 'x', lambda present: {'name': 'x'})
    for number in range(500):
        paris.merge(dataclasses.replace(first, id=f'x{number}'))
    assert len(list(paris.newer({}))) == 500
    assert len(list(paris.newer_page({}, 10).records)) == 500


def wired(site, new):
    """Return a site's server as a new one reaches it, and the paths of what
    came from there."""
    answers = PeerServer(
        site.site,
        site,
        None,
        lambda peer, news: None,
        lambda *_: None,
        Admission(site, site.site, [new.site]),
    )
    taken = []
    return taken, peers.InProcessPeer(
        new.site,
        site.site,
        lambda: answers,
        lambda: True,
        lambda path, frame: taken.append(path),
        new.passed,
    )


def test_p4_pages_over_the_wire(rng):
    """The server says who is new, and where to go on."""
    paris, rennes = sites(rng, 2)
    buried(paris, 2 * STRETCH + 1)
    new = RecordStore(MemoryBackend(), 'lyon')
    taken, link = wired(paris, new)
    bootstrap.run(new, link)
    assert new.digests() == paris.digests()
    assert taken.count('/v1/records') > 60


def test_p4_a_site_that_wrote_nothing_yet_pulls_page_after_page(rng):
    """Its vector has a number for itself, and it is 0."""
    paris, rennes = sites(rng, 2)
    new = RecordStore(MemoryBackend(), 'lyon')
    assert 0 in new.vector().values()
    pull_records(new, wired(paris, new)[1])
    assert new.digests() == paris.digests()
