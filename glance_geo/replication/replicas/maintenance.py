# SPDX-License-Identifier: Apache-2.0
"""Schedules garbage collection and compaction of a node's chunk store.

They run periodically, more often under disk pressure, and immediately if an
upload or an operator is waiting for space.
"""

import time
from typing import Any

from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.replication.replicas.gc import ChunkGarbageCollector
from glance_geo.replication.runtime.work_queue import backoff_delay
from glance_geo.replication.runtime.worker import Worker

# Minimum interval between attempts to free space under disk pressure.
_PRESSURE_SECONDS = 20.0
# How long an upload waits for space, and how often it polls.
_WAIT_SECONDS = 30.0
_POLL_SECONDS = 0.1


class StoreMaintenance:
    """Runs garbage collection and compaction of the chunk store.

    :param interval: seconds between garbage collections
    :param rate: bytes per second that compaction copies; 0 is unlimited
    :ivar worker: the background worker that runs both tasks
    """

    def __init__(
        self,
        store: LocalChunks,
        collector: ChunkGarbageCollector,
        interval: float,
        rate: float,
    ):
        self._store = store
        self._collector = collector
        self._interval = interval
        self._rate = rate
        self.worker = Worker('gc', self._round)
        self._rounds = 0
        self._is_in_round = False
        # Whether an upload is waiting for space, and whether the current round
        # was started for one and so compacts without a rate limit.
        self._is_upload_waiting = self._is_urgent = False
        # Whether a caller is waiting for a garbage collection.
        self._is_awaited = False
        self._last_attempt = 0.0
        self._failed_attempts = 0
        self._backoff_until = 0.0

    def _round(self) -> float:
        """Run garbage collection and compaction; return the next delay in
        seconds.
        """
        self._is_in_round, self._is_urgent = True, self._is_upload_waiting
        self._is_upload_waiting = False
        self.worker.attempt(
            'Collection', lambda: self._collector.collect(always=False)
        )
        self.worker.attempt('Compaction', self.compact)
        self._rounds += 1
        self._is_in_round = False
        return self._interval

    def collect(self) -> Any:
        """Run a full garbage collection now and return the chunk store's
        result.

        A rate-limited compaction that is running stops early to let it
        proceed.
        """
        self._is_awaited = True
        try:
            return self._collector.collect()
        finally:
            self._is_awaited = False

    def compact(self, rate: float | None = None) -> Any:
        """Reclaim space by rewriting pack files that contain unreferenced
        chunks.

        :param rate: bytes per second to copy; 0 is unlimited, and None uses
            the configured rate
        """
        if rate is None:
            rate = 0.0 if self._is_urgent else self._rate

        def stopped() -> bool:
            # A rate-limited compaction yields to a waiting upload or caller.
            return self.worker.stopping or bool(
                rate and (self._is_upload_waiting or self._is_awaited)
            )

        return self._store.compact(rate, stopped)

    # -- disk pressure ----------------------------------------------------
    def free_space(self) -> bool:
        """Free space for a blocked upload, waiting for up to 30 seconds.

        After a failure, calls in the next 20 seconds do not wait.

        :returns: True if uploads have enough space again
        """
        if time.monotonic() >= self._backoff_until:
            # The current round may already be past its eviction step.
            last = self._rounds + 1 + self._is_in_round
            deadline = time.monotonic() + _WAIT_SECONDS
            self._is_upload_waiting = True
            self.worker.wake()
            while (
                not self._has_space()
                and self._rounds < last
                and time.monotonic() < deadline
            ):
                self.worker.pause(_POLL_SECONDS)
        if self._has_space():
            return True
        self._backoff_until = time.monotonic() + _PRESSURE_SECONDS
        return False

    def _has_space(self) -> bool:
        """Return True if more than half of the upload reserve is free."""
        capacity = self._store.capacity()
        return capacity.free_for_uploads > capacity.reserve // 2

    def check_disk_pressure(self) -> None:
        """Start garbage collection early, with backoff, if the store is nearly
        full.
        """
        if not self._store.has_disk_pressure():
            self._failed_attempts = 0
        elif time.monotonic() - self._last_attempt > backoff_delay(
            self._failed_attempts + 1, _PRESSURE_SECONDS, self._interval
        ):
            self._last_attempt = time.monotonic()
            self._failed_attempts += 1
            self.worker.wake()
