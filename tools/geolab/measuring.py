# SPDX-License-Identifier: Apache-2.0
"""Measure the duration, CPU load and link traffic of an action in a lab.

All sites share one machine. If its CPUs are nearly saturated, the result
reflects the machine instead of the links, and is marked as invalid.
"""

import contextlib
import dataclasses
import time
from collections.abc import Iterator
from pathlib import Path

BUSY = 0.8
"""A run is invalid if the machine's CPU load exceeds this fraction."""


def processor_times() -> tuple[float, float]:
    """Return this machine's (busy, total) CPU ticks since boot."""
    return ticks(Path('/proc/stat').read_text().partition('\n')[0])


def ticks(line: str) -> tuple[float, float]:
    """Return (busy, total) CPU ticks from the first line of /proc/stat."""
    user, nice, system, idle, waiting, *others = map(int, line.split()[1:9])
    busy = user + nice + system + sum(others)
    return busy, busy + idle + waiting


@dataclasses.dataclass
class Run:
    """A measurement, whose fields are set when it ends.

    :ivar cpu: the machine's CPU load, from 0 to 1
    :ivar bytes: {link: bytes that crossed it}
    """

    seconds: float = 0.0
    cpu: float = 0.0
    bytes: dict[str, int] = dataclasses.field(default_factory=dict)

    @property
    def is_invalid(self) -> bool:
        return self.cpu > BUSY

    def document(self) -> dict:
        """Return the measurement as a JSON-serializable dictionary."""
        return {
            'seconds': round(self.seconds, 3),
            'cpu': round(self.cpu, 2),
            'invalid': self.is_invalid,
            'bytes': self.bytes,
        }


@contextlib.contextmanager
def measured(lab) -> Iterator[Run]:
    """Measure the body of a ``with`` block in a lab."""
    run = Run()
    links = lab.links  # reads the lab's state, so do it before timing
    before, (busy, ticks) = links.bytes(), processor_times()
    began = time.monotonic()
    try:
        yield run
    finally:
        run.seconds = time.monotonic() - began
        now_busy, now_ticks = processor_times()
        run.cpu = (now_busy - busy) / max(1, now_ticks - ticks)
        run.bytes = {
            link: count - before[link] for link, count in links.bytes().items()
        }
