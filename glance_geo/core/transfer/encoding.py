# SPDX-License-Identifier: Apache-2.0
"""Choose how a provider encodes the chunks of a request.

Compressing many chunks as one stream saves up to a quarter of their stored
size, and deltas can save half of an update. Both cost CPU time at each end, so
they shorten a transfer only if the link is the bottleneck. See decision 0066.

Rates are in bytes per second.
"""

import enum
from typing import NamedTuple

from glance_geo.core.transfer.priority import Priority

FAST_LINK_RATE = 15e6
"""From this rate upwards, chunks are sent as they are stored."""
DEFAULT_LEVEL = 3
"""The zstd level for a link that has not been measured."""
# (minimum rate, zstd level). Each level compresses faster on one core than the
# links for which it is chosen.
_LEVELS = ((30e6, 1), (15e6, 4), (4e6, 6), (1e6, 9), (0, 12))
# Level 15 saves only 2 % more than this level, at an eighth of its speed.
_SMALLEST_LEVEL = 9


class EncodingMode(enum.StrEnum):
    """The values of the option ``transfer_encoding``."""

    AUTO = 'auto'
    SMALLEST = 'smallest'
    STORED = 'stored'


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
    """

    level: int
    deltas: bool = False
    stored: bool = False


def level_for(rate: float | None) -> int:
    """Return the zstd level for a link: the slower, the higher.

    :param rate: the throughput, or None if it is unknown
    """
    if rate is None:
        return DEFAULT_LEVEL
    return next(level for minimum, level in _LEVELS if rate >= minimum)


def choose_encoding(
    measured_rate: float | None, policy: LinkPolicy, priority: Priority
) -> Encoding:
    """Return the encoding for the next request to a provider.

    The default minimizes the transfer time. Background transfers under a
    bandwidth limit save bytes instead, which leaves more for readers.

    :param measured_rate: the throughput of recent requests, or None. It can
        exceed the limit, which delays requests but does not slow each one.
    """
    rate = min(filter(None, (measured_rate, policy.limit)), default=None)
    level = level_for(rate)
    if policy.mode is EncodingMode.STORED:
        return Encoding(level, stored=True)
    if policy.mode is EncodingMode.SMALLEST:
        return Encoding(max(level, _SMALLEST_LEVEL), deltas=True)
    if rate is None:
        return Encoding(level)
    saves_bytes = policy.limit is not None and priority > Priority.READ
    if rate < FAST_LINK_RATE or saves_bytes:
        return Encoding(level, deltas=True)
    # A high limit alone does not show that the link is fast.
    return Encoding(level, stored=measured_rate is not None)
