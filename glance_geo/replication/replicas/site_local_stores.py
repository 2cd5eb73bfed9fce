# SPDX-License-Identifier: Apache-2.0
"""Deletes data from site-local stores after another site deleted the image.

Glance deletes only the data that it can reach, which excludes another site's
``file`` or ``rbd`` stores. The agent at that site deletes the data and
acknowledges it in the image record, whose tombstone is kept until then.
"""

import logging
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.site_local_stores import (
    SiteLocalLocation,
    pending_deletions,
)
from glance_geo.core.interfaces.records import RecordWriter
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import (
    acknowledge_deletion,
    resolved_values,
)
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.work_queue import WorkQueue
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_RETRY_SECONDS = 30.0

DeleteLocation = Callable[[str, str | None], None]
"""Deletes the data at (location URL, store name). Raises StoreUnusable if the
data may still exist.
"""


def no_stores(url: str, store: str | None) -> None:
    """Refuse to delete image data, by always raising StoreUnusable.

    This is the placeholder deletion callback for an agent that has no
    site-local Glance stores (such as ``file`` or ``rbd``) configured.

    :param url: location of the data to delete
    :param store: name of the Glance store that holds the data
    """
    raise errors.StoreUnusable(
        f'cannot delete image data from store {store}: the store is not '
        'configured for this agent'
    )


class SiteLocalStoreCleaner(ImageController):
    """Deletes the data of deleted images from stores that only this site can
    use.

    :param free: deletes the data at (location URL, store name)
    :param trash_days: days for which the data of an image in the trash is kept
    """

    def __init__(
        self,
        site: str,
        records: RecordWriter,
        free: DeleteLocation,
        trash_days: float,
    ):
        self._site = site
        self._records = records
        self._free = free
        self._trash_us = int(trash_days * 86_400 * 1_000_000)
        self._queue: WorkQueue[str, None] = WorkQueue(
            'local-stores', self._work, _RETRY_SECONDS
        )
        self.failed: dict[str, str] = {}
        self._in_trash: set[str] = set()

    @property
    def workers(self) -> Sequence[Worker]:
        return self._queue.workers

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        self._queue_if_due(record)

    def _queue_if_due(self, record: Record) -> None:
        self._in_trash.discard(record.id)
        if self._due(record):
            self._queue.put(record.id, None)

    def check_trash(self) -> None:
        """Recheck the images in the trash, and queue deletion of the expired
        ones.
        """
        for image in sorted(self._in_trash):
            record = self._records.get('image', image)
            if record is None:
                self._in_trash.discard(image)
            else:
                self._queue_if_due(record)

    def _due(self, record: Record) -> list[SiteLocalLocation]:
        pending = pending_deletions(record, (self._site,))
        if not pending:
            return []
        since = time.time_ns() // 1000 - self._trash_us
        if read_image_info(record, since).deleted:
            return pending
        if read_image_info(record).deleted:
            self._in_trash.add(record.id)
        return []

    def free(self, record: Record) -> None:
        """Delete a deleted image's data from stores that only this site uses.

        The deletion is then noted in the image's record, whose tombstone is
        kept until that time. Does nothing while the image is in the trash.

        :raises StoreUnusable: the data may still exist
        """
        for location in self._due(record):
            self._free(location.url, location.store)
            self._freed(record.id, location)

    def _work(self, image: str, _: None) -> bool:
        record = self._records.get('image', image)
        work = f'Deleting the data of image {image} from a site-local store'
        try:
            if record is not None:
                self.free(record)
        except errors.StoreUnusable as error:
            self.failed[image] = str(error)
            INCIDENTS.failed(work, error)
            return False
        INCIDENTS.succeeded(work)
        self.failed.pop(image, None)
        return True

    def _freed(self, image: str, location: SiteLocalLocation) -> None:
        LOG.info(
            'Image %s was deleted: removed its data from store %s',
            image,
            location.store,
        )

        def change(present: Any) -> Mapping[str, Any] | None:
            data = (
                resolved_values(present).get(location.field)
                if present
                else None
            )
            if data is None or data['removed']:
                return None
            return acknowledge_deletion(
                present,
                {
                    location.field: {
                        **data,
                        'status': 'deleted',
                        'removed': True,
                        'deleted_at': time.time_ns() // 1000,
                    }
                },
            )

        self._records.update('image', image, change)
