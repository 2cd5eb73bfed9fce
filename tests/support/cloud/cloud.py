# SPDX-License-Identifier: Apache-2.0
"""A cloud of sites, and the links between them."""

import itertools

from glance_geo.core.records.record import includes, join
from glance_geo.core.roles import Role
from glance_geo.replication.pki import ca
from tests.support.cloud.node import Node


class Cloud:
    """Nodes that trust one CA and, by default, list each other as peers.

    Iterating yields the nodes in the order in which they were added.

    :ivar environment: a ``Simulation`` or ``RealTime``
    :ivar cuts: the (calling site, called site) pairs whose link is down
    """

    def __init__(self, environment, directory, options):
        self.environment, self.directory = environment, directory
        self.authority = directory / 'ca'
        self.cuts = environment.cuts
        self._options = options
        self._nodes: list[Node] = []
        ca.create_authority(self.authority)

    def __iter__(self):
        return iter(list(self._nodes))

    def add(self, name, role=Role.CORE, **options) -> Node:
        """Install a node without starting it.

        :param name: a site's name, or ``<site>/<node>`` for one of several
            nodes. Those nodes share a metadata backend in memory, unless the
            option ``metadata_backend`` names a server.
        :param options: options that differ from the defaults
        """
        site, _, node = name.partition('/')
        shared = {'metadata_backend': f'memory://{site}'} if node else {}
        options = shared | self._options | options
        self._nodes.append(Node(self, site, node or None, role, options))
        return self._nodes[-1]

    def remove(self, node):
        """Switch a node off for ever."""
        node.kill()
        self._nodes.remove(node)

    def peers_option(self):
        """Return the value of ``peers`` that lists each site's first node."""
        first = {node.site: node for node in reversed(self._nodes)}
        return ','.join(
            f'{site}@{node.address}' for site, node in sorted(first.items())
        )

    def start(self):
        """Start all stopped nodes, and wait until the sites have synced."""
        for node in self:
            if not node.is_running:
                node.start()
        self.sync()

    def close(self):
        for node in self:
            self.environment.shut_down(node)

    # -- links ------------------------------------------------------------
    def cut(self, first, second, both_ways=True):
        """Drop the requests from one node's site to another's."""
        self.cuts.add((first.site, second.site))
        if both_ways:
            self.cuts.add((second.site, first.site))

    def isolate(self, *side):
        """Disconnect the sites of some nodes from all other sites."""
        sites = {node.site for node in side}
        others = [node for node in self if node.site not in sites]
        for pair in itertools.product(side, others):
            self.cut(*pair)

    def heal(self):
        """Repair all links."""
        self.cuts.clear()

    # -- time -------------------------------------------------------------
    def sleep(self, seconds):
        """Let time pass. In real time, use ``wait_for`` instead."""
        self.environment.sleep(seconds)

    def skip(self, seconds):
        """Let a long time pass at once, as far as expiries can tell.

        All wall clocks and all counts of observed time advance. Nothing runs,
        so the agents notice it only in their next periodic rounds.
        """
        counts = [(node, node.records.observed.read()) for node in self]
        self.environment.clock.skipped += seconds
        for node, before in counts:
            node.records.observed.advance(
                before.count_us,
                int(seconds * 1e6),
                node.api.program.run(node.records.now_us),
            )

    def wait_for(self, condition, seconds=120):
        """Let time pass until a function returns a true value, and return it.

        :raises AssertionError: that did not happen in time
        """
        deadline = self.environment.monotonic() + seconds
        for delay in self.environment.poll_delays():
            if result := condition():
                return result
            assert self.environment.monotonic() < deadline, (
                f'the condition is still false after {seconds} s'
            )
            self.sleep(delay)

    def sync(self, *nodes, seconds=120):
        """Wait until some nodes have each other's metadata writes.

        :param nodes: by default, all nodes whose agents run
        :param seconds: as for ``wait_for``
        """
        nodes = nodes or [node for node in self if node.is_running]
        if all(node.records.replicates for node in nodes):
            return  # The sites share one backend.
        written = {}
        for node in nodes:
            written = join(written, node.records.replication.vector())
        self.wait_for(
            lambda: all(
                includes(node.records.replication.vector(), written)
                for node in nodes
            ),
            seconds,
        )

    def background(self, function, *arguments):
        """Call a function concurrently with the test; return its future."""
        return self.environment.background(lambda: function(*arguments))
