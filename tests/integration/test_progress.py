# SPDX-License-Identifier: Apache-2.0
"""P9: what is held of an image at every site, in one set of words, and told to
the others without a write for every chunk."""

import contextlib
import json
import threading
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.cmd import images
from glance_geo.core import errors, units
from glance_geo.core.images import progress, replica_reports
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.manifest import Coverage
from glance_geo.core.images.progress import ReplicaState
from glance_geo.core.images.replica_reports import ReportUrgency
from glance_geo.core.placement.policy import Decision
from glance_geo.core.records import codec, fields, replica_index, validation
from glance_geo.core.records.record import Record, Sibling
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import retirement
from glance_geo.replication.monitoring.metrics import StatusCollector
from glance_geo.replication.replicas import (
    puller,
    replica_status,
    reporter,
    watcher,
)
from glance_geo.replication.replicas.chunk_counts import (
    ChunkCountCache,
    EventRateLimiter,
)
from tests.support import agents
from tests.support.agents import IMAGE, data_of, read, wait
from tests.support.commands import answer

pytestmark = pytest.mark.system

authority = agents.authority  # fixtures
sites = agents.sites
WANTED = Decision(True, True, 'geo_policy=everywhere')
ALLOWED = Decision(False, True, 'geo_policy=on-demand')
MINIMAL = {
    'image': IMAGE,
    'site': 'paris',
    'node': 'paris/paris',
    'manifest': 'ab' * 32,
    'here': 30,
    'total': 40,
    'stored': 9,
}
"""A replica report without optional entries."""

counts = st.integers(0, 1 << 40)
pulls = st.none() | st.fixed_dictionaries(
    {},
    optional={
        'state': st.sampled_from([*ReplicaState, 'a word of a later release']),
        'since': counts,
        'error': st.text(),
        'next': counts,
        'pause': counts,
    },
)
held = st.builds(
    lambda values, **more: {**MINIMAL, **values, **more},
    st.fixed_dictionaries(
        {},
        optional={'data': counts, 'pull': pulls, 'source': st.just('nantes')},
    ),
    here=counts,
    total=counts,
    stored=counts,
)


@given(
    st.none() | counts,
    st.sampled_from([WANTED, ALLOWED]),
    st.booleans(),
    st.none() | held,
)
def test_p9_whatever_is_told_one_word_and_true_numbers(
    size, decision, ready, holding
):
    found = progress.compute_progress(size, decision, ready, holding, 5)
    assert isinstance(found.state, ReplicaState)
    assert (found.percent == 100) == (found.state is ReplicaState.COMPLETE)
    assert 0 <= found.percent <= 100
    assert size is None or 0 <= found.present_bytes <= size
    if ready and decision.required:
        assert (
            found.state is ReplicaState.COMPLETE
            or found.state in progress.PULL_STATES
        )
    else:
        assert found.state not in progress.PULL_STATES
    assert json.dumps(progress.as_fields(found, 7))


def test_p9_a_report_without_optional_entries_is_read():
    found = progress.compute_progress(4000, ALLOWED, True, MINIMAL)
    assert (found.state, found.present_bytes, found.percent) == (
        ReplicaState.PARTIAL,
        3000,
        75.0,
    )
    whole = progress.compute_progress(
        4000, WANTED, True, {**MINIMAL, 'here': 40}
    )
    assert (whole.state, whole.present_bytes) == (ReplicaState.COMPLETE, 4000)
    assert (
        progress.compute_progress(4000, WANTED, True, None).state
        is ReplicaState.WAITING
    )


