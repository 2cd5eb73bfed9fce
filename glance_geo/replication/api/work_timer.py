# SPDX-License-Identifier: Apache-2.0
"""Times the production of a streamed response, and decides when to flush it.

The compressor and the HTTP server both buffer output by size. Without a time
limit, a busy server would send nothing until the client's timeout expires.
"""

from collections.abc import Iterator

from glance_geo.replication.runtime.clock import Clock


class WorkTimer:
    """Measures the time spent producing one response, excluding network waits.

    Pass ``is_flush_due`` to ``framing.frames``, and wrap the resulting stream
    in ``measure``.

    :param flush_seconds: seconds of work between flushes
    """

    def __init__(self, clock: Clock, flush_seconds: float):
        self._clock = clock
        self._flush_seconds = flush_seconds
        self._before = self._flushed_at = 0.0
        self._resumed_at = clock.monotonic()

    @property
    def seconds(self) -> float:
        """Seconds of work so far. Valid only while a piece is produced."""
        return self._before + self._clock.monotonic() - self._resumed_at

    def is_flush_due(self) -> bool:
        """Return True if the buffered output must be sent now."""
        return self.seconds - self._flushed_at >= self._flush_seconds

    def measure(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        """Yield the result of ``framing.frames``, and time its production."""
        self._resumed_at = self._clock.monotonic()
        for piece in pieces:
            self._before = self.seconds
            if not piece:  # framing.frames marks a flush with an empty piece
                self._flushed_at = self._before
            yield piece
            self._resumed_at = self._clock.monotonic()
