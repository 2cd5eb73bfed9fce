# SPDX-License-Identifier: Apache-2.0
"""P9: replication progress uses the same states at every site, and is reported
without a write per chunk.
"""

import io
import json
import re
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.cmd import screen as cmd_screen
from glance_geo.core import errors, units, user_messages
from glance_geo.core.images.manifest import Coverage
from glance_geo.core.placement.policy import Decision
from glance_geo.core.rates import RateMeter
from glance_geo.core.records import codec, fields, validation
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
from glance_geo.core.replicas.progress import Progress
from glance_geo.core.transfer.stats import TransferStats
from glance_geo.operations import images as operations
from glance_geo.operations.images import ImageReplicationStatus
from glance_geo.replication.replicas.inventory import ChunkCountCache
from glance_geo.replication.replicas.replica_status import ReplicaStatus
from glance_geo.replication.replicas.reporter import (
    EventRateLimiter,
    ReplicaReporter,
)
from tests.support.image_data.chunks import IMAGE
from tests.support.records.stored_records import memory_store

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
    size, decision, ready, report
):
    result = progress.compute_progress(size, decision, ready, report, 5)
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


@pytest.fixture
def records():
    return memory_store('paris')


def reported(records):
    """Return the reported number of present chunks, by image."""
    reports = map(Replica.from_record, records.list('holding'))
    return {report.image: report.present_chunks for report in reports}


def test_p9_failure_reports_are_throttled_but_not_lost(
    runtime, simulation, records
):
    reporter = ReplicaReporter(runtime.clock, records, 'paris/paris')
    failed = {**REMOVED, 'data': 0, 'pull': {'state': 'failed', 'since': 1}}
    for number in range(200):
        reporter.publish(
            Replica.from_document(failed | {'image': f'i{number}'})
        )
    assert len(reported(records)) == 30
    # Completion is reported at once, and replaces the pending older report.
    reporter.publish(
        Replica.from_document({**MINIMAL, 'image': 'i199', 'here': 40})
    )
    assert reported(records)['i199'] == 40
    for _ in range(7):
        simulation.run(900)
        reporter.flush()
    assert len(reported(records)) == 200 and reported(records)['i199'] == 40


def test_p9_throttled_reports_include_the_last_step(
    runtime, simulation, records
):
    """Each write causes a sync at every site."""
    reporter = ReplicaReporter(runtime.clock, records, 'paris/paris')
    for here in range(1, 36):
        for image in 'ab':
            reporter.publish(
                Replica.from_document(
                    {**MINIMAL, 'image': image, 'here': here}
                )
            )
        simulation.run(4)
        reporter.flush()
        assert {*reported(records).values()} == {1 if here < 30 else 30}
    simulation.run(10)
    reporter.flush()
    assert reported(records) == {'a': 35, 'b': 35}


@pytest.fixture
def store():
    """A chunk store with 30 of an image's 100 chunks, of 10 bytes each."""
    store = mock.Mock(present=30)
    store.find_image_id.return_value = IMAGE
    store.cached_count.return_value = None
    store.damage_count.return_value = 0
    store.view().coverage = lambda: Coverage(1000, 10 * store.present)
    store.count.side_effect = lambda *_: (store.present, 100, store.present)
    return store


def test_p9_progress_does_not_regress_during_a_recount(runtime, store):
    """A recount takes seconds if there are millions of chunks."""
    cache, seen = ChunkCountCache(runtime, store), []

    def count(*key):
        seen.append((cache.get_counts(*key), cache.present_bytes(*key)))
        return 50, 100, 50

    cache.count([IMAGE], b'm')
    cache.add_received(IMAGE, b'm', 20, 20)
    store.present, store.count.side_effect = 50, count
    for _ in range(2):
        assert cache.present_bytes([IMAGE], b'm') == 500
        cache.count([IMAGE], b'm')
    assert seen == [((50, 100, 50), 500)] * 2


def test_only_the_last_chunk_triggers_a_recount(runtime, store):
    cache = ChunkCountCache(runtime, store)
    assert cache.get_counts([IMAGE], b'm')[0] == 30
    cache.add_received(IMAGE, b'm', 69, 69)
    assert cache.get_counts([IMAGE], b'm')[0] == 99
    assert store.count.call_count == 1
    store.present = 100
    cache.add_received(IMAGE, b'm', 1, 1)
    assert cache.get_counts([IMAGE], b'm') == (100, 100, 100)
    assert store.count.call_count == 2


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


