# SPDX-License-Identifier: Apache-2.0
"""Frees what this site's own stores (``file``, ``rbd``, …) hold of images that
another site deleted.

Where an image is deleted, Glance frees what it sees; bits in a store that is
another site's own it does not. The agent there frees them, and notes it in the
record, whose tombstone is kept until then.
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
from glance_geo.replication.replicas.watcher import Holder
from glance_geo.replication.runtime.work_queue import WorkQueue
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_RETRY_SECONDS = 30.0

Free = Callable[[str, str | None], None]
"""Frees a location, by its URL and store; raises StoreUnusable if the bits may
still be there."""


def no_stores(url: str, store: str | None) -> None:
    """Free nothing: the node knows no store but ours."""
    raise errors.StoreUnusable(f'this agent knows no store {store}')


class OwnStores(Holder):
    """Frees what deleted images have in stores of this site alone.

    :param trash_days: days for which bits of some deleted images stay
    """

    def __init__(
        self, site: str, log: RecordWriter, free: Free, trash_days: float
    ):
        self._site = site
        self._log = log
        self._free = free
        self._trash_us = int(trash_days * 86_400 * 1_000_000)
        self._queue: WorkQueue[str, None] = WorkQueue(
            'local-stores', self._work, _RETRY_SECONDS
        )
        self.failed: dict[str, str] = {}
        self._later: set[str] = set()

    @property
    def workers(self) -> Sequence[Worker]:
        return self._queue.workers

    def image_changed(self, record: Record, bits: ImageInfo) -> None:
        self._queue_if_due(record)

    def _queue_if_due(self, record: Record) -> None:
        self._later.discard(record.id)
        if self._due(record):
            self._queue.put(record.id, None)

    def tidy(self) -> None:
        """Look at what waits for a while to pass: some leave the trash by
        themselves."""
        for image in sorted(self._later):
            record = self._log.get('image', image)
            if record is None:
                self._later.discard(image)
            else:
                self._queue_if_due(record)

    def _due(self, record: Record) -> list[SiteLocalLocation]:
        owed = pending_deletions(record, (self._site,))
        if not owed:
            return []
        since = time.time_ns() // 1000 - self._trash_us
        if read_image_info(record, since).deleted:
            return owed
        if read_image_info(record).deleted:
            self._later.add(record.id)
        return []

    def free(self, record: Record) -> None:
        """Free what is due of a deleted image, and note it.

        :raises StoreUnusable: the bits may still be there
        """
        for own in self._due(record):
            self._free(own.url, own.store)
            self._freed(record.id, own)

    def _work(self, image: str, _: None) -> bool:
        record = self._log.get('image', image)
        work = f'Freeing what a store of this site has of image {image}'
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

    def _freed(self, image: str, own: SiteLocalLocation) -> None:
        LOG.info('Image %s was deleted: freed in store %s', image, own.store)

        def change(present: Any) -> Mapping[str, Any] | None:
            data = resolved_values(present).get(own.field) if present else None
            if data is None or data['removed']:
                return None
            return acknowledge_deletion(
                present,
                {
                    own.field: {
                        **data,
                        'status': 'deleted',
                        'removed': True,
                        'deleted_at': time.time_ns() // 1000,
                    }
                },
            )

        self._log.update('image', image, change)
