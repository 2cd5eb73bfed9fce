# SPDX-License-Identifier: Apache-2.0
"""P9: replication progress uses the same states at every site, and is reported
without a write per chunk.
"""

import contextlib
import json
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.cmd import images
from glance_geo.core import errors, units, user_messages
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.manifest import Coverage
from glance_geo.core.placement.policy import Decision
from glance_geo.core.records import codec, fields, replica_index, validation
from glance_geo.core.records.record import Record, Sibling
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas import progress
from glance_geo.core.replicas.model import (
    PULL_STATES,
    Replica,
    ReplicaState,
    ReportUrgency,
    change_urgency,
)
from glance_geo.core.replicas.plan import StartFetch
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import retirement
from glance_geo.replication.monitoring.metrics import StatusCollector
from glance_geo.replication.replicas import (
    chunk_backend,
    replica_status,
    reporter,
    watcher,
)
from glance_geo.replication.replicas import progress as local_progress
from glance_geo.replication.replicas.inventory import ChunkCountCache
from glance_geo.replication.replicas.reporter import EventRateLimiter
from glance_geo.replication.rpc.local_messages import (
    PauseRequest,
    ResumeRequest,
)
from glance_geo.replication.runtime.backoff import Backoff
from tests.support import agents
from tests.support.agents import IMAGE, data_of, read, wait
from tests.support.commands import answer

pytestmark = pytest.mark.system

authority = agents.authority  # fixtures
sites = agents.sites
REQUIRED = Decision(True, True, 'geo_policy=everywhere')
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
REMOVED = {**MINIMAL, 'here': 0, 'total': 0, 'stored': 0}

