# SPDX-License-Identifier: Apache-2.0
"""Ends the decisions which sites hold an image, and the requests for it, where
there is no such image.

They go when the marker of their image says so. Of an image that never was
there is no marker: somebody made it up.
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
from glance_geo.replication.placement.coordinator import Coordinator
from glance_geo.replication.replicas.watcher import Holder
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)

# Records come in any order: the image may follow.
_WAIT_SECONDS = 86_400.0
_LOOK_SECONDS = 3600.0


def _ended(placement: Record | None) -> dict[str, Any] | None:
    """Return the changes that end all that a placement's record asks for;
    None: it asks for nothing."""
    found: dict[str, Any] = {
        PREFETCHES.field(site): REMOVED
        for site in decisions.prefetch_requests(placement)
    }
    if decisions.replica_set_of(placement) is not None:
        found[replica_set.FIELD] = None
    return found or None


class StrayDecisions(Holder):
    """Ends them, each at one site."""

    def __init__(self, coordinator: Coordinator):
        self._coordinator = coordinator
        self._log = coordinator.log
        # Image -> when it was not there first.
        self._strays: dict[str, float] = {}
        self._due = 0.0

    @property
    def workers(self) -> Sequence[Worker]:
        return ()

    def record_changed(self, record: Record) -> None:
        # The follower shows the image next, if there is one.
        if record.kind != 'placement':
            return
        if not _ended(record):
            self._strays.pop(record.id, None)
        else:
            self._strays.setdefault(record.id, time.monotonic())

    def image_changed(self, record: Record, bits: ImageInfo) -> None:
        self._strays.pop(record.id, None)

    def due(self) -> Iterable[tuple[str, Callable[[], Any]]]:
        if not self._strays or time.monotonic() < self._due:
            return ()
        self._due = time.monotonic() + _LOOK_SECONDS
        return [('Ending decisions on no image', self.end)]

    def end(self) -> int:
        """End those that are old enough, and this site's to end; return how
        many were."""
        before = time.monotonic() - _WAIT_SECONDS
        old = [image for image, at in self._strays.items() if at <= before]
        if not old or not self._coordinator.may_act:
            return 0
        done = 0
        sites = membership.members(self._log, (self._coordinator.site,))
        for image in old:
            if not self._coordinator.sees_to(image, None, sites):
                continue
            if any(self._log.states([f'image/{image}'])):
                continue  # a marker, or what can't be read
            try:
                self._log.update('placement', image, _ended)
            except (errors.RecordCorrupt, errors.RecordTooNew):
                continue  # said where it was found; it holds up no other
            done += 1
        if done:
            LOG.info('%d decisions on images that are not there ended', done)
        return done
