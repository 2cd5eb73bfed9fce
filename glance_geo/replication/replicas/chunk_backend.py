# SPDX-License-Identifier: Apache-2.0
"""Holds images in the chunk store of one node.

For each image that changed: release the bits that metadata no longer lists,
pull those that placement wants here, and report what is held.
"""

import dataclasses
import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo, chunk_project
from glance_geo.core.images.replica_reports import ReplicaReport
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Record
from glance_geo.replication.replicas.capacity import Fitting
from glance_geo.replication.replicas.chunk_counts import HeldCounts
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.replication.replicas.fill import Filler
from glance_geo.replication.replicas.gc import Collector
from glance_geo.replication.replicas.inventory import HeldImages
from glance_geo.replication.replicas.ipfs_backend import Swarm
from glance_geo.replication.replicas.maintenance import StoreUpkeep
from glance_geo.replication.replicas.puller import Puller
from glance_geo.replication.replicas.release import Releaser
from glance_geo.replication.replicas.scrubber import Scrubber
from glance_geo.replication.replicas.watcher import Holder
from glance_geo.replication.runtime.worker import Worker
from glance_geo.replication.transfer.image_fetcher import ImageFetcher

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

ARRIVED = '/arrived'
"""The local call that tells of images which came without the agent."""


@dataclasses.dataclass(frozen=True)
class HoldingRules:
    """What the operator wants of the upkeep of what a node holds.

    :ivar gc_interval: seconds between collections
    :ivar trash_days: days for which bits of some deleted images stay
    :ivar site_wide: whether all projects share chunks
    :ivar compact_rate: bytes a second that a compaction copies; 0: no limit
    :ivar glance_folders: see ``NodeFiles``
    :ivar scrub_rate: bytes a second that are read to find damage; 0: none
    """

    gc_interval: float = 600.0
    trash_days: float = 7.0
    site_wide: bool = False
    compact_rate: float = 0.0
    glance_folders: tuple[str, ...] = ()
    scrub_rate: float = 0.0


class ChunkHolder(Holder):
    """Keeps the chunks that the node holds in line with metadata.

    :param check_holders: raises BitsUnavailable if nobody can be asked for
        an image's manifest, without asking
    :ivar puller: brings what placement wants here
    :ivar filler: brings the rest of what was read here
    :ivar held: reports what is here
    :ivar collector: frees what is not needed
    :ivar upkeep: says when that is done
    :ivar scrubber: reads all of it, for what is damaged
    """

    def __init__(
        self,
        site: str,
        node: str,
        log: SiteRecords,
        store: LocalChunks,
        fetcher: ImageFetcher,
        evictor: Evictor,
        rules: HoldingRules,
        swarm: Swarm,
        check_holders: Callable[[ImageInfo, bytes], None] = (
            lambda bits, manifest: None
        ),
    ):
        self._store = store
        self._fetcher = fetcher
        self._site_wide = rules.site_wide
        self._counts = HeldCounts(store)
        self._has_agreed = False
        fetcher.on_stored = self._came
        fitting = Fitting(log, store)
        self.puller = Puller(
            site,
            node,
            log,
            fetcher,
            self._counts,
            fitting,
            check_holders,
            touched=lambda *image: self.held.touched(*image),
            # A collection finds out what could go.
            lacks_room=lambda: self.upkeep.worker.wake(),
        )
        self.filler = Filler(
            site,
            log,
            fetcher,
            self._counts,
            fitting,
            touched=lambda *image: self.held.touched(*image),
        )
        self.held = HeldImages(
            site,
            node,
            log,
            store,
            self._counts,
            [self.puller.attempts, self.filler.attempts],
            changed=swarm.held,
        )
        self.puller.has_share = self.held.has_share
        self._evictor = evictor
        evictor.evicted = self.held.evicted
        self._releaser = Releaser(log, store, self.held, rules.trash_days)
        self.collector = Collector(
            store,
            fetcher,
            evictor,
            self.puller.fitting,
            self.held,
            self._releaser,
            released=swarm.tidy_soon,
            incomplete=self._incomplete,
        )
        self.upkeep = StoreUpkeep(
            store, self.collector, rules.gc_interval, rules.compact_rate
        )
        self.scrubber = Scrubber(
            store, rules.scrub_rate, self.upkeep.worker.wake
        )

    @property
    def workers(self) -> Sequence[Worker]:
        return [
            *self.puller.queue.workers,
            *self.filler.queue.workers,
            self.upkeep.worker,
            *self.scrubber.workers,
        ]

    def hurry(self) -> None:
        """Try soon again what failed: somebody answers that did not, say."""
        self.puller.queue.retry_now()
        self.filler.queue.retry_now()

    def _came(
        self,
        image: str,
        manifest: bytes,
        chunks: int,
        stored: int,
        source: str | None,
    ) -> None:
        """The fetcher stored some chunks of an image."""
        self._counts.came(image, manifest, chunks, stored)
        if source is not None:
            self.held.came_from(manifest, source)
        self.puller.came(manifest)
        self.filler.came(manifest)
        self.held.touched(image, manifest)

    def arrived(self, asked: dict[str, Any]) -> dict[str, Any]:
        """Tell soon what is here of images that somebody else brought, as from
        a bundle, and fetch them no more. May be repeated."""
        for image, manifest in asked['images']:
            self.held.touched(image, manifest)
            self.puller.queue.retry_now(image)
        return {}

    def evict(self, asked: dict[str, Any]) -> dict[str, Any]:
        """Give up the copy ``of`` an image, and free its room soon; see
        ``Evictor.evict_image``."""
        stored = self._evictor.evict_image(asked['of'])
        self.upkeep.worker.wake()
        return {'stored': stored}

    # -- following --------------------------------------------------------
    def holding_changed(self, holding: ReplicaReport | None) -> None:
        self.puller.holding_changed(holding)

    def image_changed(self, record: Record, bits: ImageInfo) -> None:
        try:
            self._follow(bits)
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            # Another record under an id of the image's locations.
            INCIDENTS.failed(f'Image {record.id}', error)
            self._releaser.postpone(bits.names)

    def _follow(self, bits: ImageInfo) -> None:
        for name in bits.names:
            self._releaser.release(name)
        if not bits.deleted:
            for name in bits.names:
                self._store.share(name, chunk_project(bits, self._site_wide))
        if not self.puller.wants(bits):
            self.puller.dismiss(bits.image)
        self._evictor.note_spread(bits)
        self.filler.image_changed(bits.image)
        for manifest in bits.manifests:
            if not self.held.report(bits, manifest) and self.puller.wants(
                bits
            ):
                self.puller.want(bits, manifest)
        for name in bits.names:
            self.collector.note_spare(name)

    def _incomplete(self, bits: ImageInfo, manifest: bytes) -> None:
        """Some of what was here is not any more."""
        if self.puller.wants(bits):
            self.puller.want(bits, manifest, is_news=False)

    def due(self) -> Iterable[tuple[str, Callable[[], Any]]]:
        if not self._has_agreed:
            self._has_agreed = True
            return [('First look at the chunk store', self.collector.agree)]
        return [
            ('Closing packs', self._fetcher.close_idle_sessions),
            ('Telling what is held', self.held.report_touched),
            ('Looking for room', self.upkeep.make_room_soon),
            ('Looking for what fits', self.puller.try_what_fits),
            ('Looking for what was read in part', self.filler.look),
        ]
