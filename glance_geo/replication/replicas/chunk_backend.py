# SPDX-License-Identifier: Apache-2.0
"""Stores replicas in the node's chunk store, for the replica controller.

The backend also turns the events of the chunk store into work for its
controller: finished reads, freed space, new sources and resumed transfers.
"""

import dataclasses
import logging
from collections.abc import Callable, Collection, Sequence
from typing import Protocol

from glance_geo import logs
from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    chunk_project,
    read_image_info,
)
from glance_geo.core.images.manifest import ChunkFilter, all_chunks
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Record
from glance_geo.core.replicas.fetch_order import Obstacle, ThrottledLinks
from glance_geo.core.replicas.model import Replica, ReplicaState
from glance_geo.core.replicas.plan import (
    FILL_CHECK_SECONDS,
    FinishedRead,
    LocalReplica,
    StartFetch,
)
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.replicas.controller import (
    ReplicaBackend,
    ReplicaController,
)
from glance_geo.replication.replicas.eviction import (
    CapacityChecker,
    Evictor,
    GrantorFinder,
)
from glance_geo.replication.replicas.inventory import (
    ReplicaChanges,
    ReplicaInventory,
)
from glance_geo.replication.replicas.leases import LeaseManager
from glance_geo.replication.replicas.maintenance import (
    BackgroundScrubber,
    ChunkGarbageCollector,
    SessionOwner,
    StoreMaintenance,
)
from glance_geo.replication.replicas.release import Releaser
from glance_geo.replication.replicas.sources import SourceFinder
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.rpc.local_messages import (
    EvictRequest,
    EvictResponse,
    ImageQuery,
)
from glance_geo.replication.rpc.messages import Empty
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import PeriodicTask
from glance_geo.replication.transfer.block_cache import BlockCache
from glance_geo.replication.transfer.throttle import Traffic

LOG = logging.getLogger(__name__)

# A node that obtains an image normally reports it, which triggers a retry
# before the maximum backoff has passed.
_BACKOFF = Backoff(5.0, 3600.0)
# A read is considered finished or aborted after this long without a request.
_QUIET_SECONDS = 10.0
# Interval for checking the state that sends no notification when it changes.
_POLL_SECONDS = 2.0
_PAUSED = 'an operator paused the transfer'


@dataclasses.dataclass(frozen=True)
class ReplicaSettings:
    """Operator settings for storing and maintaining a node's replicas.

    :ivar gc_interval: seconds between garbage collections
    :ivar site_wide: whether chunks are deduplicated across all projects
    :ivar compact_rate: bytes per second that compaction copies; 0 is unlimited
    :ivar glance_directories: Glance's staging and cache directories, from
        which files of deleted images are removed
    :ivar scrub_rate: bytes per second read to detect damage; 0 disables
        scrubbing
    :ivar deletion_alert_threshold: number of images that one site must delete
        in an hour to cause a warning; 0 disables the warning
    """

    gc_interval: float = 600.0
    site_wide: bool = False
    compact_rate: float = 0.0
    glance_directories: tuple[str, ...] = ()
    scrub_rate: float = 0.0
    deletion_alert_threshold: int = 0


class BackgroundFetcher(SessionOwner, Protocol):
    """The part of the chunk fetcher that the backend uses."""

    def pull(
        self,
        image: str,
        manifest: bytes,
        stopped: Callable[[], bool],
        check_capacity: Callable[[], None],
        priority: Priority,
        chunk_filter: ChunkFilter,
        /,
    ) -> None:
        """Download a manifest and its chunks, and block until they are stored.

        :param stopped: polled during the download; True ends it early
        :param check_capacity: called once the manifest is stored
        :param chunk_filter: selects the chunks to download
        """

    def close_idle_sessions(self) -> None:
        """Release the resources of downloads that have become idle."""


def _manifest_of(request: StartFetch) -> bytes:
    assert isinstance(request.data, bytes)
    return request.data


