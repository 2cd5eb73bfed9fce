# SPDX-License-Identifier: Apache-2.0
"""Choose how a provider encodes the chunks of a request.

Compressing many chunks as one stream saves up to a quarter of their stored
size. Deltas can save half of an update, and two thirds if compressed qcow2
clusters are inflated for them. Each step costs CPU time at both ends, so it
shortens a transfer only up to the link speed with which the CPUs can keep up.
The speeds here are for an idle reference core. Both ends measure their work,
and slower or busier nodes lower the speed for qcow2 deltas in proportion.
See decision 0021.

Rates are in bytes per second.
"""

import enum
from typing import NamedTuple

from glance_geo.core.rates import SmoothedRate
from glance_geo.core.transfer.priority import Priority

FAST_LINK_RATE = 15e6
"""From this rate upwards, chunks are sent as they are stored."""
INFLATE_RATE = 8e6
"""Below this rate, compressed qcow2 clusters are sent as inflated deltas."""
DEFAULT_LEVEL = 3
"""The zstd level for a link that has not been measured."""
# (minimum rate, zstd level). Each level compresses faster on one core than the
# links for which it is chosen.
_LEVELS = ((30e6, 1), (15e6, 4), (4e6, 6), (1e6, 9), (0, 12))
# Level 15 saves only 2 % more than this level, at an eighth of its speed.
_SMALLEST_LEVEL = 9

# The reference core is one core of a server that deflates about 35 MB/s.
# Seconds of work on the reference core: for a request, for each MB of chunks
# by zstd level, for finding their deltas, and for each MB of qcow2 clusters.
_REQUEST_COST = 0.003
_STREAM_COST = {1: 0.004, 3: 0.005, 4: 0.006, 6: 0.012, 9: 0.02, 12: 0.05}
# For each MB at any level: TLS, verification, and compression for the store.
_CHUNK_COST = 0.012
_DELTA_COST = 0.008
_INFLATE_COST = 0.045
_MIN_CPU_SPEED = 0.25
# The load of a node changes, so an old measurement is ignored.
_CPU_SPEED_SECONDS = 60.0
# Smaller responses (in bytes) are too short to measure the link's rate.
_MEASURABLE = 256 * 1024


class EncodingMode(enum.StrEnum):
    """The values of the option ``transfer_encoding``."""

    AUTO = 'auto'
    SMALLEST = 'smallest'
    STORED = 'stored'


class EncodingName(enum.StrEnum):
    """The encoding of a response, as shown in progress output."""

    STORED = 'stored'
    COMPRESSED = 'compressed'
    DELTA = 'delta'
    QCOW2_DELTA = 'qcow2-delta'


class LinkPolicy(NamedTuple):
    """The operator's settings for downloads from one site.

    :ivar limit: the lowest bandwidth limit that applies now, or None
    """

    mode: EncodingMode = EncodingMode.AUTO
    limit: float | None = None


class Encoding(NamedTuple):
    """The encoding that a request asks for.

    :ivar level: the zstd level of the response stream
    :ivar deltas: offer similar images as delta bases
    :ivar stored: send chunks as they are stored; ``level`` then applies only
        to a provider that lacks this encoding
    :ivar inflate: look inside compressed qcow2 clusters for deltas
    :ivar awaits_deltas: leave the link idle while deltas are being prepared
    """

    level: int
    deltas: bool = False
    stored: bool = False
    inflate: bool = False
    awaits_deltas: bool = False


def reference_seconds(
    level: int, chunk_bytes: int, has_deltas: bool, inflated_bytes: int
) -> float:
    """Return the time in which the reference core encodes a response.

    :param inflated_bytes: the size of the qcow2 clusters that were inflated
    """
    per_megabyte = _CHUNK_COST + _STREAM_COST[level] + has_deltas * _DELTA_COST
    return (
        _REQUEST_COST
        + (chunk_bytes * per_megabyte + inflated_bytes * _INFLATE_COST) / 1e6
    )


class LinkEstimate:
    """Estimates the speed of a link, and of the CPUs at its ends.

    Threads may share an instance: they can at worst lose a sample.
    """

    def __init__(self) -> None:
        self._rate = SmoothedRate()
        self._cpu_speed = SmoothedRate()
        self._cpu_measured_at = -_CPU_SPEED_SECONDS

    @property
    def rate(self) -> float | None:
        """The throughput of recent requests, or None before the first."""
        return self._rate.value or None

    def record_transfer(
        self, received: int, seconds: float, is_lower_bound: bool = False
    ) -> None:
        """Record the bytes that arrived on all connections during a request.

        :param is_lower_bound: the transfer used deltas and may not have filled
            the link, so it cannot lower the estimate
        """
        if received >= _MEASURABLE and seconds > 0:
            least = self._rate.value * seconds if is_lower_bound else 0
            self._rate.add(max(received, least), seconds)

    def record_work(self, expected: float, actual: float, now: float) -> None:
        """Record the seconds that the slower end worked on a response.

        :param expected: the result of ``reference_seconds``
        """
        # A peer reports ``actual``, and must not outweigh all later samples.
        self._cpu_speed.add(expected, min(actual, expected / _MIN_CPU_SPEED))
        self._cpu_measured_at = now

    def cpu_speed(self, now: float) -> float:
        """Return the available CPU speed in reference cores, 0.25 to 1."""
        if now - self._cpu_measured_at >= _CPU_SPEED_SECONDS:
            return 1.0
        return min(1.0, self._cpu_speed.value)


def level_for(rate: float | None) -> int:
    """Return the zstd level for a link: the slower, the higher.

    :param rate: the throughput, or None if it is unknown
    """
    if rate is None:
        return DEFAULT_LEVEL
    return next(level for minimum, level in _LEVELS if rate >= minimum)


def choose_encoding(
    measured_rate: float | None,
    policy: LinkPolicy,
    priority: Priority,
    cpu_speed: float = 1.0,
) -> Encoding:
    """Return the encoding for the next request to a provider.

    The default minimizes the transfer time. Background transfers under a
    bandwidth limit save bytes instead, which leaves more for readers.

    :param measured_rate: the throughput of recent requests, or None. It can
        exceed the limit, which delays requests but does not slow each one.
    :param cpu_speed: see ``LinkEstimate.cpu_speed``
    """
    rate = min(filter(None, (measured_rate, policy.limit)), default=None)
    level = level_for(rate)
    is_background = priority > Priority.READ
    smallest = Encoding(level, deltas=True, inflate=True, awaits_deltas=True)
    if policy.mode is EncodingMode.STORED:
        return Encoding(level, stored=True)
    if policy.mode is EncodingMode.SMALLEST:
        return smallest._replace(level=max(level, _SMALLEST_LEVEL))
    if policy.limit is not None and is_background:
        return smallest
    if rate is None:
        return Encoding(level)
    if rate < FAST_LINK_RATE:
        inflate = rate < INFLATE_RATE * cpu_speed
        return smallest._replace(
            inflate=inflate, awaits_deltas=inflate and is_background
        )
    # A high limit alone does not show that the link is fast.
    return Encoding(level, stored=measured_rate is not None)
