# SPDX-License-Identifier: Apache-2.0
"""A placement controller in simulated time, without an agent or a network."""

import time
import types

from studylib.clock import Clock

from glance_geo.core.status import NodeStatus
from glance_geo.replication.placement.controller import PlacementController
from glance_geo.replication.placement.monitor import ReplicaMonitor
from tests.support.agents.peers import peer_table
from tests.support.agents.report_helpers import watch

MINUTE = 60
DAY = 86_400


class PlacementNode:
    """A site's leader node, just after the start of its agent.

    Each node has its own simulated time, which starts at the real time.

    :param silent: the sites that the node cannot reach
    :param rtts: the measured round-trip times in seconds, by site
    :ivar writes: number of records that the controller has changed
    """

    def __init__(self, site, records, silent=(), **rtts):
        self.simulation = Clock(seed=1)
        runtime = self.simulation.runtime()
        self.clock = runtime.clock
        self.clock.skew = time.time() - self.clock.time()
        others = {record.id for record in records.list('site')} - {site}
        self.peers = peer_table(site, records, sorted(others), self.clock)
        for name, peer in self.peers.items():
            peer.reachable = name not in silent
            peer.client.rtt = rtts.get(name)
        self.leads = True
        self.writes = 0
        node = f'{site}/{site}'
        contacts = types.SimpleNamespace(
            site=site,
            node=node,
            peers=self.peers,
            node_statuses=lambda: {node: NodeStatus('leader', None)},
        )
        self.monitor = ReplicaMonitor(runtime, records, contacts)
        self.health = self.monitor.under_replicated
        self.controller = PlacementController(
            runtime, records, self.peers, self, self, self.monitor
        )
        self._watcher = watch(
            runtime, records, self.controller, indexes=[self.monitor]
        )
        self._echo = runtime.task('watcher', self.watch, debounce=0.05)
        self.controller.task.start()
        self.monitor.task.start()

    def is_leader(self):
        return self.leads

    def written(self):
        self.writes += 1
        self._echo.wake()
        self._echo.start()

    def watch(self):
        """Pass the changed records to the controller."""
        self._watcher.run_once()

    def check_now(self):
        """Run the controller's periodic check without waiting for it."""
        self.controller._check_at = 0.0
        self.controller.reconcile()

    def follow(self, seconds=1):
        """Pass on the changed records, and let simulated time pass.

        :returns: the number of records that the controller changed
        """
        before = self.writes
        self.watch()
        self.simulation.run(seconds)
        assert not (self.controller.task.errors or self.monitor.task.errors)
        return self.writes - before
