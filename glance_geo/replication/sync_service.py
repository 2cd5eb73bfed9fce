# SPDX-License-Identifier: Apache-2.0
"""Assembles and runs the components that replicate a site's metadata."""

from collections.abc import Callable, Mapping, Sequence

from glance_geo.core.interfaces.nodes import SiteNodes
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import validation
from glance_geo.core.records.record import Context
from glance_geo.core.topology import Address, NodeName
from glance_geo.replication.cluster import (
    membership,
    retirement,
    site_record,
    trust,
)
from glance_geo.replication.cluster.discovery import Discovery
from glance_geo.replication.cluster.distances import Distances
from glance_geo.replication.cluster.liveness import LivenessMonitor
from glance_geo.replication.cluster.peer_directory import PeerDirectory
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.cluster.record_cache import RecordCache
from glance_geo.replication.cluster.site_record import LocalNode
from glance_geo.replication.cluster.timekeeper import Timekeeper
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc.local_messages import Links, LinksRequest
from glance_geo.replication.rpc.messages import Empty, LeaveRequest
from glance_geo.replication.rpc.transport import Transport
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import PeriodicTask, Signal
from glance_geo.replication.settings import AgentSettings
from glance_geo.replication.sync import gc
from glance_geo.replication.sync.attestation import Attestations, SigningKeys
from glance_geo.replication.sync.backlog import BacklogMonitor
from glance_geo.replication.sync.catch_up import CatchUp
from glance_geo.replication.sync.digest_cache import DigestCache, DigestScanner
from glance_geo.replication.sync.gc import TombstoneStats
from glance_geo.replication.sync.gossip import ChangeFeedWatcher, PeerSyncs
from glance_geo.replication.sync.index_check import PeriodicIndexCheck
from glance_geo.replication.sync.peer_sync import SyncContext


