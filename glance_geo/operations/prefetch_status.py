# SPDX-License-Identifier: Apache-2.0
"""Reports the progress of prefetch requests, and estimates their
completion.
"""

import contextlib
import dataclasses
import math
import time
from collections import defaultdict
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.progress import ProgressReporter
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import prefetch
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.records.record import Record
from glance_geo.core.replicas import lookup
from glance_geo.core.replicas import progress as image_progress
from glance_geo.core.replicas.model import (
    Replica,
    ReplicaState,
    decode_reports,
)
from glance_geo.core.replicas.safety import are_shards_moving
from glance_geo.operations.prefetch import list_requests
from glance_geo.replication.replicas import replica_status
from glance_geo.replication.rpc import local_messages
from glance_geo.replication.rpc.messages import Empty

# Maximum number of images for which live progress is requested from the agent.
_MAX_LIVE_QUERIES = 8
_POLL_SECONDS = 1.0
_NO_DATA = 'the image has no data yet, and is downloaded after its upload'
_LOST = (
    'no site reports a complete replica of the image: restore it from a '
    'backup, or store it with "glance-geo prefetch --from-file"'
)


def _now() -> int:
    return time.time_ns() // 1000


@dataclasses.dataclass(frozen=True)
class PrefetchStatus:
    """The progress of a request to download an image to a site in advance.

    :ivar image: image ID
    :ivar progress: progress at the site's node that has most of the image
    :ivar excluded_reason: why the image is no longer allowed at the site; None
        if it is allowed
    :ivar expected: estimated completion time at the current transfer rate, in
        microseconds since 1970; None if unknown
    :ivar is_unreachable: the site is unreachable, so the progress may be out
        of date
    :ivar has_data: False if the image's upload is not complete, or if no site
        has the data any more
    """

    image: str
    name: str | None
    site: str
    request: PrefetchRequest
    progress: image_progress.Progress
    excluded_reason: str | None = None
    expected: int | None = None
    is_unreachable: bool = False
    has_data: bool = True

    @property
    def is_complete(self) -> bool:
        """Whether the site has a complete replica of the image."""
        return self.progress.state is ReplicaState.COMPLETE

    @property
    def is_late(self) -> bool | None:
        """Whether the download has missed, or is expected to miss, its
        deadline.

        None if the request has no deadline.
        """
        if self.request.by is None:
            return None
        return not self.is_complete and self.request.by < max(
            _now(), self.expected or 0
        )


def get_status(
    records: RecordReader,
    agent: AgentCalls,
    images: Collection[str] | None = None,
    sites: Collection[str] | None = None,
) -> tuple[list[PrefetchStatus], str | None]:
    """Return the progress of prefetch requests, earliest deadline first.

    Completion estimates also account for the requests that the filters omit.

    :param images: image IDs to report; None for all images
    :param sites: sites to report; None for all sites
    :returns: the requests, and an error message if this node's agent is
        unreachable (otherwise None). In that case the progress comes from the
        sites' latest stored reports.
    """
    nodes = replica_status.members(records, ())
    requests_by_image = {
        image: (
            {site: entries[site] for site in entries if site in nodes},
            image_info,
        )
        for image, entries in list_requests(records, None)
        if (image_info := _get_image_info(records, image)) is not None
    }
    statuses = {
        image: list(_get_image_status(records, image_info, entries, nodes))
        for image, (entries, image_info) in requests_by_image.items()
    }
    # Query active downloads first: the other requests are queued behind them.
    order = sorted(
        filter(statuses.get, statuses),
        key=lambda image: (
            ReplicaState.PULLING
            not in {entries.progress.state for entries in statuses[image]},
            images is not None and image not in images,
        ),
    )
    agent_error, unreachable = None, set[str]()
    for image in order[:_MAX_LIVE_QUERIES]:
        try:
            response = local_messages.REPLICA_PROGRESS.call(
                agent, local_messages.ImageQuery(image)
            )
        except errors.Unreachable as error:
            agent_error = str(error)
            break
        unreachable.update(response.away)
        entries, image_info = requests_by_image[image]
        statuses[image] = list(
            _get_image_status(
                records,
                image_info,
                entries,
                nodes,
                decode_reports(response.reports),
            )
        )
    rows = _add_estimates(
        row for image_rows in statuses.values() for row in image_rows
    )
    return [
        dataclasses.replace(row, is_unreachable=row.site in unreachable)
        for row in rows
        if (images is None or row.image in images)
        and (sites is None or row.site in sites)
    ], agent_error


def _read_reports(
    records: RecordReader, image_info: ImageInfo
) -> list[Replica] | None:
    """Return the member sites' replica reports of an image, or None if one of
    them is unreadable.
    """
    nodes = replica_status.members(records, ()).values()
    timed, unknown = lookup.read_available_reports(
        records, image_info, [node for site in nodes for node in site]
    )
    return None if unknown else [each.report for each in timed]