class ChunkBackend(ImageController, ReplicaBackend):
    """Keeps a node's chunk store consistent with image metadata and placement.

    A pull may evict other replicas to obtain space. No client waits for a
    fill, so a fill never evicts, and its result is evicted like any cached
    replica.

    :param changes: the object in which the fetcher records stored chunks
    :param released: called in each garbage collection, after unreferenced
        data has been released
    :param default_fill: the ``geo_fill`` value of images that do not set it
    :ivar controller: decides which images are fetched, and when
    :ivar capacity: tracks the images that do not fit
    :ivar inventory: reports the local replicas to other sites
    :ivar evictor: evicts replicas under disk pressure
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
        fetcher: BackgroundFetcher,
        changes: ReplicaChanges,
        leases: LeaseManager,
        grantors: GrantorFinder,
        settings: ReplicaSettings,
        released: Callable[[], None],
        sources: SourceFinder,
        traffic: Traffic,
        block_cache: BlockCache,
        default_fill: str,
    ):
        self._clock = runtime.clock
        self._site = site
        self._node = node
        self._records = records
        self._store = store
        self._fetcher = fetcher
        self._sources = sources
        self._traffic = traffic
        self._block_cache = block_cache
        self._released = released
        self._default_fill = default_fill
        self._site_wide = settings.site_wide
        self._incidents = logs.Incidents(LOG, runtime.clock.monotonic)
        self._changes = changes
        self._counts = changes.counts
        self._is_checked = False
        self._poller = runtime.task('replicas-poll', self._poll)
        # Image ID -> (manifest, is full read), until the image is reconciled
        # or its fill ends.
        self._finished_reads: dict[str, tuple[bytes, bool]] = {}
        self.capacity = CapacityChecker(runtime.clock, records, store)
        self.controller = ReplicaController(
            runtime, 'replicas', site, records, self, _BACKOFF
        )
        self._fetches = self.controller.fetches
        traffic.pauses.changed.subscribe(self._fetches.recheck_pauses)
        self.inventory = ReplicaInventory(
            runtime.clock, site, node, records, store, changes, self._fetches
        )
        self._releaser = Releaser(records, store, self.inventory)
        self.evictor = Evictor(
            runtime,
            site,
            records,
            store,
            leases,
            grantors,
            self.inventory,
            self._releaser.in_trash,
            node,
            lambda: self.maintenance.has_waiting_writer(),
        )
        self.collector = ChunkGarbageCollector(
            store,
            fetcher,
            self.evictor,
            self.capacity,
            self.inventory,
            self._releaser,
            released=self._on_released,
            incomplete=self.controller.enqueue,
        )
        self.maintenance = StoreMaintenance(
            runtime,
            store,
            self.collector,
            self.capacity,
            settings.gc_interval,
            settings.compact_rate,
        )
        self.scrubber = BackgroundScrubber(
            runtime, store, settings.scrub_rate, self.maintenance.task
        )

    @property
    def workers(self) -> Sequence[PeriodicTask]:
        return [
            *self.controller.tasks,
            self._poller,
            self.maintenance.task,
            *self.scrubber.tasks,
        ]

    def set_default_fill(self, mode: str) -> None:
        """Change the ``geo_fill`` value of images that do not set it."""
        self._default_fill = mode

    def _on_released(self) -> None:
        self._block_cache.remove_obsolete()
        self._released()

    # -- actions of the controller ----------------------------------------
    def observe(self, image_info: ImageInfo) -> LocalReplica:
        missing = tuple(
            manifest
            for manifest in image_info.manifests
            if not self._counts.is_complete(image_info.names, manifest)
            and not self.inventory.has_complete_shard(image_info, manifest)
        )
        finished_read = self._finished_reads.get(image_info.image)
        if finished_read is None:
            return LocalReplica(missing)
        manifest, is_full_read = finished_read
        return LocalReplica(
            missing,
            FinishedRead(
                manifest,
                is_full_read,
                self._default_fill,
                not self.inventory.has_replica(image_info, manifest),
                self._sources.is_filled_by_other_node(image_info, manifest),
            ),
        )

    def release(self, image_info: ImageInfo) -> None:
        is_deleted = image_info.deleted or image_info.trashed
        try:
            for name in image_info.names:
                # Nothing else can be released, so do not read the records.
                if is_deleted or self._store.has_removal_request(name):
                    self._releaser.release(name)
            if not is_deleted:
                project = chunk_project(image_info, self._site_wide)
                for name in image_info.names:
                    if self._owns_data_under(name, image_info):
                        self._store.share(name, project)
            self.evictor.track_shard(image_info)
            for name in image_info.names:
                self.collector.update_evictable(name)
        except errors.UNREADABLE_RECORD as error:
            # Another record that the image's locations refer to is unreadable.
            self._incidents.failed(
                f'Replica update of image {image_info.image}', error
            )
            self._releaser.postpone(image_info.names)

    def _owns_data_under(self, name: str, image_info: ImageInfo) -> bool:
        """Return False for an alias of a stored image, which must not make
        that image's chunks public.
        """
        if name == image_info.image:
            return True
        record = self._records.get('image', name)
        return record is None or not any(
            self._store.find_image_id([name], manifest)
            for manifest in read_image_info(record).manifests
        )

    def report(self, image_info: ImageInfo, is_batched: bool) -> None:
        if is_batched and image_info.deleted:
            # The report of a fetch exists even if no data has arrived.
            self.inventory.withdraw(image_info.image)
        for manifest in image_info.manifests:
            if is_batched:
                self.inventory.mark_changed(image_info.image, manifest)
            else:
                self.inventory.report(image_info, manifest)

    def prepare(
        self, image_info: ImageInfo, request: StartFetch
    ) -> Obstacle | Collection[str]:
        if request.fill is not None:
            # An earlier pull may have been waiting for an eviction.
            self.capacity.discard(image_info.image)
            return ()
        manifest = _manifest_of(request)
        try:
            self._check_capacity(image_info, request)
            if first := self._sources.awaited_node(image_info, manifest):
                return self._find_pause(image_info, manifest) or Obstacle(
                    ReplicaState.WAITING,
                    f'the download of image {image_info.image} is deferred: '
                    f'node {first} fetches it first for all nodes of this '
                    'site',
                    f'waiting for node {first} to fetch the image first',
                )
            return self._sources.reachable_sites(image_info, manifest)
        except (errors.StoreFull, errors.ImageDataUnavailable) as error:
            return self._explain(image_info, request, error)

    def fetch(
        self,
        image_info: ImageInfo,
        request: StartFetch,
        is_cancelled: Callable[[], bool],
    ) -> Obstacle | None:
        try:
            self._download(image_info, request, is_cancelled)
        except (
            errors.StoreFull,
            errors.ImageDataUnavailable,
            errors.TransferPaused,
        ) as error:
            return self._explain(image_info, request, error)
        self._counts.count(image_info.names, _manifest_of(request))
        if self._is_fetched(image_info, request):
            self._log_completion(image_info, request)
        return None

    def forget(self, image: str) -> None:
        self._finished_reads.pop(image, None)
        self.capacity.discard(image)

    def throttled_links(self) -> ThrottledLinks:
        return self._traffic.incoming.saturating_images()

    # -- fetching ---------------------------------------------------------
    def _check_capacity(
        self, image_info: ImageInfo, request: StartFetch
    ) -> None:
        """Raise ``InsufficientSpace`` unless the missing chunks fit."""
        manifest = _manifest_of(request)
        if request.fill is not None:
            self.capacity.check_free(image_info, manifest)
        else:
            fraction = request.shard.fraction if request.shard else 1.0
            self.capacity.check(image_info, manifest, fraction)

    def _download(
        self,
        image_info: ImageInfo,
        request: StartFetch,
        is_cancelled: Callable[[], bool],
    ) -> None:
        is_fill = request.fill is not None
        next_check = self._clock.monotonic() + FILL_CHECK_SECONDS
        manifest = _manifest_of(request)
        seen_arrival = self._changes.latest_arrival(manifest)

        def record_progress() -> None:
            nonlocal seen_arrival
            arrival = self._changes.latest_arrival(manifest)
            if arrival > seen_arrival:
                seen_arrival = arrival
                self._fetches.record_progress(manifest)
                self.inventory.mark_changed(image_info.image, manifest)

        def is_stopped() -> bool:
            nonlocal next_check
            record_progress()
            if is_fill and self._clock.monotonic() >= next_check:
                next_check = self._clock.monotonic() + FILL_CHECK_SECONDS
                self.capacity.check_free()
            return is_cancelled()

        name = image_info.location_image_id

        def pull(stopped: Callable[[], bool]) -> None:
            self._fetcher.pull(
                name,
                manifest,
                stopped,
                lambda: self._check_capacity(image_info, request),
                request.priority,
                request.shard.has if request.shard else all_chunks,
            )

        try:
            pull(is_stopped)
            # The controller cancels a fetch once all chunks are present, which
            # drops the requests for chunks that another process has stored. A
            # second pull downloads nothing, but protects the chunks that are
            # shared with deleted images from garbage collection.
            if is_cancelled() and self._is_fetched(image_info, request):
                pull(lambda: not self._is_fetched(image_info, request))
        except errors.InsufficientSpace:
            raise
        except errors.StoreFull:
            # Other data used the space meanwhile; find out how much is needed.
            self._check_capacity(image_info, request)
            raise
        finally:
            record_progress()
            self._traffic.incoming.end_replica_download(name)

    def _is_fetched(self, image_info: ImageInfo, request: StartFetch) -> bool:
        """Return True if all chunks that a fetch requests are present."""
        manifest = _manifest_of(request)
        if self._counts.is_complete(image_info.names, manifest):
            return True
        return (
            request.shard is not None
            and request.shard
            == decisions.decide(self._records, image_info, self._site).shard
            and self.inventory.has_complete_shard(image_info, manifest)
        )

    def _log_completion(
        self, image_info: ImageInfo, request: StartFetch
    ) -> None:
        summary = self._traffic.tracker.end(
            image_info.location_image_id, request.priority
        )
        LOG.info(
            'Image %s is %s on this node%s: %s',
            image_info.image,
            'stored as a shard' if request.shard else 'complete',
            ', as the placement policy requires'
            if request.fill is None
            else f' after a background fill (geo_fill={request.fill})',
            summary or 'no download was needed',
        )

    def _explain(
        self, image_info: ImageInfo, request: StartFetch, error: Exception
    ) -> Obstacle:
        """Return the obstacle behind an error, and request space if needed."""
        if isinstance(error, errors.ImageDataUnavailable) and error.is_paused:
            return Obstacle(ReplicaState.PAUSED, str(error), _PAUSED)
        if not isinstance(error, errors.StoreFull):
            pause = self._find_pause(image_info, _manifest_of(request))
            return pause or Obstacle.from_error(error)
        if request.fill is None:
            self._block_cache.clear()
            # Garbage collection determines what can be evicted.
            self.maintenance.task.wake()
            if self.capacity.may_fit(image_info.image):
                return Obstacle.from_error(error, ReplicaState.WAITING)
        return Obstacle.from_error(error)

    def _find_pause(
        self, image_info: ImageInfo, manifest: bytes
    ) -> Obstacle | None:
        """Return an obstacle if an operator of this site has paused the image,
        or the transfers with a site that is known to have it.
        """
        if not self._traffic.pauses.state():
            return None
        for site in self._sources.remote_sites(image_info, manifest):
            try:
                self._traffic.pauses.check(site, image_info.location_image_id)
            except errors.TransferPaused as pause:
                return Obstacle(ReplicaState.PAUSED, str(pause), _PAUSED)
        return None

    # -- events -----------------------------------------------------------
    def handle_seeded(self, request: ImageQuery) -> Empty:
        """Report a replica that a command has written to the chunk store, and
        end the image's download. Idempotent.
        """
        self.controller.enqueue(request.image)
        return Empty()

    def evict(self, request: EvictRequest) -> EvictResponse:
        """Evict the local replica of an image and schedule garbage collection.

        :raises ReplicaRequired: the replica must be kept; the message says why
        """
        stored = self.evictor.evict_image(request.of)
        self.maintenance.task.wake()
        return EvictResponse(stored)

    def report_changed(self, report: Replica | None) -> None:
        """Retry a fetch when another node may now supply the data."""
        if report is None or report.node == self._node:
            return
        status = self._fetches.status(report.image)
        if status is None:
            return
        if status.state is ReplicaState.WAITING:
            # The fetch may be waiting for this very node, or for a busy link.
            is_relevant = report.is_healthy or report.is_stuck
        else:
            is_relevant = bool(report.present_chunks) and status.state in (
                ReplicaState.FAILED,
                ReplicaState.PAUSED,
            )
        if is_relevant:
            self._fetches.retry(report.image)

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        self._fetches.retry(record.id, immediately=True)
        self.controller.reconcile_now(image_info)

    def _check_reads(self) -> None:
        """Reconcile the images whose reads have ended, to start fills."""
        tracker = self._traffic.tracker
        while finished := tracker.pop_finished_read(_QUIET_SECONDS):
            name, manifest, is_full_read = finished
            image_info = decisions.find_image(self._records, name, manifest)
            if image_info is None:
                continue
            image = image_info.image
            # A later range read must not cancel the fill of a full read.
            is_full_read |= self._finished_reads.get(image) == (manifest, True)
            self._finished_reads[image] = manifest, is_full_read
            self._fetches.retry(image)
            self.controller.enqueue(image)

    def _check_space(self) -> None:
        """Retry the pulls that lacked space and now fit into the store."""
        for image in self.capacity.find_fitting():
            self._fetches.retry(image)

    def begin(self) -> None:
        try:
            self.collector.check_consistency()
        finally:
            self._is_checked = True
            self._poller.wake()

    def _poll(self) -> float | None:
        # No replica may be reported before the store has been checked.
        if not self._is_checked:
            return None
        for step, work in (
            ('Closing idle packs', self._fetcher.close_idle_sessions),
            ('Trimming the cache of encoded blocks', self._block_cache.trim),
            ('Reporting local replicas', self.inventory.report_touched),
            (
                'Checking for disk pressure',
                self.maintenance.check_disk_pressure,
            ),
            ('Retrying downloads that lacked space', self._check_space),
            ('Completing partially read images', self._check_reads),
        ):
            self._poller.attempt(step, work)
        return _POLL_SECONDS
