# SPDX-License-Identifier: Apache-2.0
"""Orders and expires requests to download images to a site ahead of use.

While a prefetch request exists, placement requires the image at that site, so
the site pulls and keeps it. This module orders the pulls by deadline, and
removes a request when it expires or its image is deleted. The site that
coordinates an image removes its requests for all sites.
"""

import logging
import operator
import threading
import time
from collections.abc import Mapping, Sequence
from typing import Any

from glance_geo import logs
from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.records.families import PREFETCHES
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.replication.replicas.coordinator import Coordinator
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_DEBOUNCE_SECONDS = 0.5
_CHECK_SECONDS = 60.0
# Maximum images per run, because each write is replicated to all sites.
_BATCH_SIZE = 1000
_NOW = 0


class PrefetchScheduler(ImageController):
    """Tracks prefetch deadlines and removes expired prefetch requests.

    Thread-safe.
    """

    def __init__(self, coordinator: Coordinator):
        self._coordinator = coordinator
        self._records = coordinator.records
        self._lock = threading.Lock()
        # Image ID -> time at which its earliest request expires.
        self._expires_at: dict[str, int] = {}
        # Image ID -> deadline by which it should be at this site.
        self._due: dict[str, int] = {}
        self._in_order: Mapping[str, int] | None = {}
        self.worker = Worker('prefetch', self._run, debounce=_DEBOUNCE_SECONDS)

    @property
    def workers(self) -> Sequence[Worker]:
        return [self.worker]

    def has_request(self, image: str) -> bool:
        """Return True if the image has a prefetch request for any site."""
        return image in self._expires_at

    def deadlines(self) -> Mapping[str, int]:
        """Return image ID -> prefetch deadline at this site, earliest first.

        Deadlines are in microseconds since the Unix epoch.
        """
        with self._lock:
            if self._in_order is None:
                self._in_order = dict(
                    sorted(self._due.items(), key=operator.itemgetter(1))
                )
            return self._in_order

    # -- change notifications ---------------------------------------------
    def record_changed(self, record: Record) -> None:
        if record.kind != 'placement':
            return
        requests = decisions.prefetch_requests(record)
        local_request = requests.get(self._coordinator.site)
        due = None if local_request is None else local_request.by
        with self._lock:
            if requests:
                self._expires_at[record.id] = min(
                    request.until for request in requests.values()
                )
            else:
                self._expires_at.pop(record.id, None)
            if due != self._due.pop(record.id, None):
                self._in_order = None
            if due is not None:
                self._due[record.id] = due

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        if not (record.is_marker or image_info.deleted):
            return
        with self._lock:
            if record.id not in self._expires_at:
                return
            self._expires_at[record.id] = _NOW
        self.worker.wake()

    # -- expiry -----------------------------------------------------------
    def _run(self) -> float:
        if self._coordinator.can_act:
            self.run_once()
        return _CHECK_SECONDS

    def run_once(self) -> int:
        """Remove prefetch requests that expired or whose image was deleted.

        Handles only the images for which this site is responsible, as their
        home site or its substitute. Idempotent.

        :returns: the number of images whose requests were removed
        """
        now = time.time_ns() // 1000
        with self._lock:
            expired = [
                image
                for image, expires_at in self._expires_at.items()
                if expires_at <= now
            ]
        if not expired:
            return 0
        sites = self._coordinator.sites()
        unreachable = self._coordinator.unreachable_sites(sites)
        image_states = {
            record.id: (read_image_info(record), record.is_marker)
            for record in self._records.states(
                [f'image/{image_id}' for image_id in expired]
            )
            if isinstance(record, Record)
        }
        ended = 0
        for image in expired:
            # An image that Glance purged from its SQL database has no record.
            image_info, is_deleted = image_states.get(image, (None, False))
            home = None if image_info is None else image_info.home
            if self._coordinator.coordinates(image, home, sites, unreachable):
                is_deleted = (
                    is_deleted or image_info is not None and image_info.deleted
                )
                ended += self._expire(image, now, is_deleted)
            if ended == _BATCH_SIZE:
                break
        if ended:
            self._coordinator.on_write()
        return ended

    def _expire(self, image: str, now: int, is_deleted: bool) -> bool:
        """Remove an image's expired requests, or all of them if it is
        deleted.
        """
        expired: list[str] = []

        def change(present: Record | None) -> dict[str, Any] | None:
            expired[:] = sorted(
                site
                for site, request in decisions.prefetch_requests(
                    present
                ).items()
                if is_deleted or request.until <= now
            )
            return {
                PREFETCHES.field(site): REMOVED for site in expired
            } or None

        try:
            self._records.update('placement', image, change)
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            INCIDENTS.failed(
                f'Expiry of the prefetch requests of image {image}', error
            )
            return False
        if expired and not is_deleted:
            LOG.info(
                'Image %s: the prefetch request for %s has expired, so the '
                'replica can be evicted when space is needed',
                image,
                ', '.join(expired),
            )
        return bool(expired)
