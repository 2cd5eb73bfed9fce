# SPDX-License-Identifier: Apache-2.0
"""Simulated sites and nodes.

They assemble the real record store, RPC server, replication and leader
election as ``glance_geo.replication.agent`` does.
"""

import functools
import hashlib
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from glance_geo.core.records.record import Context, Record, Unreadable
from glance_geo.core.records.stability_rounds import Round
from glance_geo.core.topology import Address, NodeName
from glance_geo.db.records.node_registry import BackendNodeRegistry
from glance_geo.replication.api.peer_server import PeerServer
from glance_geo.replication.api.record_handlers import RecordHandlers
from glance_geo.replication.cluster import admission, site_keys
from glance_geo.replication.cluster.admission import Admission
from glance_geo.replication.cluster.leader import (
    NodeHeartbeat,
    SingleNodeRegistry,
    leader_only,
    own_nodes,
)
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.cluster.site_status import SiteRecordPublisher
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.signing import Signed, Signer
from glance_geo.replication.rpc.node_clients import NodeClients
from glance_geo.replication.sync import leader_tasks
from glance_geo.replication.sync.attestations import Attestations
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.gossip import Intervals, PeerSyncs
from glance_geo.replication.sync.tombstone_gc import TombstoneStats
from studylib.clock import Clock, Process, SimulatedPool
from studylib.layers import LayeredBackend
from studylib.network import Network, SimulatedTransport, nodes_of
from studylib.records import SimulatedRecords

_TRASH_DAYS = 0.0
_FEED_SECONDS = 10.0
# The sizes of real certificates and signatures.
_CERTIFICATE_BYTES, _SIGNATURE_BYTES = 480, 71


class SimulatedSigner(Signer):
    """A deterministic signer whose output has the size of real signatures."""

    def __init__(self, site: str):
        self._site = site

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


