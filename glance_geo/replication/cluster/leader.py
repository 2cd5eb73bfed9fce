# SPDX-License-Identifier: Apache-2.0
"""This node among those of its site: it tells them that it runs, and does what
a site does once if it leads."""

import functools
from collections.abc import Callable, Mapping

from glance_geo.core import errors
from glance_geo.core.interfaces.nodes import Node, SiteNodes
from glance_geo.core.topology import Address, NodeName, node_name
from glance_geo.replication.cluster.admission import Admission
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc.node_clients import Connect
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.worker import Worker

# After the engine did not answer.
_AGAIN_SECONDS = 1.0
_CHECK_SECONDS = 60.0


class Alone:
    """A node that does all that there is to do: the one of a site whose
    metadata no other node can reach.

    :param check: raises ConfigurationInvalid where another agent runs that
        must not, given the address of this one
    """

    def __init__(
        self,
        node: NodeName,
        check: Callable[[Address | None], None] = lambda address: None,
    ):
        self._node = node
        self._check = check
        self._address: Address | None = None
        self.is_leader = True

    def join(self, address: Address | None) -> None:
        self._address = address
        self._check(address)

    def send_heartbeat(self, address: Address | None) -> float:
        try:
            self.join(address)
        except errors.ConfigurationInvalid:
            self.is_leader = False
            raise
        self.is_leader = True
        return _CHECK_SECONDS

    def list_nodes(self) -> Mapping[NodeName, Node]:
        return {self._node: Node(self._address, is_leader=self.is_leader)}

    def leave(self) -> None:
        pass


class Presence:
    """Keeps a node among those of its site, in a thread of its own.

    :param address: returns where the node is reached; None: nobody is told
    :param changed: called when another node leads, stops or comes
    """

    def __init__(
        self,
        nodes: SiteNodes,
        address: Callable[[], Address | None],
        changed: Callable[[], None],
    ):
        self._nodes = nodes
        self._address = address
        self._changed = changed
        self.worker = Worker('nodes', self._run)

    def is_leader(self) -> bool:
        """Say whether this node does what its site does once."""
        return self._nodes.is_leader

    def list_nodes(self) -> Mapping[NodeName, Node]:
        """Return the nodes of the site, this one too."""
        return self._nodes.list_nodes()

    def join(self) -> None:
        """Begin to take part; see ``SiteNodes.join``."""
        self._nodes.join(self._address())

    def start(self) -> None:
        self.worker.start()

    def stop(self) -> None:
        """End, and let another node lead."""
        self.worker.stop()
        self.worker.attempt('Leaving the nodes', self._nodes.leave)

    def _run(self) -> float | None:
        before = self._nodes.list_nodes()
        pause: float | None = None

        def tell() -> None:
            nonlocal pause
            pause = self._nodes.send_heartbeat(self._address())

        if not self.worker.attempt('Telling the other nodes', tell):
            return _AGAIN_SECONDS
        if self._nodes.list_nodes() != before:
            self.worker.attempt('Following the nodes', self._changed)
        return pause


def own_nodes(
    site: str, admission: Admission, presence: Presence
) -> dict[NodeName, Node]:
    """Return the nodes of this site: also those that its record has, where
    they do not tell each other."""
    said = admission.nodes_of(site)
    return {
        **{
            name: Node(address, None)
            for name, address in said.items()
            if address is not None
        },
        **presence.list_nodes(),
    }


def reaching_all(admission: Admission, connect: Connect) -> Connect:
    """Return what connects to a site by any of the nodes that it has."""

    def connected(site: str, address: Address) -> PeerClient:
        peer = connect(site, address)
        peer.others = functools.partial(admission.reached, site)
        return peer

    return connected


def check_certificate(
    own: Certificate, nodes: Mapping[NodeName, Node], node: str
) -> None:
    """Check that a node shows its own name, where others ask for it by that.

    :raises ConfigurationInvalid: it has the certificate of another one
    """
    if len(nodes) > 1 and node_name(own.site, own.node) != node:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] cert_file is of node {own.site}/{own.node}, and '
            f'this is node {node}, one of {len(nodes)}: make it one of its '
            f'own with "glance-geo site init {own.site} --node '
            f'{node.partition("/")[2]}"'
        )
