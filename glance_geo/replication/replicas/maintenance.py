# SPDX-License-Identifier: Apache-2.0
"""When a node collects and compacts its chunk store: now and then, sooner
while room is short, and at once for whoever waits for it."""

import time
from typing import Any

from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.replication.replicas.gc import ChunkGarbageCollector
from glance_geo.replication.runtime.work_queue import backoff_delay
from glance_geo.replication.runtime.worker import Worker

# How often room is made, at most, while the store is nearly full.
_TIGHT_SECONDS = 20.0
# For how long an upload waits for room, and how often it looks.
_WAIT_SECONDS = 30.0
_LOOK_SECONDS = 0.1


class StoreUpkeep:
    """Has the chunk store collected and compacted.

    :param interval: seconds between collections
    :param rate: bytes a second that a compaction copies; 0: no limit
    :ivar worker: does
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
        # An upload waits for room; the round was begun for one, so that there
        # is no pause between its copies.
        self._is_asked = self._is_hurried = False
        # Somebody waits for a collection.
        self._is_awaited = False
        self._made_room = 0.0
        self._made_in_vain = 0
        self._vain_until = 0.0

    def _round(self) -> float:
        """Collect and compact."""
        self._is_in_round, self._is_hurried = True, self._is_asked
        self._is_asked = False
        self.worker.attempt(
            'Collection', lambda: self._collector.collect(always=False)
        )
        self.worker.attempt('Compaction', self.compact)
        self._rounds += 1
        self._is_in_round = False
        return self._interval

    def collect(self) -> Any:
        """Collect now, for somebody who waits for it."""
        self._is_awaited = True
        try:
            return self._collector.collect()
        finally:
            self._is_awaited = False

    def compact(self, rate: float | None = None) -> Any:
        """Rewrite packs that are partly dead.

        :param rate: bytes a second; None: as configured
        """
        if rate is None:
            rate = 0.0 if self._is_hurried else self._rate

        def stopped() -> bool:
            # A slow one makes way for what an upload or somebody waits for.
            return self.worker.stopping or bool(
                rate and (self._is_asked or self._is_awaited)
            )

        return self._store.compact(rate, stopped)

    # -- room -------------------------------------------------------------
    def make_room(self) -> bool:
        """Make room for an upload that finds none; wait for it a while.

        :returns: whether there is some
        """
        if time.monotonic() >= self._vain_until:
            # The round that runs now may be past what could go.
            last = self._rounds + 1 + self._is_in_round
            ends = time.monotonic() + _WAIT_SECONDS
            self._is_asked = True
            self.worker.wake()
            while (
                not self._has_room()
                and self._rounds < last
                and time.monotonic() < ends
            ):
                self.worker.pause(_LOOK_SECONDS)
        if self._has_room():
            return True
        self._vain_until = time.monotonic() + _TIGHT_SECONDS
        return False

    def _has_room(self) -> bool:
        """Say whether uploads may go on for a while."""
        room = self._store.capacity()
        return room.free_for_uploads > room.reserve // 2

    def make_room_soon(self) -> None:
        """Do not wait for the next round if the store gets full."""
        if not self._store.has_disk_pressure():
            self._made_in_vain = 0
        elif time.monotonic() - self._made_room > backoff_delay(
            self._made_in_vain + 1, _TIGHT_SECONDS, self._interval
        ):
            self._made_room = time.monotonic()
            self._made_in_vain += 1
            self.worker.wake()