counts = st.integers(0, 1 << 40)
pulls = st.none() | st.fixed_dictionaries(
    {},
    optional={
        'state': st.sampled_from(
            [*map(str, ReplicaState), 'a word of a later release']
        ),
        'since': counts,
        'error': st.text().map(user_messages.shorten).filter(bool),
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
).map(Replica.from_document)


@given(
    st.none() | counts,
    st.sampled_from([REQUIRED, ALLOWED]),
    st.booleans(),
    st.none() | held,
)
def test_p9_any_report_gives_a_valid_state_and_consistent_numbers(
    size, decision, ready, holding
):
    result = progress.compute_progress(size, decision, ready, holding, 5)
    assert isinstance(result.state, ReplicaState)
    assert (result.percent == 100) == (result.state is ReplicaState.COMPLETE)
    assert 0 <= result.percent <= 100
    assert size is None or 0 <= result.present_bytes <= size
    if ready and decision.required:
        assert (
            result.state is ReplicaState.COMPLETE
            or result.state in PULL_STATES
        )
    else:
        assert result.state not in PULL_STATES
    assert json.dumps(progress.as_fields(result, 7))


def test_p9_a_report_without_optional_entries_is_read():
    result = progress.compute_progress(
        4000, ALLOWED, True, Replica.from_document(MINIMAL)
    )
    assert (result.state, result.present_bytes, result.percent) == (
        ReplicaState.PARTIAL,
        3000,
        75.0,
    )
    complete = progress.compute_progress(
        4000, REQUIRED, True, Replica.from_document({**MINIMAL, 'here': 40})
    )
    assert (complete.state, complete.present_bytes) == (
        ReplicaState.COMPLETE,
        4000,
    )
    assert (
        progress.compute_progress(4000, REQUIRED, True, None).state
        is ReplicaState.WAITING
    )


def test_p9_pull_reports_are_throttled_except_for_completion():
    reported, writes = None, 0
    for here in range(20_001):
        now = Replica.from_document(
            {
                **MINIMAL,
                'here': here,
                'total': 20_000,
                'data': here,
                'pull': {'state': 'pulling', 'since': 1},
            }
        )
        if here == 20_000:
            now = Replica.from_document(
                {**MINIMAL, 'here': here, 'total': here}
            )
            assert change_urgency(reported, now) is ReportUrgency.IMMEDIATE
        elif change_urgency(reported, now) is not ReportUrgency.NOTHING:
            reported, writes = now, writes + 1
    assert 90 < writes < 110
    assert change_urgency(now, now.as_removed()) is ReportUrgency.IMMEDIATE


def test_p9_a_failure_is_not_reported_on_every_retry():
    reported, writes = None, 0
    for tries in range(1, 500):
        pull = {
            'state': 'failed',
            'since': 1,
            'error': 'site a is away',
            'next': tries * 900,
            'pause': min(900, 5 * 2**tries),
        }
        now = Replica.from_document({**REMOVED, 'data': 0, 'pull': pull})
        if change_urgency(reported, now) is not ReportUrgency.NOTHING:
            reported, writes = now, writes + 1
    assert writes <= 10
    assert (
        change_urgency(
            reported,
            Replica.from_document(
                {
                    **now.to_document(),
                    'pull': {**pull, 'error': 'site b is away'},
                }
            ),
        )
        is ReportUrgency.STATE_CHANGE
    )


def test_p9_failure_reports_are_throttled_but_not_lost(runtime, monkeypatch):
    monkeypatch.setattr(reporter, '_SECONDS', 3600)
    records = RecordStore(MemoryBackend(), 'paris')
    replica_reporter = reporter.ReplicaReporter(
        runtime.clock, records, 'paris/paris'
    )

    def written():
        result = [
            resolved_values(record)['holding']
            for record in records.list('holding')
        ]
        return {holding['image']: holding for holding in result}

    for number in range(200):
        replica_reporter.publish(
            Replica.from_document(
                {
                    **REMOVED,
                    'image': f'i{number}',
                    'data': 0,
                    'pull': {'state': 'failed', 'since': 1},
                }
            )
        )
    assert len(written()) == reporter._BURST
    # Completion is reported at once, and replaces the pending older report.
    replica_reporter.publish(
        Replica.from_document({**MINIMAL, 'image': 'i199', 'here': 40})
    )
    assert written()['i199']['here'] == 40
    replica_reporter._limiter = EventRateLimiter(runtime.clock, 200, 3600)
    replica_reporter.flush()
    assert len(written()) == 200 and written()['i199']['here'] == 40
    assert not replica_reporter._deferred


def test_p9_throttled_reports_include_the_last_step(runtime, simulation):
    """Each write causes a sync at every site."""
    records = RecordStore(MemoryBackend(), 'paris')
    replica_reporter = reporter.ReplicaReporter(
        runtime.clock, records, 'paris/paris'
    )

    def reported():
        result = [
            resolved_values(record)['holding']
            for record in records.list('holding')
        ]
        return {holding['image']: holding['here'] for holding in result}

    for here in range(1, 36):
        for image in 'ab':
            replica_reporter.publish(
                Replica.from_document(
                    {**MINIMAL, 'image': image, 'here': here}
                )
            )
        simulation.run(1)
        replica_reporter.flush()
        assert {*reported().values()} == {1 if here < 30 else 30}
    simulation.run(reporter._REST_SECONDS)
    replica_reporter.flush()
    assert reported() == {'a': 35, 'b': 35}


def test_p9_progress_does_not_regress_during_a_recount(runtime):
    """A recount takes seconds if there are millions of chunks."""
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
            if cache._counted.get((IMAGE, b'm')).counts is not None:
                seen.append(
                    (
                        cache.get_counts([IMAGE], b'm'),
                        cache.present_bytes([IMAGE], b'm'),
                    )
                )
            return self.here, 100, self.here

    store = Store()
    cache = ChunkCountCache(runtime, store)
    cache.count([IMAGE], b'm')
    cache.add_received(IMAGE, b'm', 20, 20)
    store.here = 30
    for _ in range(2):
        assert cache.present_bytes([IMAGE], b'm') == 300
        cache.count([IMAGE], b'm')
    assert seen == [((30, 100, 30), 300)] * 2


def test_the_last_chunk_triggers_a_recount(runtime):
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
            # delays the next recount by four seconds
            runtime.clock.sleep(0.2)
            return self.here, 100, self.here

    store = Store()
    cache = ChunkCountCache(runtime, store)
    assert cache.get_counts([IMAGE], b'm')[0] == 30
    cache.add_received(IMAGE, b'm', 69, 69)
    assert cache.get_counts([IMAGE], b'm')[0] == 99
    assert store.looks == 1
    store.here = 100
    cache.add_received(IMAGE, b'm', 1, 1)
    assert cache.get_counts([IMAGE], b'm') == (100, 100, 100)


def test_the_event_rate_limiter_empties_and_refills(runtime, simulation):
    budget = EventRateLimiter(runtime.clock, 3, 3600)
    assert [
        budget.take(2),
        budget.take(2),
        budget.take(),
        budget.take(),
        budget.take(),
    ] == [True, False, True, True, False]
    assert not budget.has_token()
    simulation.run(3601)
    assert budget.take() and not budget.has_token()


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
def test_p7_pull_reports_from_peers_are_validated(changes, is_fine):
    record = Record(
        'holding',
        'x',
        None,
        {'paris.1': 1},
        {'holding': {('paris.1', 1): Sibling(1, {**MINIMAL, **changes})}},
    )
    if is_fine:
        validation.check_record(record)
        # Entries unknown to this release are preserved.
        assert resolved_values(codec.decode(codec.encode(record)))[
            'holding'
        ] == {**MINIMAL, **changes}
    else:
        with pytest.raises(errors.RecordInvalid):
            validation.check_record(record)


@given(st.text())
def test_p7_shortened_errors_pass_validation(text):
    reported = user_messages.shorten(text or 'x')
    assert len(reported) <= user_messages.ERROR_MAXIMUM
    assert not reported or fields.is_name(reported)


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
def _short_intervals(monkeypatch):
    monkeypatch.setattr(watcher, '_POLL_SECONDS', 0.1)
    monkeypatch.setattr(chunk_backend, '_POLL_SECONDS', 0.1)
    monkeypatch.setattr(chunk_backend, '_BACKOFF', Backoff(0.2, 3600))


@pytest.fixture
def half(sites, monkeypatch):
    """Make the only source fail after rennes has pulled part of an image.

    :returns: the sites, and a list whose item is the number of chunks that the
        source will still send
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
    wait(lambda: agents.fetch_state(rennes) is ReplicaState.FAILED)
    return sites, left


def replica_status_at(site, of):
    """Return the replica status of site ``of``, as ``site`` sees it."""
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
    """Return the output of ``image show`` at a site."""
    return answer(images.ImageShow, site, monkeypatch, IMAGE, *arguments)


def test_p9_compacted_reports_are_shown_like_single_ones(sites, monkeypatch):
    paris, rennes, nantes = sites
    paris.create(data_of(900_000), geo_policy='sites', geo_sites='rennes')
    wait(lambda: replica_status_at(nantes, 'rennes'))
    for name in ('paris', 'rennes'):
        wait(
            lambda n=name: (
                replica_status_at(nantes, n).progress.state
                is ReplicaState.COMPLETE
            )
        )

    def rows(site):
        """Return the rows without the columns that a page rounds or omits."""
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


def test_p9_all_sites_show_a_failed_pull_alike(half, monkeypatch):
    (paris, rennes, nantes), left = half
    for site in half[0]:
        wait(
            lambda s=site: (
                replica_status_at(s, 'rennes')
                and (
                    replica_status_at(s, 'rennes').progress.state
                    is ReplicaState.FAILED
                    and replica_status_at(s, 'rennes').progress.next_attempt
                )
            )
        )
        result = replica_status_at(site, 'rennes').progress
        assert result.total_bytes == 9_000_000 and 30 < result.percent < 70
        assert result.present_bytes == pytest.approx(
            9e6 * result.percent / 100, abs=9e3
        )
        assert (result.source, result.error) == (
            'paris',
            'site paris is unreachable; '
            'site nantes does not have the image data',
        )
        assert result.since and result.retry_seconds
        # The agent of paris counts its chunks on its own schedule.
        wait(
            lambda s=site: (
                replica_status_at(s, 'paris').progress.state
                is ReplicaState.COMPLETE
            )
        )
        assert (
            replica_status_at(site, 'nantes').progress.state
            is ReplicaState.NONE
        )
    status = rennes.agent.status()
    assert status.pulls['failed'] == 1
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
    assert 'the link is cut' in status.pulling[IMAGE]['error']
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
    # When the source returns, the pull completes and all sites see that.
    left[0] = 1 << 30
    rennes.agent.peer_table.recovered.emit()
    for site in half[0]:
        wait(
            lambda s=site: (
                replica_status_at(s, 'rennes').progress.state
                is ReplicaState.COMPLETE
            )
        )
    assert replica_status_at(paris, 'rennes').progress.source == 'paris'
    assert not rennes.agent.status().pulling


@pytest.mark.parametrize(
    ('kind', 'name'), [('site', ''), ('site', 'paris'), ('image', IMAGE)]
)
def test_p9_a_paused_pull_is_shown_as_paused_and_raises_no_alert(
    sites, monkeypatch, kind, name
):
    monkeypatch.setattr(local_progress, '_LONG_SECONDS', 0)
    paris, rennes, _ = sites
    traffic = rennes.agent.transfers.traffic
    traffic.pause(PauseRequest(kind=kind, name=name, names=[IMAGE]))
    paris.create(data_of(100_000), geo_policy='sites', geo_sites='rennes')

    def state_at(site):
        replica = replica_status_at(site, 'rennes')
        return replica and replica.progress.state

    for site in sites:
        wait(lambda s=site: state_at(s) not in (None, 'waiting', 'pulling'))
        assert state_at(site) == 'paused'
    status = rennes.agent.status()
    assert (status.pulls['paused'], status.pulls['failed']) == (1, 0)
    assert not status.pulls_failing
    assert 'glance-geo transfer resume' in status.pulling[IMAGE]['error']
    traffic.resume(ResumeRequest())
    wait(lambda: state_at(paris) is ReplicaState.COMPLETE)


@pytest.mark.parametrize(
    ('kind', 'name'), [('site', ''), ('site', 'rennes'), ('image', IMAGE)]
)
def test_p9_a_pause_at_the_sending_site_raises_no_alert(
    sites, monkeypatch, kind, name
):
    monkeypatch.setattr(local_progress, '_LONG_SECONDS', 0)
    paris, rennes, _ = sites
    traffic = paris.agent.transfers.traffic
    traffic.pause(PauseRequest(kind=kind, name=name, names=[IMAGE]))
    paris.create(data_of(100_000), geo_policy='sites', geo_sites='rennes')

    def is_blocked():
        pulls = rennes.agent.status().pulls
        return pulls['paused'] or pulls['failed']

    wait(is_blocked)
    status = rennes.agent.status()
    assert (status.pulls['paused'], status.pulls['failed']) == (1, 0)
    assert not status.pulls_failing
    assert 'at the sending site' in status.pulling[IMAGE]['error']
    assert not status.transfers.received.failures
    traffic.resume(ResumeRequest())
    wait(
        lambda: (
            replica_status_at(rennes, 'rennes').progress.state
            is ReplicaState.COMPLETE
        )
    )


def test_p8_a_cancelled_pull_finishes_only_if_all_chunks_are_present(
    sites, monkeypatch
):
    """The last step of a pull protects the chunks that it did not download."""
    paris, rennes, _ = sites
    manifest = paris.create(data_of(100_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    image_info = read_image_info(rennes.records.get('image', IMAGE))
    stops = []
    for site in (paris, rennes):
        monkeypatch.setattr(
            site.agent.transfers.fetcher,
            'pull',
            lambda image, name, stopped, *others: stops.append(stopped()),
        )
        site.agent.chunks.fetch(
            image_info, StartFetch(manifest, 100_000), lambda: True
        )
    # Both sites stop downloading. Only the complete one runs the last step.
    assert stops == [True, False, True]


def test_p9_a_failed_pull_ends_with_its_image(half):
    (paris, rennes, _), _ = half
    wait(lambda: replica_status_at(paris, 'rennes').progress.error)
    deletion = {'deletion': {'status': 'deleted', 'deleted': True}}
    paris.records.update('image', IMAGE, lambda present: deletion)
    paris.agent.sync_service.written()
    wait(lambda: not any(rennes.agent.status().pulls.values()))
    assert not rennes.agent.status().pulling

    def is_reported():
        record = rennes.records.get('holding', f'{IMAGE}.rennes/rennes')
        return record and resolved_values(record)['holding'].get('pull')

    wait(lambda: not is_reported())


def test_p9_a_partial_read_is_reported_in_bytes(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(data_of(9_000_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    read(rennes, manifest, start=4_000_000, length=1_000_000)
    wait(
        lambda: (
            replica_status_at(nantes, 'rennes').progress.present_bytes
            >= 1_000_000
        )
    )
    assert (
        replica_status_at(nantes, 'rennes').progress.state
        is ReplicaState.PARTIAL
    )
    assert (
        replica_status_at(nantes, 'rennes').progress.present_bytes < 1_500_000
    )


@pytest.mark.parametrize('news', ['a holder', 'a site', 'the image'])
def test_p9_a_failed_pull_is_retried_after_a_relevant_change(
    half, monkeypatch, news
):
    (paris, rennes, nantes), _ = half
    fetches, tries = agents.fetches_of(rennes), []

    def postpone():
        with fetches._lock:
            entry = fetches._entries[IMAGE]
            if entry.retry_at is not None:
                fetches._retry_later(entry, entry.retry_at + 3600)
            return entry.retry_at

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
        rennes.agent.peer_table['nantes'].reachable = False
    else:
        paris.records.update('image', IMAGE, lambda present: {'name': 'y'})
        paris.agent.sync_service.written()
    wait(lambda: tries)


def test_a_site_that_is_cut_off_is_not_asked_for_each_image(sites):
    paris, rennes, nantes = sites
    paris.create(data_of(100_000), geo_policy='local')
    wait(lambda: rennes.records.get('image', IMAGE))
    image_info = read_image_info(rennes.records.get('image', IMAGE))
    (manifest,) = image_info.manifests
    rennes.agent.transfers.source_finder.reachable_sites(image_info, manifest)
    paris.serving.stop()
    paris.serving = None
    wait(lambda: rennes.agent.peer_table['paris'].reachable is False)
    with pytest.raises(errors.ImageDataUnavailable, match='paris') as caught:
        rennes.agent.transfers.source_finder.reachable_sites(
            image_info, manifest
        )
    assert caught.value.plain == 'site paris is unreachable'