def test_p9_a_pull_is_told_in_few_writes_and_its_end_at_once():
    told, writes = None, 0
    for here in range(20_001):
        now = {
            **MINIMAL,
            'here': here,
            'total': 20_000,
            'data': here,
            'pull': {'state': 'pulling', 'since': 1},
        }
        if here == 20_000:
            now = {**MINIMAL, 'here': here, 'total': here}
            assert (
                replica_reports.change_urgency(told, now)
                is ReportUrgency.IMMEDIATE
            )
        elif (
            replica_reports.change_urgency(told, now)
            is not ReportUrgency.NOTHING
        ):
            told, writes = now, writes + 1
    assert 90 < writes < 110
    assert (
        replica_reports.change_urgency(now, replica_reports.as_removed(now))
        is ReportUrgency.IMMEDIATE
    )


def test_p9_a_failure_is_told_once_and_not_at_each_try():
    told, writes = None, 0
    for tries in range(1, 500):
        pull = {
            'state': 'failed',
            'since': 1,
            'error': 'site a is away',
            'next': tries * 900,
            'pause': min(900, 5 * 2**tries),
        }
        now = {**replica_reports.as_removed(MINIMAL), 'data': 0, 'pull': pull}
        if (
            replica_reports.change_urgency(told, now)
            is not ReportUrgency.NOTHING
        ):
            told, writes = now, writes + 1
    assert writes <= 10
    assert (
        replica_reports.change_urgency(
            told, {**now, 'pull': {**pull, 'error': 'site b is away'}}
        )
        is ReportUrgency.STATE_CHANGE
    )


def test_p9_many_failures_are_few_writes_and_all_are_told_in_the_end(
    monkeypatch,
):
    monkeypatch.setattr(reporter, '_SECONDS', 3600)
    log = RecordStore(MemoryBackend(), 'paris')
    tells = reporter.ReplicaReporter(log, 'paris/paris')

    def written():
        found = [
            resolved_values(record)['holding']
            for record in log.list('holding')
        ]
        return {holding['image']: holding for holding in found}

    for number in range(200):
        tells.publish(
            {
                **replica_reports.as_removed(MINIMAL),
                'image': f'i{number}',
                'data': 0,
                'pull': {'state': 'failed', 'since': 1},
            }
        )
    assert len(written()) == reporter._BURST
    # That one is whole is told at once, and not what was to be told before.
    tells.publish({**MINIMAL, 'image': 'i199', 'here': 40})
    assert written()['i199']['here'] == 40
    tells._limiter = EventRateLimiter(200, 3600)
    tells.flush()
    assert len(written()) == 200 and written()['i199']['here'] == 40
    assert not tells._deferred


def test_p9_a_transfer_is_few_writes_and_its_last_step_is_told(monkeypatch):
    """Each write is an exchange at every site."""
    now = [0.0]
    monkeypatch.setattr(
        reporter, 'time', SimpleNamespace(monotonic=lambda: now[0])
    )
    log = RecordStore(MemoryBackend(), 'paris')
    tells = reporter.ReplicaReporter(log, 'paris/paris')

    def told():
        found = [
            resolved_values(record)['holding']
            for record in log.list('holding')
        ]
        return {holding['image']: holding['here'] for holding in found}

    for here in range(1, 36):
        for image in 'ab':
            tells.publish({**MINIMAL, 'image': image, 'here': here})
        now[0] += 1
        tells.flush()
        assert {*told().values()} == {1 if here < 30 else 30}
    now[0] += reporter._REST_SECONDS
    tells.flush()
    assert told() == {'a': 35, 'b': 35}


def test_p9_progress_does_not_fall_back_while_all_is_looked_for():
    """That takes seconds where there are millions of chunks."""
    seen = []

    class Store:
        here = 10

        def find_image_id(self, images, manifest):
            return IMAGE

        def cached_count(self, holder, manifest):
            return None

        def damage_count(self):
            return 0

        def view(self, images, manifest):
            return SimpleNamespace(
                coverage=lambda: Coverage(1000, 10 * self.here)
            )

        def count(self, images, manifest):
            if held._counted[IMAGE, b'm'].counts is not None:
                seen.append(
                    (
                        held.get_counts([IMAGE], b'm'),
                        held.present_bytes([IMAGE], b'm'),
                    )
                )
            return self.here, 100, self.here

    store = Store()
    held = ChunkCountCache(store)
    held.count([IMAGE], b'm')
    held.add_received(IMAGE, b'm', 20, 20)
    store.here = 30
    for _ in range(2):
        assert held.present_bytes([IMAGE], b'm') == 300
        held.count([IMAGE], b'm')
    assert seen == [((30, 100, 30), 300)] * 2


