# SPDX-License-Identifier: Apache-2.0
"""Statistics of an image download: bytes transferred, rate and sources.

The module performs no I/O, and callers pass in the current time.
"""

import collections
import struct
from collections.abc import Mapping
from typing import Any, NamedTuple, Self

from glance_geo.core.records import fields

_SECONDS = 10.0
# Data that arrives within this many seconds is merged into one sample.
_STEP = 0.5
# The first data is the manifest, which says little about the later rate.
_STEADY_SECONDS = 2.0
_SOURCES_MAXIMUM = 1000
_READ_REPORT = struct.Struct('<4sII')
_READ_MARK = b'read'
_MAX_COUNT = (1 << 32) - 1


class TransferStats(NamedTuple):
    """Statistics of one node's download of one image.

    The field names are also keys in the replica reports that nodes exchange.

    :ivar moved: bytes received over the network since the agent started
    :ivar speed: current rate in bytes of uncompressed image data per second; 0
        if idle or not known yet
    :ivar sources: network bytes per second from each currently active source
    """

    moved: int = 0
    speed: int = 0
    sources: Mapping[str, int] = {}  # noqa: RUF012 - never changed

    @classmethod
    def from_wire(cls, value: object) -> Self | None:
        """Parse statistics reported by another node; return None if they are
        invalid.
        """
        if not isinstance(value, Mapping):
            return None
        message: Mapping[str, Any] = value
        stats = cls._make(map(message.get, cls._fields))
        return stats if stats._is_valid() else None

    def _is_valid(self) -> bool:
        return (
            fields.is_count(self.moved)
            and fields.is_count(self.speed)
            and isinstance(self.sources, Mapping)
            and len(self.sources) <= _SOURCES_MAXIMUM
            and all(map(fields.is_name, self.sources))
            and all(map(fields.is_count, self.sources.values()))
        )


def encode_read_report(local: int, missing: int) -> bytes:
    """Encode the datagram in which glance-api reports one image read to the
    agent.

    glance-api reads local chunks without the agent, which therefore cannot
    count them.

    :param local: number of chunks that were already stored on this node
    :param missing: number of chunks that had to be requested
    """
    return _READ_REPORT.pack(
        _READ_MARK, min(local, _MAX_COUNT), min(missing, _MAX_COUNT)
    )


def decode_read_report(datagram: bytes) -> tuple[int, int] | None:
    """Return the numbers of (local, missing) chunks in a report of a read.

    :returns: None if the datagram is not such a report
    """
    if len(datagram) != _READ_REPORT.size:
        return None
    mark, local, missing = _READ_REPORT.unpack(datagram)
    return (local, missing) if mark == _READ_MARK else None


class RateMeter:
    """Measures a rate in bytes per second over a sliding time window.

    Times are in seconds, from any monotonic clock.

    :param seconds: length of the window
    """

    def __init__(self, seconds: float = _SECONDS) -> None:
        self._seconds = seconds
        self._total: int | None = None
        self._started_at = 0.0
        self._samples = collections.deque[tuple[float, int]]()

    def add(self, size: int, now: float) -> None:
        """Record that ``size`` bytes arrived at time ``now``."""
        self._expire(now)
        if not self._samples:
            # Exclude the preceding idle time from the rate.
            self._started_at = now
        elif now - self._samples[-1][0] < _STEP:
            sampled_at, previous = self._samples.pop()
            self._samples.append((sampled_at, previous + size))
            return
        self._samples.append((now, size))

    def update_total(self, total: int, now: float) -> None:
        """Record a cumulative byte count, adding its growth since the previous
        call.

        The first call only sets the baseline.
        """
        previous = total if self._total is None else self._total
        self._total = total
        self.add(max(0, total - previous), now)

    def rate(self, now: float) -> int:
        """Return the average bytes per second in the window; 0 if nothing
        arrived.
        """
        self._expire(now)
        # Average over at least a second, so that a first burst is not
        # inflated.
        seconds = max(1.0, min(self._seconds, now - self._started_at))
        return int(sum(size for _, size in self._samples) / seconds)

    def steady_rate(self, now: float) -> int:
        """Return the rate in bytes per second, or 0 in the first 2 s of
        activity.

        The rate at the start of a transfer is too unreliable for an estimate.
        """
        if now - self._started_at < _STEADY_SECONDS:
            return 0
        return self.rate(now)

    def _expire(self, now: float) -> None:
        while self._samples and self._samples[0][0] < now - self._seconds:
            self._samples.popleft()
