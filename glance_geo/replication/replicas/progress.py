# SPDX-License-Identifier: Apache-2.0
"""What is on its way to a node, as its status tells it."""

import collections
import heapq
import itertools
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from glance_geo.core import decisions
from glance_geo.core.images import progress
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.progress import State
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import prefetch
from glance_geo.core.records.record import Record
from glance_geo.core.transfer.stats import TransferStats
from glance_geo.replication.replicas.attempts import PullAttempt
from glance_geo.replication.replicas.chunk_backend import ChunkBackend
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend
from glance_geo.replication.transfer.stats import TransferTracker

# How much of a long list is told, what failed first.
_TOLD = 100
# What fails for less long may be a link that was cut.
_LONG_SECONDS = 900
_STUCK = (State.FAILED, State.DOES_NOT_FIT)


class Underway:
    """Tells what placement wants at a node and is not whole there.

    :ivar first: returns the images that should be here at some time -> when,
        in microseconds since 1970; the earliest first
    """

    def __init__(
        self,
        site: str,
        log: RecordReader,
        chunks: ChunkBackend,
        swarm: IPFSBackend,
        movements: TransferTracker,
    ):
        self._site = site
        self._log = log
        self._chunks = chunks
        self._swarm = swarm
        self._movements = movements
        self.first: Callable[[], Mapping[str, int]] = dict
        self._speed = 0

    def holdings(self, image: str) -> list[dict[str, Any]]:
        """Return what there is of an image at this moment, and as
        ``movement`` what comes of it."""
        return [
            *map(self._moving, self._chunks.inventory.current_reports(image)),
            *self._swarm.current_reports(image),
        ]

    def _moving(self, holding: dict[str, Any]) -> dict[str, Any]:
        found = self._movements.get_stats(bytes.fromhex(holding['manifest']))
        return {**holding, 'movement': (found or TransferStats())._asdict()}

    def status(self) -> dict[str, Any]:
        """Return how many images that placement wants are in which state, how
        many of them have failed for long, or will be late, and which ones are
        to come: also those by ``geo_fill``, of which nobody has to be told."""
        found = {
            **self._swarm.attempts(),
            **self._chunks.puller.attempts.states(),
        }
        states = collections.Counter(
            str(each.state) for each in found.values()
        )
        states[str(State.WAITING)] += self._chunks.puller.queued
        before = time.time_ns() // 1000 - _LONG_SECONDS * 1_000_000
        return {
            'pulls': {
                str(state): states[str(state)]
                for state in progress.PULL_STATES
            },
            'pulls_failing': sum(
                each.state is State.FAILED and each.since < before
                for each in found.values()
            ),
            'prefetches_late': self._late(),
            'pulling': self._first(
                {**self._chunks.filler.attempts.states(), **found}
            ),
        }

    def _attempts(self, failed: bool) -> dict[str, PullAttempt]:
        found = {
            **self._chunks.filler.attempts.states(),
            **self._swarm.attempts(),
            **self._chunks.puller.attempts.states(),
        }
        return {
            image: its
            for image, its in found.items()
            if not failed or its.state in _STUCK
        }

    def pulls(self, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Tell of up to ``limit`` images whose ids come ``after`` one: of all
        that were tried, or of those that ``failed``."""
        found = self._attempts(asked['failed'])
        images = heapq.nsmallest(
            asked['limit'], (each for each in found if each > asked['after'])
        )
        told = self._told(images, found)
        return {
            'pulls': [
                {
                    **told.get(image, {}),
                    'image': image,
                    'state': str(found[image].state),
                    'error': found[image].error,
                }
                for image in images
            ]
        }

    def retry(self, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Try again now what failed, ``of`` one image or (None) of all. May be
        repeated."""
        image, failed = asked['of'], self._attempts(failed=True)
        self._chunks.puller.queue.retry_now(image, immediately=True)
        self._chunks.filler.queue.retry_now(image, immediately=True)
        self._swarm.retry_now()
        return {'retried': sum(image in (None, each) for each in failed)}

    def _late(self) -> int:
        """Return how many images will not be here when they should be, as far
        as can be told: of the first hundred that are to come."""
        puller, now = self._chunks.puller, time.time_ns() // 1000
        due = self.first()
        coming = itertools.islice(filter(puller.queue.has, due), _TOLD)
        missing = dict.fromkeys(coming, 0)
        for record in self._log.states([f'image/{each}' for each in missing]):
            if isinstance(record, Record):
                bits = read_image_info(record)
                held = max(
                    (its.get('data', 0) for its in self.holdings(record.id)),
                    default=0,
                )
                missing[record.id] = (bits.size or 0) - held
        # While nothing comes, it counts how fast it came last.
        self._speed = (
            sum(
                found.speed
                for found in map(self._movements.get_stats, puller.pulled)
                if found
            )
            or self._speed
        )
        arrivals = prefetch.estimate_completion_times(
            missing.values(), self._speed, now
        )
        return sum(
            due[image] < (at or now)
            for image, at in zip(missing, arrivals, strict=True)
        )

    def _first(self, found: Mapping[str, PullAttempt]) -> dict[str, Any]:
        first = sorted(
            found,
            key=lambda image: (
                found[image].state is State.PULLING,
                found[image].since,
                image,
            ),
        )
        return self._told(first[:_TOLD], found)

    def _told(
        self, images: Iterable[str], found: Mapping[str, PullAttempt]
    ) -> dict[str, Any]:
        told = {}
        for image in images:
            record = self._log.get('image', image)
            if record is None:
                continue
            bits = read_image_info(record)
            now = time.time_ns() // 1000
            for holding in self.holdings(image):
                if holding.get('pull'):
                    told[image] = {
                        **progress.as_fields(
                            progress.compute_progress(
                                bits.size,
                                decisions.decide(self._log, bits, self._site),
                                bits.ready,
                                holding,
                            ),
                            now,
                        ),
                        'error': found[image].error,
                    }
        return told
