# SPDX-License-Identifier: Apache-2.0
"""What the nodes of a site may rely on (``SiteNodes``), at every engine that
they can share; and at one in memory, which is quick."""

import threading
import time

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Trait
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends import open_backend
from glance_geo.db.records import node_registry
from glance_geo.db.records.local_state import LocalStateStore
from glance_geo.db.records.node_registry import (
    AT_SITE,
    BackendNodeRegistry,
    Heartbeat,
)
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import leader_tasks
from glance_geo.replication.cluster.site_status import SiteRecordPublisher
from tests.support import metadata_backends
from tests.support.site_nodes import NAMES, Nodes

SHARED = (
    'memory',
    'redis',
    'redis-sentinel',
    'redis-cluster',
    'riak',
    'cockroachdb',
)


@pytest.fixture(params=SHARED)
def engine(request, tmp_path):
    made = open_backend(metadata_backends.url(request.param, tmp_path))
    yield made
    made.close()


@pytest.fixture
def site(engine):
    return Nodes(engine)


def longest(site):
    """Return the seconds without a leader after one died."""
    seconds = AT_SITE.timeout + AT_SITE.interval
    if site.notes.keeps_siblings:
        seconds += AT_SITE.lease + AT_SITE.interval
    return seconds


def take_over(site, node):
    """Let a node tell until it leads."""
    began = site.now
    while not node.is_leader:
        site.wait(AT_SITE.interval)
        node.send_heartbeat(None)
        assert site.now - began <= longest(site)


def test_one_node_alone_leads_at_once_and_after_each_start(site):
    assert site.start(NAMES[0]).is_leader
    assert site.start(NAMES[0]).is_leader
    assert site.now == 0


def test_another_one_leads_when_the_first_is_gone(site):
    first, second = site.start(NAMES[0]), site.start(NAMES[1])
    assert first.is_leader and not second.is_leader
    assert second.list_nodes()[NAMES[0]].is_leader
    take_over(site, second)
    assert not first.is_leader
    first.send_heartbeat(None)
    assert not first.is_leader and second.number > first.number


def test_another_one_leads_at_once_after_a_stop(site):
    first, second = site.start(NAMES[0]), site.start(NAMES[1])
    first.leave()
    assert not first.is_leader
    second.send_heartbeat(None)
    assert second.is_leader and not second.list_nodes()[NAMES[0]].runs


def test_of_two_that_take_the_lead_at_once_one_has_it(site):
    first, second, third = (site.start(name) for name in NAMES)
    site.wait(100)
    (
        second.send_heartbeat(None),
        third.send_heartbeat(None),
    )  # they see that the first is gone
    for _ in range(10):
        site.engine.meanwhile = lambda: third.send_heartbeat(None)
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


def test_an_agent_that_was_replaced_while_it_stood_still_says_so(site):
    first = site.start(NAMES[0])
    site.wait(60)
    second = site.start(NAMES[0], 'another host')
    with pytest.raises(errors.ConfigurationInvalid, match='another host'):
        first.send_heartbeat(None)
    assert second.is_leader and not first.is_leader


def test_a_node_that_will_not_return_is_forgotten(site):
    first, second = site.start(NAMES[0]), site.start(NAMES[1])
    node_registry.remove_node(site.notes, NAMES[0])
    second.send_heartbeat(None)
    assert list(second.list_nodes()) == [NAMES[1]]
    # It did return.
    first.send_heartbeat(None)
    second.send_heartbeat(None)
    assert list(second.list_nodes()) == NAMES[:2] and second.is_leader


def test_one_leads_at_any_moment_of_the_real_time(engine):
    """Nodes in threads, each of which stands still now and then."""
    heartbeat, ends = Heartbeat(0.05, 0.4), threading.Event()
    nodes = [
        BackendNodeRegistry(
            LocalStateStore(engine, 'paris'), name, name, heartbeat
        )
        for name in NAMES
    ]
    for node in nodes:
        node.join(None)

    def run(number, node):
        signs = 0
        while not ends.is_set():
            node.send_heartbeat(None)
            signs += 1
            still = signs % (8 + number) == 0
            time.sleep(0.6 if still else heartbeat.interval)

    threads = [
        threading.Thread(target=run, args=its) for its in enumerate(nodes)
    ]
    for thread in threads:
        thread.start()
    led, most = set(), 0
    until = time.monotonic() + 2.5
    while time.monotonic() < until:
        before = {node for node in nodes if node.is_leader}
        now = {node for node in nodes if node.is_leader}
        # Who led before and after did so in between.
        most = max(most, len(before & now))
        led |= now
        time.sleep(0.001)
    ends.set()
    for thread in threads:
        thread.join()
    assert led and most == 1


# -- what a leader does -----------------------------------------------------
class Work:
    """What a node says of its site, if it leads."""

    def __init__(self, site, name):
        self.node = site.start(name)
        self.records = RecordStore(site.engine, 'paris')
        self._standing = SiteRecordPublisher(
            'paris',
            name,
            leader_tasks.leader_only(
                self.records, lambda: self.node.is_leader
            ),
            (),
        )

    def announce(self):
        self._standing.announce()

    @property
    def said(self):
        """The node that the site's record names."""
        return resolved_values(self.records.get('site', 'paris'))['site'][
            'node'
        ]


def test_a_leader_that_stood_still_changes_nothing(site):
    first, second = (Work(site, name) for name in NAMES[:2])
    first.announce()
    assert second.said == NAMES[0]
    take_over(site, second.node)
    second.announce()
    first.announce()
    assert first.said == NAMES[1]


def test_nor_does_one_that_stood_still_while_it_wrote(site):
    first, second = (Work(site, name) for name in NAMES[:2])

    def meanwhile():
        take_over(site, second.node)
        second.announce()

    site.engine.meanwhile = meanwhile
    first.announce()
    if Trait.COMPARE_AND_SET in site.engine.traits:
        assert first.said == NAMES[1]
    second.announce()  # as it does again and again
    assert first.said == NAMES[1]


def test_a_leader_buries_nothing_once_another_one_leads(site):
    first, second = (Work(site, name) for name in NAMES[:2])
    records = first.records
    records.update('task', 'x', lambda present: {'deleted': True})
    (found,) = [its for its in records.list('task')]
    token = site.engine.get(found.key).token
    led = leader_tasks.leader_only(records, lambda: first.node.is_leader)
    take_over(site, second.node)
    assert not led.compact_tombstone(found, token)
    assert records.get('task', 'x')
