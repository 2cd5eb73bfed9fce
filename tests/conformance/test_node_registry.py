# SPDX-License-Identifier: Apache-2.0
"""Conformance tests for the node registry and leader election, on every
backend that nodes can share and on the fast in-memory backend.
"""

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Trait
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends import open_backend
from glance_geo.db.records import node_registry
from glance_geo.db.records.node_registry import AT_SITE
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster.leader import leader_only
from glance_geo.replication.cluster.site_record import (
    LocalNode,
    SiteRecordPublisher,
)
from tests.support.agents.site_nodes import NAMES, Nodes
from tests.support.servers import cockroach, metadata_backends

SHARED = (
    'memory',
    'redis',
    'redis-sentinel',
    'redis-cluster',
    'riak',
    'mariadb',
    'postgresql',
    cockroach.NAME,
)


@pytest.fixture(params=metadata_backends.variants(SHARED))
def engine(request, tmp_path):
    backend = open_backend(metadata_backends.url(request.param, tmp_path))
    yield backend
    backend.close()


@pytest.fixture
def site(engine):
    return Nodes(engine)


def max_failover_seconds(site):
    """Return the maximum seconds without a leader after the leader dies."""
    seconds = AT_SITE.timeout + AT_SITE.interval
    if site.notes.keeps_siblings:
        seconds += AT_SITE.lease + AT_SITE.interval
    return seconds


def take_over(site, node):
    """Send heartbeats from a node until it is the leader."""
    began = site.now
    while not node.is_leader:
        site.wait(AT_SITE.interval)
        node.send_heartbeat(None)
        assert site.now - began <= max_failover_seconds(site)


def test_a_single_node_leads_immediately_after_each_start(site):
    assert site.start(NAMES[0]).is_leader
    assert site.start(NAMES[0]).is_leader
    assert site.now == 0


def test_another_node_leads_after_the_leader_dies(site):
    first, second = site.start(NAMES[0]), site.start(NAMES[1])
    assert first.is_leader and not second.is_leader
    assert second.list_nodes()[NAMES[0]].is_leader
    take_over(site, second)
    assert not first.is_leader
    first.send_heartbeat(None)
    assert not first.is_leader and second.number > first.number


def test_another_node_leads_immediately_after_a_clean_stop(site):
    first, second = site.start(NAMES[0]), site.start(NAMES[1])
    first.leave()
    assert not first.is_leader
    second.send_heartbeat(None)
    assert second.is_leader and not second.list_nodes()[NAMES[0]].runs


def test_a_concurrent_election_has_one_winner(site):
    first, second, third = (site.start(name) for name in NAMES)
    site.wait(100)
    (
        second.send_heartbeat(None),
        third.send_heartbeat(None),
    )  # they see that the first is gone
    for _ in range(10):
        site.backend.meanwhile = lambda: third.send_heartbeat(None)
        second.send_heartbeat(None)
        assert len(site.leaders) <= 1
        site.wait(AT_SITE.interval)
    assert site.leaders in ([NAMES[1]], [NAMES[2]])


def test_p7_a_second_agent_of_one_name_is_refused(site):
    first = site.start(NAMES[0])

    def wait(seconds):
        Nodes.wait(site, seconds)
        first.send_heartbeat(None)

    site.wait = wait
    with pytest.raises(errors.ConfigurationInvalid, match='host of paris/a'):
        site.start(NAMES[0], 'another host')
    assert first.is_leader


def test_an_agent_that_moved_to_another_host_starts_after_a_while(site):
    site.start(NAMES[0])
    assert site.start(NAMES[0], 'another host').is_leader
    assert site.now <= AT_SITE.timeout + AT_SITE.interval


def test_an_agent_replaced_while_stalled_reports_an_error(site):
    first = site.start(NAMES[0])
    site.wait(60)
    second = site.start(NAMES[0], 'another host')
    with pytest.raises(errors.ConfigurationInvalid, match='another host'):
        first.send_heartbeat(None)
    assert second.is_leader and not first.is_leader


def test_a_removed_node_is_unlisted_until_it_returns(site):
    first, second = site.start(NAMES[0]), site.start(NAMES[1])
    node_registry.remove_node(site.notes, NAMES[0])
    second.send_heartbeat(None)
    assert list(second.list_nodes()) == [NAMES[1]]
    # The removed node returns.
    first.send_heartbeat(None)
    second.send_heartbeat(None)
    assert list(second.list_nodes()) == NAMES[:2] and second.is_leader


# -- leader tasks -----------------------------------------------------------
class Work:
    """Publishes the site record from one node while that node is the
    leader.
    """

    def __init__(self, site, name):
        self.node = site.start(name)
        self.records = RecordStore(site.backend, 'paris')
        self._standing = SiteRecordPublisher(
            LocalNode('paris', name, '', lambda: None, lambda: 0, None),
            leader_only(self.records, lambda: self.node.is_leader),
            (),
            dict,
            lambda address: None,
        )

    def announce(self):
        self._standing.announce()

    @property
    def reported_leader(self):
        """The node name in the site record."""
        return resolved_values(self.records.get('site', 'paris'))['site'][
            'node'
        ]


def test_a_stalled_leader_changes_nothing(site):
    first, second = (Work(site, name) for name in NAMES[:2])
    first.announce()
    assert second.reported_leader == NAMES[0]
    take_over(site, second.node)
    second.announce()
    first.announce()
    assert first.reported_leader == NAMES[1]


def test_a_leader_stalled_during_a_write_changes_nothing(site):
    first, second = (Work(site, name) for name in NAMES[:2])

    def meanwhile():
        take_over(site, second.node)
        second.announce()

    site.backend.meanwhile = meanwhile
    first.announce()
    if Trait.COMPARE_AND_SET in site.backend.traits:
        assert first.reported_leader == NAMES[1]
    second.announce()  # the leader repeats this periodically
    assert first.reported_leader == NAMES[1]


def test_a_former_leader_collects_no_tombstones(site):
    first, second = (Work(site, name) for name in NAMES[:2])
    records = first.records
    records.update('task', 'x', lambda present: {'deleted': True})
    (record,) = [task for task in records.list('task')]
    token = site.backend.get(record.key).token
    led = leader_only(records, lambda: first.node.is_leader)
    take_over(site, second.node)
    assert not led.gc.compact_tombstone(record, token)
    assert records.get('task', 'x')
