# SPDX-License-Identifier: Apache-2.0
"""RPC clients for individual nodes of sites that have several nodes.

Any node of a site can serve metadata, but image data must be requested from
the node that stores it.
"""

import threading
from collections.abc import Callable, Collection, Mapping
from typing import Protocol

from glance_geo.core.interfaces.nodes import Node
from glance_geo.core.topology import Address, NodeName
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.runtime import Runtime

_DEBOUNCE_SECONDS = 0.05
_RETRY_SECONDS = 2.0


class Connect(Protocol):
    """Creates a client for the agent of a site, or of one of its nodes."""

    def __call__(
        self, site: str, address: Address, node: NodeName | None = None
    ) -> PeerClient: ...


class NodeClients:
    """Creates and caches RPC clients for individual nodes. Thread-safe.

    It also sends change notifications to the other nodes of the local site.

    :param node: name of this node
    :param local_nodes: returns the nodes of this site
    :param remote_nodes: returns the node addresses of another site
    :param connect: creates a client; None disables clients for individual
        nodes
    """

    def __init__(
        self,
        runtime: Runtime,
        site: str,
        node: NodeName,
        local_nodes: Callable[[], Mapping[NodeName, Node]],
        remote_nodes: Callable[[str], Mapping[NodeName, Address | None]],
        connect: Connect | None,
    ):
        self._site = site
        self._node = node
        self._local_nodes = local_nodes
        self._remote_nodes = remote_nodes
        self._connect = connect
        self._lock = threading.Lock()
        self._clients: dict[NodeName, PeerClient] = {}
        self.task = runtime.task(
            'same-site', self._notify, debounce=_DEBOUNCE_SECONDS
        )

    def notify_soon(self) -> None:
        """Schedule a notification to this site's other nodes that new records
        have arrived.
        """
        self.task.wake()

    def _notify(self) -> float | None:
        self.task.errors.clear()
        for node, peer in self.same_site().items():
            self.task.attempt(f'Notifying node {node}', peer.notify)
        # A node counts as unreachable until a call to it succeeds.
        return _RETRY_SECONDS if self.task.errors else None

    def same_site(self) -> dict[NodeName, PeerClient]:
        """Return clients for the other nodes of this site, except those known
        to be down.
        """
        nodes = self._local_nodes()
        local_address = nodes[self._node].address
        return self._clients_for(
            self._site,
            {
                node: info.address
                for node, info in nodes.items()
                if info.runs is not False
                and info.address != local_address
                and node != self._node
            },
        )

    def for_site(self, peer: PeerClient) -> dict[NodeName, PeerClient]:
        """Return a client for each node of another site, by node name.

        :param peer: the client for the site as a whole, which is reused if the
            site has only one node
        """
        nodes = self._remote_nodes(peer.site)
        clients = self._clients_for(peer.site, nodes) if len(nodes) > 1 else {}
        return clients or {next(iter(nodes)): peer}

    def _clients_for(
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
            cached = self._clients.get(node)
            if cached is not None and cached.address == str(address):
                return cached
            client = connect(site, address, node)
            self._clients[node] = client
        if cached is not None:
            cached.close()
        return client

    def forget(self, sites: Collection[str]) -> None:
        """Close and drop the clients for the nodes of some other sites."""
        with self._lock:
            for node, client in list(self._clients.items()):
                if client.site in sites and client.site != self._site:
                    del self._clients[node]
                    client.close()

    def close(self) -> None:
        """Stop sending notifications, and close all cached clients."""
        self.task.stop(0)
        with self._lock:
            for client in self._clients.values():
                client.close()