def test_an_image_is_known_to_be_whole_when_its_last_chunk_came():
    class Store:
        here, looks = 30, 0

        def find_image_id(self, images, manifest):
            return IMAGE

        def cached_count(self, image, manifest):
            return None

        def damage_count(self):
            return 0

        def view(self, images, manifest):
            return SimpleNamespace(coverage=lambda: Coverage(9, 3))

        def count(self, images, manifest):
            self.looks += 1
            threading.Event().wait(0.2)  # the next may be four seconds later
            return self.here, 100, self.here

    store = Store()
    held = ChunkCountCache(store)
    assert held.get_counts([IMAGE], b'm')[0] == 30
    held.add_received(IMAGE, b'm', 69, 69)
    assert held.get_counts([IMAGE], b'm')[0] == 99
    assert store.looks == 1
    store.here = 100
    held.add_received(IMAGE, b'm', 1, 1)
    assert held.get_counts([IMAGE], b'm') == (100, 100, 100)


def test_a_budget_is_spent_and_comes_back():
    budget = EventRateLimiter(3, 3600)
    assert [
        budget.take(2),
        budget.take(2),
        budget.take(),
        budget.take(),
        budget.take(),
    ] == [True, False, True, True, False]
    assert not budget.has_token()
    budget = EventRateLimiter(1, 0.01)
    budget.take()
    wait(budget.has_token)


@pytest.mark.parametrize(
    'changes, is_fine',
    [
        ({}, True),
        ({'data': 7, 'source': 'nantes', 'later': {'x': [1]}}, True),
        ({'data': -1}, False),
        ({'data': 1.5}, False),
        ({'pull': []}, False),
        ({'pull': {'state': 'failed', 'next': 1, 'later': 2}}, True),
        ({'pull': {'since': 1 << 62}}, False),
        ({'pull': {'pause': '5'}}, False),
        ({'pull': {'error': '\x1b[2J'}}, False),
        ({'source': 'a\nb'}, False),
        ({'pull': {'error': 'x' * 5000}}, False),
    ],
)
def test_p7_what_peers_tell_of_a_pull_can_be_shown(changes, is_fine):
    record = Record(
        'holding',
        'x',
        None,
        {'paris.1': 1},
        {'holding': {('paris.1', 1): Sibling(1, {**MINIMAL, **changes})}},
    )
    if is_fine:
        validation.check_record(record)
        # What this release does not know stays as it is.
        assert resolved_values(codec.decode(codec.encode(record)))[
            'holding'
        ] == {**MINIMAL, **changes}
    else:
        with pytest.raises(errors.RecordInvalid):
            validation.check_record(record)


@given(st.text())
def test_p7_what_we_tell_passes_there(text):
    told = replica_reports.shorten(text or 'x')
    assert len(told) <= replica_reports.ERROR_MAXIMUM
    assert not told or fields.is_name(told)


def test_sizes_and_spans_are_short():
    assert units.size(0) == '0 bytes' and units.size(1023) == '1023 bytes'
    assert units.size(33 << 20, 40 << 20) == '33.0 of 40.0 MiB'
    assert [units.span(s) for s in (0, 45, 119, 120, 7200, 10**6)] == [
        '0 s',
        '45 s',
        '119 s',
        '2 min',
        '2 h',
        '11 d',
    ]


# -- over real agents -----------------------------------------------------
@pytest.fixture(autouse=True)
def _impatient(monkeypatch):
    monkeypatch.setattr(watcher, '_DUE_SECONDS', 0.1)
    monkeypatch.setattr(puller, '_RETRY_SECONDS', 0.2)


