# SPDX-License-Identifier: Apache-2.0
"""Summarizes a node's unfinished image downloads for status and pull
commands.
"""

import collections
import dataclasses
import heapq
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from glance_geo.core import decisions
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import prefetch
from glance_geo.core.records.record import Record
from glance_geo.core.replicas import progress
from glance_geo.core.replicas.model import (
    PULL_STATES,
    STUCK_STATES,
    Replica,
    ReplicaState,
)
from glance_geo.core.transfer.stats import TransferStats
from glance_geo.replication.replicas.chunk_backend import ChunkBackend
from glance_geo.replication.replicas.fetch_queue import FetchStatus
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend
from glance_geo.replication.rpc.local_messages import (
    PullsPage,
    PullsRequest,
    RetryRequest,
    RetryResponse,
)
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.transfer.stats import TransferTracker

# Maximum number of images listed in the status, failed ones first.
_MAX_LISTED = 100
# A shorter failure may be just a brief link outage.
_LONG_SECONDS = 900


class PullSummary(NamedTuple):
    """The downloads of this node.

    :ivar counts: pull state -> number of required images in that state
    :ivar failing: required images that have been failing for 15 minutes
    :ivar late_prefetches: images that are expected to miss their deadline
    :ivar oldest: image ID -> progress, for up to 100 unfinished downloads
    """

    counts: dict[str, int]
    failing: int
    late_prefetches: int
    oldest: dict[str, Any]


class LocalProgress:
    """Reports the progress of the images that this node is downloading."""

    def __init__(
        self,
        clock: Clock,
        site: str,
        records: RecordReader,
        chunks: ChunkBackend,
        ipfs: IPFSBackend,
        tracker: TransferTracker,
    ):
        self._site = site
        self._records = records
        self._chunks = chunks
        self._ipfs = ipfs
        self._tracker = tracker
        self._clock = clock
        self._fetches = chunks.controller.fetches
        self._speed = 0

    def current_reports(self, image: str) -> list[Replica]:
        """Describe how much of an image this node stores or has downloaded.

        :returns: a report for each replica in the chunk store, and for an
            unfinished IPFS pin. Those of the chunk store include live transfer
            statistics.
        """
        return [
            *map(
                self._with_stats, self._chunks.inventory.current_reports(image)
            ),
            *self._ipfs.current_reports(image),
        ]

    def _with_stats(self, report: Replica) -> Replica:
        stats = self._stats(report.image, bytes.fromhex(report.manifest))
        return dataclasses.replace(report, stats=stats)

    def _stats(self, image: str, manifest: bytes) -> TransferStats:
        """Return an image's statistics, which are kept under its first ID."""
        record = next(iter(self._records.states([f'image/{image}'])), None)
        if isinstance(record, Record):
            image = read_image_info(record).location_image_id
        return self._tracker.get_stats(image, manifest) or TransferStats()

    def status(self) -> PullSummary:
        """Summarize the downloads for the agent status.

        Optional background fills are listed but not counted, so that they
        raise no alerts.
        """
        pulls = list(self._ipfs.attempts().values())
        untried = 0
        for fetch, status in self._fetches.snapshot():
            if status is None:
                untried += 1
            elif not fetch.is_fill:
                pulls.append(status)
        states = collections.Counter(status.state for status in pulls)
        states[ReplicaState.WAITING] += untried
        now = self._clock.time_us()
        return PullSummary(
            {str(state): states[state] for state in PULL_STATES},
            # A time in the future came from a wrong clock, and must not
            # suppress the warning.
            sum(
                status.state is ReplicaState.FAILED
                and abs(now - status.since) > _LONG_SECONDS * 1_000_000
                for status in pulls
            ),
            self._count_late(),
            self._describe_oldest(self._attempts(failed=False)),
        )

    def _attempts(self, failed: bool) -> dict[str, FetchStatus]:
        attempts = self._ipfs.attempts() | {
            fetch.image: status
            for fetch, status in self._fetches.snapshot()
            if status is not None
        }
        return {
            image: attempt
            for image, attempt in attempts.items()
            if not failed or attempt.state in STUCK_STATES
        }

    def pulls(self, request: PullsRequest) -> PullsPage:
        """Return one page of this node's unfinished downloads, sorted by image
        ID.
        """
        attempts = self._attempts(request.failed)
        images = heapq.nsmallest(
            request.limit,
            (image_id for image_id in attempts if image_id > request.after),
        )
        details = self._describe(images, attempts)
        return PullsPage(
            [
                {
                    **details.get(image, {}),
                    'image': image,
                    'state': str(attempts[image].state),
                    'error': attempts[image].error,
                }
                for image in images
            ]
        )

    def retry(self, request: RetryRequest) -> RetryResponse:
        """Retry failed downloads immediately. Idempotent."""
        image, failed = request.of, self._attempts(failed=True)
        self._fetches.retry(image, immediately=True)
        self._ipfs.retry_now()
        return RetryResponse(
            sum(image in (None, image_id) for image_id in failed)
        )

    def _count_late(self) -> int:
        """Estimate how many of the next 100 prefetches will miss their
        deadline.
        """
        now = self._clock.time_us()
        due = {
            fetch.image: fetch.request.deadline
            for fetch, _ in self._fetches.snapshot()
            if fetch.request.deadline is not None
        }
        earliest = heapq.nsmallest(_MAX_LISTED, due, key=due.__getitem__)
        missing = dict.fromkeys(earliest, 0)
        for record in self._records.states(
            [f'image/{image_id}' for image_id in missing]
        ):
            if isinstance(record, Record):
                image_info = read_image_info(record)
                present = max(
                    (
                        report.present_bytes or 0
                        for report in self.current_reports(record.id)
                    ),
                    default=0,
                )
                missing[record.id] = (image_info.size or 0) - present
        # While nothing is being received, use the last known rate.
        self._speed = (
            sum(
                self._stats(fetch.image, fetch.request.data).speed
                for fetch in self._fetches.running()
                if not fetch.is_fill and isinstance(fetch.request.data, bytes)
            )
            or self._speed
        )
        completion_times = prefetch.estimate_completion_times(
            missing.values(), self._speed, now
        )
        return sum(
            due[image] < (at or now)
            for image, at in zip(missing, completion_times, strict=True)
        )

    def _describe_oldest(
        self, attempts: Mapping[str, FetchStatus]
    ) -> dict[str, Any]:
        first = sorted(
            attempts,
            key=lambda image: (
                attempts[image].state is ReplicaState.PULLING,
                attempts[image].since,
                image,
            ),
        )
        return self._describe(first[:_MAX_LISTED], attempts)

    def _describe(
        self, images: Iterable[str], attempts: Mapping[str, FetchStatus]
    ) -> dict[str, Any]:
        details = {}
        for image in images:
            record = self._records.get('image', image)
            if record is None:
                continue
            image_info = read_image_info(record)
            now = self._clock.time_us()
            for report in self.current_reports(image):
                if report.pull:
                    details[image] = {
                        **progress.as_fields(
                            progress.compute_progress(
                                image_info.size,
                                decisions.decide(
                                    self._records, image_info, self._site
                                ),
                                image_info.ready,
                                report,
                            ),
                            now,
                        ),
                        'error': attempts[image].error,
                    }
        return details
