# SPDX-License-Identifier: Apache-2.0
"""At most one node of a site is the leader, wherever a node is paused.

In the generated histories, nodes send heartbeats, stop, restart and pause,
also between a read and a write. Their clocks agree only in rate.
"""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    invariant,
    precondition,
    rule,
)

from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.node_registry import AT_SITE
from tests.support.agents import site_nodes
from tests.support.agents.site_nodes import NAMES
from tests.support.harness import seeds


class Nodes(RuleBasedStateMachine):
    make_backend = MemoryBackend

    def __init__(self):
        super().__init__()
        self.site = site_nodes.Nodes(self.make_backend())
        self.leases = {}
        #: nodes whose virtual machine was paused, including its clock
        self.paused = set()
        for name in NAMES:
            self.site.start(name)

    names = st.sampled_from(NAMES)

    def heartbeat(self, name):
        self.site.nodes[name].send_heartbeat(None)
        self.paused.discard(name)

    @rule(name=names)
    def sends_heartbeat(self, name):
        self.heartbeat(name)

    @rule(seconds=st.sampled_from([0.5, 2.0, 5.9, 8.0, 100.0]))
    def time_passes(self, seconds):
        self.site.wait(seconds)

    @rule(name=names, other=names, seconds=st.sampled_from([1.0, 8.0, 50.0]))
    def pauses_during_write(self, name, other, seconds):
        def meanwhile():
            if other != name:
                self.heartbeat(other)
                self.site.wait(seconds)
                self.heartbeat(other)

        self.site.backend.meanwhile = meanwhile
        self.heartbeat(name)

    @rule(name=names, seconds=st.sampled_from([3.0, 20.0]))
    def machine_pauses(self, name, seconds):
        self.site.wait(seconds)
        self.site.behind[name] += seconds
        self.paused.add(name)

    @rule(name=names, leaves=st.booleans())
    def restarts(self, name, leaves):
        if leaves:
            self.site.nodes[name].leave()
        self.site.start(name)
        self.paused.discard(name)

    @precondition(lambda self: self.site.now > 0)
    @rule(name=names)
    def last_live_node_leads(self, name):
        for _ in range(10):
            self.heartbeat(name)
            self.site.wait(AT_SITE.interval)
        self.heartbeat(name)
        assert self.site.nodes[name].is_leader

    @invariant()
    def at_most_one_leader(self):
        leaders = [
            name for name in self.site.leaders if name not in self.paused
        ]
        assert len(leaders) <= 1

    @invariant()
    def no_lease_is_given_twice(self):
        for node in self.site.nodes.values():
            if node.number:
                assert self.lease_holder(node) is node

    def lease_holder(self, node):
        return self.leases.setdefault(node.number, node)


class NodesWithSiblings(Nodes):
    """The same on a backend that accepts every write, even one based on a
    stale read.
    """

    make_backend = site_nodes.Siblings

    def lease_holder(self, node):
        # two nodes may take the same number, but only one of them leads
        return node


CASES = settings(
    max_examples=seeds.examples(50, 150), stateful_step_count=40, deadline=None
)
TestNodes = Nodes.TestCase
TestNodes.settings = CASES
TestNodesWithSiblings = NodesWithSiblings.TestCase
TestNodesWithSiblings.settings = CASES
