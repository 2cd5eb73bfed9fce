# SPDX-License-Identifier: Apache-2.0
"""Simulated sites and nodes.

They run the agent's ``MetadataSyncService`` and RPC server on the simulated
clock and network.
"""

import hashlib
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from glance_geo.core.records.record import Context, Record, Unreadable
from glance_geo.core.records.stability_rounds import Round
from glance_geo.core.topology import Address, NodeName
from glance_geo.db.records.node_registry import BackendNodeRegistry
from glance_geo.replication.api.peer_server import PeerServer
from glance_geo.replication.api.record_handlers import RecordHandlers
from glance_geo.replication.cluster import site_record
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.signing import Signed, Signer
from glance_geo.replication.rpc import messages
from glance_geo.replication.settings import AgentSettings
from glance_geo.replication.sync.gossip import PeerSyncs
from glance_geo.replication.sync.peer_sync import Intervals
from glance_geo.replication.sync_service import MetadataSyncService
from studylib.clock import Clock, Process
from studylib.layers import LayeredBackend
from studylib.network import Network, SimulatedTransport, nodes_of
from studylib.records import SimulatedRecords

# The size of a real certificate.
_CERTIFICATE_BYTES = 480
# The size of a real signature.
_SIGNATURE_BYTES = 71


class SimulatedSigner(Signer):
    """A deterministic signer whose output has the size of real signatures."""

    def __init__(self, site: str):
        self._site = site

    @property
    def signer(self) -> Signer:
        """The signer never changes, so it is its own ``SigningKeys``."""
        return self

    def sign(self, text: bytes) -> Signed:
        return Signed(
            self._site.encode().ljust(16)
            + _noise(self._site.encode(), _CERTIFICATE_BYTES - 16),
            _noise(self._site.encode() + text, _SIGNATURE_BYTES),
        )

    def verify(self, text: bytes, signed: Signed) -> Certificate:
        site = signed.certificate[:16].decode().strip()
        assert SimulatedSigner(site).sign(text) == signed
        return Certificate(site, site, 1, 1 << 60)


def _noise(seed: bytes, length: int) -> bytes:
    return hashlib.shake_128(seed).digest(length)


class _NodeRecords(SimulatedRecords):
    """Calls a function between reading and writing the site's own record."""

    def __init__(
        self,
        backend: LayeredBackend,
        site: str,
        before_write: Callable[[], None],
    ):
        super().__init__(backend, site)
        self._before_write = before_write

    def update(
        self, kind: str, id: str, change: Any, *more: Any, **options: Any
    ) -> Any:
        def observed(present: Record | None) -> Any:
            changes = change(present)
            if changes is not None and (kind, id) == ('site', self.site):
                self._before_write()
            return changes

        return super().update(kind, id, observed, *more, **options)


