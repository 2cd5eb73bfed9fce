# SPDX-License-Identifier: Apache-2.0
"""Assembles the agent's components that store, place and serve image data."""

from collections.abc import Mapping, Sequence

from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.cluster.peer_directory import PeerDirectory
from glance_geo.replication.placement.controller import PlacementController
from glance_geo.replication.placement.drain import DrainController
from glance_geo.replication.placement.monitor import ReplicaMonitor
from glance_geo.replication.replicas.chunk_backend import ChunkBackend
from glance_geo.replication.replicas.glance_backend import (
    GlanceBackend,
    SiteLocalStores,
)
from glance_geo.replication.replicas.index_pages import ReportCompactor
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend, IPFSStore
from glance_geo.replication.replicas.lease_relay import LeaseHandler
from glance_geo.replication.replicas.leases import (
    DrainLeases,
    LeaseClient,
    LeaseManager,
)
from glance_geo.replication.replicas.maintenance import (
    InterruptedDeletions,
    NodeFileCleaner,
)
from glance_geo.replication.replicas.progress import LocalProgress
from glance_geo.replication.replicas.remote_progress import ClusterProgress
from glance_geo.replication.replicas.removals import RemovalHandler
from glance_geo.replication.replicas.trash import TrashMonitor
from glance_geo.replication.replicas.updates import UpdateEncoder
from glance_geo.replication.replicas.watcher import ImageWatcher, RecordIndex
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import PeriodicTask
from glance_geo.replication.settings import AgentSettings
from glance_geo.replication.sync_service import MetadataSyncService
from glance_geo.replication.transfer_service import TransferService


class ReplicaService:
    """Manages a node's image data: replication, placement, eviction and reads.

    :param index: receives every changed record
    :ivar chunks: manages the replicas in the chunk store
    :ivar placement: chooses the sites that store each image
    :ivar glance: manages the image data in site-local Glance stores
    :ivar monitor: detects unavailable and under-replicated images
    :ivar trash: measures the trash, and detects mass deletions
    :ivar watcher: notifies the other components of changed records
    :ivar drain: hands off all images before the site is switched off
    """

    def __init__(
        self,
        runtime: Runtime,
        settings: AgentSettings,
        contacts: PeerDirectory,
        sync: MetadataSyncService,
        transfers: TransferService,
        store: LocalChunks,
        ipfs_store: IPFSStore | None,
        local_stores: SiteLocalStores,
        index: RecordIndex,
    ):
        self._fetcher = transfers.fetcher
        site, node = contacts.site, contacts.node
        fetcher, traffic = transfers.fetcher, transfers.traffic
        # The watcher fills the cache. Leases and drains bypass it, because
        # they must see a change at once.
        records = sync.record_cache.records
        uncached = sync.record_cache.uncached
        self.leases = LeaseManager(runtime, site, uncached, store)
        self.lease_handler = LeaseHandler(
            uncached, self.leases, contacts.peers, contacts.nodes
        )
        self.ipfs = ipfs = IPFSBackend(
            runtime, site, node, records, ipfs_store
        )
        self.chunks = ChunkBackend(
            runtime,
            site,
            node,
            records,
            store,
            fetcher,
            transfers.replica_changes,
            self.leases,
            transfers,
            settings.replicas,
            ipfs.reconcile_soon,
            transfers.source_finder,
            traffic,
            transfers.block_cache,
            settings.default_fill,
        )
        self.glance = GlanceBackend(
            runtime, site, records, local_stores, contacts.heartbeat.is_leader
        )
        self.monitor = ReplicaMonitor(runtime, records, contacts)
        self.placement = PlacementController(
            runtime,
            contacts.leader_records,
            contacts.peers,
            contacts.heartbeat,
            sync,
            self.monitor,
        )
        self.trash = TrashMonitor(
            runtime.clock,
            site,
            records,
            settings.replicas.deletion_alert_threshold,
        )
        self.watcher = ImageWatcher(
            runtime,
            uncached,
            [
                InterruptedDeletions(runtime.clock, records),
                NodeFileCleaner(
                    runtime, settings.replicas.glance_directories, records
                ),
                RemovalHandler(contacts, traffic),
                self.chunks,
                ipfs,
                self.glance,
                self.placement,
                self.trash,
                UpdateEncoder(runtime.clock, site, transfers.encodings),
            ],
            ReportCompactor(runtime.clock, records, node),
            [index, self.monitor],
            sync.record_cache,
        )
        self.local_progress = LocalProgress(
            runtime.clock, site, records, self.chunks, ipfs, traffic.tracker
        )
        self.cluster_progress = ClusterProgress(
            runtime,
            site,
            records,
            self.local_progress,
            contacts.peers,
            contacts.nodes,
            self.monitor.describe_missing,
        )
        self.drain = DrainController(
            runtime,
            uncached,
            store,
            contacts.peers,
            contacts.nodes,
            DrainLeases(LeaseClient(runtime, site), site),
            sync,
            contacts.publisher,
            self.monitor.reachable_nodes,
        )

    def start(self) -> None:
        """Start the background threads that manage this node's image data.

        They probe the health of the IPFS node, watch for metadata changes, and
        act on those changes, for example by downloading images.
        """
        self.watcher.start()
        self.monitor.task.start()
        self.monitor.probe_task.start()

    def stop(self) -> None:
        """Stop the drain, replication, IPFS and verification workers."""
        self.monitor.probe_task.stop(0)
        self.monitor.task.stop()
        self.drain.task.stop()
        self.watcher.stop()
        self.chunks.controller.stop()
        self.ipfs.stop()
        self.glance.controller.stop()
        self.leases.stop()

    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        use_store: bool = True,
        priority: Priority = Priority.READ,
        reading: ReadPosition | None = None,
    ) -> Mapping[bytes, bytes]:
        """Block until the named chunks are available to this node's
        glance-api.

        Missing chunks are downloaded. The read is recorded for statistics, and
        may trigger a background download of the rest of the image.

        :param names: hashes of the chunks
        :param use_store: False to bypass the local store and return all chunks
        :param reading: position of the client that needs the chunks, for
            read-ahead
        :returns: the data, by hash, of the chunks that were not stored locally
        """
        unstored = self._fetcher.read(
            image_id, manifest, names, use_store, priority, reading
        )
        if use_store and not unstored:
            self.chunks.inventory.mark_changed(image_id, manifest)
        return unstored

    # -- status -----------------------------------------------------------
    @property
    def workers(self) -> Sequence[PeriodicTask]:
        """All background workers of the service, for status reporting."""
        return [*self.watcher.workers, self.monitor.task, self.drain.task]
