# SPDX-License-Identifier: Apache-2.0
"""P9: every site shows running transfers live, without writing records."""

import io
import itertools
import json
import re

import pytest

from glance_geo.cmd import images, main
from glance_geo.cmd import screen as cmd_screen
from glance_geo.core.rates import RateMeter
from glance_geo.core.replicas.model import ReplicaState
from glance_geo.core.replicas.progress import Progress
from glance_geo.core.transfer import rates
from glance_geo.core.transfer.stats import TransferStats
from glance_geo.operations import images as operations
from glance_geo.operations.images import ImageReplicationStatus
from glance_geo.replication.replicas import chunk_backend, watcher
from glance_geo.replication.replicas import remote_progress as asking
from glance_geo.replication.replicas.replica_status import ReplicaStatus
from glance_geo.replication.rpc import messages
from tests.support import agents
from tests.support.agents import IMAGE, data_of, wait
from tests.support.commands import answer, at_site

pytestmark = pytest.mark.system

authority = agents.authority  # fixtures
sites = agents.sites


# -- calculations ---------------------------------------------------------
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


# -- over real agents -----------------------------------------------------
@pytest.fixture
def slow(sites, monkeypatch):
    """Make rennes pull an image from paris over a slow link."""
    monkeypatch.setattr(watcher, '_POLL_SECONDS', 0.1)
    monkeypatch.setattr(chunk_backend, '_POLL_SECONDS', 0.1)
    paris, rennes, _ = sites
    rennes.agent.transfers.traffic.set_limits(rates.parse(['2M']), {})
    paris.create(data_of(12_000_000), geo_policy='sites', geo_sites='rennes')
    for site in sites:
        wait(lambda s=site: s.records.get('image', IMAGE))
    return sites


def rows(site, monkeypatch):
    output = answer(images.ImageShow, site, monkeypatch, IMAGE, '-f', 'json')
    return {row['site']: row for row in json.loads(output)}


def wait_for_estimate(site, monkeypatch):
    """Wait until a site shows the time left for rennes, and return the row."""
    polled = []

    def tells():
        polled.append(rows(site, monkeypatch)['rennes'])
        return polled[-1]['seconds_left'] is not None

    wait(tells)
    return polled[-1]


def test_p9_every_site_shows_a_running_transfer(slow, monkeypatch):
    monkeypatch.setattr(asking, '_ACTIVE_SECONDS', 0.1)
    monkeypatch.setattr(asking, '_IDLE_SECONDS', 0.1)
    for site in slow:
        row = wait_for_estimate(site, monkeypatch)
        assert row['state'] == 'pulling' and row['node'] == 'rennes/rennes'
        assert row['sources'].keys() == {'paris'}
        assert 0 < row['sources']['paris'] < 8_000_000
        assert row['transferred_bytes'] > 0
        assert row['missing_bytes'] == 12_000_000 - row['present_bytes']
    paris, rennes, _ = slow
    table = answer(images.ImageShow, rennes, monkeypatch, IMAGE)
    assert 'iB/s' in table and ' left ' in table
    assert max(map(len, table.splitlines())) <= 120
    with monkeypatch.context() as widest:  # as on a slow link
        widest.setattr(images.cells, 'rate', lambda _: '1023.9 KiB/s')
        widest.setattr(Progress, 'seconds_left', 59 * 60)
        table = answer(images.ImageShow, rennes, monkeypatch, IMAGE)
    assert max(map(len, table.splitlines())) <= 120
    for site in slow:
        wait(
            lambda s=site: (
                rows(s, monkeypatch)['rennes']['state'] == 'complete'
            )
        )
        row = rows(site, monkeypatch)['rennes']
        # The value is bounded by the bytes that the rate limiter has counted.
        counted = rennes.agent.transfers.traffic.incoming.state().bytes
        assert (
            12_000_000
            <= row['transferred_bytes']
            <= sum(counted['paris'].values())
        )
        assert not row['sources'] and row['missing_bytes'] == 0


