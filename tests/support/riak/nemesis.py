# SPDX-License-Identifier: Apache-2.0
"""Injects random faults into a simulated or a real Riak cluster."""

from tests.support.riak.external import CONTROL, NODES
from tests.support.riak.model import DETECTION_SECONDS

FAULTS = {
    'kill': 2,
    'start': 2,
    'pause': 1,
    'resume': 2,
    'cut': 2,
    'heal': 2,
    'end_backoff': 2,
}
"""The relative frequency of each method of ``Nemesis``."""
if not CONTROL:  # Only the simulator has these.
    FAULTS |= {'detect': 2, 'hand_off': 2, 'lose': 1, 'silence': 1}


class Nemesis:
    """Each method starts or ends a fault, and returns the nodes it selected.

    :param backends: the Riak backends that use the cluster
    """

    def __init__(self, cluster, backends, rng):
        self._cluster, self._backends, self._rng = cluster, backends, rng

    def _one_of(self, nodes=range(NODES)):
        return self._rng.sample(sorted(nodes), min(1, len(nodes)))

    def kill(self):
        self._cluster.kill(*(nodes := self._one_of()))
        return nodes

    def start(self):
        self._cluster.start(*(nodes := self._one_of(self._cluster.killed)))
        return nodes

    def pause(self):
        self._cluster.hang(*(nodes := self._one_of()))
        return nodes

    def resume(self):
        self._cluster.hang()

    def cut(self):
        nodes = self._rng.sample(range(NODES), self._rng.randint(1, 2))
        is_detected = CONTROL or self._rng.random() < 0.75
        target = self._cluster if is_detected else self._cluster.ring
        target.partition(*nodes)
        return nodes

    def heal(self):
        self._cluster.partition()

    def detect(self):
        self._cluster.ring.advance(DETECTION_SECONDS)

    def hand_off(self):
        with self._cluster.lock:
            self._cluster.ring.hand_off()

    def lose(self):
        """Start or stop losing messages between the nodes."""
        self._cluster.ring.drops_messages = (
            not self._cluster.ring.drops_messages
        )

    def silence(self):
        nodes = [] if self._cluster.silent else self._one_of()
        self._cluster.silent = set(nodes)
        return nodes

    def end_backoff(self):
        """Let all backends try the nodes that have failed again."""
        for backend in self._backends:
            client = backend._clusters.get()
            client._skipped_until.clear()
            for node in client.nodes:
                node.bad_until = 0

    def recover(self):
        """End all faults, without running handoff."""
        self._cluster.recover()
        self.end_backoff()
