# SPDX-License-Identifier: Apache-2.0
"""P8: how an agent decides that another site is dead."""

import pytest

from glance_geo.replication.cluster.peers import LivenessState, SiteLiveness
from tests.support.agents.peers import peer_table
from tests.support.records.stored_records import memory_store

SITES = ('paris', 'rennes', 'nantes', 'lyon')
HOUR = 3600.0


class Watch:
    """Runs the peer table of paris in simulated time."""

    def __init__(self, clock):
        self.clock = clock
        self.records = memory_store('paris')
        self.start()

    def start(self):
        self.peers = peer_table('paris', self.records, SITES[1:], self.clock)
        for peer in self.peers.values():
            peer.record_success()

    def look(self, hours):
        """Poll every ten minutes and return the dead sites at the end."""
        for _ in range(round(6 * hours)):
            self.clock.sleep(HOUR / 6)
            dead = self.peers.update_downtimes(SITES)
        return {*dead}


@pytest.fixture
def watch(runtime):
    return Watch(runtime.clock)


def test_p8_unreachable_site_is_dead_after_a_day_excluding_downtime(watch):
    watch.look(1)
    watch.peers['lyon'].reachable = False
    assert watch.look(20) == set()
    # The agent restarts after a long outage and has not contacted any peer
    # yet.
    watch.clock.sleep(100 * HOUR)
    watch.start()
    watch.peers['lyon'].reachable = None
    assert watch.look(1) == set()
    watch.peers['lyon'].reachable = False
    assert watch.look(2) == set()
    assert watch.look(3) == {'lyon'} == {*watch.peers.dead_sites()}
    assert watch.peers['lyon'].state is LivenessState.DEAD
    watch.peers['lyon'].reachable = True
    assert watch.look(1 / 6) == {*watch.peers.dead_sites()} == set()
    watch.peers.dead_after = 0
    watch.peers['lyon'].reachable = False
    assert watch.look(50) == set()


@pytest.mark.parametrize('sign', ['calls', 'answered'])
def test_p8_any_contact_resets_the_dead_site_timer(watch, sign):
    lyon = watch.peers['lyon']
    lyon.reachable = False
    assert watch.look(20) == set()
    watch.clock.sleep(1)
    if sign == 'calls':
        lyon.record_request()
    else:
        lyon.record_success()
        lyon.reachable = False
    watch.peers.update_downtimes(SITES)
    assert watch.look(23) == set()
    assert watch.look(2) == {'lyon'}


def test_p8_indirect_reachability_is_not_trusted_forever(watch):
    watch.peers['lyon'].reachable = False
    watch.peers['lyon'].indirect_result = SiteLiveness(
        LivenessState.SUSPECT, 'nantes'
    )
    assert watch.look(6 * 24) == set()
    assert watch.look(2 * 24) == {'lyon'}


def test_p8_partitioned_site_declares_no_peer_dead(watch):
    for site in ('rennes', 'lyon'):
        watch.peers[site].reachable = False
    assert watch.look(100) == set()


def test_non_gossip_peers_are_probed_periodically(watch):
    watch.peers['lyon'].is_gossip_peer = False
    watch.look(5 / 6)
    assert not any(peer.probe_due for peer in watch.peers.values())
    watch.look(1)
    assert {site for site, peer in watch.peers.items() if peer.probe_due} == {
        'lyon'
    }
