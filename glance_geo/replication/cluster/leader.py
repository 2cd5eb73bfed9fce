# SPDX-License-Identifier: Apache-2.0
"""Registers this node among the nodes of its site, and follows the leader
election.

The leader runs the tasks that a site needs only once.

A single-node site has no election, but detects another agent that uses its
name with a separate metadata backend. The site record normally reveals the
other agent's address. However, two such agents mistake each other's writes for
writes lost in a restore, and each may end up with a record that names itself.
A site that has started a new incarnation therefore also asks a peer for the
record.
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any, cast

from glance_geo.core import errors
from glance_geo.core.interfaces.nodes import Node, SiteNodes
from glance_geo.core.interfaces.records import RecordGC, SiteRecords
from glance_geo.core.records import validation
from glance_geo.core.records.record import Record
from glance_geo.core.topology import (
    Address,
    NodeName,
    incarnation_order,
    node_name,
)
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.cluster.trust import Admission
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc.node_clients import Connect
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import Signal

# Retry delay after a failed heartbeat.
_RETRY_SECONDS = 1.0
_CHECK_SECONDS = 60.0


class SingleNodeRegistry:
    """Node registry for a single-node site, whose metadata backend cannot be
    shared.

    The node is the leader unless ``check`` fails.

    :param check: called with this node's address; raises ConfigurationInvalid
        if another agent runs under the same site name
    """

    def __init__(
        self, node: NodeName, check: Callable[[Address | None], None]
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


class NodeHeartbeat:
    """Sends this node's heartbeats to its site's node registry.

    :param address: returns this node's advertised address, or None
    :ivar changed: emitted when the leader changes, or a node joins or leaves
    """

    def __init__(
        self,
        runtime: Runtime,
        nodes: SiteNodes,
        address: Callable[[], Address | None],
    ):
        self._nodes = nodes
        self._address = address
        self.changed = Signal()
        self.task = runtime.task('nodes', self._run)

    def is_leader(self) -> bool:
        """Return True if this node is the leader, which runs the once-per-site
        tasks.
        """
        return self._nodes.is_leader

    def list_nodes(self) -> Mapping[NodeName, Node]:
        """Return the nodes of this site by name, including this node."""
        return self._nodes.list_nodes()

    def join(self) -> None:
        """Register this node and its address as a running node of its site.

        :raises ConfigurationInvalid: another agent runs under the same name
        """
        self._nodes.join(self._address())

    def start(self) -> None:
        self.task.start()

    def stop(self) -> None:
        """Stop the heartbeats and leave the registry, so that another node can
        become the leader.
        """
        self.task.stop()
        self.task.attempt(
            "Leaving the site's node registry", self._nodes.leave
        )

    def _run(self) -> float | None:
        before = self._nodes.list_nodes()
        pause: float | None = None

        def heartbeat() -> None:
            nonlocal pause
            pause = self._nodes.send_heartbeat(self._address())

        if not self.task.attempt('Sending the node heartbeat', heartbeat):
            return _RETRY_SECONDS
        if self._nodes.list_nodes() != before:
            self.changed.emit()
        return pause


def own_nodes(
    site: str, admission: Admission, presence: NodeHeartbeat
) -> dict[NodeName, Node]:
    """Return all known nodes of this site, by name.

    :param site: name of this site
    :param admission: provides the nodes listed in the site's record, which may
        include nodes that are not registered
    :param presence: provides the nodes that have registered by sending
        heartbeats
    """
    advertised = admission.nodes_of(site)
    return {
        **{
            name: Node(address, None)
            for name, address in advertised.items()
            if address is not None
        },
        **presence.list_nodes(),
    }


def check_certificate(
    own: Certificate, nodes: Mapping[NodeName, Node], node: str
) -> None:
    """Check that a node of a multi-node site has a certificate for its own
    name.

    :param own: this node's certificate
    :param node: this node's name, as ``site/node``
    :raises ConfigurationInvalid: the certificate belongs to another node
    """
    if len(nodes) > 1 and node_name(own.site, own.node) != node:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] cert_file belongs to node {own.site}/{own.node}, '
            f'but this is node {node}, one of {len(nodes)} nodes: create its '
            f'own certificate with "glance-geo site init {own.site} --node '
            f'{node.partition("/")[2]}"'
        )


class LeaderOnlyRecords:
    """Record store wrapper that skips updates unless this node is the site's
    leader.

    Leadership is checked between reading and writing a record. If another
    node, such as a new leader, changes the record in between, the backend
    rejects the write and the check is repeated. A paused former leader
    therefore never overwrites newer changes. A backend without conditional
    writes keeps both versions, which are then merged.
    """

    def __init__(self, records: SiteRecords, is_leader: Callable[[], bool]):
        self._records = records
        self._is_leader = is_leader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._records, name)

    def update(
        self,
        kind: str,
        id: str,
        change: Callable[[Any], Mapping[str, Any] | None],
        **more: Any,
    ) -> Any:
        """Create or change a record, but only if this node is its site's
        leader.

        The update is an atomic read-modify-write. On any other node, nothing
        is written.

        :param kind: the record type, such as ``site`` or ``image``
        :param change: receives the current record, or None, and returns the
            field changes, or None to write nothing
        :param more: further options, passed to the wrapped record store
        :returns: the resulting record, or None if it does not exist
        """
        return self._records.update(
            kind,
            id,
            lambda present: change(present) if self._is_leader() else None,
            **more,
        )

    @property
    def gc(self) -> '_LeaderOnlyGC':
        """Garbage collection that removes tombstones only on the leader."""
        return _LeaderOnlyGC(self._records.gc, self._is_leader)


class _LeaderOnlyGC:
    def __init__(self, gc: RecordGC, is_leader: Callable[[], bool]):
        self._gc = gc
        self._is_leader = is_leader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._gc, name)

    def compact_tombstone(self, record: Record, token: Any) -> bool:
        return self._is_leader() and self._gc.compact_tombstone(record, token)


def leader_only(
    records: SiteRecords, is_leader: Callable[[], bool]
) -> SiteRecords:
    """Wrap a record store so that updates apply only while ``is_leader()``
    returns True.
    """
    return cast(SiteRecords, LeaderOnlyRecords(records, is_leader))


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
                'share an SQL server, Redis or Riak. Move the '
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
        with contextlib.closing(peer):
            return self._nodes_at(peer)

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
