# SPDX-License-Identifier: Apache-2.0
"""Writes what a node holds, for every site to know: not more often than that
is worth, since each change goes to all of them."""

import time
from collections.abc import Mapping
from typing import Any, NamedTuple

from glance_geo.core import replicas
from glance_geo.core.images import replica_reports
from glance_geo.core.images.image_info import report_id
from glance_geo.core.images.replica_reports import ReportUrgency
from glance_geo.core.interfaces.records import RecordWriter
from glance_geo.core.records import replica_index
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.replicas.chunk_counts import EventRateLimiter

# How transfers are getting on: with 500 sites that all fetch, each hears of 16
# changes a second.
_BURST = 30
_SECONDS = 30.0
# What steps of a transfer leave of that to what becomes of others.
_KEPT = {ReportUrgency.PROGRESS: 10, ReportUrgency.STATE_CHANGE: 0}
# Each step is an exchange at every site, and takes the processors and links
# that a crowd needs for the image. Who watches a transfer asks its agent; so a
# step is told now and then, and when the transfer rests.
_STEP_SECONDS = 30.0
_REST_SECONDS = 3.0
_BITS = ('manifest', 'cid', 'store')


class _Untold(NamedTuple):
    """A holding that waits for its turn.

    :ivar since: when it became so, by the monotonic clock
    """

    worth: ReportUrgency
    holding: dict[str, Any]
    since: float


class Telling:
    """Writes a node's holdings in one store. Safe for several threads.

    :param suffix: ends the ids of their records
    """

    def __init__(self, log: RecordWriter, node: str, suffix: str = ''):
        self._log = log
        self._owner = f'{node}{suffix}'
        self._budget = EventRateLimiter(_BURST, _SECONDS)
        self._untold: dict[str, _Untold] = {}
        # Image -> when its next step may be told.
        self._next_step: dict[str, float] = {}

    def _id(self, image: str) -> str:
        return report_id(image, self._owner)

    def tell(self, holding: dict[str, Any]) -> None:
        """Write a holding, if others should know of what changed: now, or when
        less was told of late."""
        image = holding['image']
        before, since = self._untold.pop(image, None), time.monotonic()
        if before is not None and before.holding == holding:
            since = before.since
        its = {name: holding[name] for name in _BITS if name in holding}

        def change(present: Record | None) -> dict[str, Any] | None:
            told = self._told(image, present, its)
            if (
                told
                and told.get('settled')
                and replica_reports.is_complete_replica(holding)
                and its.items() <= told.items()
            ):
                return None
            new = _with_source(holding, told)
            worth = replica_reports.change_urgency(told, new)
            if worth is ReportUrgency.NOTHING:
                return None
            if worth in _KEPT and not self._takes_turn(image, worth, since):
                self._untold[image] = _Untold(worth, holding, since)
                return None
            return {'holding': new}

        self._log.update('holding', self._id(image), change)

    def _takes_turn(
        self, image: str, worth: ReportUrgency, since: float
    ) -> bool:
        """Say whether a change may be told now; then it counts as told."""
        if worth is not ReportUrgency.PROGRESS:
            return self._budget.take(_KEPT[worth])
        now = time.monotonic()
        if now < min(self._next_step.get(image, now), since + _REST_SECONDS):
            return False
        if not self._budget.take(_KEPT[worth]):
            return False
        self._next_step = {
            **{
                its: at
                for its, at in list(self._next_step.items())
                if at > now
            },
            image: now + _STEP_SECONDS,
        }
        return True

    def _told(
        self, image: str, present: Record | None, its: Mapping[str, str]
    ) -> Mapping[str, Any] | None:
        """Return what is told of an image: singly, or in a page.

        :param present: the record that tells of it alone, if there is one
        :param its: the names of the bits that are meant; none: any
        """
        page = replicas.read_page(self._log, image, self._owner)
        if page is None or (present and not page.includes_report(present)):
            return resolved_values(present).get('holding') if present else None
        if its:
            whole = page.find(image, replica_index.data_id_of(its))
            if whole is not None:
                return replicas.report_from_page(
                    self._owner, image, whole, its
                )
        whole = page.find_any(image)
        return (
            None
            if whole is None
            else replicas.report_from_page(self._owner, image, whole, {})
        )

    def tell_on(self) -> None:
        """Write what was not told so soon."""
        for worth, holding, _ in list(self._untold.values()):
            if self._budget.has_token(_KEPT[worth]):
                self.tell(holding)

    def end(self, image: str, manifest: bytes | None = None) -> bool:
        """Write that an image is not here, if it is written that it is.

        :param manifest: only if this is what is said to be here
        :returns: whether it was
        """
        self._untold.pop(image, None)
        its = {} if manifest is None else {'manifest': manifest.hex()}

        def change(present: Record | None) -> dict[str, Any] | None:
            told = self._told(image, present, its)
            if not told or replica_reports.is_empty(told):
                return None
            if manifest is not None and told['manifest'] != manifest.hex():
                return None
            return {'holding': replica_reports.as_removed(told)}

        if change(self._log.get('holding', self._id(image))) is None:
            return False
        self._log.update('holding', self._id(image), change)
        return True


def _with_source(
    holding: dict[str, Any], told: Mapping[str, Any] | None
) -> dict[str, Any]:
    """Keep who gave an image: an agent that was started again does not
    remember it."""
    if (
        told
        and 'source' in told
        and 'source' not in holding
        and holding['here']
        and told['manifest'] == holding['manifest']
    ):
        return {**holding, 'source': told['source']}
    return holding
