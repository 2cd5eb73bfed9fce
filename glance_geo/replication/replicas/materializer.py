# SPDX-License-Identifier: Apache-2.0
"""Copies images from the geo store into a site-local store for fast cloning.

Once an image is complete at this site, the agent asks Glance to copy it into
the store (``rbd`` or ``file``) from which guests are cloned.
``geo_materialize`` names that store, as an image property or a site option.
The copy is deleted with the image, like all data in a site-local store.
"""

import logging
import time
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.site_properties import is_locked
from glance_geo.core.replicas import lookup
from glance_geo.core.replicas.model import Replica
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas.coordinator import Coordinator
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.work_queue import WorkQueue
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_PROPERTY = 'geo_materialize'
_RETRY_SECONDS = 30.0
# Glance runs all requested copies concurrently and stages each on disk, so
# they are requested one at a time. Move on after this timeout, because an
# interrupted import leaves its lock behind.
_LONGEST_SECONDS = 600.0
_POLL_SECONDS = 1.0

StartCopy = Callable[[str, str], None]
"""Asks Glance to copy an image into a store, and returns once it has started.
Raises Unreachable or PeerRefused if it does not start.
"""


class _PendingCopy(NamedTuple):
    """An image that still has to be copied into a site-local store.

    :ivar is_locked: whether an import at this site is working on the image
    """

    image_info: ImageInfo
    store: str
    is_locked: bool


def _no_glance(image: str, store: str) -> None:
    raise errors.Unreachable(
        f'cannot copy image {image} into store {store}: this agent has no '
        'connection to glance-api configured'
    )


class Materializer(ImageController):
    """Asks Glance to copy the site's required images into a site-local store.

    :param is_required: returns True if placement requires an image at this
        site
    :ivar stores: names of the Glance stores that only this site can read
    :ivar default_store: target for images that name none; empty for no copy
    :ivar copy: starts Glance's copy of (image ID, store)
    :ivar failed: image ID -> why it could not be copied
    """

    def __init__(
        self,
        coordinator: Coordinator,
        is_required: Callable[[ImageInfo], bool],
    ):
        self._site = coordinator.site
        self._records = coordinator.records
        self._is_leader = coordinator.is_leader
        self._is_required = is_required
        self.stores: Collection[str] = ()
        self.default_store = ''
        self.copy: StartCopy = _no_glance
        self.failed: dict[str, str] = {}
        self._pending: set[str] = set()
        self._queue: WorkQueue[str, None] = WorkQueue(
            'materializer', self._work, _RETRY_SECONDS
        )

    @property
    def workers(self) -> Sequence[Worker]:
        return self._queue.workers

    # -- change notifications ---------------------------------------------
    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        if not self.stores:
            return
        if self._target_store(image_info) is None:
            self._end(image_info.image)
        else:
            self._pending.add(image_info.image)
            self._queue.put_if_absent(image_info.image, None)

    def report_changed(self, report: Replica | None) -> None:
        if (
            report
            and report.image in self._pending
            and report.site == self._site
            and report.is_complete
        ):
            self._queue.put(report.image, None)

    # -- worker -----------------------------------------------------------
    def _target_store(self, image_info: ImageInfo) -> str | None:
        """Return the store into which an image still has to be copied, or
        None.
        """
        store = image_info.properties.get(_PROPERTY) or self.default_store
        if (
            store not in self.stores
            or (self._site, store)
            in {
                (location.site, location.store)
                for location in image_info.site_local
            }
            or not self._is_required(image_info)
        ):
            return None
        return store

    def _find_pending(self, image: str) -> _PendingCopy | None:
        """Return the pending copy of an image, or None if none is needed."""
        record = self._records.get('image', image)
        image_info = None if record is None else read_image_info(record)
        store = None if image_info is None else self._target_store(image_info)
        if record is None or image_info is None or store is None:
            return None
        return _PendingCopy(
            image_info, store, is_locked(resolved_values(record), self._site)
        )

    def _is_complete_locally(self, image_info: ImageInfo) -> bool:
        # Otherwise Glance would read the rest from other sites, ahead of all
        # queued transfers.
        site = self._records.get('site', self._site)
        nodes = membership.nodes_at([site] if site else [])
        return any(
            timed.report.is_complete
            for timed in lookup.read_reports(self._records, image_info, nodes)
        )

    def _work(self, image: str, _: None) -> bool:
        pending = self._find_pending(image)
        if pending is None:
            self._end(image)
            return True
        store = pending.store
        if not self._is_complete_locally(pending.image_info):
            return True  # requeued when the replica is complete
        if not self._is_leader():
            return False
        try:
            self.copy(image, store)
            LOG.info(
                'Image %s: Glance is copying it into store %s', image, store
            )
            reason = (
                'the copy did not complete: see the log of glance-api for '
                'the cause'
            )
            pending = self._await(image)
        except errors.PeerRefused as error:
            reason = str(error)
            pending = self._find_pending(image)
        except errors.Unreachable as error:
            self.failed[image] = f'store {store}: {error}'
            raise  # logged once for all images
        if pending is None:
            self._end(image)
            return True
        if not pending.is_locked:
            self.failed[image] = f'store {store}: {reason}'
            INCIDENTS.failed(_task_name(image), self.failed[image])
        return False

    def _await(self, image: str) -> _PendingCopy | None:
        """Wait with a timeout for Glance's import; return the copy if still
        pending.
        """
        deadline = time.monotonic() + _LONGEST_SECONDS
        while True:
            pending = self._find_pending(image)
            if (
                pending is None
                or not pending.is_locked
                or self._queue.stopping
                or time.monotonic() >= deadline
            ):
                return pending
            self._queue.workers[0].pause(_POLL_SECONDS)

    def _end(self, image: str) -> None:
        """Stop tracking an image that has been copied or no longer needs a
        copy.
        """
        self._pending.discard(image)
        if self.failed.pop(image, None) is not None:
            INCIDENTS.ended(_task_name(image))


def _task_name(image: str) -> str:
    return f'Copying image {image} into a store of this site'