def test_p9_watch_ends_when_replication_completes(slow, monkeypatch):
    monkeypatch.setattr(images, '_WATCH_SECONDS', 0.2)
    nantes = slow[2]
    lines = answer(
        images.ImageShow, nantes, monkeypatch, IMAGE, '--watch', '-f', 'json'
    ).splitlines()
    events = [json.loads(line) for line in lines]
    assert all(item['image'] == IMAGE and item['at'] for item in events)
    states = [item['state'] for item in events if item['site'] == 'rennes']
    assert states[-1] == 'complete' and 'pulling' in states
    assert len(states) < 110
    # A complete image needs one poll, which prints human-readable lines.
    text = answer(images.ImageShow, nantes, monkeypatch, IMAGE, '--watch')
    assert len(text.splitlines()) == 3
    assert re.search(r'Z rennes \(geo\): complete, 100%, 11.4 of', text)


def test_a_terminal_keeps_only_the_last_frame(slow, monkeypatch):
    monkeypatch.setattr(images, '_WATCH_SECONDS', 0.2)
    monkeypatch.setenv('TERM', 'xterm')
    command, app = at_site(images.ImageShow, slow[1], monkeypatch)
    app.stdout = Terminal()
    parsed = command.get_parser('x').parse_args([IMAGE, '--watch'])
    assert command.run(parsed) == 0
    *frames, last = re.split('\x1b\\[[0-9]+F\x1b\\[J', app.stdout.getvalue())
    assert len(frames) > 5 and any(' left ' in item for item in frames)
    assert '\x1b' not in last and last.count('complete') == 2


def test_keyboard_interrupt_ends_the_watch(monkeypatch, capsys):
    """The command exits with the usual status 130 and without a traceback."""

    def interrupted(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(images.ImageShow, '_make_poller', interrupted)
    assert main.main(['image', 'show', IMAGE, '--watch']) == 130
    assert 'Traceback' not in capsys.readouterr().err
    assert main.main(['image', 'show', IMAGE, '--watch', '-f', 'csv']) == 1


def test_p7_invalid_progress_from_a_peer_is_not_shown(slow, monkeypatch):
    _, rennes, nantes = slow
    real_reports = rennes.agent.storage.local_progress.current_reports
    (real_report,) = real_reports(IMAGE)
    good = real_report.to_document()
    bad_reports = itertools.cycle(
        [
            None,
            [None],
            [{**good, 'site': 'paris', 'node': 'paris/paris'}],
            [{**good, 'node': 'paris/paris'}],
            [{**good, 'here': -1}],
            [{**good, 'pull': {'state': '\x1b[2J'}}],
            [good] * 1000,
        ]
    )
    requests = []
    monkeypatch.setattr(
        rennes.agent.peer_server,
        '_calls',
        {
            **rennes.agent.peer_server._calls,
            messages.PROGRESS.path: lambda peer, document: (
                requests.append(peer),
                {'reports': next(bad_reports)},
            )[1],
        },
    )
    monkeypatch.setattr(asking, '_UNREACHABLE_SECONDS', 0.0)
    for _ in range(7):
        by_site = rows(nantes, monkeypatch)
        assert by_site['rennes']['transferred_bytes'] is None
        assert by_site['paris']['state'] == 'complete'
    assert requests


def test_a_peer_that_refuses_the_call_is_not_asked_each_time(
    slow, monkeypatch
):
    _, rennes, nantes = slow
    calls = dict(rennes.agent.peer_server._calls)
    del calls[messages.PROGRESS.path]
    monkeypatch.setattr(rennes.agent.peer_server, '_calls', calls)
    rows(nantes, monkeypatch)
    requests, call = [], nantes.agent.peers['rennes'].call
    monkeypatch.setattr(
        nantes.agent.peers['rennes'],
        'call',
        lambda route, request: (
            requests.append(route.path),
            call(route, request),
        )[1],
    )
    for _ in range(10):
        assert rows(nantes, monkeypatch)['rennes']['transferred_bytes'] is None
    assert requests.count(messages.PROGRESS.path) <= 1
