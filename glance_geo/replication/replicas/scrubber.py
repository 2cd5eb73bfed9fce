# SPDX-License-Identifier: Apache-2.0
"""Reads and verifies a node's chunk store in the background, at a set rate."""

from collections.abc import Callable, Sequence
from typing import Any

from glance_geo.core import units
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.replication.runtime.worker import Worker

# Maximum bytes per step. A step never exceeds one second's worth of the rate.
_STEP_BYTES = 4 * 1024 * 1024
_FIRST_SECONDS = 10.0
_IDLE_SECONDS = 600.0


class BackgroundScrubber:
    """Verifies the chunk store in the background, to detect damaged chunks.

    :param rate: bytes per second to read; 0 disables scrubbing
    :param damaged: called when damage is found, to trigger a repair
    """

    def __init__(
        self, store: LocalChunks, rate: float, damaged: Callable[[], None]
    ):
        self._store = store
        self._rate = rate
        self._damaged = damaged
        self._done: Any = None
        self._worker = Worker('scrub', self._run, initial_delay=_FIRST_SECONDS)

    @property
    def workers(self) -> Sequence[Worker]:
        """The background scrub worker, or no worker if scrubbing is
        disabled.
        """
        return [self._worker] if self._rate else []

    def _run(self) -> float:
        # Starts a new pass if one is due.
        before = self._store.scrub(0)
        max_bytes = max(1, int(min(_STEP_BYTES, self._rate)))
        self._done = done = self._store.scrub(max_bytes)
        if done.damaged > before.damaged:
            self._damaged()
        if done.is_over:
            return _IDLE_SECONDS
        return float((done.bytes - before.bytes) / self._rate)

    def status(self) -> dict[str, Any] | None:
        """Return the progress of the scrub pass, or None if none has run
        yet.
        """
        done = self._done
        return done and {
            'read_bytes': done.bytes,
            'damaged_chunks': done.damaged,
            'started_at': units.moment(done.began * 1_000_000),
            'finished': done.is_over,
            'last_finished_at': (
                units.moment(done.ended * 1_000_000) if done.ended else None
            ),
        }
