# SPDX-License-Identifier: Apache-2.0
"""What a measurement in a lab took: time, processors, and bytes over links.

Sites share one machine. Where it had hardly a processor to spare, a figure is
of the machine, not of the links, and says so.
"""

import contextlib
import dataclasses
import time
from collections.abc import Iterator
from pathlib import Path

BUSY = 0.8
"""A run with a greater share of the machine's processors is void."""


def processor_times() -> tuple[float, float]:
    """Return (busy, all) ticks of the machine's processors since it began."""
    return ticks(Path('/proc/stat').read_text().partition('\n')[0])


def ticks(line: str) -> tuple[float, float]:
    """Return the same from the first line of some machine's /proc/stat."""
    user, nice, system, idle, waiting, *others = map(int, line.split()[1:9])
    busy = user + nice + system + sum(others)
    return busy, busy + idle + waiting


@dataclasses.dataclass
class Run:
    """A measurement; its figures are there when it ended.

    :ivar cpu: share of the machine's processors that were busy
    :ivar bytes: {link: bytes that crossed it}
    """

    seconds: float = 0.0
    cpu: float = 0.0
    bytes: dict[str, int] = dataclasses.field(default_factory=dict)

    @property
    def void(self) -> bool:
        return self.cpu > BUSY

    def document(self) -> dict:
        """Return the figures as JSON has them."""
        return {
            'seconds': round(self.seconds, 3),
            'cpu': round(self.cpu, 2),
            'void': self.void,
            'bytes': self.bytes,
        }


@contextlib.contextmanager
def measured(lab) -> Iterator[Run]:
    """Measure what is done in a lab meanwhile."""
    run = Run()
    links = lab.links  # reads the lab's state: not while time counts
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
