# SPDX-License-Identifier: Apache-2.0
"""P9: what moves is shown while it does, at every site, and nobody writes
records for that."""

import io
import itertools
import json
import re

import pytest

from glance_geo.cmd import images, main
from glance_geo.cmd import screen as cmd_screen
from glance_geo.core.images.progress import Progress, State
from glance_geo.core.transfer import rates
from glance_geo.core.transfer.stats import RateMeter, TransferStats
from glance_geo.operations import images as operations
from glance_geo.operations.images import ImageReplicationStatus
from glance_geo.replication.replicas import remote_progress as asking
from glance_geo.replication.replicas import watcher
from glance_geo.replication.replicas.replica_status import ReplicaStatus
from tests.support import agents
from tests.support.agents import IMAGE, data_of, wait
from tests.support.commands import answer, at_site

pytestmark = pytest.mark.system

authority = agents.authority  # fixtures
sites = agents.sites


# -- reckoning ------------------------------------------------------------
def test_a_rate_is_that_of_the_last_seconds():
    meter = RateMeter()
    assert meter.rate(0) == 0
    for tenth in range(200):
        meter.add(100, tenth / 10)
    assert meter.rate(20) == pytest.approx(1000, rel=0.1)
    assert 0 < meter.rate(25) < 600 and meter.rate(31) == 0
    # After a pause it is told at once, and not as an average with it.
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
def test_p7_a_movement_that_makes_no_sense_is_none(value):
    assert TransferStats.from_wire(value) is None


def test_time_left_is_told_of_what_comes_alone():
    coming = TransferStats(50, 10, {'paris': 8})
    its = Progress(State.PULLING, 100, 205, stats=coming)
    assert its.is_transferring and its.seconds_left == 11
    for other in (
        Progress(State.PULLING, 100, 205),
        Progress(State.PULLING, 100, None, stats=coming),
        Progress(State.PULLING, 100, 205, stats=TransferStats(50)),
        Progress(State.FAILED, 100, 205, stats=coming),
    ):
        assert other.seconds_left is None


def looks(*found):
    """Return what watching yields of some looks: the names that changed."""
    its = iter(found)
    pauses = []

    def look():
        places = [
            ReplicaStatus(site, 'geo', progress, 'required', '')
            for site, progress in next(its).items()
        ]
        return ImageReplicationStatus(IMAGE, places, set(), (), None)

    changes = [
        [place.site for place in changed]
        for _, changed in operations.watch(look, lambda: pauses.append(1))
    ]
    assert len(pauses) == len(changes) - 1
    return changes


def test_watching_tells_each_change_once_and_ends_when_all_is_whole():
    whole = Progress(State.COMPLETE, 100, 100)
    half, more = (Progress(State.PULLING, n, 1000) for n in (500, 504))
    failed, again = (
        Progress(State.FAILED, held, 1000, error=error)
        for held, error in (
            (504, 'site paris is away; site nantes refuses'),
            (499, 'site nantes refuses; site paris is away'),
        )
    )
    reading = Progress(
        State.PARTIAL, 5, 1000, stats=TransferStats(5, 5, {'paris': 5})
    )
    assert looks({'paris': whole}, {}) == [['paris']]
    assert looks(
        {'paris': whole, 'rennes': half},
        {'paris': whole, 'rennes': more},
        {'paris': whole, 'rennes': failed},
        {'paris': whole, 'rennes': again},
        {'paris': whole, 'rennes': whole},
        {},
    ) == [['paris', 'rennes'], [], ['rennes'], [], ['rennes']]
    # Somebody reads there what nobody wants there.
    assert len(looks({'a': whole, 'b': reading}, {'a': whole}, {})) == 2
    # An image that is whole nowhere yet.
    assert len(looks({'a': Progress(State.NONE)}, {'a': whole}, {})) == 2


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_a_picture_takes_the_place_of_the_one_before(monkeypatch):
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
    """Rennes pulls an image from paris by a slow link."""
    monkeypatch.setattr(watcher, '_DUE_SECONDS', 0.1)
    paris, rennes, _ = sites
    rennes.agent.transfers.traffic.set_limits(rates.parse(['2M']), {})
    paris.create(data_of(12_000_000), geo_policy='sites', geo_sites='rennes')
    for site in sites:
        wait(lambda s=site: s.records.get('image', IMAGE))
    return sites


def rows(site, monkeypatch):
    said = answer(images.ImageShow, site, monkeypatch, IMAGE, '-f', 'json')
    return {row['site']: row for row in json.loads(said)}


def coming(site, monkeypatch):
    """Return what a site shows of rennes once it tells how long it takes."""
    found = []

    def tells():
        found.append(rows(site, monkeypatch)['rennes'])
        return found[-1]['seconds_left'] is not None

    wait(tells)
    return found[-1]


