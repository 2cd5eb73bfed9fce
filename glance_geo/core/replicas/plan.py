# SPDX-License-Identifier: Apache-2.0
"""Decides how a node brings its replica of an image into the desired state.

``plan_replica`` compares the image's record and placement with the local data,
and returns the actions for the replica controller to apply. The plan depends
only on the current state, and not on the event that prompted the comparison.
"""

import dataclasses

from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.placement import policy
from glance_geo.core.placement.policy import Decision
from glance_geo.core.placement.shards import Shard
from glance_geo.core.transfer.priority import Priority

DataId = bytes | str
"""Identifies image data within one backend: the hash of a manifest, the
content ID of an IPFS file, or the name of a site-local store.
"""

FILL_CHECK_SECONDS = 2.0
"""Interval for checking that a running fill is still needed."""


# -- the observed state -------------------------------------------------------
@dataclasses.dataclass(frozen=True, slots=True)
class FinishedRead:
    """Clients have read an image at this node, and needed remote chunks.

    :ivar is_full_read: a client requested the entire image, not a range
    :ivar default_fill: the site's ``geo_fill`` value
    :ivar is_evicted: the chunks that were read are no longer stored
    :ivar is_filled_by_other_node: another node of the site has a complete
        replica, or is completing one
    """

    data: DataId
    is_full_read: bool
    default_fill: str
    is_evicted: bool = False
    is_filled_by_other_node: bool = False


@dataclasses.dataclass(frozen=True, slots=True)
class LocalReplica:
    """A backend's view of one image.

    :ivar missing: the image's data that the backend could store but does not
        have completely; a complete shard counts as complete
    :ivar read: the reads after which the rest of the image may be fetched
    """

    missing: tuple[DataId, ...] = ()
    read: FinishedRead | None = None


@dataclasses.dataclass(frozen=True, slots=True)
class ObservedImage:
    """The input of ``plan_replica``.

    :ivar image_info: None if the image has no record
    :ivar decision: the placement at this site; None if no data is missing,
        because the plan then does not depend on it
    :ivar deadline: the deadline of a prefetch request for this site, in
        microseconds since the Unix epoch
    :ivar has_fetch: a fetch of the image is queued, running or to be retried
    :ivar is_fetch_running: that fetch is running now
    """

    image_info: ImageInfo | None
    local: LocalReplica = LocalReplica()
    decision: Decision | None = None
    deadline: int | None = None
    has_fetch: bool = False
    is_fetch_running: bool = False


# -- the actions --------------------------------------------------------------
@dataclasses.dataclass(frozen=True, slots=True)
class StartFetch:
    """Queue a background fetch of missing data, unless it is already queued.

    A fetch that placement requires is a *pull*. An optional fetch of the rest
    of a partially read image is a *fill*.

    :ivar size: size of the image in bytes
    :ivar shard: the chunks to fetch, or None for all
    :ivar deadline: prefetch deadline in microseconds since the Unix epoch
    :ivar fill: the ``geo_fill`` mode that asks for a fill; None for a pull
    """

    data: DataId
    size: int
    shard: Shard | None = None
    deadline: int | None = None
    fill: str | None = None

    @property
    def priority(self) -> Priority:
        """The priority with which the fetch obtains bandwidth."""
        return Priority.PLACEMENT if self.fill is None else Priority.PREFETCH

    def has_same_transfer(self, other: 'StartFetch') -> bool:
        """Return True if a running fetch for this action also serves another
        one, because both need the same chunks at the same priority.
        """
        return (self.data, self.shard, self.priority) == (
            other.data,
            other.shard,
            other.priority,
        )


@dataclasses.dataclass(frozen=True, slots=True)
class CancelFetch:
    """Stop the image's fetch, and discard all state about it."""


@dataclasses.dataclass(frozen=True, slots=True)
class Release:
    """Release the local data that the image's record no longer lists."""

    image_info: ImageInfo


@dataclasses.dataclass(frozen=True, slots=True)
class Report:
    """Publish the replica report, if it differs from the last one.

    :ivar is_batched: the report may wait a few seconds for those of other
        images. A short fetch then causes one report instead of three.
    """

    image_info: ImageInfo
    is_batched: bool = False


Action = CancelFetch | Release | Report | StartFetch


@dataclasses.dataclass(frozen=True, slots=True)
class ReplicaPlan:
    """The actions for one image, in the order in which they must be applied.

    :ivar requeue: seconds until the image must be reconciled again even if no
        event occurs, or None
    """

    actions: tuple[Action, ...]
    requeue: float | None = None


# -- the decisions ------------------------------------------------------------
def plan_replica(observed: ObservedImage) -> ReplicaPlan:
    """Return the actions that bring a replica into its desired state.

    Every action is idempotent. ``Release`` and ``Report`` are planned for each
    image with a record, and the backend skips them if nothing has changed.
    """
    if observed.image_info is None:
        # A missing record is no evidence of a deletion, so the data is kept.
        return ReplicaPlan((CancelFetch(),))
    fetch = desired_fetch(observed)
    actions: list[Action] = []
    if fetch is None and (observed.has_fetch or observed.local.read):
        actions.append(CancelFetch())
    actions.append(Release(observed.image_info))
    actions.append(Report(observed.image_info, observed.has_fetch))
    if fetch is None:
        return ReplicaPlan(tuple(actions))
    # No event announces that another node has taken over a fill.
    is_polled = fetch.fill is not None and observed.is_fetch_running
    return ReplicaPlan(
        (*actions, fetch), FILL_CHECK_SECONDS if is_polled else None
    )


def desired_fetch(observed: ObservedImage) -> StartFetch | None:
    """Return the fetch that an image needs at this node, or None."""
    image_info, decision = observed.image_info, observed.decision
    missing, read = observed.local.missing, observed.local.read
    if not (image_info and missing and decision) or not (
        image_info.ready or image_info.trashed
    ):
        return None
    size = image_info.size or 0
    if decision.required:
        return StartFetch(missing[0], size, decision.shard, observed.deadline)
    if (
        not decision.allowed
        or image_info.trashed
        or read is None
        or read.data not in missing
        or read.is_evicted
        or read.is_filled_by_other_node
    ):
        return None
    fill = policy.fill_trigger(
        image_info.properties, read.default_fill, read.is_full_read
    )
    return None if fill is None else StartFetch(read.data, size, fill=fill)
