# SPDX-License-Identifier: Apache-2.0
"""What comes of an image at this moment: how much, from whom and how fast.
Pure reckoning, told the time."""

import collections
from collections.abc import Mapping
from typing import Any, NamedTuple, Self

from glance_geo.core.records import fields

_SECONDS = 10.0
# What comes within so long counts as one arrival.
_STEP = 0.5
# What comes first, a manifest, says little of the rest.
_STEADY_SECONDS = 2.0
_SOURCES_MAXIMUM = 1000


class TransferStats(NamedTuple):
    """What came of an image to a node, from others.

    :ivar moved: bytes that crossed links for it, since its agent began
    :ivar speed: bytes of the image itself that come in a second now; 0: none,
        or that is not known yet
    :ivar sources: who gives some now -> bytes a second on the link
    """

    moved: int = 0
    speed: int = 0
    sources: Mapping[str, int] = {}  # noqa: RUF012 - never changed

    @classmethod
    def told(cls, value: object) -> Self | None:
        """Return what another node tells; None: it makes no sense."""
        if not isinstance(value, Mapping):
            return None
        its: Mapping[str, Any] = value
        found = cls._make(map(its.get, cls._fields))
        return found if found._is_sound() else None

    def _is_sound(self) -> bool:
        return (
            fields.is_count(self.moved)
            and fields.is_count(self.speed)
            and isinstance(self.sources, Mapping)
            and len(self.sources) <= _SOURCES_MAXIMUM
            and all(map(fields.is_name, self.sources))
            and all(map(fields.is_count, self.sources.values()))
        )


class RateMeter:
    """Bytes a second, of late.

    Times are in seconds, by any clock that goes forward.

    :param seconds: over how many
    """

    def __init__(self, seconds: float = _SECONDS) -> None:
        self._seconds = seconds
        self._total: int | None = None
        self._began = 0.0
        self._lately = collections.deque[tuple[float, int]]()

    def add(self, size: int, now: float) -> None:
        """Count bytes that came."""
        self._forget(now)
        if not self._lately:
            # A pause before is no part of this rate.
            self._began = now
        elif now - self._lately[-1][0] < _STEP:
            at, before = self._lately.pop()
            self._lately.append((at, before + size))
            return
        self._lately.append((now, size))

    def reached(self, total: int, now: float) -> None:
        """Count what came since this was told last how much there is."""
        before = total if self._total is None else self._total
        self._total = total
        self.add(max(0, total - before), now)

    def rate(self, now: float) -> int:
        """Return how many bytes a second came of late; 0: none did."""
        self._forget(now)
        # Of what has just begun, nobody can tell yet.
        seconds = max(1.0, min(self._seconds, now - self._began))
        return int(sum(size for _, size in self._lately) / seconds)

    def steady_rate(self, now: float) -> int:
        """Return the same once it tells what is to come; 0 before."""
        if now - self._began < _STEADY_SECONDS:
            return 0
        return self.rate(now)

    def _forget(self, now: float) -> None:
        while self._lately and self._lately[0][0] < now - self._seconds:
            self._lately.popleft()
