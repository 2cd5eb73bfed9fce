# SPDX-License-Identifier: Apache-2.0
"""Liveness: a cut link is not mistaken for a site that is down, and a peer
that never responds blocks nothing.
"""

import contextlib
import socket
import threading
import time
from types import SimpleNamespace

import pytest

from glance_geo.core import errors, health
from glance_geo.replication.api import peer_server
from glance_geo.replication.api.peer_server import format_date
from glance_geo.replication.cluster import liveness
from glance_geo.replication.cluster.peers import LivenessState, Peer
from glance_geo.replication.rpc import messages
from tests.support import agents
from tests.support.agents import IMAGE, Site, data_of, wait

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture


@pytest.fixture
def cut(tmp_path, authority):
    """Return three sites. Paris calls nantes at a port that never responds."""
    with socket.create_server(('127.0.0.1', 0)) as silent:
        all_sites = [
            Site(name, tmp_path, authority)
            for name in ('paris', 'rennes', 'nantes')
        ]
        paris, rennes, nantes = all_sites
        for site in all_sites:
            site.serve()
        wrong = SimpleNamespace(name='nantes', port=silent.getsockname()[1])
        paris.connect([rennes, wrong])
        rennes.connect([paris, nantes])
        nantes.connect([rennes])
        for site in all_sites:
            site.run()
        yield all_sites
        for site in all_sites:
            with contextlib.suppress(OSError):
                site.stop()


def states(site):
    return {
        name: (status.state, status.reached_by)
        for name, status in site.agent.sync_service.liveness.refresh().items()
    }


def test_p3_a_site_that_others_reach_is_suspected_and_not_down(
    cut, monkeypatch
):
    paris, rennes, nantes = cut
    assert states(rennes) == {
        'paris': (LivenessState.ALIVE, None),
        'nantes': (LivenessState.ALIVE, None),
    }
    monkeypatch.setattr(liveness, '_WAIT_SECONDS', 1.0)
    # The port accepts connections but never responds. Other work continues.
    wait(
        lambda: (
            states(paris)
            == {
                'rennes': (LivenessState.ALIVE, None),
                'nantes': (LivenessState.SUSPECT, 'rennes'),
            }
        )
    )
    paris.create(data_of(1000))
    wait(lambda: nantes.records.get('image', IMAGE), 5)

    nantes.serving.stop()
    wait(lambda: states(paris)['nantes'] == (LivenessState.DOWN, None))
    assert states(paris)['rennes'] == (LivenessState.ALIVE, None)
    # With no peer to ask, paris cannot tell which side is cut off.
    rennes.serving.stop()
    wait(
        lambda: (
            states(paris)
            == {
                'rennes': (LivenessState.SUSPECT, None),
                'nantes': (LivenessState.SUSPECT, None),
            }
        )
    )


def unreachable_site(name, port=1):
    """Return a site at a port that has no listener."""
    return SimpleNamespace(name=name, port=port)


@pytest.fixture
def make(tmp_path, authority):
    """Return a function that starts sites, given the ``peers`` of each."""
    all_sites = {}

    def all_of(**peers):
        all_sites.update(
            {name: Site(name, tmp_path, authority) for name in peers}
        )
        for site in all_sites.values():
            site.serve()
        for name, peer_list in peers.items():
            all_sites[name].connect(
                [
                    all_sites[peer] if type(peer) is str else peer
                    for peer in peer_list
                ]
            )
        for site in all_sites.values():
            site.run()
        return all_sites.values()

    yield all_of
    for site in all_sites.values():
        site.stop()


def test_p9_a_site_that_calls_in_is_not_down(make):
    """The link works in one direction only, as behind a NAT or a firewall."""
    paris, _, _ = make(
        paris=['rennes', unreachable_site('nantes')],
        rennes=['paris', unreachable_site('nantes')],
        nantes=['paris'],
    )
    wait(lambda: paris.agent.peer_table['nantes'].has_sent_request)
    for _ in range(3):
        wait(lambda: states(paris)['nantes'] == (LivenessState.SUSPECT, None))
        assert states(paris)['rennes'] == (LivenessState.ALIVE, None)


