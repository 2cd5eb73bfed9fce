# SPDX-License-Identifier: Apache-2.0
"""Clears replica sets and prefetch requests that refer to no existing image.

Normally the deletion marker of an image clears them. An image that never
existed, such as one invented by a faulty peer, has no marker.
"""

import logging
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.placement import replica_set
from glance_geo.core.records.families import PREFETCHES
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas.coordinator import Coordinator
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)

# Records arrive in any order, so the image record may still follow.
_WAIT_SECONDS = 86_400.0
_CHECK_SECONDS = 3600.0


def _clearing_changes(placement: Record | None) -> dict[str, Any] | None:
    """Return the changes that empty a placement record, or None if it is
    empty.
    """
    changes: dict[str, Any] = {
        PREFETCHES.field(site): REMOVED
        for site in decisions.prefetch_requests(placement)
    }
    if decisions.replica_set_of(placement) is not None:
        changes[replica_set.FIELD] = None
    return changes or None


class OrphanedPlacementCleaner(ImageController):
    """Clears the placement records of images that do not exist.

    A placement record holds an image's chosen sites and prefetch requests. It
    is cleared if the image record has not arrived within a day. One site,
    chosen by a hash of the image ID, clears each record.
    """

    def __init__(self, coordinator: Coordinator):
        self._coordinator = coordinator
        self._records = coordinator.records
        # Image ID -> monotonic time at which its record was first missing.
        self._orphans: dict[str, float] = {}
        self._due = 0.0

    @property
    def workers(self) -> Sequence[Worker]:
        return ()

    def record_changed(self, record: Record) -> None:
        # If the image exists, the watcher calls image_changed next.
        if record.kind != 'placement':
            return
        if not _clearing_changes(record):
            self._orphans.pop(record.id, None)
        else:
            self._orphans.setdefault(record.id, time.monotonic())

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        self._orphans.pop(record.id, None)

    def due(self) -> Iterable[tuple[str, Callable[[], Any]]]:
        if not self._orphans or time.monotonic() < self._due:
            return ()
        self._due = time.monotonic() + _CHECK_SECONDS
        return [('Clearing orphaned placement records', self.clear_orphans)]

    def clear_orphans(self) -> int:
        """Clear placement records whose image has been missing for a day.

        Handles only the records that a hash of the image ID assigns to this
        site.

        :returns: the number of records cleared
        """
        before = time.monotonic() - _WAIT_SECONDS
        old = [image for image, at in self._orphans.items() if at <= before]
        if not old or not self._coordinator.can_act:
            return 0
        done = 0
        sites = membership.members(self._records, (self._coordinator.site,))
        for image in old:
            if not self._coordinator.coordinates(image, None, sites):
                continue
            if any(self._records.states([f'image/{image}'])):
                continue  # a deletion marker, or an unreadable record
            try:
                self._records.update('placement', image, _clearing_changes)
            except (errors.RecordCorrupt, errors.RecordTooNew):
                continue  # already logged; must not block other images
            done += 1
        if done:
            LOG.info(
                'Cleared %d placement records that refer to nonexistent '
                'images',
                done,
            )
        return done
