# SPDX-License-Identifier: Apache-2.0
"""Detects another agent that uses this site's name with a separate metadata
backend.

The site record normally reveals the other agent's address. However, two such
agents mistake each other's writes for writes lost in a restore, and each may
end up with a record that names itself. A site that has started a new
incarnation therefore also asks a peer for the record.
"""

from collections.abc import Iterator

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import validation
from glance_geo.core.topology import Address, NodeName, incarnation_order
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.rpc.node_clients import Connect
from glance_geo.replication.rpc.peer_client import PeerClient


class DuplicateSiteDetector:
    """Detects other agents that run under this site's name without sharing its
    metadata backend.

    :param connect: creates the client for a site and address
    """

    def __init__(
        self,
        records: SiteRecords,
        peers: PeerTable,
        node: NodeName,
        connect: Connect,
    ):
        self._records = records
        self._site = peers.site
        self._peers = peers
        self._node = node
        self._connect = connect

    def check(self, own: Address | None) -> None:
        """Check that no other agent runs under this site's name.

        :param own: this node's advertised address, if any
        :raises ConfigurationInvalid: another agent runs; the message explains
            the fix
        """
        for name, address in self._duplicates(own):
            if name == self._node:
                raise errors.ConfigurationInvalid(
                    f'[glance_geo] node_name: an agent for node {name} is '
                    f'already running at {address}: give each node of a site '
                    'a unique name and its own certificate ("glance-geo '
                    'site init --node")'
                )
            raise errors.ConfigurationInvalid(
                f'site {self._site} is already running on node {name} at '
                f'{address}, but [glance_geo] metadata_backend of this node '
                f'({self._node}) is a local file: the nodes of a site must '
                'share a Redis, Riak or CockroachDB backend. Move the '
                f'metadata of {name} there with "glance-geo metadata '
                'migrate", then set metadata_backend on both nodes. To run '
                'a separate site, set a different site_name'
            )

    def _duplicates(
        self, own: Address | None
    ) -> Iterator[tuple[NodeName, Address]]:
        """Yield the nodes of this site that respond at another address."""
        record = self._records.get('site', self._site)
        for name, address in membership.nodes_of(record, self._site).items():
            if address and address != own:
                # A node that does not respond was renamed, or has moved to
                # this host.
                if self._ask(name, address) is not None:
                    yield name, address
        if (
            own is None
            or incarnation_order(self._records.replication.incarnation) == 1
        ):
            return
        peer = next(iter(self._peers.responsive()), None)
        reported = None if peer is None else self._nodes_at(peer.client)
        for name, address in (reported or {}).items():
            # The peer may report an address that leads to this node, so the
            # responder must confirm the address itself.
            if address and address != own:
                if (self._ask(name, address) or {}).get(name) == address:
                    yield name, address

    def _ask(
        self, name: NodeName, address: Address
    ) -> membership.Nodes | None:
        """Ask the node at an address for this site's nodes; see
        ``_nodes_at``.
        """
        peer = self._connect(self._site, address, name)
        try:
            return self._nodes_at(peer)
        finally:
            peer.close()

    def _nodes_at(self, peer: PeerClient) -> membership.Nodes | None:
        """Return this site's nodes according to another agent.

        The result is empty if the record is unreadable (for example, from a
        newer release), and None if the agent does not respond.
        """
        try:
            answer = peer.get_site_status()
        except errors.GeoError:
            return None
        try:
            with validation.requested_record(
                answer, f'site/{self._site}', self._records.now_us()
            ) as record:
                return membership.nodes_of(record, self._site)
        except errors.PeerMisbehaved:
            return {}
