# SPDX-License-Identifier: Apache-2.0
"""A cut link is not mistaken for a site that is down, and a peer that never
responds blocks nothing.
"""

import socket
import sys
import threading
from unittest import mock

import pytest

from glance_geo.replication.cluster.liveness import LivenessMonitor
from glance_geo.replication.cluster.peers import Peer
from glance_geo.replication.rpc import messages

YEAR = 365 * 86_400


def states(node):
    """Return the states that ``site list`` shows for the other sites."""
    rows = node.run('site', 'list')
    return {r['site']: r['state'] for r in rows if r['site'] != node.site}


def test_p3_a_site_that_others_reach_is_suspected_and_not_down(cloud):
    paris, rennes, nantes = cloud
    cloud.sleep(5)
    assert states(paris) == {'rennes': 'alive', 'nantes': 'alive'}
    cloud.cut(paris, nantes)
    image = paris.images.create()
    cloud.wait_for(lambda: image in nantes.images.list(), 2)
    cloud.sleep(70)
    assert states(paris) == {'rennes': 'alive', 'nantes': 'suspect'}
    assert (
        'nantes is unreachable from this site, but reachable from site rennes'
        in paris.attempt('check').output['summary']
    )
    nantes.kill()
    cloud.wait_for(
        lambda: 'site nantes is down' in paris.attempt('check').text
    )
    assert states(paris) == {'rennes': 'alive', 'nantes': 'down'}
    assert {p.site: (p.reachable, p.state) for p in paris.status().peers} == {
        'rennes': (True, 'alive'),
        'nantes': (False, 'down'),
    }
    # With no peer to ask, paris cannot tell which side is disconnected.
    rennes.kill()
    cloud.wait_for(lambda: {*states(paris).values()} == {'suspect'})


def test_p9_a_site_that_calls_in_is_not_down(cloud):
    """The link works in one direction only, as behind a NAT or a firewall."""
    paris, rennes, nantes = cloud
    for node in (paris, rennes):
        cloud.cut(node, nantes, both_ways=False)
    for _ in range(3):
        cloud.sleep(40)
        assert states(paris) == {'rennes': 'alive', 'nantes': 'suspect'}


def test_a_probe_for_another_site_reports_only_known_peers(cloud):
    paris, rennes, _ = cloud
    request = messages.ProbeRequest(['unknown', 'rennes', 'nantes'])
    response = paris.client(rennes).call(messages.PROBE, request)
    assert response.reached == {'nantes': True}


@pytest.mark.real_time
def test_p3_five_hundred_peers_that_hang_take_few_threads(make_cloud):
    before = threading.active_count()
    cloud = make_cloud('paris', 'rennes')
    paris, rennes = cloud
    hanging = [f's{number}' for number in range(500)]
    with socket.create_server(('127.0.0.1', 0), backlog=1024) as silent:
        address = f'127.0.0.1:{silent.getsockname()[1]}'
        peers = [cloud.peers_option(), *(f'{s}@{address}' for s in hanging)]
        paris.restart(peers=','.join(peers))
        client = rennes.client(paris)
        # Background tasks schedule probes too, so record who does.
        callers = []
        with mock.patch.object(
            Peer,
            'schedule_probe',
            lambda _: callers.append(sys._getframe(1).f_code),
        ):
            for _ in range(10):
                client.call(
                    messages.PROBE, messages.ProbeRequest(hanging[:64])
                )
        probes = callers.count(LivenessMonitor.handle_probe.__code__)
        assert 0 < probes <= 2, 'a member could keep all threads busy'
        paris.run('sync')
        for _ in range(5):
            rennes.images.create()
            cloud.sync()
            # The pools of two agents start up to about 80 threads on demand.
            assert threading.active_count() - before < len(hanging) // 4


@pytest.mark.parametrize('jump', [-1800, YEAR])
def test_p9_a_clock_that_jumps_is_reported_and_disturbs_nothing(cloud, jump):
    paris, rennes, _ = cloud
    for paris.clock_error in (jump, 0):
        for node in cloud:
            node.images.create()
        cloud.sleep(15)
        assert len({frozenset(node.images.list()) for node in cloud}) == 1
        assert states(paris) == {'rennes': 'alive', 'nantes': 'alive'}
        (seen,) = (p for p in rennes.status().peers if p.site == 'paris')
        assert seen.clock_ahead_seconds == pytest.approx(
            paris.clock_error, abs=2
        )
        status = paris.status()
        ages = [
            status.uptime_seconds,
            *(peer.last_sync_seconds_ago for peer in status.peers),
            *(
                task.last_run_seconds_ago
                for task in status.workers
                if task.runs
            ),
        ]
        assert all(0 <= age < 60 for age in ages)