def test_the_rate_covers_the_last_seconds():
    meter = RateMeter()
    assert meter.rate(0) == 0
    for tenth in range(200):
        meter.add(100, tenth / 10)
    assert meter.rate(20) == pytest.approx(1000, rel=0.1)
    assert 0 < meter.rate(25) < 600 and meter.rate(31) == 0
    # After a pause, the rate is not averaged over the pause.
    for tenth in range(1000, 1020):
        meter.add(100, tenth / 10)
    assert meter.rate(102) == pytest.approx(1000, rel=0.1)


@pytest.mark.parametrize(
    'value',
    [
        None,
        [],
        {},
        {'moved': -1, 'speed': 0, 'sources': {}},
        {'moved': 1, 'speed': '9', 'sources': {}},
        {'moved': 1, 'speed': 9, 'sources': {'\x1b[2J': 1}},
        {'moved': 1, 'speed': 9, 'sources': {'paris': 1.5}},
        {'moved': 1, 'speed': 9, 'sources': dict.fromkeys(range(9999), 1)},
    ],
)
def test_p7_invalid_transfer_stats_are_ignored(value):
    assert TransferStats.from_wire(value) is None


def test_time_left_is_estimated_only_for_running_transfers():
    stats = TransferStats(50, 10, {'paris': 8})
    pulling = Progress(ReplicaState.PULLING, 100, 205, stats=stats)
    assert pulling.is_transferring and pulling.seconds_left == 11
    for other in (
        Progress(ReplicaState.PULLING, 100, 205),
        Progress(ReplicaState.PULLING, 100, None, stats=stats),
        Progress(ReplicaState.PULLING, 100, 205, stats=TransferStats(50)),
        Progress(ReplicaState.FAILED, 100, 205, stats=stats),
    ):
        assert other.seconds_left is None


def changed_sites(*polls):
    """Watch the given polls, and return the sites that changed in each."""
    remaining = iter(polls)
    pauses = []

    def look():
        places = [
            ReplicaStatus(site, 'geo', progress, 'required', '')
            for site, progress in next(remaining).items()
        ]
        return ImageReplicationStatus(IMAGE, places, set(), (), None)

    changes = [
        [place.site for place in changed]
        for _, changed in operations.watch(look, lambda: pauses.append(1))
    ]
    assert len(pauses) == len(changes) - 1
    return changes


def test_watch_yields_each_change_once_until_complete():
    whole = Progress(ReplicaState.COMPLETE, 100, 100)
    half, more = (Progress(ReplicaState.PULLING, n, 1000) for n in (500, 504))
    failed, again = (
        Progress(ReplicaState.FAILED, states, 1000, error=error)
        for states, error in (
            (504, 'site paris is away; site nantes refuses'),
            (499, 'site nantes refuses; site paris is away'),
        )
    )
    reading = Progress(
        ReplicaState.PARTIAL, 5, 1000, stats=TransferStats(5, 5, {'paris': 5})
    )
    assert changed_sites({'paris': whole}, {}) == [['paris']]
    assert changed_sites(
        {'paris': whole, 'rennes': half},
        {'paris': whole, 'rennes': more},
        {'paris': whole, 'rennes': failed},
        {'paris': whole, 'rennes': again},
        {'paris': whole, 'rennes': whole},
        {},
    ) == [['paris', 'rennes'], [], ['rennes'], [], ['rennes']]
    # Site b is reading an image that placement does not require there.
    assert (
        len(changed_sites({'a': whole, 'b': reading}, {'a': whole}, {})) == 2
    )
    # No site has a complete replica yet.
    assert (
        len(
            changed_sites({'a': Progress(ReplicaState.NONE)}, {'a': whole}, {})
        )
        == 2
    )


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_each_frame_replaces_the_previous_one(monkeypatch):
    monkeypatch.setenv('TERM', 'xterm')
    monkeypatch.setenv('LINES', '6')
    monkeypatch.setenv('COLUMNS', '80')
    stream = Terminal()
    assert cmd_screen.Screen.is_supported(stream)
    assert not cmd_screen.Screen.is_supported(io.StringIO())
    screen = cmd_screen.Screen(stream)
    screen.show('a\nb\n')
    screen.show('\n'.join('cdefghijk'))
    screen.clear()
    first, second, last = re.split('\x1b\\[[0-9]F\x1b\\[J', stream.getvalue())
    assert re.sub('\x1b[^a-z]*[a-z]', '', first) == 'a\nb\n'
    assert len(second.splitlines()) == 6 and '...' in second
    assert not last
