# SPDX-License-Identifier: Apache-2.0
"""Manages the image replicas in one node's chunk store.

For each changed image, the backend releases data that the metadata no longer
lists, pulls data that the placement policy requires, and reports the state of
the local replica.
"""

import dataclasses
import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo, chunk_project
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Record
from glance_geo.core.replicas.model import Replica
from glance_geo.replication.replicas.capacity import CapacityChecker
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.replication.replicas.fill import Filler
from glance_geo.replication.replicas.inventory import (
    ChunkCountCache,
    ReplicaInventory,
)
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend
from glance_geo.replication.replicas.maintenance import (
    BackgroundScrubber,
    ChunkGarbageCollector,
    StoreMaintenance,
)
from glance_geo.replication.replicas.puller import Puller
from glance_geo.replication.replicas.release import Releaser
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import PeriodicTask
from glance_geo.replication.runtime.worker import Worker
from glance_geo.replication.transfer.fetcher import Fetcher

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

ARRIVED = '/arrived'
"""Local RPC path that announces images stored without the agent's help."""


@dataclasses.dataclass(frozen=True)
class ReplicaSettings:
    """Operator settings for storing and maintaining a node's replicas.

    :ivar gc_interval: seconds between garbage collections
    :ivar trash_days: days for which the data of an image in the trash is kept
    :ivar site_wide: whether chunks are deduplicated across all projects
    :ivar compact_rate: bytes per second that compaction copies; 0 is unlimited
    :ivar glance_directories: Glance's staging and cache directories, from
        which files of deleted images are removed
    :ivar scrub_rate: bytes per second read to detect damage; 0 disables
        scrubbing
    """

    gc_interval: float = 600.0
    trash_days: float = 7.0
    site_wide: bool = False
    compact_rate: float = 0.0
    glance_directories: tuple[str, ...] = ()
    scrub_rate: float = 0.0