class Node:
    """One node of a site, with its agent.

    :param others: addresses of all other sites
    :param named: the sites that this site vouches for
    :ivar records: the site's record store
    :ivar syncs: replication with the other sites
    :ivar has_looked: called when the node is leader and is about to change a
        record
    """

    def __init__(
        self,
        site: str,
        name: NodeName,
        nodes: Mapping[NodeName, Address],
        engine: LayeredBackend,
        network: Network,
        clock: Clock,
        others: Mapping[str, Address],
        named: Collection[str],
        intervals: Intervals,
    ):
        self.site, self.name = site, name
        self.records = SimulatedRecords(engine, site)
        self.process = Process(clock)
        self.has_looked: Callable[[Node], None] = lambda node: None
        self._clock = clock
        self._network = network
        self._host = nodes[name].host
        self._intervals = intervals
        self._check = functools.partial(admission.check_peer, self.records)
        pool = SimulatedPool(clock, self.process)
        # A single node does not advertise its address, since all sites know
        # it.
        address = nodes[name] if len(nodes) > 1 else None
        self.presence = NodeHeartbeat(
            BackendNodeRegistry(
                self.records.local_state,
                name,
                self._host,
                clock=lambda: clock.now,
                sleep=clock.wait,
            )
            if self.records.has_change_feed
            else SingleNodeRegistry(name),
            lambda: address,
            self._nodes_changed,
        )
        self.presence.worker = pool.worker('nodes', self.presence._run)
        admitted = Admission(self.records, site, others)
        runtime = clock.runtime(self.process)
        clients = admission.ClientFactory(
            runtime.clock,
            self.records,
            admitted,
            lambda: SimulatedTransport(network, self._host),
            lambda: None,
        )
        self._beside = NodeClients(
            runtime,
            site,
            name,
            functools.partial(own_nodes, site, admitted, self.presence),
            admitted.nodes_of,
            clients.connect,
        )
        peers = [clients.connect(*each) for each in others.items()]
        attested = Attestations(site, self._check)
        signer = SimulatedSigner(site)
        attested.signer = lambda: signer
        self.peers = PeerTable(
            runtime.clock,
            site,
            self.records,
            peers,
            intervals.silence,
            intervals.sync,
        )
        self.syncs = PeerSyncs(
            self.records,
            self.peers,
            intervals,
            changed=self._came,
            worker=pool.worker,
            is_leader=self.presence.is_leader,
            attested=attested,
        )
        led = leader_only(self.records, self._look)
        self._work = leader_tasks.LeaderTasks(
            site,
            led,
            self.peers,
            SiteRecordPublisher(
                site,
                name,
                led,
                named,
                lambda: address,
                self.presence.list_nodes,
            ),
            site_keys.SiteKeys(site, self.records, site_keys.no_keys),
            _TRASH_DAYS,
            TombstoneStats(),
            self.presence.is_leader,
        )
        self._forgetting = pool.worker('tombstones', self._forget)
        self._has_begun = False
        self._feed = pool.worker('feed', self._follow_feed)
        self._fed = 0
        self._handlers = RecordHandlers(
            site, self.records, None, attested, self
        )
        self._server = PeerServer(
            runtime.clock, admitted, self._handlers.endpoints()
        )

    # -- life cycle -------------------------------------------------------
    def know(self, vector: Context, agreed: Round) -> None:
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
        digests = DigestCache(self.records)
        digests.prepare()
        self._handlers._digests = digests
        for sync in self.syncs.values():
            sync.maintenance._digests = digests

    def serve(self) -> None:
        self._network.servers[self._host] = self._server

    def start(self) -> None:
        self.serve()
        self._beside.worker.start()
        self.presence.join()
        self._work.announce()
        self.presence.worker.start()
        self.syncs.start()
        self._forgetting.start()
        if self.records.has_change_feed:
            self._feed.start()

    def stall(self) -> None:
        """Pause the node's server and all its tasks."""
        self._network.servers.pop(self._host, None)
        self.process.stall()

    def go_on(self) -> None:
        """Resume a paused node."""
        self.process.go_on()
        self.serve()

    def stop(self) -> None:
        """End at once, as when a machine is switched off."""
        self._network.servers.pop(self._host, None)
        self.process.end()

    @property
    def runs(self) -> bool:
        return self._host in self._network.servers

    @property
    def is_leader(self) -> bool:
        return self.presence.is_leader() and not self.process.has_ended

    # -- agent tasks ------------------------------------------------------
    def _look(self) -> bool:
        """Return whether this node is leader. Called before it changes a
        record.
        """
        leads = self.presence.is_leader()
        if leads:
            self.has_looked(self)
            if self.process.stands:
                self._clock.wait(0.0)
        return leads

    def _forget(self) -> float:
        """Run the periodic leader tasks, except on the first call."""
        if self._has_begun:
            self._work.run_once()
        self._has_begun = True
        return self._intervals.tombstones

    def _follow_feed(self) -> float:
        """Notice what other nodes of this site write."""
        last = self.records.wait(self._fed, _FEED_SECONDS)
        if last > self._fed > 0:
            self.syncs.written()
        self._fed = max(self._fed, last)
        return 0.0

    def _nodes_changed(self) -> None:
        """Handle a change of the site's leader or nodes."""
        self.syncs.choose_soon()
        self._work.announce()
        self.syncs.written()

    def _came(self) -> None:
        """Handle records received from another site."""
        if self.records.has_change_feed:
            self._beside.notify_soon()

    def on_pull(
        self, site: str, vector: Context, address: Address | None
    ) -> None:
        self.syncs.asked(site, vector)

    def on_notification(self, site: str, news: Context | None) -> None:
        if site == self.site:
            self.syncs.written()
        else:
            self.syncs.on_notification(site, news)


class Site:
    """A site: nodes that share a metadata backend.

    :param nodes: number of nodes
    :param others: names of all other sites
    """

    def __init__(
        self,
        name: str,
        nodes: int,
        engine: LayeredBackend,
        network: Network,
        clock: Clock,
        others: Iterable[str],
        named: Collection[str],
        intervals: Intervals,
    ):
        self.name, self.engine = name, engine
        known = nodes_of(name, nodes)
        reached = {
            each: next(iter(nodes_of(each, nodes).values())) for each in others
        }
        self._make = lambda node: Node(
            name,
            node,
            known,
            engine,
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
        running = [node for node in self.nodes if node.runs] or self.nodes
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
        """End at once, as when a whole site has no power."""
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
        running = [node for node in self.nodes if node.runs]
        node = running[int(id[:8], 16) % len(running)]
        node.records.update('image', id, change)
        node.syncs.written()
