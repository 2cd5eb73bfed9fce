# SPDX-License-Identifier: Apache-2.0
"""The image bits that a node keeps, for its glance-api and for other nodes."""

import contextlib
import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication import status
from glance_geo.replication.cluster.peer_directory import PeerDirectory
from glance_geo.replication.monitoring.events import Events
from glance_geo.replication.placement.controller import PlacementController
from glance_geo.replication.placement.coordinator import Coordinator
from glance_geo.replication.placement.drain import DrainController
from glance_geo.replication.placement.health import ReplicaHealthMonitor
from glance_geo.replication.placement.orphans import OrphanedPlacementCleaner
from glance_geo.replication.placement.prefetch import PrefetchScheduler
from glance_geo.replication.placement.quota import QuotaController
from glance_geo.replication.replicas import site_local_stores
from glance_geo.replication.replicas.chunk_backend import (
    ChunkBackend,
    ReplicaSettings,
)
from glance_geo.replication.replicas.deletions import InterruptedDeletions
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend
from glance_geo.replication.replicas.materializer import Materializer
from glance_geo.replication.replicas.node_files import NodeFiles
from glance_geo.replication.replicas.progress import Underway
from glance_geo.replication.replicas.remote_progress import Watching
from glance_geo.replication.replicas.report_compaction import Gatherer
from glance_geo.replication.replicas.watcher import ImageFollower
from glance_geo.replication.runtime.worker import Worker
from glance_geo.replication.sync.service import MetadataSyncService
from glance_geo.replication.transfer.pass_through import PassThroughReader
from glance_geo.replication.transfer.read_stats import ReadStats
from glance_geo.replication.transfer.service import TransferService


class Storage:
    """Keeps what placement wants at a node, and brings what is read there.

    :param free: frees what Glance's other stores have of deleted images
    :ivar chunks: what the chunk store holds
    :ivar allower: has placement followed that was too much before
    :ivar decider: chooses sites for images that ask for copies
    :ivar materializer: fills this site's own stores
    :ivar stager: knows which images should be here at some time
    :ivar copies: watches whether there are as many as there should be
    :ivar follower: shows all that changes to those who hold images
    :ivar departure: hands all on before the site leaves
    """

    def __init__(
        self,
        contacts: PeerDirectory,
        exchange: MetadataSyncService,
        transfers: TransferService,
        log: SiteRecords,
        store: LocalChunks,
        rules: ReplicaSettings,
        swarm: IPFSBackend,
        free: site_local_stores.Free,
    ):
        self._store = store
        self.swarm = swarm
        site, node = contacts.site, contacts.node
        fetcher, traffic = transfers.fetcher, transfers.traffic
        self.evictor = Evictor(site, log, store, transfers.lease_grantors)
        self.chunks = ChunkBackend(
            site,
            node,
            log,
            store,
            fetcher,
            self.evictor,
            rules,
            swarm,
            transfers.check_sources,
        )
        self.chunks.inventory.is_on_other_node = (
            transfers.source_finder.is_beside
        )
        self.chunks.filler.is_filled_by_other_node = (
            transfers.source_finder.comes_beside
        )
        self.chunks.puller.is_held_up = traffic.incoming.is_throttled
        self.chunks.puller.ended = traffic.incoming.end_replica_download
        traffic.incoming.on_throttled = self.chunks.puller.go_on_beside
        traffic.on_resumed = self.chunks.retry_now
        self.passer = PassThroughReader(
            store,
            fetcher.ensure,
            transfers.sources.permit,
            transfers.order,
            self.chunks.inventory.mark_changed,
        )
        self.reads = ReadStats()
        self.own_stores = site_local_stores.OwnStores(
            site, log, free, rules.trash_days
        )
        coordinator = Coordinator(
            site,
            contacts.leader_records,
            exchange.syncs,
            contacts.heartbeat.is_leader,
            exchange.written,
        )
        self.decider = PlacementController(coordinator)
        exchange.distances.is_planned = self.decider.is_needed
        self.copies = ReplicaHealthMonitor(
            coordinator,
            exchange.dead_sites,
            self.decider.set_dead_sites,
            self.decider.exclude_site,
        )
        self.allower = QuotaController(coordinator)
        self.stager = PrefetchScheduler(coordinator)
        self.materializer = Materializer(coordinator, self.chunks.puller.wants)
        contacts.publisher.free = lambda: store.capacity().free_for_replicas
        self.chunks.puller.queue.priority_keys = self.stager.deadlines
        self.chunks.puller.is_staged = self.stager.has_request
        self.events = Events(exchange.syncs, lambda: self.follower.has_begun)
        self.follower: ImageFollower = ImageFollower(
            log,
            [
                InterruptedDeletions(log),
                self.own_stores,
                NodeFiles(rules.glance_directories, log),
                self.chunks,
                *swarm.controllers,
                self.materializer,
                self.decider,
                self.allower,
                self.stager,
                self.copies,
                OrphanedPlacementCleaner(coordinator),
                self.events,
            ],
            Gatherer(log, node),
        )
        self.underway = Underway(
            site, log, self.chunks, swarm, traffic.tracker
        )
        self.underway.first = self.stager.deadlines
        self.watching = Watching(
            site, log, self.underway, exchange.syncs, contacts.nodes
        )
        self.watching.missing = self.copies.describe_missing
        self.departure = DrainController(
            site,
            log,
            store,
            exchange.syncs,
            contacts.nodes,
            self.evictor,
            exchange.written,
            contacts.publisher.mark,
        )

    def start(self) -> None:
        self.swarm.start()
        self.follower.start()

    def stop(self) -> None:
        self.departure.worker.stop()
        self.follower.stop()
        self.swarm.stop()
        self.evictor.stop()

    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        use_store: bool = True,
        priority: Priority = Priority.READ,
        reading: ReadPosition | None = None,
    ) -> Mapping[bytes, bytes]:
        """Bring chunks for this node's glance-api; see ``ChunkSource``."""
        # Who only tells where he reads waits for nothing.
        with (
            self.chunks.filler.track_read(image_id, manifest, priority),
            self.reads.waiting(priority)
            if names
            else contextlib.nullcontext(),
        ):
            return self.passer.ensure(
                image_id, manifest, names, use_store, priority, reading
            )

    # -- telling ----------------------------------------------------------
    @property
    def workers(self) -> Sequence[Worker]:
        return [
            *self.follower.workers,
            *self.swarm.workers,
            self.departure.worker,
        ]

    def status(self) -> dict[str, Any]:
        """Return what ``glance-geo status`` shows of it."""
        return {
            **self.underway.status(),
            'under_replicated': self.copies.status(),
            'drain': self.departure.status(),
            'not_freed': dict(self.own_stores.failed),
            'not_materialized': dict(self.materializer.failed),
            'chunks_passed_through': self.passer.chunks_passed_through,
            'reads': self.reads.state(),
            'store': {
                **status.chunk_store_status(self._store),
                'error': self.chunks.collector.error,
                'damaged': dict(self.chunks.inventory.damaged),
                'scrub': self.chunks.scrubber.status(),
            },
            'evicted': dataclasses.asdict(self.evictor.stats),
            'ipfs': self.swarm.status(),
        }
