# SPDX-License-Identifier: Apache-2.0
"""Has the chunk store of a node read and verified, at a set rate."""

from collections.abc import Callable, Sequence
from typing import Any

from glance_geo.core import units
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.replication.runtime.worker import Worker

# So much is read at a time, or what the rate allows in a second.
_AT_ONCE = 4 * 1024 * 1024
_FIRST_SECONDS = 10.0
_IDLE_SECONDS = 600.0


class Scrubber:
    """Reads a store for as long as the agent runs.

    :param rate: bytes a second; 0: nothing is read
    :param damaged: called when something is; what should be here comes again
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
        """What does it, if anything is read."""
        return [self._worker] if self._rate else []

    def _run(self) -> float:
        # Begins a round, if it is time for that.
        before = self._store.scrub(0)
        most = max(1, int(min(_AT_ONCE, self._rate)))
        self._done = done = self._store.scrub(most)
        if done.damaged > before.damaged:
            self._damaged()
        if done.is_over:
            return _IDLE_SECONDS
        return float((done.bytes - before.bytes) / self._rate)

    def status(self) -> dict[str, Any] | None:
        """Return how far it is; None: nothing was read since the agent
        began."""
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
