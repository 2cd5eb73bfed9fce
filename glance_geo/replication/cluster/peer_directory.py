# SPDX-License-Identifier: Apache-2.0
"""Assembles the components with which a node finds and contacts other sites
and the other nodes of its site.
"""

from collections.abc import Mapping, Sequence

from glance_geo.core.interfaces.nodes import Node, SiteNodes
from glance_geo.core.status import NodeStatus
from glance_geo.core.topology import NodeName
from glance_geo.replication.cluster.leader import (
    DuplicateSiteDetector,
    NodeHeartbeat,
    SingleNodeRegistry,
    check_certificate,
    leader_only,
    own_nodes,
)
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.cluster.record_cache import RecordCache
from glance_geo.replication.cluster.site_record import (
    LocalNode,
    SiteRecordPublisher,
)
from glance_geo.replication.cluster.trust import Admission
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc.node_clients import Connect, NodeClients
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import PeriodicTask

_STATES = {True: 'running', False: 'down', None: 'unknown'}


class PeerDirectory:
    """A node's view of the cluster: trusted sites, the nodes of its own site,
    and clients for them.

    :param peers: the other sites; initially those in the ``peers`` option
    :param connect: creates clients for other agents; None disables discovery
    :param shared: the site's node registry; None for a single-node site
    :ivar admission: decides which sites are trusted
    :ivar connect: creates clients that fail over between a site's nodes
    :ivar heartbeat: sends this node's heartbeats and knows the leader
    :ivar nodes: clients for individual nodes
    :ivar leader_records: record store that writes only while this node is the
        leader
    :ivar publisher: publishes this site's record
    """

    def __init__(
        self,
        runtime: Runtime,
        local: LocalNode,
        cache: RecordCache,
        admission: Admission,
        peers: PeerTable,
        connect: Connect | None,
        shared: SiteNodes | None,
    ):
        self.site = site = local.site
        self.node = local.node
        self.peers = peers
        records, named = cache.records, list(peers)
        self.admission = admission
        self.admission.expect(
            (peer.site, peer.client.host) for peer in peers.values()
        )
        duplicate_detector = (
            DuplicateSiteDetector(records, peers, self.node, connect)
            if shared is None and connect is not None
            else None
        )
        check = (
            duplicate_detector.check
            if duplicate_detector
            else lambda address: None
        )
        self.heartbeat = NodeHeartbeat(
            runtime,
            shared or SingleNodeRegistry(self.node, check),
            local.address,
        )
        self.connect = connect
        self.nodes = NodeClients(
            runtime,
            site,
            self.node,
            self._own_nodes,
            self.admission.nodes_of,
            self.connect,
        )
        self.leader_records = leader_only(records, self.heartbeat.is_leader)
        self.publisher = SiteRecordPublisher(
            local,
            self.leader_records,
            named,
            self.heartbeat.list_nodes,
            check,
            cache.uncached,
        )

    def _own_nodes(self) -> Mapping[NodeName, Node]:
        return own_nodes(self.site, self.admission, self.heartbeat)

    def join(self, own: Certificate) -> None:
        """Register this node with its site, and verify its certificate.

        :param own: this node's certificate
        :raises ConfigurationInvalid: the certificate belongs to another node,
            or another agent runs under the same name
        """
        self.heartbeat.join()
        check_certificate(own, self.heartbeat.list_nodes(), self.node)

    def start(self) -> None:
        self.heartbeat.start()
        self.nodes.task.start()

    def stop(self) -> None:
        """Close the node clients and leave the registry, so that another node
        can become the leader.
        """
        self.nodes.close()
        self.heartbeat.stop()

    @property
    def workers(self) -> Sequence[PeriodicTask]:
        return [self.heartbeat.task, self.nodes.task]

    def node_statuses(self) -> dict[str, NodeStatus]:
        """Return the state and address of each node of this site, by name."""
        return {
            name: NodeStatus(
                'leader' if node.is_leader else _STATES[node.runs],
                None if node.address is None else str(node.address),
            )
            for name, node in self._own_nodes().items()
        }
