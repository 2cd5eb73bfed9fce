# SPDX-License-Identifier: Apache-2.0
"""Has Glance copy images from the geo store into a store of this site alone,
from which guests are cloned (``rbd``, ``file``), once they are whole here.

``geo_materialize`` names that store, in the image's properties or for the
site. What was copied is freed with the image, like all in such a store.
"""

import logging
import time
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from glance_geo import logs
from glance_geo.core import errors, replicas
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.replica_reports import (
    ReplicaReport,
    is_complete_replica,
)
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.site_properties import is_locked
from glance_geo.replication.cluster import membership
from glance_geo.replication.placement.coordinator import Coordinator
from glance_geo.replication.replicas.watcher import Holder
from glance_geo.replication.runtime.work_queue import WorkQueue
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_PROPERTY = 'geo_materialize'
_RETRY_SECONDS = 30.0
# Glance copies all at a time that it is asked for, and stages each on disk. So
# it is asked for one after the other, and for another one if it takes long: an
# import that broke off leaves its lock behind.
_LONGEST_SECONDS = 600.0
_LOOK_SECONDS = 1.0

Copy = Callable[[str, str], None]
"""Has Glance copy an image into a store, and returns when it has begun. Raises
Unreachable, or PeerRefused, if it has not."""


class _Lacking(NamedTuple):
    """An image that is to come into a store.

    :ivar is_locked: an import at this site works on it
    """

    bits: ImageInfo
    store: str
    is_locked: bool


def _no_glance(image: str, store: str) -> None:
    raise errors.Unreachable('this agent knows no glance-api')


class Materializer(Holder):
    """Fills one site's own stores with what placement wants at the site.

    :param wants: says whether placement wants an image at the site
    :ivar stores: the names of the site's own stores
    :ivar usual: the one for images that name none; '': none
    :ivar copy: has Glance copy one
    :ivar failed: image -> why it is not in the store
    """

    def __init__(
        self, coordinator: Coordinator, wants: Callable[[ImageInfo], bool]
    ):
        self._site = coordinator.site
        self._log = coordinator.records
        self._leads = coordinator.is_leader
        self._wants = wants
        self.stores: Collection[str] = ()
        self.usual = ''
        self.copy: Copy = _no_glance
        self.failed: dict[str, str] = {}
        self._lacking: set[str] = set()
        self._queue: WorkQueue[str, None] = WorkQueue(
            'materializer', self._work, _RETRY_SECONDS
        )

    @property
    def workers(self) -> Sequence[Worker]:
        return self._queue.workers

    # -- news -------------------------------------------------------------
    def image_changed(self, record: Record, bits: ImageInfo) -> None:
        if not self.stores:
            return
        if self._lacks(bits) is None:
            self._end(bits.image)
        else:
            self._lacking.add(bits.image)
            self._queue.put_if_absent(bits.image, None)

    def holding_changed(self, holding: ReplicaReport | None) -> None:
        if (
            holding
            and holding['image'] in self._lacking
            and holding['site'] == self._site
            and is_complete_replica(holding)
        ):
            self._queue.put(holding['image'], None)

    # -- the work ---------------------------------------------------------
    def _lacks(self, bits: ImageInfo) -> str | None:
        """Return the store into which an image is to come, and has not."""
        store = bits.properties.get(_PROPERTY) or self.usual
        if (
            store not in self.stores
            or (self._site, store)
            in {(own.site, own.store) for own in bits.site_local}
            or not self._wants(bits)
        ):
            return None
        return store

    def _look(self, image: str) -> _Lacking | None:
        """Return what is to be done for an image; None: nothing."""
        record = self._log.get('image', image)
        bits = None if record is None else read_image_info(record)
        store = None if bits is None else self._lacks(bits)
        if record is None or bits is None or store is None:
            return None
        return _Lacking(
            bits, store, is_locked(resolved_values(record), self._site)
        )

    def _is_whole_here(self, bits: ImageInfo) -> bool:
        # Glance would read the rest from other sites, before all that waits.
        site = self._log.get('site', self._site)
        nodes = membership.nodes_at([site] if site else [])
        return any(
            is_complete_replica(told.report)
            for told in replicas.read_reports(self._log, bits, nodes)
        )

    def _work(self, image: str, _: None) -> bool:
        found = self._look(image)
        if found is None:
            self._end(image)
            return True
        store = found.store
        if not self._is_whole_here(found.bits):
            return True  # it is asked for when it is
        if not self._leads():
            return False
        try:
            self.copy(image, store)
            LOG.info('Image %s: Glance copies it into store %s', image, store)
            why = 'it did not come; the log of glance-api says why'
            found = self._await(image)
        except errors.PeerRefused as error:
            why = str(error)
            found = self._look(image)
        except errors.Unreachable as error:
            self.failed[image] = f'store {store}: {error}'
            raise  # one line for all images
        if found is None:
            self._end(image)
            return True
        if not found.is_locked:
            self.failed[image] = f'store {store}: {why}'
            INCIDENTS.failed(_work(image), self.failed[image])
        return False

    def _await(self, image: str) -> _Lacking | None:
        """Wait until Glance is done with an image, but not for ever; return
        the same as ``_look``."""
        ends = time.monotonic() + _LONGEST_SECONDS
        while True:
            found = self._look(image)
            if (
                found is None
                or not found.is_locked
                or self._queue.stopping
                or time.monotonic() >= ends
            ):
                return found
            self._queue.workers[0].pause(_LOOK_SECONDS)

    def _end(self, image: str) -> None:
        """An image is in its store, or is not to come there."""
        self._lacking.discard(image)
        if self.failed.pop(image, None) is not None:
            INCIDENTS.ended(_work(image))


def _work(image: str) -> str:
    return f'Copying image {image} into a store of this site'