@pytest.fixture
def half(sites, monkeypatch):
    """Rennes wants an image, and its only source goes away when it has a part.

    :returns: the sites, and what tells how many more chunks will come
    """
    paris, rennes, _ = sites
    peer, left = rennes.agent.peers['paris'], [150]
    give = peer.chunks

    @contextlib.contextmanager
    def chunks(*wanted):
        with give(*wanted) as frames:
            yield each(frames)

    def each(frames):
        for frame in frames:
            if not left[0]:
                raise errors.Unreachable(
                    'site paris (192.0.2.1:9494): ' + 'the link is cut ' * 20
                )
            left[0] -= 1
            yield frame

    monkeypatch.setattr(peer, 'chunks', chunks)
    paris.create(data_of(9_000_000), geo_policy='sites', geo_sites='rennes')
    wait(lambda: rennes.agent.chunks.puller.attempts.has_failed(IMAGE))
    return sites, left


def at(site, of):
    """How far the image is at one site, as another one has it."""
    record = site.records.get('image', IMAGE)
    if record is None:
        return None
    return next(
        each
        for each in replica_status.list_replicas(
            site.records,
            read_image_info(record),
            replica_status.members(
                site.records, ['paris', 'rennes', 'nantes']
            ),
        )
        if each.site == of
    )


def show(site, monkeypatch, *arguments):
    """What ``image show`` answers at a site."""
    return answer(images.ImageShow, site, monkeypatch, IMAGE, *arguments)


def test_p9_what_is_told_in_a_page_is_shown_like_the_rest(sites, monkeypatch):
    paris, rennes, nantes = sites
    paris.create(data_of(900_000), geo_policy='sites', geo_sites='rennes')
    wait(lambda: at(nantes, 'rennes'))
    for name in ('paris', 'rennes'):
        wait(
            lambda n=name: (
                at(nantes, n).progress.state is ReplicaState.COMPLETE
            )
        )

    def rows(site):
        """Less what a page rounds, or does not tell."""
        return [
            {
                name: value
                for name, value in row.items()
                if name
                not in ('present_chunks', 'total_chunks', 'stored_bytes')
            }
            for row in json.loads(show(site, monkeypatch, '-f', 'json'))
        ]

    before = rows(nantes)
    lists = answer(images.ImageList, nantes, monkeypatch)

    def is_gathered():
        for site in sites:
            site.agent.storage.watcher._compactor._next_check = 0
            site.agent.storage.watcher._compactor._round = 0
        return all(
            replica_index.is_page(each.id)
            for each in nantes.records.list('holding')
        )

    wait(is_gathered)
    assert rows(nantes) == before
    assert answer(images.ImageList, nantes, monkeypatch) == lists
    assert {row['state'] for row in before} == {'complete', 'none'}
    assert retirement.find_sole_replicas(nantes.records, 'paris') == []


