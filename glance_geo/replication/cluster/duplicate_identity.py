# SPDX-License-Identifier: Apache-2.0
"""Finds a twin: another agent that runs under this site's name, with metadata
of its own.

The site's record says where the site is. But twins take each other's writes
for ones that a restore has lost, and each may end with a record that names
itself. So a site that has had to begin anew also asks a peer.
"""

from collections.abc import Callable, Iterable, Iterator

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.topology import Address, NodeName, incarnation_order
from glance_geo.replication.cluster import membership
from glance_geo.replication.rpc.node_clients import Connect
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync import ingest


class Twins:
    """Looks for those of one node.

    :param connect: makes clients of other agents
    :ivar answering: returns the peers that answered when they were asked last
    """

    def __init__(
        self, log: SiteRecords, site: str, node: NodeName, connect: Connect
    ):
        self._log = log
        self._site = site
        self._node = node
        self._connect = connect
        self.answering: Callable[[], Iterable[PeerClient]] = tuple

    def check(self, own: Address | None) -> None:
        """Check that this is the only agent that may run. May be repeated.

        :param own: where this node is reached
        :raises ConfigurationInvalid: another one does; the text says what to
            do
        """
        for name, address in self._found(own):
            if name == self._node:
                raise errors.ConfigurationInvalid(
                    f'[glance_geo] node_name: an agent of node {name} runs '
                    f'already, at {address}: give each node of a site a name '
                    f'of its own, and a certificate for it ("glance-geo site '
                    f'init --node")'
                )
            raise errors.ConfigurationInvalid(
                f'site {self._site} runs on node {name} already, at '
                f'{address}, and [glance_geo] metadata_backend of this node '
                f'{self._node} is a file of its own: nodes of one site need a '
                f'Redis, Riak or CockroachDB that they share. "glance-geo '
                f'metadata migrate" moves what is at {name} there; then set '
                f'metadata_backend at both. A site of its own needs another '
                f'site_name'
            )

    def _found(
        self, own: Address | None
    ) -> Iterator[tuple[NodeName, Address]]:
        """Yield the nodes of this site that answer at another address."""
        record = self._log.get('site', self._site)
        for name, address in membership.nodes_of(record, self._site).items():
            if address and address != own:
                # One that does not answer was renamed, or moved here.
                if self._ask(name, address) is not None:
                    yield name, address
        if own is None or incarnation_order(self._log.incarnation) == 1:
            return
        peer = next(iter(self.answering()), None)
        told = None if peer is None else self._nodes_at(peer)
        for name, address in (told or {}).items():
            # A peer may tell an address that leads here: who answers there
            # has to say itself that it is there.
            if address and address != own:
                if (self._ask(name, address) or {}).get(name) == address:
                    yield name, address

    def _ask(
        self, name: NodeName, address: Address
    ) -> membership.Nodes | None:
        """Return this site's nodes as one of them has them; see
        ``_nodes_at``."""
        peer = self._connect(self._site, address)
        peer.node = name
        try:
            return self._nodes_at(peer)
        finally:
            peer.close()

    def _nodes_at(self, peer: PeerClient) -> membership.Nodes | None:
        """Return this site's nodes as another agent has them; none if its
        record can't be read here, as a later release's; None: it does not
        answer."""
        try:
            answer = peer.standing()
        except errors.GeoError:
            return None
        try:
            record = ingest.read_one(answer, f'site/{self._site}')
        except errors.PeerMisbehaved:
            return {}
        return membership.nodes_of(record, self._site)
