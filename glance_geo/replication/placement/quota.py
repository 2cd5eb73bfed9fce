# SPDX-License-Identifier: Apache-2.0
"""Approves placements that exceeded a project's replica quota earlier.

glance-api marks an image as over quota, and checks again only when the image
changes. Quota also becomes available when another image is deleted or the
operator raises the limit, so the agent checks periodically.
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
from glance_geo.replication.replicas.coordinator import Coordinator
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_CHECK_SECONDS = 60.0


class QuotaController(ImageController):
    """Enables replication of over-quota images once they fit the quota.

    Handles the images whose home is this site, and those that this site has
    taken over from a retired home site. Thread-safe.

    :ivar quotas: the bytes of replicas that each project may store at other
        sites
    """

    def __init__(self, coordinator: Coordinator):
        self.quotas = ReplicaQuotas()
        self._coordinator = coordinator
        self._records = coordinator.records
        self._lock = threading.Lock()
        # Image ID -> (project, requested replicas), for approved images.
        self._approved: dict[str, tuple[str, ReplicaDemand]] = {}
        # Image ID -> (project, requested replicas, home), if over quota.
        self._refused: dict[str, tuple[str, ReplicaDemand, str | None]] = {}
        self.worker = Worker('quotas', self._run, initial_delay=_CHECK_SECONDS)

    @property
    def workers(self) -> Sequence[Worker]:
        return [self.worker]

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        demand = (
            None
            if image_info.deleted
            or not (image_info.quota_denial or self.quotas.is_enabled)
            else quota.replica_demand(
                image_info.properties, image_info.home, image_info.size
            )
        )
        with self._lock:
            self._approved.pop(image_info.image, None)
            self._refused.pop(image_info.image, None)
            if demand is None or image_info.owner is None:
                return
            if image_info.quota_denial:
                self._refused[image_info.image] = (
                    image_info.owner,
                    demand,
                    image_info.home,
                )
            else:
                self._approved[image_info.image] = image_info.owner, demand

    # -- worker -----------------------------------------------------------
    def _run(self) -> float:
        if self._coordinator.can_act:
            self.run_once()
        return _CHECK_SECONDS

    def run_once(self) -> int:
        """Approve the over-quota images that now fit their project's quota.

        :returns: the number of images approved
        """
        with self._lock:
            refused, approved = dict(self._refused), dict(self._approved)
        if not refused:
            return 0
        sites = decisions.member_zones(self._records.list('site'))
        counter = DemandCounter(sites)
        used = {owner: 0 for owner, _, _ in refused.values()}
        for owner, demand in approved.values():
            if owner in used:
                used[owner] += counter.bytes(demand)
        done = 0
        # Smallest first, which approves as many images as possible.
        for extra_bytes, image, owner in sorted(
            (counter.bytes(demand), image, owner)
            for image, (owner, demand, home) in refused.items()
            if self._coordinator.coordinates(image, home, sites)
        ):
            limit = self.quotas.for_project(owner)
            if limit and used[owner] + extra_bytes > limit:
                continue
            used[owner] += extra_bytes
            done += self._allow(image)
        if done:
            self._coordinator.on_write()
        return done

    def _allow(self, image: str) -> bool:
        """Clear an image's over-quota mark; return True if it was set."""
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
            self._records.update('image', image, change)
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            INCIDENTS.failed(f'Replica quota check of image {image}', error)
            return False
        if was_refused:
            LOG.info(
                "Image %s is now within its project's replica quota and "
                'will be replicated',
                image,
            )
        return was_refused