def test_p9_each_site_shows_what_comes_to_one_while_it_does(slow, monkeypatch):
    monkeypatch.setattr(asking, '_ACTIVE_SECONDS', 0.1)
    monkeypatch.setattr(asking, '_IDLE_SECONDS', 0.1)
    for site in slow:
        its = coming(site, monkeypatch)
        assert its['state'] == 'pulling' and its['node'] == 'rennes/rennes'
        assert its['sources'].keys() == {'paris'}
        assert 0 < its['sources']['paris'] < 8_000_000
        assert its['transferred_bytes'] > 0
        assert its['missing_bytes'] == 12_000_000 - its['present_bytes']
    paris, rennes, _ = slow
    table = answer(images.ImageShow, rennes, monkeypatch, IMAGE)
    assert 'iB/s' in table and 'complete in' in table
    assert max(map(len, table.splitlines())) <= 120
    for site in slow:
        wait(
            lambda s=site: (
                rows(s, monkeypatch)['rennes']['state'] == 'complete'
            )
        )
        its = rows(site, monkeypatch)['rennes']
        # It is what the link's budget has counted, however much that was.
        paid = rennes.agent.transfers.traffic.incoming.state()['bytes']
        assert (
            12_000_000
            <= its['transferred_bytes']
            <= sum(paid['paris'].values())
        )
        assert not its['sources'] and its['missing_bytes'] == 0


def test_p9_watching_ends_when_it_is_whole(slow, monkeypatch):
    monkeypatch.setattr(images, '_WATCH_SECONDS', 0.2)
    nantes = slow[2]
    lines = answer(
        images.ImageShow, nantes, monkeypatch, IMAGE, '--watch', '-f', 'json'
    ).splitlines()
    told = [json.loads(line) for line in lines]
    assert all(each['image'] == IMAGE and each['at'] for each in told)
    held = [each['state'] for each in told if each['site'] == 'rennes']
    assert held[-1] == 'complete' and 'pulling' in held
    assert len(held) < 110
    # It is whole: one look, and lines that a person reads.
    text = answer(images.ImageShow, nantes, monkeypatch, IMAGE, '--watch')
    assert len(text.splitlines()) == 3
    assert re.search(r'Z rennes \(geo\): complete, 100%, 11.4 of', text)


def test_a_terminal_keeps_the_last_picture_alone(slow, monkeypatch):
    monkeypatch.setattr(images, '_WATCH_SECONDS', 0.2)
    monkeypatch.setenv('TERM', 'xterm')
    command, app = at_site(images.ImageShow, slow[1], monkeypatch)
    app.stdout = Terminal()
    parsed = command.get_parser('x').parse_args([IMAGE, '--watch'])
    assert command.run(parsed) == 0
    *pictures, last = re.split('\x1b\\[[0-9]+F\x1b\\[J', app.stdout.getvalue())
    assert len(pictures) > 5 and any(
        'complete in' in each for each in pictures
    )
    assert '\x1b' not in last and last.count('complete') == 2


def test_somebody_who_has_seen_enough_ends_it(monkeypatch, capsys):
    """Without a traceback, and as programs end that are interrupted."""

    def interrupted(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(images.ImageShow, '_make_poller', interrupted)
    assert main.main(['image', 'show', IMAGE, '--watch']) == 130
    assert 'Traceback' not in capsys.readouterr().err
    assert main.main(['image', 'show', IMAGE, '--watch', '-f', 'csv']) == 1


def test_p7_what_another_site_makes_up_is_not_shown(slow, monkeypatch):
    _, rennes, nantes = slow
    true = rennes.agent.storage.local_progress.current_reports
    (good,) = true(IMAGE)
    lies = itertools.cycle(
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
    asked = []
    monkeypatch.setattr(
        rennes.agent.peer_server,
        '_calls',
        {
            **rennes.agent.peer_server._calls,
            asking.CALL: lambda peer, document: (
                asked.append(peer),
                rennes.agent.peer_server._pack({'holdings': next(lies)}),
            )[1],
        },
    )
    monkeypatch.setattr(asking, '_UNREACHABLE_SECONDS', 0.0)
    for _ in range(7):
        its = rows(nantes, monkeypatch)
        assert its['rennes']['transferred_bytes'] is None
        assert its['paris']['state'] == 'complete'
    assert asked


def test_a_peer_that_refuses_the_call_is_not_asked_each_time(
    slow, monkeypatch
):
    _, rennes, nantes = slow
    calls = dict(rennes.agent.peer_server._calls)
    del calls[asking.CALL]
    monkeypatch.setattr(rennes.agent.peer_server, '_calls', calls)
    rows(nantes, monkeypatch)
    asked, ask = [], nantes.agent.peers['rennes'].ask
    monkeypatch.setattr(
        nantes.agent.peers['rennes'],
        'ask',
        lambda path, *rest: (asked.append(path), ask(path, *rest))[1],
    )
    for _ in range(10):
        assert rows(nantes, monkeypatch)['rennes']['transferred_bytes'] is None
    assert asked.count(asking.CALL) <= 1