class MetadataSyncService:
    """Runs an agent's metadata replication: gossip, anti-entropy, discovery
    and failure detection.

    The service needs no sockets or threads of its own, so a simulation can run
    it with simulated keys and clients.

    :param addresses: the sites in the ``peers`` option
    :param new_transport: creates the connections of one client
    :param discovers: whether to contact other sites and nodes too
    :param registry: the site's node registry; None for a single-node site
    :param address: returns this node's advertised address, or None
    :param free_bytes: returns the space that is available for new replicas
    :param keys: signs this site's attestations; None disables them
    :param location_keys: returns the location signing keys that this site
        accepts
    :ivar record_cache: the copies of records that the components read
    :ivar contacts: the other sites and nodes
    :ivar changed: emitted after any local or replicated change of records
    :ivar notified: emitted when another node of this site sends a change
        notification
    :ivar syncs: the synchronizer for each peer site
    :ivar discovery: discovers further sites; None if disabled
    """

    def __init__(
        self,
        runtime: Runtime,
        settings: AgentSettings,
        records: SiteRecords,
        addresses: Mapping[str, Address],
        new_transport: Callable[[], Transport],
        discovers: bool,
        registry: SiteNodes | None,
        address: Callable[[], Address | None],
        free_bytes: Callable[[], int],
        keys: SigningKeys | None,
        location_keys: site_record.Keys,
    ):
        site, intervals = settings.site, settings.intervals
        self.record_cache = RecordCache(runtime.clock, records, site)
        records = self.record_cache.records
        admitted = trust.Admission(
            runtime.clock, self.record_cache.uncached, site, addresses, records
        )
        self.clients = trust.ClientFactory(
            runtime.clock, records, admitted, new_transport, address
        )
        peers = PeerTable(
            runtime.clock,
            site,
            records,
            [self.clients.connect(*peer) for peer in addresses.items()],
            intervals.silence,
            intervals.sync,
            settings.site_dead_after,
        )
        local = LocalNode(
            site,
            NodeName(settings.node),
            settings.zone,
            address,
            free_bytes,
            settings.retired_marker,
        )
        contacts = PeerDirectory(
            runtime,
            local,
            self.record_cache,
            admitted,
            peers,
            self.clients.connect if discovers else None,
            registry,
        )
        is_leader = contacts.heartbeat.is_leader
        self._records = records
        self.contacts = contacts
        self._gc_interval = intervals.tombstones
        self.changed = Signal()
        self.notified = Signal()
        self._written = Signal()
        self.digests = DigestCache(records)
        self.attested = Attestations(site, records, keys)
        context = SyncContext(
            runtime,
            records,
            peers,
            intervals,
            self.digests,
            self.attested,
            is_leader,
        )
        self.syncs = PeerSyncs(context)
        self.backlog = BacklogMonitor(
            runtime, site, records, self.syncs, intervals.sync, is_leader
        )
        self.catch_up = CatchUp(runtime.clock, self.syncs)
        self.discovery = (
            None
            if contacts.connect is None
            else Discovery(
                runtime,
                contacts.admission,
                peers,
                contacts.connect,
                intervals.sync,
            )
        )
        self.liveness = LivenessMonitor(runtime, peers)
        self.timekeeper = Timekeeper(runtime, records, peers)
        self.distances = Distances(runtime, contacts.leader_records, peers)
        self.location_keys = site_record.SiteKeys(site, records, location_keys)
        self.index = PeriodicIndexCheck(
            runtime, records, intervals.audit, is_leader
        )
        self.tombstones = TombstoneStats()
        self.leader_tasks = gc.LeaderTasks(
            runtime.random,
            contacts.leader_records,
            peers,
            contacts.publisher,
            self.location_keys,
            self.tombstones,
            is_leader,
        )
        self.scanner = DigestScanner(runtime, self.digests, intervals.audit)
        self.feed = ChangeFeedWatcher(runtime, records, self._written)
        self.gc_task = runtime.task(
            'tombstones', self._collect_garbage, intervals.tombstones
        )
        self.announce_task = runtime.task('site-record', self._announce)
        self.marker_task = runtime.task('retirement', contacts.publisher.mark)
        self._connect_signals(context.received)

    def _connect_signals(self, received: Signal) -> None:
        contacts = self.contacts
        self.changed.subscribe(self.scanner.task.wake)
        if self._records.replicates:
            # No change feed tells the site's other nodes of a write, and only
            # the writing node notifies the peers.
            self._written.subscribe(contacts.nodes.notify_soon)
            self.notified.subscribe(self.changed.emit)
            # Notifications may have been lost, and the watcher records the
            # event.
            contacts.peers.lost.subscribe(self.changed.emit)
            contacts.peers.recovered.subscribe(self.changed.emit)
            site_changed = self.record_cache.changed
        else:
            self.notified.subscribe(self._written.emit)
            site_changed = received
        self._written.subscribe(self.changed.emit)
        self._written.subscribe(self.syncs.written)
        received.subscribe(self.changed.emit)
        received.subscribe(contacts.nodes.notify_soon)
        site_changed.subscribe(self.marker_task.wake)
        if self.discovery is not None:
            site_changed.subscribe(self.discovery.task.wake)
        self.digests.damage_found.subscribe(self.syncs.audit_soon)
        contacts.heartbeat.changed.subscribe(self.syncs.selection_task.wake)
        contacts.heartbeat.changed.subscribe(self.announce_task.wake)

    def _tasks(self) -> list[PeriodicTask]:
        """Return the tasks that this site needs besides gossip."""
        tasks = [
            self.liveness.task,
            self.timekeeper.task,
            self.announce_task,
            self.marker_task,
            self.gc_task,
        ]
        if self.discovery is not None:
            tasks.append(self.discovery.task)
        # With a backend that replicates itself, every site would read all
        # records over the wide-area links.
        if not self._records.replicates:
            tasks += [self.index.task, self.scanner.task, self.backlog.task]
        if self._records.has_change_feed:
            tasks.append(self.feed.task)
        return tasks

    def start(self) -> None:
        self.syncs.start()
        for task in self._tasks():
            task.start()

    def stop(self) -> None:
        for task in self._tasks():
            task.stop(0)
        if self.discovery is not None:
            self.discovery.task.stop()  # it may be creating clients
        self.syncs.stop()

    def written(self) -> None:
        """Notify the local components and the peers that this site has written
        records.
        """
        self._written.emit()

    # -- tasks --------------------------------------------------------------
    def _announce(self) -> None:
        """Publish the site record after the site's nodes or leader changed."""
        self.leader_tasks.announce()
        self.syncs.written()

    def _collect_garbage(self) -> float:
        self.marker_task.wake()
        self.gc_task.attempt(
            'Forgetting retired sites', self._forget_retired_sites
        )
        self.gc_task.attempt(
            'Tombstone garbage collection', self.leader_tasks.run_once
        )
        return self._gc_interval

    def _forget_retired_sites(self) -> None:
        retired = membership.retired_sites(self._records.list('site'))
        self.contacts.peers.update_retired(retired)
        self.contacts.nodes.forget(retired)
        self.attested.forget(retired)

    # -- requests from other sites ----------------------------------------
    def on_notification(self, site: str, news: Context | None) -> None:
        """Handle a change notification from another node.

        A notification from another site triggers a pull. One from this site
        means that another local node has stored new records, so this node
        notifies the peers that pull from it. On a backend that all sites
        share, both only wake the image watcher.

        :param news: version vector of the announced writes, if specified
        """
        if site == self.contacts.site:
            self.notified.emit()
        else:
            self.syncs.on_notification(site, news)

    def on_pull(
        self, site: str, vector: Context, address: Address | None
    ) -> None:
        """Note the details that a site sent when it pulled metadata records.

        :param vector: the site's version vector, which shows the writes that
            it already has
        :param address: the site's advertised address, if any, used for peer
            discovery
        """
        self.syncs.asked(site, vector)
        if self.discovery is not None and address is not None:
            self.discovery.called(site, address)

    def leaves(
        self,
        probe: Callable[[], frozenset[str]],
        caller: Certificate,
        request: LeaveRequest,
    ) -> Empty:
        """Handle a site's request to be retired.

        :param probe: returns the names of the reachable nodes
        :raises PeerRefused: writes or image data exist only at that site, or
            this site is an edge site
        """
        membership.require_core(self._records, f'retire site {caller.site}')
        site, named = caller.site, self.contacts.admission.named
        records = self.record_cache.uncached
        trust.take_over(records, self.contacts.site, site, named)
        vector = validation.parse_vector(request.vector)
        retirement.retire(
            records, site, self.contacts.site, False, vector, probe()
        )
        self.written()
        return Empty()

    # -- status -----------------------------------------------------------
    @property
    def workers(self) -> Sequence[PeriodicTask]:
        return [*self.syncs.workers, *self._tasks()]

    def links(self, request: LinksRequest) -> Links:
        """Return the reachability and replication state of each peer site.

        This is cheaper than building the agent's full status report.
        """
        local_vector = (
            self._records.replication.vector() if request.backlog else None
        )
        return Links(
            [
                sync.status(local_vector)
                for _, sync in sorted(self.syncs.items())
            ]
        )
