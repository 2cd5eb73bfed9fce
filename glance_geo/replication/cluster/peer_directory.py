# SPDX-License-Identifier: Apache-2.0
"""Whom a node talks to: other sites, and the other nodes of its own."""

import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from glance_geo.core.interfaces.nodes import Node, SiteNodes
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.topology import Address, NodeName
from glance_geo.replication import status
from glance_geo.replication.cluster import leader_tasks
from glance_geo.replication.cluster.admission import Admission
from glance_geo.replication.cluster.duplicate_identity import Twins
from glance_geo.replication.cluster.leader import (
    Alone,
    Presence,
    check_certificate,
    own_nodes,
    reaching_all,
)
from glance_geo.replication.cluster.site_status import Standing
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc.node_clients import Connect, NodeClients
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.worker import Worker


class Contacts:
    """Knows the other nodes, and has them know this one.

    :param site: of this node; ``node``: its name
    :param peers: the sites in its own ``peers``
    :param address: returns where this node is reached; None: nobody is told
    :param connect: makes clients of other agents; None: ``peers`` has all
    :param shared: the nodes of this site; None: it has no other
    :param changed: called when another node leads, stops or comes
    :ivar admission: says which sites are let in
    :ivar connect: reaches a site by any of its nodes
    :ivar twins: finds agents that must not run; None: it is not looked for
    :ivar presence: this node among those of its site
    :ivar nodes: clients of single nodes
    :ivar led: the site's records, which change here while this node leads
    :ivar standing: what the site says of itself
    """

    def __init__(
        self,
        site: str,
        node: str,
        log: SiteRecords,
        peers: Sequence[PeerClient],
        address: Callable[[], Address | None],
        connect: Connect | None,
        shared: SiteNodes | None,
        changed: Callable[[], None],
    ):
        self.site, self.node = site, NodeName(node)
        named = [peer.site for peer in peers]
        self.admission = Admission(log, site, named)
        self.admission.expect((peer.site, peer.host) for peer in peers)
        for peer in peers:
            peer.others = functools.partial(self.admission.reached, peer.site)
        self.twins = (
            Twins(log, site, self.node, connect)
            if shared is None and connect is not None
            else None
        )
        check = self.twins.check if self.twins else lambda address: None
        self.presence = Presence(
            shared or Alone(self.node, check), address, changed
        )
        self.connect = (
            None if connect is None else reaching_all(self.admission, connect)
        )
        self.nodes = NodeClients(
            site,
            self.node,
            self._own_nodes,
            self.admission.nodes_of,
            self.connect,
        )
        self.led = leader_tasks.led(log, self.presence.is_leader)
        self.standing = Standing(
            site,
            node,
            self.led,
            named,
            address,
            self.presence.list_nodes,
            check,
        )

    def _own_nodes(self) -> Mapping[NodeName, Node]:
        return own_nodes(self.site, self.admission, self.presence)

    def join(self, own: Certificate) -> None:
        """Begin to take part in the site.

        :param own: what this node shows others
        :raises ConfigurationInvalid: it is another one's, or another agent
            runs that must not
        """
        self.presence.join()
        check_certificate(own, self.presence.list_nodes(), self.node)

    def start(self) -> None:
        self.presence.start()
        self.nodes.worker.start()

    def stop(self) -> None:
        """End, and let another node lead."""
        self.nodes.close()
        self.presence.stop()

    @property
    def workers(self) -> Sequence[Worker]:
        return [self.presence.worker, self.nodes.worker]

    def status(self) -> dict[str, Any]:
        """Return what ``glance-geo status`` shows of them."""
        return {
            'nodes': status.nodes_status(self._own_nodes()),
            'release': self.standing.release,
            'trusted_sites': dict(self.admission.sites()),
        }