class ChunkBackend(ImageController):
    """Keeps a node's chunk store consistent with image metadata and placement.

    :param check_sources: raises ImageDataUnavailable if no node that has the
        image is reachable; must not use the network
    :ivar puller: downloads the images that placement requires
    :ivar filler: downloads the rest of partially read images
    :ivar inventory: reports the local replicas to other sites
    :ivar collector: frees the space of unneeded data
    :ivar maintenance: schedules garbage collection and compaction
    :ivar scrubber: reads all stored data to detect damage
    """

    def __init__(
        self,
        runtime: Runtime,
        site: str,
        node: str,
        records: SiteRecords,
        store: LocalChunks,
        fetcher: Fetcher,
        evictor: Evictor,
        settings: ReplicaSettings,
        ipfs: IPFSBackend,
        check_sources: Callable[[ImageInfo, bytes], None] = (
            lambda image_info, manifest: None
        ),
    ):
        self._store = store
        self._fetcher = fetcher
        self._site_wide = settings.site_wide
        self._counts = ChunkCountCache(runtime.clock, store)
        self._is_checked = False
        fetcher.on_stored = self._on_chunks_stored
        capacity = CapacityChecker(records, store)
        self.puller = Puller(
            site,
            node,
            records,
            fetcher,
            self._counts,
            capacity,
            check_sources,
            touched=lambda *image: self.inventory.mark_changed(*image),
            # Garbage collection determines what can be evicted.
            on_store_full=lambda: self.maintenance.task.wake(),
        )
        self.filler = Filler(
            site,
            records,
            fetcher,
            self._counts,
            capacity,
            touched=lambda *image: self.inventory.mark_changed(*image),
        )
        self.inventory = ReplicaInventory(
            runtime.clock,
            site,
            node,
            records,
            store,
            self._counts,
            [self.puller.attempts, self.filler.attempts],
            changed=ipfs.replica_changed,
        )
        self.puller.has_complete_shard = self.inventory.has_complete_shard
        self._evictor = evictor
        evictor.on_evicted = self.inventory.report_evicted
        self._releaser = Releaser(
            records, store, self.inventory, settings.trash_days
        )
        self.collector = ChunkGarbageCollector(
            store,
            fetcher,
            evictor,
            self.puller.capacity,
            self.inventory,
            self._releaser,
            released=ipfs.reconcile_soon,
            incomplete=self._on_incomplete,
        )
        self.maintenance = StoreMaintenance(
            runtime,
            store,
            self.collector,
            settings.gc_interval,
            settings.compact_rate,
        )
        self.scrubber = BackgroundScrubber(
            runtime, store, settings.scrub_rate, self.maintenance.task
        )

    @property
    def workers(self) -> Sequence[Worker | PeriodicTask]:
        return [
            *self.puller.queue.workers,
            *self.filler.queue.workers,
            self.maintenance.task,
            *self.scrubber.tasks,
        ]

    def retry_now(self) -> None:
        """Retry failed downloads soon, for example after a peer has
        reconnected.
        """
        self.puller.queue.retry_now()
        self.filler.queue.retry_now()

    def _on_chunks_stored(
        self,
        image: str,
        manifest: bytes,
        chunks: int,
        stored: int,
        source: str | None,
    ) -> None:
        """Update counts and download states after the fetcher stored
        chunks.
        """
        self._counts.add_received(image, manifest, chunks, stored)
        if source is not None:
            self.inventory.record_source(manifest, source)
        self.puller.record_progress(manifest)
        self.filler.record_progress(manifest)
        self.inventory.mark_changed(image, manifest)

    def handle_imported(self, request: dict[str, Any]) -> dict[str, Any]:
        """Handle a notice that images were imported from an offline bundle.

        The import writes to the chunk store without the agent. The agent
        therefore reports the new replicas soon, and re-evaluates their pending
        downloads. Idempotent.

        :param request: its ``images`` key lists (image ID, manifest) pairs
        :returns: an empty dictionary
        """
        for image, manifest in request['images']:
            self.inventory.mark_changed(image, manifest)
            self.puller.queue.retry_now(image)
        return {}

    def evict(self, request: dict[str, Any]) -> dict[str, Any]:
        """Evict the local replica of an image and schedule garbage collection.

        :param request: its ``of`` key is the image ID
        :returns: ``{'stored': bytes that the replica used}``
        :raises ReplicaRequired: the replica must be kept; the message says why
        """
        stored = self._evictor.evict_image(request['of'])
        self.maintenance.task.wake()
        return {'stored': stored}

    # -- change notifications ---------------------------------------------
    def report_changed(self, report: Replica | None) -> None:
        self.puller.report_changed(report)

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        try:
            self._reconcile(image_info)
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            # Another record that the image's locations refer to is unreadable.
            INCIDENTS.failed(f'Replica update of image {record.id}', error)
            self._releaser.postpone(image_info.names)

    def _reconcile(self, image_info: ImageInfo) -> None:
        for name in image_info.names:
            self._releaser.release(name)
        if not image_info.deleted:
            for name in image_info.names:
                self._store.share(
                    name, chunk_project(image_info, self._site_wide)
                )
        if not self.puller.is_required(image_info):
            self.puller.dismiss(image_info.image)
        self._evictor.track_shard(image_info)
        self.filler.image_changed(image_info.image)
        for manifest in image_info.manifests:
            if not self.inventory.report(
                image_info, manifest
            ) and self.puller.is_required(image_info):
                self.puller.enqueue(image_info, manifest)
        for name in image_info.names:
            self.collector.update_evictable(name)

    def _on_incomplete(self, image_info: ImageInfo, manifest: bytes) -> None:
        """Pull a replica again that lost chunks, if placement requires it."""
        if self.puller.is_required(image_info):
            self.puller.enqueue(image_info, manifest, is_news=False)

    def due(self) -> Iterable[tuple[str, Callable[[], Any]]]:
        if not self._is_checked:
            self._is_checked = True
            self.collector.check_consistency()
        return [
            ('Closing idle packs', self._fetcher.close_idle_sessions),
            ('Reporting local replicas', self.inventory.report_touched),
            (
                'Checking for disk pressure',
                self.maintenance.check_disk_pressure,
            ),
            ('Retrying pulls that lacked space', self.puller.retry_fitting),
            (
                'Scheduling fills of partially read images',
                self.filler.schedule_fills,
            ),
        ]
