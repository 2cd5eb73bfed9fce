# SPDX-License-Identifier: Apache-2.0
"""P3: peers that never respond delay no exchange with other peers, and occupy
a bounded number of threads. Also: a retired site leaves no state behind.
"""

from unittest import mock

import pytest
from studylib.cloud import Cloud

from glance_geo.core import errors
from glance_geo.replication.cluster import retirement
from glance_geo.replication.cluster.peers import LivenessState
from glance_geo.replication.sync.anti_entropy import PeerNotReady
from glance_geo.replication.sync.gossip import PeerSyncs
from glance_geo.replication.sync.peer_sync import MAX_EXCHANGES, PeerSync
from tests.support.agents.peers import peer_table, sync_context
from tests.support.records.stored_records import memory_store

HANGING = [f'hanging-{number}' for number in range(500)]
RESPONSIVE = [f'responsive-{number}' for number in range(40)]
TIMEOUT_SECONDS = 30.0


class Exchanges:
    """Replaces the exchanges of paris, and counts those in progress.

    :ivar completed: the sites that have responded, in order
    :ivar hanging: the sites that do not respond
    """

    def __init__(self, runtime, simulation, monkeypatch):
        self.completed, self.hanging = [], set()
        self.running = self.max_running = 0
        self._clock = runtime.clock
        monkeypatch.setattr(PeerSync, 'run_once', lambda sync: self._run(sync))
        records = memory_store('paris')
        peers = peer_table('paris', records, HANGING + RESPONSIVE, self._clock)
        self.syncs = PeerSyncs(sync_context(runtime, records, peers))
        for site, sync in self.syncs.items():
            sync.peer.client.vector = None
            sync.peer.is_gossip_peer = site in RESPONSIVE[1:]
            sync.start()
        self.syncs.pull_soon()
        simulation.run(1)
        self.completed.clear()
        self.max_running = 0

    def _run(self, sync):
        sync._pull_due = sync._notify_due = False
        self.running += 1
        self.max_running = max(self.max_running, self.running)
        hangs = sync.peer.site in self.hanging
        self._clock.sleep(TIMEOUT_SECONDS if hangs else 0.01)
        self.running -= 1
        if hangs:
            raise errors.Unreachable('timed out')
        self.completed.append(sync.peer.site)

    def hang(self, sites):
        self.hanging.update(sites)
        for site in sites:
            self.syncs[site].pull_soon()


@pytest.fixture
def exchanges(runtime, simulation, monkeypatch):
    return Exchanges(runtime, simulation, monkeypatch)


def test_p3_hung_peer_does_not_delay_others(exchanges, simulation):
    """The peer was responsive, so it shares the limit of the others."""
    exchanges.hang(RESPONSIVE[1:2])
    simulation.run(10)
    assert {*exchanges.completed} == {*RESPONSIVE[2:]}


def test_p3_hung_peers_use_at_most_half_of_the_threads(exchanges, simulation):
    exchanges.hang(HANGING)
    simulation.run(1)
    assert exchanges.running == MAX_EXCHANGES
    simulation.run(60)
    assert len(exchanges.completed) == 6 * len(RESPONSIVE[1:])
    exchanges.hang(RESPONSIVE)
    simulation.run(300)
    assert exchanges.max_running == 2 * MAX_EXCHANGES


def test_p3_peer_that_notifies_overtakes_hung_peers(exchanges, simulation):
    site = RESPONSIVE[0]  # not a gossip peer
    exchanges.hang(HANGING)
    exchanges.syncs[site].pull_soon()
    simulation.run(1)
    assert site not in exchanges.completed
    exchanges.syncs.on_notification(site, None)
    simulation.run(1)
    assert site in exchanges.completed


@pytest.mark.parametrize('is_known', [True, False])
def test_p3_notification_during_an_exchange_causes_another_pull(
    exchanges, simulation, is_known
):
    sync = exchanges.syncs[RESPONSIVE[0]]  # not a gossip peer
    sync.peer.reachable = is_known or None
    exchanges.hang(HANGING)
    for _ in range(2):
        sync.on_notification(None)
        simulation.run(0.005)
    simulation.run(1)
    assert exchanges.completed.count(RESPONSIVE[0]) == 2


@pytest.mark.parametrize('is_gossip_peer', [True, False])
def test_a_scanning_peer_is_reachable_and_its_pull_is_retried(
    runtime, simulation, monkeypatch, is_gossip_peer
):
    pull = mock.Mock(side_effect=[PeerNotReady('still scanning')] * 2 + [0])
    monkeypatch.setattr('glance_geo.replication.sync.peer_sync.pull', pull)
    records = memory_store('paris')
    peers = peer_table('paris', records, ['rennes'], runtime.clock)
    sync = PeerSync(sync_context(runtime, records, peers), peers['rennes'])
    sync.maintenance = mock.Mock(unfinished=False)
    sync.peer.client.vector = None
    sync.peer.is_gossip_peer = is_gossip_peer
    sync.start()
    sync.pull_soon()
    simulation.run(1)
    assert sync.peer.reachable and pull.call_count == 1
    simulation.run(8)
    assert sync.peer.reachable and pull.call_count == 3


def test_p9_state_about_a_site_ends_with_its_retirement():
    cloud = Cloud(4, 10, seed=1, progress=lambda text: None)
    with cloud.clock.ticking():
        cloud.start()
        first, *_, lost = cloud.sites.values()
        for site in cloud.sites.values():
            site.leader.service.start()
        lost.write('00000000-lost', lambda present: {'name': 'last write'})
        cloud.clock.run(30)
        lost.stop()
        cloud.clock.run(300)
        service = first.leader.service
        peer = service.contacts.peers[lost.name]
        assert peer.state is LivenessState.DOWN
        assert (
            service.attested.of(lost.name) and service.syncs[lost.name].shown
        )
        first.records.local_state.change('absences', lambda _: {lost.name: 99})
        assert lost.name in service.contacts.peers.dead_sites()

        retirement.retire(first.records, lost.name, first.name, force=True)
        service.written()
        cloud.clock.run(130)
        assert peer.retired and peer.indirect_result is None
        assert not service.contacts.peers.dead_sites()
        assert service.attested.of(lost.name) is None
        assert service.syncs[lost.name].shown is None
        assert not [
            task.errors for task in first.leader.runtime.tasks if task.errors
        ]


def test_a_site_selects_a_core_site_in_every_turn(runtime, simulation):
    records = memory_store('paris')
    records.update('site', 's0', lambda present: {'site': {'role': 'core'}})
    names = [f's{number}' for number in range(39)]
    peers = peer_table('paris', records, names, runtime.clock)
    syncs = PeerSyncs(sync_context(runtime, records, peers))
    syncs.selection_task.start()
    for _ in range(20):
        selected = []
        for _ in range(10):
            simulation.run(600)
            selected.append(peers['s0'].is_gossip_peer)
        assert any(selected)
