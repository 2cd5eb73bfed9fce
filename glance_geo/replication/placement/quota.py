# SPDX-License-Identifier: Apache-2.0
"""Gives images the copies that they were refused, once their project may have
so many.

glance-api refuses them, and looks at an image again when somebody changes it.
But there is room when another image goes, or when the operator says so.
"""

import logging
import threading
from collections.abc import Sequence
from typing import Any

from glance_geo import logs
from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.placement import quota
from glance_geo.core.placement.quota import (
    DemandCounter,
    ReplicaDemand,
    ReplicaQuotas,
)
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.placement.coordinator import Coordinator
from glance_geo.replication.replicas.watcher import Holder
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_LOOK_SECONDS = 60.0


class Allower(Holder):
    """Looks at the images whose home is this site, or which it was left to by
    one that takes part no more. Safe for several threads.

    :ivar allowances: how much projects may ask of other sites
    """

    def __init__(self, coordinator: Coordinator):
        self.allowances = ReplicaQuotas()
        self._coordinator = coordinator
        self._log = coordinator.log
        self._lock = threading.Lock()
        # Image -> its project, and what it asks for.
        self._asked: dict[str, tuple[str, ReplicaDemand]] = {}
        # The same of those that get nothing, and their home.
        self._refused: dict[str, tuple[str, ReplicaDemand, str | None]] = {}
        self.worker = Worker('quotas', self._run, initial_delay=_LOOK_SECONDS)

    @property
    def workers(self) -> Sequence[Worker]:
        return [self.worker]

    def image_changed(self, record: Record, bits: ImageInfo) -> None:
        asked = (
            None
            if bits.deleted
            or not (bits.quota_denial or self.allowances.is_enabled)
            else quota.replica_demand(bits.properties, bits.home, bits.size)
        )
        with self._lock:
            self._asked.pop(bits.image, None)
            self._refused.pop(bits.image, None)
            if asked is None or bits.owner is None:
                return
            if bits.quota_denial:
                self._refused[bits.image] = bits.owner, asked, bits.home
            else:
                self._asked[bits.image] = bits.owner, asked

    # -- the work ---------------------------------------------------------
    def _run(self) -> float:
        if self._coordinator.may_act:
            self.once()
        return _LOOK_SECONDS

    def once(self) -> int:
        """Look at what was refused; return how many images get their copies
        now. May be repeated."""
        with self._lock:
            refused, asked = dict(self._refused), dict(self._asked)
        if not refused:
            return 0
        sites = decisions.member_zones(self._log.list('site'))
        counted = DemandCounter(sites)
        used = {owner: 0 for owner, _, _ in refused.values()}
        for owner, each in asked.values():
            if owner in used:
                used[owner] += counted.bytes(each)
        done = 0
        # The smallest first: so most of them get theirs.
        for more, image, owner in sorted(
            (counted.bytes(each), image, owner)
            for image, (owner, each, home) in refused.items()
            if self._coordinator.sees_to(image, home, sites)
        ):
            limit = self.allowances.for_project(owner)
            if limit and used[owner] + more > limit:
                continue
            used[owner] += more
            done += self._allow(image)
        if done:
            self._coordinator.written()
        return done

    def _allow(self, image: str) -> bool:
        """Have an image's placement followed; say whether it was not."""
        was_refused = False

        def change(present: Record | None) -> dict[str, Any] | None:
            nonlocal was_refused
            values = {} if present is None else resolved_values(present)
            deletion = values.get('deletion') or {}
            was_refused = bool(values.get(quota.FIELD)) and not (
                deletion.get('deleted') or deletion.get('status')
            )
            return {quota.FIELD: REMOVED} if was_refused else None

        try:
            self._log.update('image', image, change)
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            INCIDENTS.failed(f'Copies of image {image}', error)
            return False
        if was_refused:
            LOG.info(
                'Image %s gets its copies now: its project may have them',
                image,
            )
        return was_refused
