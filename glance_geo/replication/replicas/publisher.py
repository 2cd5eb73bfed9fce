# SPDX-License-Identifier: Apache-2.0
"""Publishes complete local replicas to IPFS, and withdraws obsolete ones.

An image that placement excludes from some sites is never published, because
any IPFS peer that knows a chunk's name can download it.
"""

from collections.abc import Callable, Sequence
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.interfaces.chunks import ChunkReader
from glance_geo.core.interfaces.pins import ChunkPublisher
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records.record import Record
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.work_queue import WorkQueue
from glance_geo.replication.runtime.worker import Worker

_RETRY_SECONDS = 20.0
_ELSEWHERE = ''
"""A site name that no list contains: if this site is allowed, all sites are.
"""


class ReplicaPublisher(ImageController):
    """Makes the chunks of a geo store's complete images available through
    IPFS.

    :param repair: repairs existing publications; called at each reconciliation
    :ivar failed: image ID -> why it could not be published
    """

    def __init__(
        self,
        records: RecordReader,
        store: ChunkReader,
        publisher: ChunkPublisher,
        repair: Callable[[], None],
    ):
        self._records = records
        self._store = store
        self._publisher = publisher
        self._repair = repair
        self._published: set[tuple[str, bytes]] | None = None
        self._queue: WorkQueue[str, None] = WorkQueue(
            'publisher', self._work, _RETRY_SECONDS
        )
        self.failed: dict[str, str] = {}

    def begin(self) -> None:
        self.reconcile_soon()

    @property
    def workers(self) -> Sequence[Worker]:
        return self._queue.workers

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        self.replica_changed(image_info.image)

    def replica_changed(self, image: str) -> None:
        """Schedule publishing an image to IPFS, or withdrawing it, as needed.

        Call this after the image's local chunks have changed.
        """
        self._queue.put(image, None)

    def retry_now(self) -> None:
        """Retry publishing images to IPFS soon, skipping the failure
        backoff.
        """
        self._queue.retry_now()

    def reconcile_soon(self) -> None:
        """Schedule a background check of the images published to IPFS.

        The check compares the published images with the image metadata, and
        corrects any differences.
        """
        self._queue.put('', None)

    @property
    def count(self) -> int:
        """The number of (image, manifest) pairs that are published to IPFS."""
        return len(self._published or ())

    def _work(self, image: str, _: None) -> bool:
        if not image or self._published is None:
            self._repair()
            self._published = self._publisher.published()
            # Check every publication, as its record may have been deleted long
            # ago.
            for image_id in {name for name, _ in self._published} | {image}:
                if image_id:
                    self._queue.put(image_id, None)
        else:
            self._update(image)
        return True

    def _update(self, image: str) -> None:
        """Publish or withdraw an image's manifests according to its record."""
        assert self._published is not None
        record = self._records.get('image', image)
        image_info = None if record is None else read_image_info(record)
        publishable = (
            set()
            if image_info is None
            else {
                manifest
                for manifest in image_info.manifests
                if self._can_publish(image_info, manifest)
            }
        )
        if not publishable:
            self.failed.pop(image, None)
        for obsolete in [
            manifest
            for name, manifest in self._published
            if name == image and manifest not in publishable
        ]:
            self._publisher.withdraw(image, obsolete)
            self._published.discard((image, obsolete))
        for manifest in sorted(publishable):
            if (image, manifest) not in self._published:
                assert image_info is not None
                self._publish(image_info, manifest)

    def _can_publish(self, image_info: ImageInfo, manifest: bytes) -> bool:
        elsewhere = decisions.decide(
            self._records, image_info, _ELSEWHERE, include_prefetch=False
        )
        if not image_info.ready or not elsewhere.allowed:
            return False
        present, total, _ = self._store.view(
            image_info.names, manifest
        ).chunk_counts()
        return bool(total) and present == total

    def _publish(self, image_info: ImageInfo, manifest: bytes) -> None:
        try:
            self._publisher.publish(
                image_info.image,
                manifest,
                self._store.view(image_info.names, manifest),
                lambda: self._queue.stopping,
            )
        except errors.GeoError as error:
            self.failed[image_info.image] = str(error)
            raise
        self.failed.pop(image_info.image, None)
        if not self._queue.stopping:
            assert self._published is not None
            self._published.add((image_info.image, manifest))

    def state(self) -> dict[str, Any]:
        """Return the status of publishing images to IPFS.

        :returns: the number of published (image, manifest) pairs under
            ``published``, and image ID -> error message under ``unpublished``
        """
        return {'published': self.count, 'unpublished': dict(self.failed)}