class Node:
    """One node of a site, with its agent.

    :param others: addresses of all other sites
    :param named: the sites that this site vouches for
    :ivar records: the site's record store
    :ivar service: the metadata half of the agent
    :ivar syncs: replication with the other sites
    :ivar on_announce: called when the node is leader and is about to change
        the site's record
    """

    def __init__(
        self,
        site: str,
        name: NodeName,
        nodes: Mapping[NodeName, Address],
        backend: LayeredBackend,
        network: Network,
        clock: Clock,
        others: Mapping[str, Address],
        named: Collection[str],
        intervals: Intervals,
    ):
        self.site, self.name = site, name
        self.records = _NodeRecords(backend, site, self._before_announcing)
        self.process = Process(clock)
        self.runtime = clock.runtime(self.process)
        self.on_announce: Callable[[Node], None] = lambda node: None
        self._clock = clock
        self._network = network
        self._host = nodes[name].host
        # A single node does not advertise its address, since all sites know
        # it.
        address = nodes[name] if len(nodes) > 1 else None
        self.service = MetadataSyncService(
            self.runtime,
            AgentSettings(site, name, intervals=intervals),
            self.records,
            others,
            lambda: SimulatedTransport(network, self._host),
            True,
            BackendNodeRegistry(
                self.records.local_state,
                name,
                self._host,
                clock=lambda: clock.now,
                sleep=clock.wait,
            )
            if self.records.has_change_feed
            else None,
            lambda: address,
            lambda: 0,
            SimulatedSigner(site),
            site_record.no_keys,
        )
        contacts = self.service.contacts
        contacts.publisher.peers = named
        self.presence = contacts.heartbeat
        self.syncs = self.service.syncs
        self._handlers = RecordHandlers(
            self.runtime.clock,
            site,
            self.records,
            self.service.digests,
            self.service.attested,
            self.service,
        )
        self._server = PeerServer(
            self.runtime.clock,
            contacts.admission,
            [
                *self._handlers.endpoints(),
                messages.PROBE.bind(
                    lambda caller, request: self.service.liveness.handle_probe(
                        caller.site, request
                    )
                ),
            ],
        )

    # -- life cycle -------------------------------------------------------
    def preload(self, vector: Context, agreed: Round) -> None:
        """Preload the state that the node would have after hours of running.

        This includes all round-trip times, and the version vector and
        stability round of its gossip peers.
        """
        self.presence.join()
        self._handlers._sent_vectors.remember(vector)
        for site, sync in self.syncs.items():
            sync.peer.client.rtt = 2 * self._network.latency(self.site, site)
        self.syncs._choose()
        for site, sync in self.syncs.items():
            if sync.peer.is_gossip_peer and site in agreed.informed:
                sync.peer.client._peer_vector.vector = vector
                sync.maintenance._agreed = agreed

    def read_records(self) -> None:
        """Prepare the digests for audits, as agents do after startup."""
        self.service.digests.prepare()

    def serve(self) -> None:
        self._network.servers[self._host] = self._server

    def start(self) -> None:
        """Start gossip, leader election and garbage collection.

        Discovery, indirect probes and the scans of all records would dominate
        the run time with hundreds of sites. ``service.start`` adds them.
        """
        service = self.service
        self.serve()
        self.presence.join()
        service.leader_tasks.announce()
        service.contacts.start()
        service.syncs.start()
        service.announce_task.start()
        service.gc_task.start()
        if self.records.has_change_feed:
            service.feed.task.start()

    def pause(self) -> None:
        """Pause the node's server and all its tasks."""
        self._network.servers.pop(self._host, None)
        self.process.pause()

    def resume(self) -> None:
        """Resume a paused node."""
        self.process.resume()
        self.serve()

    def stop(self) -> None:
        """Stop the node immediately, as in a power failure."""
        self._network.servers.pop(self._host, None)
        self.process.end()

    @property
    def is_running(self) -> bool:
        return self._host in self._network.servers

    @property
    def is_leader(self) -> bool:
        return self.presence.is_leader() and not self.process.has_ended

    def _before_announcing(self) -> None:
        self.on_announce(self)
        if self.process.is_paused:
            self._clock.wait(0.0)


class Site:
    """A site: nodes that share a metadata backend.

    :param nodes: number of nodes
    :param others: names of all other sites
    """

    def __init__(
        self,
        name: str,
        nodes: int,
        backend: LayeredBackend,
        network: Network,
        clock: Clock,
        others: Iterable[str],
        named: Collection[str],
        intervals: Intervals,
    ):
        self.name, self.backend = name, backend
        known = nodes_of(name, nodes)
        reached = {
            each: next(iter(nodes_of(each, nodes).values())) for each in others
        }
        self._make = lambda node: Node(
            name,
            node,
            known,
            backend,
            network,
            clock,
            reached,
            named,
            intervals,
        )
        self.nodes = [self._make(node) for node in known]

    @property
    def leader(self) -> Node:
        """The leader, or the first running node while there is no leader."""
        running = [
            node for node in self.nodes if node.is_running
        ] or self.nodes
        return next((node for node in running if node.is_leader), running[0])

    @property
    def records(self) -> SimulatedRecords:
        return self.leader.records

    @property
    def syncs(self) -> PeerSyncs:
        return self.leader.syncs

    def states(self) -> Iterable[Record | Unreadable]:
        """Yield all records."""
        return self.records.all_states()

    def start(self) -> None:
        for node in self.nodes:
            node.start()

    def stop(self) -> None:
        """Stop all nodes immediately, as in a power failure."""
        for node in self.nodes:
            node.stop()

    def replace(self, node: Node) -> None:
        """Restart the agent of a stopped node."""
        place = self.nodes.index(node)
        self.nodes[place] = self._make(node.name)
        self.nodes[place].start()

    def write(
        self, id: str, change: Callable[[Any], Mapping[str, Any] | None]
    ) -> None:
        """Write an image, as the glance-api of one of its nodes does."""
        running = [node for node in self.nodes if node.is_running]
        node = running[int(id[:8], 16) % len(running)]
        node.records.update('image', id, change)
        node.service.written()
