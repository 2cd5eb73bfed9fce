# SPDX-License-Identifier: Apache-2.0
"""A model of link delay, rate and loss, without a clock or any I/O."""

import dataclasses
import math
import random

from geolab import segments
from geolab.processes import LabError

_RATES = {'kbit': 125.0, 'mbit': 125e3, 'gbit': 125e6}
_USAGE = 'delay=25ms,jitter=2ms,rate=100mbit,loss=0.1%,queue=100ms'


@dataclasses.dataclass(frozen=True)
class Shape:
    """The properties of one direction of a link.

    :ivar delay: propagation delay in ms, after the last bit was sent
    :ivar jitter: maximum extra delay in ms; packets are never reordered
    :ivar rate: bytes per second; 0 means unlimited
    :ivar loss: percentage of segments lost, independently of each other
    :ivar queue: maximum queueing delay in ms; packets that would wait longer
        are dropped
    """

    delay: float = 0.0
    jitter: float = 0.0
    rate: float = 0.0
    loss: float = 0.0
    queue: float = 100.0

    @classmethod
    def parse(cls, text: str) -> 'Shape':
        """Parse a shape such as ``delay=25ms,rate=100mbit``.

        :raises LabError: the text is invalid
        """
        values = {}
        for part in filter(None, text.split(',')):
            name, _, value = part.partition('=')
            try:
                if name in ('delay', 'jitter', 'queue'):
                    values[name] = float(value.removesuffix('ms'))
                elif name == 'rate':
                    values[name] = (
                        float(value[:-4]) * _RATES[value[-4:].lower()]
                    )
                elif name == 'loss':
                    values[name] = float(value.removesuffix('%'))
                else:
                    raise ValueError
                if not 0 <= values[name] < math.inf:
                    raise ValueError
            except (ValueError, KeyError):
                raise LabError(f'link: {part!r}; use {_USAGE}') from None
        return cls(**values)


@dataclasses.dataclass
class Counters:
    """Counters of one direction. Byte counts include IP headers.

    :ivar bytes: bytes delivered
    :ivar packets: packets delivered
    :ivar lost: packets lost in transit
    :ivar dropped: packets dropped because the queue was full
    """

    bytes: int = 0
    packets: int = 0
    lost: int = 0
    dropped: int = 0


@dataclasses.dataclass(slots=True)
class InFlight:
    """A packet in flight.

    :ivar due: arrival time, in seconds
    """

    due: float
    packet: bytes
    size: int
    count: int


class Direction:
    """One direction of a link: a queue, a transmitter and a delay line.

    :param seed: random seed for loss and jitter
    :ivar cut: if true, no packet is delivered
    """

    def __init__(self, shape: Shape, seed: str):
        self.cut = False
        self.counters = Counters()
        self._random = random.Random(seed)
        self._free = self._last = 0.0
        self.shape = shape

    @property
    def shape(self) -> Shape:
        return self._shape

    @shape.setter
    def shape(self, shape: Shape) -> None:
        """Change the shape; packets in flight keep their arrival times."""
        self._shape = shape
        self._free = 0.0
        self._next_loss = self._draw()

    def _draw(self) -> int:
        """Return how many segments arrive before the next is lost."""
        share = self._shape.loss / 100
        if not share:
            return 1 << 62
        if share >= 1:
            return 0
        return int(math.log(1 - self._random.random()) / math.log(1 - share))

    def send(self, packet: bytes, now: float) -> list[InFlight]:
        """Send a packet; return the parts that are not dropped or lost."""
        size, count = segments.measure(packet)
        shape = self._shape
        sent = now
        if shape.rate:
            begins = max(now, self._free)
            if begins - now > shape.queue / 1000:
                self.counters.dropped += count
                return []
            sent = self._free = begins + size / shape.rate
        due = sent + shape.delay / 1000
        if shape.jitter:
            due += self._random.random() * shape.jitter / 1000
        due = self._last = max(due, self._last)
        if count <= self._next_loss:
            self._next_loss -= count
            return [InFlight(due, packet, size, count)]
        lost = []
        while self._next_loss < count:
            lost.append(self._next_loss)
            self._next_loss += 1 + self._draw()
        self._next_loss -= count
        self.counters.lost += len(lost)
        return [
            InFlight(due, left, *segments.measure(left))
            for left in segments.without(packet, lost)
        ]

    def arrives(self, carried: InFlight) -> bool:
        """Count a due packet; return whether it is delivered."""
        if self.cut:
            self.counters.lost += carried.count
            return False
        self.counters.bytes += carried.size
        self.counters.packets += carried.count
        return True