def test_p9_status_and_health_agree_on_liveness(make, monkeypatch):
    monkeypatch.setattr(liveness, '_WATCH_SECONDS', 0.1)
    paris, rennes, _ = make(
        paris=['rennes', unreachable_site('nantes'), unreachable_site('lyon')],
        rennes=['paris', 'nantes', unreachable_site('lyon')],
        nantes=['rennes'],
    )

    def told():
        paris.agent.sync_service.liveness._run()
        return {
            peer.site: (peer.reachable, peer.state)
            for peer in paris.agent.status().peers
        }

    wait(
        lambda: (
            told()
            == {
                'rennes': (True, 'alive'),
                'nantes': (False, 'suspect'),
                'lyon': (False, 'down'),
            }
        )
    )
    assert {name: state for name, (state, _) in states(paris).items()} == {
        'rennes': 'alive',
        'nantes': 'suspect',
        'lyon': 'down',
    }
    # Wait until rennes has reached nantes.
    wait(
        lambda: (
            told()
            and 'nantes is unreachable from this site, '
            'but reachable from site rennes'
            in health.summary(paris.agent.status())[1]
        )
    )
    _, text = health.summary(paris.agent.status())
    assert 'site lyon is down' in text


def test_p3_five_hundred_peers_that_hang_take_few_threads(make, monkeypatch):
    with socket.create_server(('127.0.0.1', 0), backlog=1024) as silent:
        others = [
            unreachable_site(f's{number}', silent.getsockname()[1])
            for number in range(500)
        ]
        before = threading.active_count()
        paris, rennes = make(paris=['rennes', *others], rennes=['paris'])
        wait(lambda: paris.agent.peer_table['rennes'].reachable)
        with monkeypatch.context() as counted:
            tried = []
            counted.setattr(
                Peer, 'schedule_probe', lambda peer: tried.append(peer)
            )
            request = {'sites': [f's{number}' for number in range(64)]}
            for _ in range(10):
                rennes.agent.peers['paris'].call(messages.PROBE, request)
            assert len(tried) <= 2, 'a member keeps all threads busy'
        paris.agent.syncs.pull_soon()
        max_threads = 0
        for number in range(5):
            id = f'{number}{IMAGE[1:]}'
            rennes.records.create('image', id, lambda present: {'name': 'x'})
            rennes.agent.sync_service.written()
            wait(lambda id=id: paris.records.get('image', id))
            max_threads = max(max_threads, threading.active_count() - before)
        # The pools of two agents start threads on demand, up to about 80
        # regardless of the number of peers.
        assert max_threads < len(others) // 4


def test_p9_a_clock_skew_of_a_year_is_reported(cut, monkeypatch):
    paris, rennes, _ = cut
    honest = format_date
    monkeypatch.setattr(
        peer_server, 'format_date', lambda now: honest(now - 365 * 24 * 3600)
    )

    def told():
        return rennes.agent.syncs['paris'].status().clock_ahead_seconds

    wait(lambda: (told() or 0) < -31_000_000)
    monkeypatch.setattr(
        peer_server, 'format_date', lambda now: 'no time at all'
    )
    wait(lambda: told() is None)
    monkeypatch.setattr(peer_server, 'format_date', honest)
    wait(lambda: told() is not None and abs(told()) < 30)


def test_p9_a_clock_that_jumps_changes_nothing(make, monkeypatch):
    paris, rennes = make(paris=['rennes'], rennes=['paris'])
    wait(lambda: paris.agent.peer_table['rennes'].reachable)
    now = time.time
    for jump in (-365 * 24 * 3600, 365 * 24 * 3600):
        monkeypatch.setattr(time, 'time', lambda jump=jump: now() + jump)
        rennes.records.update('task', str(jump), lambda present: {})
        rennes.agent.sync_service.written()
        wait(lambda jump=jump: paris.records.get('task', str(jump)))
        assert states(paris) == {'rennes': (LivenessState.ALIVE, None)}
        status = paris.agent.status()
        (peer,) = status.peers
        assert 0 <= peer.last_sync_seconds_ago < 60
        assert 0 <= status.uptime_seconds < 600
        assert all(
            0 <= worker.last_run_seconds_ago < 600
            for worker in status.workers
            if worker.runs
        )


def test_p7_malformed_liveness_requests_are_rejected(cut):
    paris, rennes, _ = cut
    for sites in (None, 7, [7], ['x'] * 65, ['\n']):
        with pytest.raises(errors.PeerRefused, match='malformed'):
            paris.agent.peers['rennes'].call(messages.PROBE, {'sites': sites})
    assert paris.agent.peers['rennes'].call(
        messages.PROBE, {'sites': ['nobody', 'rennes', 'nantes']}
    ) == messages.ProbeResponse({'nantes': True})