def mark_lost(
    records: RecordReader,
    agent: AgentCalls,
    statuses: Sequence[PrefetchStatus],
) -> Sequence[PrefetchStatus]:
    """Add an error to the requests for images whose data no site has.

    The agent must have found the image unavailable for a minute, because a new
    image can arrive before its first report. A replica at an unreachable site
    still counts, because that site may return.
    """
    lost = set()
    with contextlib.suppress(errors.Unreachable):
        unavailable = local_messages.UNAVAILABLE.call(agent, Empty())
        lost = {
            image
            for image in {row.image for row in statuses} & set(unavailable)
            if (info := _get_image_info(records, image))
            and (reports := _read_reports(records, info)) is not None
            and not lookup.is_complete(records, info, reports)
            and not are_shards_moving(info, reports)
        }
    return [
        dataclasses.replace(
            row,
            has_data=False,
            progress=dataclasses.replace(row.progress, error=_LOST),
        )
        if row.image in lost
        else row
        for row in statuses
    ]


def _get_image_info(records: RecordReader, image: str) -> ImageInfo | None:
    """Return an image's local information; None if it is deleted or
    unknown.
    """
    for record in records.states([f'image/{image}']):
        if isinstance(record, Record) and not record.is_marker:
            image_info = read_image_info(record)
            return None if image_info.deleted else image_info
    return None


def _get_image_status(
    records: RecordReader,
    image_info: ImageInfo,
    requests: Mapping[str, PrefetchRequest],
    nodes: Mapping[str, Collection[Any]],
    live: Iterable[Replica] = (),
) -> Iterator[PrefetchStatus]:
    """Yield an image's progress at each site that has a prefetch request.

    :param live: current replica reports from the agent, if available
    """
    replicas = replica_status.list_replicas(
        records,
        image_info,
        {site: nodes[site] for site in requests},
        [report for report in live if report.site in requests],
    )
    for best in replica_status.by_site(
        replica for replica in replicas if replica.placement != 'site-local'
    ):
        excluded_reason = best.reason if best.placement == 'excluded' else None
        progress = best.progress
        if excluded_reason is None and progress.state in (
            ReplicaState.NONE,
            ReplicaState.PARTIAL,
        ):
            progress = dataclasses.replace(
                progress, state=ReplicaState.WAITING
            )
        if not image_info.ready:
            progress = dataclasses.replace(progress, error=_NO_DATA)
        yield PrefetchStatus(
            image_info.image,
            image_info.name,
            best.site,
            requests[best.site],
            progress,
            excluded_reason,
            has_data=image_info.ready,
        )


def _add_estimates(statuses: Iterable[PrefetchStatus]) -> list[PrefetchStatus]:
    """Sort requests into download order, and add estimated completion times.

    The estimate assumes that each site downloads in deadline order at its
    current rate.
    """
    rows = sorted(
        statuses,
        key=lambda row: (
            math.inf if row.request.by is None else row.request.by,
            row.name or '',
            row.image,
            row.site,
        ),
    )
    by_site: dict[str, list[PrefetchStatus]] = defaultdict(list)
    for row in rows:
        if not row.is_complete and row.excluded_reason is None:
            by_site[row.site].append(row)
    expected: dict[tuple[str, str], int | None] = {}
    for site, site_rows in by_site.items():
        speed = sum(
            row.progress.stats.speed for row in site_rows if row.progress.stats
        )
        missing = [
            (row.progress.total_bytes or 0) - row.progress.present_bytes
            for row in site_rows
        ]
        for row, completion_time in zip(
            site_rows,
            prefetch.estimate_completion_times(missing, speed, _now()),
            strict=True,
        ):
            expected[row.image, site] = completion_time
    return [
        dataclasses.replace(row, expected=expected.get((row.image, row.site)))
        for row in rows
    ]


def wait(
    poll: Callable[[], Sequence[PrefetchStatus]],
    progress: ProgressReporter,
    report: Callable[[str], None] = lambda reason: None,
) -> Sequence[PrefetchStatus]:
    """Block until each prefetch request is complete, disallowed or overdue.

    An image without data is not awaited, because it may never be uploaded.

    :param poll: returns the current status of the requests
    :param progress: receives the downloaded and the total bytes of each site
    :param report: called with the reason for waiting whenever that changes
    :returns: the final status of the requests
    """
    previous: dict[str, tuple[int, int]] = {}
    reported = None
    while True:
        started = time.monotonic()
        statuses = poll()
        sums: dict[str, tuple[int, int]] = {}
        for row in statuses:
            present, total = sums.get(row.site, (0, 0))
            row_progress = row.progress
            sums[row.site] = (
                present + row_progress.present_bytes,
                total + (row_progress.total_bytes or 0),
            )
        for site, byte_counts in sums.items():
            if previous.get(site) != byte_counts:
                progress(site, byte_counts[0], byte_counts[1] or None)
        previous = sums
        pending = [
            row
            for row in statuses
            if row.has_data
            and not row.is_complete
            and row.excluded_reason is None
            and (row.request.by is None or row.request.by > _now())
        ]
        if not pending:
            return statuses
        if (reason := _describe_pending(pending)) != reported:
            report(reported := reason)
        # With thousands of images, one poll takes seconds.
        time.sleep(max(_POLL_SECONDS, time.monotonic() - started))


def _describe_pending(pending: Sequence[PrefetchStatus]) -> str:
    """Describe the first of the requests that are not complete yet."""
    first = pending[0]
    state = (
        'the site is unreachable'
        if first.is_unreachable
        else first.progress.error or first.progress.state
    )
    more = f', and {len(pending) - 1} more' if len(pending) > 1 else ''
    return f'image {first.image} at site {first.site} ({state}){more}'
