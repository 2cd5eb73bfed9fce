# SPDX-License-Identifier: Apache-2.0
"""Computes the replication state and progress of an image at a site.

Commands, the agent's status and its metrics all use this module, so that they
describe an image in the same terms.
"""

import dataclasses
from typing import Any

from glance_geo.core import units
from glance_geo.core.placement.policy import Decision
from glance_geo.core.replicas.model import PullStatus, Replica, ReplicaState
from glance_geo.core.transfer.stats import TransferStats


@dataclasses.dataclass(frozen=True)
class Progress:
    """The replication progress of an image in one store of one node.

    Times are in microseconds since the Unix epoch.

    :ivar present_bytes: bytes of the image that the node has
    :ivar total_bytes: size of the image, or None if it is not yet known
    :ivar since: time at which the state began, or None if unknown
    :ivar source: the source from which data was last received
    :ivar error: short reason for the last failure
    :ivar next_attempt: time of the next retry, as last reported
    :ivar retry_seconds: current backoff between retries
    :ivar stats: live transfer statistics, or None if the agent reported none
    """

    state: ReplicaState
    present_bytes: int = 0
    total_bytes: int | None = None
    since: int | None = None
    source: str | None = None
    error: str | None = None
    next_attempt: int | None = None
    retry_seconds: int | None = None
    stats: TransferStats | None = None

    @property
    def is_transferring(self) -> bool:
        """Whether the node is known to be receiving data of the image now."""
        return self.stats is not None and bool(self.stats.sources)

    @property
    def seconds_left(self) -> int | None:
        """The estimated seconds until the download completes at the current
        rate, or None if there is no estimate.
        """
        if (
            self.state is not ReplicaState.PULLING
            or self.total_bytes is None
            or self.stats is None
            or not self.stats.speed
        ):
            return None
        return -(-(self.total_bytes - self.present_bytes) // self.stats.speed)

    @property
    def percent(self) -> float:
        """The percentage of the image that is present, rounded down to 0.1. It
        is 100 only for a complete replica.
        """
        if self.state is ReplicaState.COMPLETE:
            return 100.0
        return min(
            99.9,
            self.present_bytes * 1000 // max(1, self.total_bytes or 0) / 10,
        )


def as_fields(progress: Progress, now: int) -> dict[str, Any]:
    """Convert replication progress into the dictionary that is used in JSON
    output.

    :param now: current time in microseconds since the Unix epoch
    """
    next_attempt = progress.next_attempt
    return {
        'state': str(progress.state),
        'percent': progress.percent,
        'present_bytes': progress.present_bytes,
        'total_bytes': progress.total_bytes,
        'missing_bytes': (
            None
            if progress.total_bytes is None
            else progress.total_bytes - progress.present_bytes
        ),
        'transferred_bytes': progress.stats and progress.stats.moved,
        'encoding': progress.stats and progress.stats.encoding,
        'sources': progress.stats and dict(progress.stats.sources),
        'seconds_left': progress.seconds_left,
        'since': None
        if progress.since is None
        else units.moment(progress.since),
        'source': progress.source,
        'error': progress.error,
        # A site does not report each attempt, so the reported one may be
        # long past.
        'next_attempt': (
            None
            if next_attempt is None or next_attempt < now
            else units.moment(next_attempt)
        ),
        'retry_seconds': progress.retry_seconds,
    }


def compute_progress(
    size: int | None,
    decision: Decision,
    ready: bool,
    report: Replica | None,
    reported_at: int | None = None,
) -> Progress:
    """Compute the replication progress of an image at a site.

    :param size: size of the image in bytes
    :param decision: whether placement requires or allows the image at the site
    :param ready: the image is active, so its data may be replicated
    :param report: a statement by one of the site's nodes of how much of the
        image it stores, or None; a live report from the agent also contains
        transfer statistics
    :param reported_at: time of the report, in microseconds since the Unix
        epoch
    """
    required = ready and decision.required
    if report is None:
        return Progress(
            ReplicaState.WAITING if required else ReplicaState.NONE, 0, size
        )
    stats = report.stats
    if report.is_complete:
        return Progress(
            ReplicaState.COMPLETE,
            size or 0,
            size,
            reported_at,
            report.source,
            # The replica is complete, so drop the recent rate and sources.
            stats=stats
            and TransferStats(stats.moved, encoding=stats.encoding),
        )
    present = _present_bytes(size, report)
    if required and decision.shard and report.shard_layout:
        return Progress(
            ReplicaState.SHARD,
            present,
            size,
            reported_at,
            report.source,
            stats=stats,
        )
    if not required and not (ready and report.fill_mode):
        return Progress(
            ReplicaState.PARTIAL
            if present or report.present_chunks
            else ReplicaState.NONE,
            present,
            size,
            reported_at if present else None,
            report.source,
            stats=stats,
        )
    pull = report.pull or PullStatus(ReplicaState.WAITING)
    return Progress(
        pull.state,
        present,
        size,
        pull.since,
        report.source,
        pull.error,
        pull.next_attempt,
        pull.retry_seconds,
        stats,
    )


def _present_bytes(size: int | None, report: Replica) -> int:
    """Return the size of an incomplete replica in bytes, estimated from its
    chunk counts if the node did not report the size."""
    present = report.present_bytes
    if present is None:
        present = (
            (size or 0)
            * min(report.present_chunks, report.total_chunks)
            // (report.total_chunks or 1)
        )
    return present if size is None else min(present, size)
