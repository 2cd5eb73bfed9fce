# SPDX-License-Identifier: Apache-2.0
"""Asking single nodes of sites that have several: for bits, which are at one
node and not at another."""

import threading
from collections.abc import Callable, Mapping

from glance_geo.core.interfaces.nodes import Node
from glance_geo.core.topology import Address, NodeName
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.worker import Worker

_GATHER_SECONDS = 0.05
_RETRY_SECONDS = 2.0

Connect = Callable[[str, Address], PeerClient]
"""Returns a client of a site's agent at an address."""


class NodeClients:
    """Clients of nodes, made when they are needed first. Safe for several
    threads.

    :param node: this one
    :param own: returns the nodes of its site
    :param others: returns the nodes of another site
    :param connect: makes the clients; None: no single node is asked
    """

    def __init__(
        self,
        site: str,
        node: NodeName,
        own: Callable[[], Mapping[NodeName, Node]],
        others: Callable[[str], Mapping[NodeName, Address | None]],
        connect: Connect | None,
    ):
        self._site = site
        self._node = node
        self._own = own
        self._others = others
        self._connect = connect
        self._lock = threading.Lock()
        self._made: dict[NodeName, PeerClient] = {}
        self.worker = Worker('same-site', self._hint, debounce=_GATHER_SECONDS)

    def hint_soon(self) -> None:
        """Records came here: let the other nodes of this site know."""
        self.worker.wake()

    def _hint(self) -> float | None:
        self.worker.errors.clear()
        for node, peer in self.beside().items():
            self.worker.attempt(f'Hint for node {node}', peer.hint)
        # A node counts as unreachable until a call to it succeeds.
        return _RETRY_SECONDS if self.worker.errors else None

    def beside(self) -> dict[NodeName, PeerClient]:
        """Return the other nodes of this site that run."""
        known = self._own()
        own = known[self._node].address
        return self._reached(
            self._site,
            {
                node: its.address
                for node, its in known.items()
                if its.runs is not False
                and its.address != own
                and node != self._node
            },
        )

    def of(self, peer: PeerClient) -> dict[NodeName, PeerClient]:
        """Return the nodes of another site.

        :param peer: asks the site; it is also the client of its only node
        """
        nodes = self._others(peer.site)
        found = self._reached(peer.site, nodes) if len(nodes) > 1 else {}
        return found or {next(iter(nodes)): peer}

    def _reached(
        self, site: str, nodes: Mapping[NodeName, Address | None]
    ) -> dict[NodeName, PeerClient]:
        if self._connect is None:
            return {}
        return {
            node: self._client(site, node, address, self._connect)
            for node, address in nodes.items()
            if address is not None
        }

    def _client(
        self, site: str, node: NodeName, address: Address, connect: Connect
    ) -> PeerClient:
        with self._lock:
            found = self._made.get(node)
            if found is not None and found.address == str(address):
                return found
            made = connect(site, address)
            made.node, made.others = node, tuple
            made.label = f'node {node}'
            self._made[node] = made
        if found is not None:
            found.close()
        return made

    def close(self) -> None:
        self.worker.stop(0)
        with self._lock:
            for client in self._made.values():
                client.close()