def test_p9_a_pull_that_failed_half_way_is_told_alike_everywhere(
    half, monkeypatch
):
    (paris, rennes, nantes), left = half
    for site in half[0]:
        wait(
            lambda s=site: (
                at(s, 'rennes')
                and (
                    at(s, 'rennes').progress.state is ReplicaState.FAILED
                    and at(s, 'rennes').progress.next_attempt
                )
            )
        )
        found = at(site, 'rennes').progress
        assert found.total_bytes == 9_000_000 and 30 < found.percent < 70
        assert found.present_bytes == pytest.approx(
            9e6 * found.percent / 100, abs=9e3
        )
        assert (found.source, found.error) == (
            'paris',
            'site paris is unreachable; site nantes does not have the image data',
        )
        assert found.since and found.retry_seconds
        # Its agent counts what it holds by its own clock.
        wait(
            lambda s=site: (
                at(s, 'paris').progress.state is ReplicaState.COMPLETE
            )
        )
        assert at(site, 'nantes').progress.state is ReplicaState.NONE
    status = rennes.agent.status()
    assert status['pulls']['failed'] == 1
    assert [
        sample.value
        for metric in StatusCollector(lambda: status).collect()
        for sample in metric.samples
        if sample.labels.get('state') == 'failed'
    ] == [1]
    (row,) = json.loads(
        answer(images.ImageList, nantes, monkeypatch, '-f', 'json')
    )
    assert (row['complete_at'], row['missing_at']) == ('paris', 'rennes')
    assert 'the link is cut' in status['pulling'][IMAGE]['error']
    for site in half[0]:
        rows = {
            row['site']: row
            for row in json.loads(show(site, monkeypatch, '-f', 'json'))
        }
        row = rows['rennes']
        assert (row['state'], row['total_bytes'], row['source']) == (
            'failed',
            9_000_000,
            'paris',
        )
        assert row['present_bytes'] > 2_000_000 and row['since'].endswith('Z')
        assert rows['paris']['percent'] == 100
        table = show(site, monkeypatch)
        assert max(map(len, table.splitlines())) <= 120
        assert 'site paris is unreachable' in table and 'of 8.6 MiB' in table
    # When it is there again, the rest comes, and everybody hears of it.
    left[0] = 1 << 30
    rennes.agent._on_site_reachable()
    for site in half[0]:
        wait(
            lambda s=site: (
                at(s, 'rennes').progress.state is ReplicaState.COMPLETE
            )
        )
    assert at(paris, 'rennes').progress.source == 'paris'
    assert not rennes.agent.status()['pulling']


def test_p9_a_part_that_was_read_is_told_in_bytes(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(data_of(9_000_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    read(rennes, manifest, start=4_000_000, length=1_000_000)
    wait(lambda: at(nantes, 'rennes').progress.present_bytes >= 1_000_000)
    assert at(nantes, 'rennes').progress.state is ReplicaState.PARTIAL
    assert at(nantes, 'rennes').progress.present_bytes < 1_500_000


@pytest.mark.parametrize('news', ['a holder', 'a site', 'the image'])
def test_p9_what_nobody_has_is_asked_for_again_once_there_is_news(
    half, monkeypatch, news
):
    (paris, rennes, nantes), _ = half
    queue, tries = rennes.agent.chunks.puller.queue, []

    def postpone():
        with queue._lock:
            found = queue._waiting.get(IMAGE)
            if found is not None:
                found.due += 3600
            return found

    wait(postpone)
    monkeypatch.setattr(
        rennes.agent.transfers.fetcher,
        'pull',
        lambda *arguments, **more: tries.append(1),
    )
    rennes.agent.storage.watcher.run_once()
    assert not tries
    if news == 'a holder':
        nantes.records.update(
            'holding',
            f'{IMAGE}.nantes/nantes',
            lambda present: {
                'holding': {
                    **MINIMAL,
                    'site': 'nantes',
                    'node': 'nantes/nantes',
                }
            },
        )
        nantes.agent.sync_service.written()
    elif news == 'a site':
        rennes.agent.syncs['nantes'].reachable = False
    else:
        paris.records.update('image', IMAGE, lambda present: {'name': 'y'})
        paris.agent.sync_service.written()
    wait(lambda: tries)


def test_a_site_that_is_cut_off_is_not_asked_for_each_image(sites):
    paris, rennes, nantes = sites
    paris.create(data_of(100_000), geo_policy='local')
    wait(lambda: rennes.records.get('image', IMAGE))
    bits = read_image_info(rennes.records.get('image', IMAGE))
    (manifest,) = bits.manifests
    rennes.agent.transfers.check_sources(bits, manifest)
    paris.serving.stop()
    paris.serving = None
    wait(lambda: rennes.agent.syncs['paris'].reachable is False)
    with pytest.raises(errors.ImageDataUnavailable, match='paris') as caught:
        rennes.agent.transfers.check_sources(bits, manifest)
    assert caught.value.plain == 'site paris is unreachable'
