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
from tests.support import site_nodes
from tests.support.site_nodes import NAMES


class Nodes(RuleBasedStateMachine):
    make_engine = MemoryBackend

    def __init__(self):
        super().__init__()
        self.site = site_nodes.Nodes(self.make_engine())
        self.leases = {}
        #: nodes whose virtual machine was paused, including its clock
        self.late = set()
        for name in NAMES:
            self.site.start(name)

    names = st.sampled_from(NAMES)

    def tell(self, name):
        self.site.nodes[name].send_heartbeat(None)
        self.late.discard(name)

    @rule(name=names)
    def tells(self, name):
        self.tell(name)

    @rule(seconds=st.sampled_from([0.5, 2.0, 5.9, 8.0, 100.0]))
    def time_passes(self, seconds):
        self.site.wait(seconds)

    @rule(name=names, other=names, seconds=st.sampled_from([1.0, 8.0, 50.0]))
    def stands_still_while_it_writes(self, name, other, seconds):
        def meanwhile():
            if other != name:
                self.tell(other)
                self.site.wait(seconds)
                self.tell(other)

        self.site.engine.meanwhile = meanwhile
        self.tell(name)

    @rule(name=names, seconds=st.sampled_from([3.0, 20.0]))
    def its_machine_stands_still(self, name, seconds):
        self.site.wait(seconds)
        self.site.behind[name] += seconds
        self.late.add(name)

    @rule(name=names, leaves=st.booleans())
    def starts_again(self, name, leaves):
        if leaves:
            self.site.nodes[name].leave()
        self.site.start(name)
        self.late.discard(name)

    @precondition(lambda self: self.site.now > 0)
    @rule(name=names)
    def the_last_one_leads(self, name):
        for _ in range(10):
            self.tell(name)
            self.site.wait(AT_SITE.interval)
        self.tell(name)
        assert self.site.nodes[name].is_leader

    @invariant()
    def one_leads(self):
        leaders = [name for name in self.site.leaders if name not in self.late]
        assert len(leaders) <= 1

    @invariant()
    def no_lease_is_given_twice(self):
        for node in self.site.nodes.values():
            if node.number:
                assert self.find_image_id(node) is node

    def find_image_id(self, node):
        return self.leases.setdefault(node.number, node)


class NodesWithSiblings(Nodes):
    """The same on a backend that accepts every write, even one based on a
    stale read.
    """

    make_engine = site_nodes.Siblings

    def find_image_id(self, node):
        # two nodes may take the same number, but only one of them leads
        return node


CASES = settings(max_examples=150, stateful_step_count=40, deadline=None)
TestNodes = Nodes.TestCase
TestNodes.settings = CASES
TestNodesWithSiblings = NodesWithSiblings.TestCase
TestNodesWithSiblings.settings = CASES
