# SPDX-License-Identifier: Apache-2.0
"""Follows the requests that sites have images before somebody asks for them.

Placement says that a site wants such an image, so others pull and keep it.
Here is which of them come first, and requests end: when their time is over, or
the image is gone. One site ends those of an image for all, which is its home,
or stands in for it.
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
from glance_geo.replication.placement.coordinator import Coordinator
from glance_geo.replication.replicas.watcher import Holder
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_GATHER_SECONDS = 0.5
_LOOK_SECONDS = 60.0
# Each ends with a write that goes to all sites.
_AT_ONCE = 1000
_NOW = 0


class Stager(Holder):
    """Does it for one site. Safe for several threads."""

    def __init__(self, coordinator: Coordinator):
        self._coordinator = coordinator
        self._log = coordinator.log
        self._lock = threading.Lock()
        # Image -> when the first of its requests ends.
        self._ends: dict[str, int] = {}
        # Image -> when it should be here.
        self._due: dict[str, int] = {}
        self._in_order: Mapping[str, int] | None = {}
        self.worker = Worker('prefetch', self._run, debounce=_GATHER_SECONDS)

    @property
    def workers(self) -> Sequence[Worker]:
        return [self.worker]

    def is_staged(self, image: str) -> bool:
        """Say whether anybody asked for an image at some site."""
        return image in self._ends

    def first(self) -> Mapping[str, int]:
        """Return the images that should be here at some time -> when, in
        microseconds since 1970; the earliest first."""
        with self._lock:
            if self._in_order is None:
                self._in_order = dict(
                    sorted(self._due.items(), key=operator.itemgetter(1))
                )
            return self._in_order

    # -- news -------------------------------------------------------------
    def record_changed(self, record: Record) -> None:
        if record.kind != 'placement':
            return
        found = decisions.prefetch_requests(record)
        mine = found.get(self._coordinator.site)
        due = None if mine is None else mine.by
        with self._lock:
            if found:
                self._ends[record.id] = min(
                    its.until for its in found.values()
                )
            else:
                self._ends.pop(record.id, None)
            if due != self._due.pop(record.id, None):
                self._in_order = None
            if due is not None:
                self._due[record.id] = due

    def image_changed(self, record: Record, bits: ImageInfo) -> None:
        if not (record.is_marker or bits.deleted):
            return
        with self._lock:
            if record.id not in self._ends:
                return
            self._ends[record.id] = _NOW
        self.worker.wake()

    # -- ending -----------------------------------------------------------
    def _run(self) -> float:
        if self._coordinator.may_act:
            self.once()
        return _LOOK_SECONDS

    def once(self) -> int:
        """End what is over, and this site's to end; return of how many images
        that was. May be repeated."""
        now = time.time_ns() // 1000
        with self._lock:
            over = [image for image, ends in self._ends.items() if ends <= now]
        if not over:
            return 0
        sites = self._coordinator.sites()
        silent = self._coordinator.silent(sites)
        known = {
            record.id: (read_image_info(record), record.is_marker)
            for record in self._log.states([f'image/{each}' for each in over])
            if isinstance(record, Record)
        }
        ended = 0
        for image in over:
            # Of one that Glance has purged from its SQL nothing is left.
            bits, is_gone = known.get(image, (None, False))
            home = None if bits is None else bits.home
            if self._coordinator.sees_to(image, home, sites, silent):
                is_gone = is_gone or bits is not None and bits.deleted
                ended += self._end(image, now, is_gone)
            if ended == _AT_ONCE:
                break
        if ended:
            self._coordinator.written()
        return ended

    def _end(self, image: str, now: int, is_gone: bool) -> bool:
        """End those requests for an image that are over, or all."""
        over: list[str] = []

        def change(present: Record | None) -> dict[str, Any] | None:
            over[:] = sorted(
                site
                for site, its in decisions.prefetch_requests(present).items()
                if is_gone or its.until <= now
            )
            return {PREFETCHES.field(site): REMOVED for site in over} or None

        try:
            self._log.update('placement', image, change)
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            INCIDENTS.failed(f'Staging of image {image}', error)
            return False
        if over and not is_gone:
            LOG.info(
                'Image %s was staged at %s: the time for that is over, and it '
                'goes when room is needed',
                image,
                ', '.join(over),
            )
        return bool(over)
