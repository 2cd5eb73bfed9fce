# SPDX-License-Identifier: Apache-2.0
"""Drains a site, so that it can be shut down or removed without data loss.

The agent hands off the site's image data and metadata to other sites. This
module starts the drain and polls its progress.
"""

import dataclasses
import time
from collections.abc import Callable, Mapping

from glance_geo.core import errors
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.progress import ProgressReporter
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.rpc import local_messages
from glance_geo.replication.rpc.messages import Empty

_POLL_SECONDS = 0.5
# Other sites may not have learned of the latest handoffs yet.
_MAX_ATTEMPTS = 10
# The delay between attempts, in which the handoffs are replicated.
_RETRY_SECONDS = 2.0


@dataclasses.dataclass(frozen=True)
class DrainStatus:
    """The progress of copying a site's images elsewhere before its shutdown.

    :ivar images: number of images of which the site had data
    :ivar handed_off: number of those images that other sites now keep
    :ivar bytes: total size of the images
    :ivar bytes_handed_off: bytes that are already at other sites
    :ivar bytes_per_second: recent transfer rate; None if zero or unknown
    :ivar seconds_left: estimated time to completion; None if unknown
    :ivar blocked_reason: why the site must not be switched off yet; None if it
        can
    :ivar pending: image ID -> what its handoff waits for; at most 100 entries
    :ivar stuck: image ID -> why an operator must intervene; at most 100
        entries
    :ivar safe: whether the site can be switched off
    """

    images: int
    handed_off: int
    bytes: int
    bytes_handed_off: int
    bytes_per_second: int | None
    seconds_left: int | None
    blocked_reason: str | None
    pending: Mapping[str, str]
    stuck: Mapping[str, str]
    safe: bool


def drain(
    agent: AgentCalls,
    progress: ProgressReporter,
    wait: bool,
    report: Callable[[str], None] = lambda reason: None,
) -> DrainStatus:
    """Start handing off this site's data to other sites, and return the
    progress.

    The agent continues the drain even if the caller does not wait. Safe to run
    again.

    :param wait: block until the site can be switched off, or until all
        remaining images need an operator
    :param report: called with the reason for waiting whenever that changes
    :raises SiteRetired: the site was already retired
    :raises GeoError: the drain failed, or another command cancelled it
    """
    local_messages.DRAIN.call(agent, Empty())
    reported = None
    while True:
        state = local_messages.DRAIN_STATE.call(agent, Empty())
        if not state.draining:
            raise errors.GeoError(
                'the drain was cancelled with "glance-geo site drain '
                '--cancel": do not switch the site off'
            )
        status = state.drain
        if status is not None:
            if status.error:
                raise errors.GeoError(status.error)
            progress('Handing off', status.bytes_done, status.bytes)
            is_finished = status.scanned and not status.waiting
            if not wait or status.safe or (is_finished and status.stuck):
                return DrainStatus(
                    status.images,
                    status.done,
                    status.bytes,
                    status.bytes_done,
                    status.bytes_per_second,
                    status.seconds_left,
                    status.blocked_reason,
                    status.pending,
                    status.stuck,
                    status.safe,
                )
            if status.scanned and status.blocked_reason != reported:
                reported = status.blocked_reason
                report(reported or '')
        time.sleep(_POLL_SECONDS)


def cancel(agent: AgentCalls) -> None:
    """Cancel the drain of this site, so that it stays in service.
    Idempotent.
    """
    local_messages.CANCEL_DRAIN.call(agent, Empty())


def leave(
    records: RecordReader,
    site: str,
    agent: AgentCalls,
    progress: ProgressReporter,
    report: Callable[[str], None] = lambda reason: None,
) -> tuple[DrainStatus, str | None]:
    """Drain this site, and then ask another site to retire it permanently.

    Safe to run again.

    :param site: name of this site
    :param report: called with the reason for waiting whenever that changes
    :returns: the drain status, and the name of the site that retired this one;
        None instead of the name if the drain is not complete
    :raises PeerRefused: no other site agreed to retire this site
    :raises GeoError: the drain failed, or this site was retired by force and
        still has the only replica of an image
    """
    try:
        status = drain(agent, progress, True, report)
    except errors.GeoError:
        since = membership.retired(records.get('site', site))
        # Other sites reject the probes of a retired site.
        if since is None or retirement.find_sole_replicas(records, site, None):
            raise
        nothing_left = DrainStatus(0, 0, 0, 0, None, None, None, {}, {}, True)
        return nothing_left, since['by']
    if not status.safe:
        return status, None
    for attempts_left in reversed(range(_MAX_ATTEMPTS)):
        try:
            return status, local_messages.LEAVE.call(
                agent, Empty()
            ).released_by
        except errors.PeerRefused:
            if not attempts_left:
                raise
            time.sleep(_RETRY_SECONDS)
    raise AssertionError
