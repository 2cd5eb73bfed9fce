# SPDX-License-Identifier: Apache-2.0
"""P8: how an agent decides that another site is dead."""

from types import SimpleNamespace

import pytest

from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.local_state import LocalStateStore
from glance_geo.replication.cluster import dead_sites
from glance_geo.replication.cluster.dead_sites import DeadSiteDetector

SITES = ('paris', 'rennes', 'nantes', 'lyon')
HOUR = 3600.0


class Syncs(dict):
    """The sync state of paris for each of its peers."""

    def __init__(self):
        super().__init__(
            {
                site: SimpleNamespace(
                    reachable=True,
                    answered=0.0,
                    tried=0.0,
                    is_gossip_peer=True,
                    retired=False,
                    reached_by=None,
                    schedule_probe=lambda site=site: self.asked.append(site),
                )
                for site in SITES[1:]
            }
        )
        self.asked, self.callers = [], set()

    def has_sent_request(self, site):
        return site in self.callers


class Watch:
    """Runs the dead site detector of paris on a fake clock."""

    def __init__(self, monkeypatch):
        self.now = 1000.0
        clock = SimpleNamespace(monotonic=lambda: self.now)
        monkeypatch.setattr(dead_sites, 'time', clock)
        self.syncs = Syncs()
        self.notes = LocalStateStore(MemoryBackend(), 'paris')
        self.start()

    def start(self):
        self.absent = DeadSiteDetector(
            self.notes, self.syncs, lambda sync: sync.reached_by
        )

    def look(self, hours):
        """Poll every ten minutes and return the dead sites at the end."""
        for _ in range(round(6 * hours)):
            self.now += HOUR / 6
            dead = self.absent.refresh(SITES)
        return {*dead}


@pytest.fixture
def watch(monkeypatch):
    return Watch(monkeypatch)


def test_p8_unreachable_site_is_dead_after_a_day_excluding_downtime(watch):
    watch.look(1)
    watch.syncs['lyon'].reachable = False
    assert watch.look(20) == set()
    # The agent restarts after a long outage and has not contacted any peer
    # yet.
    watch.now += 100 * HOUR
    watch.syncs['lyon'].reachable = None
    watch.start()
    assert watch.look(1) == set()
    watch.syncs['lyon'].reachable = False
    assert watch.look(2) == set()
    assert watch.look(3) == {'lyon'} == {*watch.absent.known()}
    watch.syncs['lyon'].reachable = True
    assert watch.look(1 / 6) == {*watch.absent.known()} == set()
    watch.absent.dead_after = 0
    watch.syncs['lyon'].reachable = False
    assert watch.look(50) == set()


@pytest.mark.parametrize('sign', ['calls', 'answered'])
def test_p8_any_contact_resets_the_dead_site_timer(watch, sign):
    lyon = watch.syncs['lyon']
    lyon.reachable = False
    assert watch.look(20) == set()
    if sign == 'calls':
        watch.syncs.callers.add('lyon')
    else:
        lyon.answered = watch.now + 1
    watch.look(1 / 6)
    watch.syncs.callers.clear()
    assert watch.look(23) == set()
    assert watch.look(2) == {'lyon'}


def test_p8_indirect_reachability_is_not_trusted_forever(watch):
    watch.syncs['lyon'].reachable = False
    watch.syncs['lyon'].reached_by = 'nantes'
    assert watch.look(6 * 24) == set()
    assert watch.look(2 * 24) == {'lyon'}


def test_p8_partitioned_site_declares_no_peer_dead(watch):
    for site in ('rennes', 'lyon'):
        watch.syncs[site].reachable = False
    assert watch.look(100) == set()


def test_non_gossip_peers_are_probed_periodically(watch):
    watch.syncs['lyon'].is_gossip_peer = False
    watch.syncs['lyon'].tried = watch.now
    watch.look(5 / 6)
    assert not watch.syncs.asked
    watch.look(1)
    assert {*watch.syncs.asked} == {'lyon'}
