# SPDX-License-Identifier: Apache-2.0
"""Measure the duration, bytes and goodput of one download over a link."""

import time
from collections.abc import Callable, Sequence
from typing import Any

from geolab.lab import Lab
from geolab.measuring import Run, measured

RATE = 100e6 / 8
"""The link's capacity in bytes per second."""
_TICK = 0.2

Sample = tuple[float, int]
"""(seconds since the download started, bytes delivered to the site)."""


def goodput(samples: Sequence[Sample], size: int | None) -> float:
    """Return the goodput of a download in bytes per second.

    The first quarter of the data is ignored, to exclude TCP slow start.

    :param size: the image size, if the image is incompressible and arrived
        completely; headers and duplicates are then excluded
    """
    at, last = samples[-1]
    begins, before = next(s for s in samples if s[1] * 4 >= last)
    if at <= begins:
        begins, before = 0.0, 0
    return (last - before) * (size / last if size else 1) / (at - begins)


def sent(lab: Lab, site: str) -> int:
    """Return the bytes from a site that were delivered."""
    return sum(
        ends[site]['bytes'] for ends in lab.traffic().values() if site in ends
    )


class Reading:
    """The measurement of one download.

    :param origin: the site that has the image
    :param limit: timeout in seconds
    """

    def __init__(self, lab: Lab, origin: str, limit: float):
        self._lab, self._origin, self._limit = lab, origin, limit
        self.run = Run()
        self.samples: list[Sample] = []

    def follow(
        self, begin: Callable[[], None], ended: Callable[[float], bool]
    ) -> bool:
        """Call ``begin`` and measure until the end; return False on timeout.

        :param ended: waits up to the given seconds and returns whether the
            download has ended
        """
        before = sent(self._lab, self._origin)
        with measured(self._lab) as self.run:
            started = time.monotonic()
            begin()
            while True:
                done = ended(_TICK)
                elapsed = time.monotonic() - started
                self.samples.append(
                    (elapsed, sent(self._lab, self._origin) - before)
                )
                if done or elapsed > self._limit:
                    return done

    def row(self, data: int, **values: Any) -> dict[str, Any]:
        """Return the measurement as a row of the results.

        :param data: non-zero bytes of the image
        """
        transferred = sum(self.run.bytes.values())
        return {
            **values,
            'seconds': round(self.run.seconds, 3),
            'bytes': transferred,
            'share': round(transferred / data, 4),
            'cpu': round(self.run.cpu, 2),
            'void': self.run.void,
        }
