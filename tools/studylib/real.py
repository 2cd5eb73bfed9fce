# SPDX-License-Identifier: Apache-2.0
"""``tools/study real``: what real agents send each other, beside what the
simulation predicts for as many sites."""

import dataclasses
import itertools
import random
import shutil
import statistics
import tempfile
import time
import uuid
from collections import Counter
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Any

from glance_geo.core import overlay
from glance_geo.replication.sync.gossip import Intervals
from studylib import scale
from studylib.agents import Agents, Exchange
from studylib.clock import DRAWN_SECONDS
from studylib.cloud import Cloud, Progress
from studylib.network import Traffic
from studylib.scale import Spread

MOST_CPU = 0.8
"""With a higher share of the processors' time, the machine is measured."""
# What all sites have passed is found out sooner than in a real cloud, where
# that takes minutes. It costs nothing while nothing changes.
INTERVALS = Intervals(tombstones=5.0)
# Whom each site has in ``peers``: its neighbours on a ring of all, since each
# must let the other in. It finds the rest.
_NAMED = (-2, -1, 1, 2)
_CHANGES = 3
# Connections to former partners are gone by then.
_KEPT_SECONDS = 75.0
_QUIET_INTERVALS = 3
_SETTLED_SECONDS = 5.0
_LOST_SECONDS = 120.0
_LOOK_SECONDS = 0.1
_JOINED_SECONDS = 1200.0


@dataclasses.dataclass
class Found:
    """What was measured of a cloud, real or simulated.

    :ivar idle: bytes a second of the mean site, in each direction
    :ivar most_out: of the site that sent most
    :ivar most_in: of the site that got most
    :ivar calls: how many there were in that time, by path
    :ivar spread: how changes went to all sites
    """

    idle: float
    most_out: float
    most_in: float
    calls: dict[str, int]
    spread: list[Spread]

    def summary(self, sites: int) -> dict[str, float]:
        """Return the figures that are compared; of changes, the mean."""

        def mean(name: str) -> float:
            return statistics.fmean(
                getattr(each, name) for each in self.spread
            )

        return {
            'idle_bytes_per_s': round(self.idle),
            'spread_hops': round(mean('hops'), 1),
            'spread_seconds': round(mean('seconds'), 2),
            'spread_sends_per_site': round(mean('sends') / sites, 2),
            'spread_messages_per_site': round(mean('messages') / sites, 1),
        }


def _found(
    traffic: Collection[Traffic],
    seconds: float,
    calls: Counter[str],
    spread: list[Spread],
) -> Found:
    return Found(
        statistics.fmean(each.out for each in traffic) / seconds,
        max(each.out for each in traffic) / seconds,
        max(each.into for each in traffic) / seconds,
        dict(calls),
        spread,
    )


# -- the simulation -----------------------------------------------------------
def _simulated(
    sites: int,
    seconds: float,
    seed: int,
    intervals: Intervals,
    progress: Progress,
) -> tuple[Found, dict[tuple[str, str], float]]:
    """Return what the simulation says, and how far its sites are apart."""
    cloud = Cloud(sites, sites, seed, lambda text: None, intervals)
    with cloud.clock.ticking():
        progress('simulation')
        cloud.start()
        cloud.clock.run(DRAWN_SECONDS + _KEPT_SECONDS)
        cloud.network.forget()
        cloud.clock.run(seconds)
        traffic, calls = cloud.network.traffic, cloud.network.calls
        spread = [scale.spread(cloud) for _ in range(_CHANGES)]
    latency = {
        pair: cloud.network.latency(*pair)
        for pair in itertools.permutations(cloud.sites, 2)
    }
    return _found([*traffic.values()], seconds, calls, spread), latency


# -- real agents --------------------------------------------------------------
class _Processors:
    """Says how busy the machine was since this was made."""

    def __init__(self) -> None:
        self._before = self._read()

    @staticmethod
    def _read() -> tuple[int, int]:
        """Return the ticks so far: all, and those that were free. What runs
        with a lower priority makes way."""
        with open('/proc/stat') as file:
            ticks = [int(each) for each in file.readline().split()[1:9]]
        _, low_priority, _, idle, waits_for_disk, *_ = ticks
        return sum(ticks), low_priority + idle + waits_for_disk

    def share(self) -> float:
        everything, idle = (
            now - before
            for now, before in zip(self._read(), self._before, strict=True)
        )
        return 1 - idle / max(1, everything)


class _Way:
    """Follows one change from site to site, by what agents asked each other.

    :ivar hops: of the sites that have it
    """

    def __init__(self, writer: str, began: float):
        self.hops = {writer: 0}
        self._began = self._ended = began
        self._sends = self._messages = 0
        self._questions = Counter[str]()

    def follow(self, exchanges: Iterable[Exchange]) -> None:
        for each in exchanges:
            self._sends += each.records
            self._messages += each.path in ('/v1/hint', '/v1/records')
            self._questions[each.source] += each.path == '/v1/digest'
            if each.records and each.site not in self.hops:
                self.hops[each.site] = self.hops.get(each.source, 0) + 1
                self._ended = each.at

    def found(self) -> Spread:
        return Spread(
            max(self.hops.values()),
            self._ended - self._began,
            self._sends,
            self._messages,
            max(self._questions.values(), default=0),
        )


class _Measurement:
    """Measures real agents.

    :ivar shares: of the processors' time, by what was measured then
    """

    def __init__(
        self, agents: Agents, intervals: Intervals, progress: Progress
    ):
        self._agents = agents
        self._intervals = intervals
        self._progress = progress
        self.shares = {'idle': 0.0, 'changes': 0.0}

    def start(self) -> None:
        """Start one agent after the other; wait until all know all, and have
        nothing to tell each other.

        :raises TimeoutError: they do not come to agree
        """
        for number, site in enumerate(self._agents.sites):
            self._progress(f'agent {number + 1} of {len(self._agents.sites)}')
            self._agents.write(site, str(uuid.uuid4()))
            self._agents.start(site)
        self._progress('agents get to know each other')
        ends = time.monotonic() + _JOINED_SECONDS
        quiet = 0
        while quiet < _QUIET_INTERVALS or not self._agree():
            if time.monotonic() > ends:
                raise TimeoutError('agents do not come to agree')
            time.sleep(self._intervals.sync)
            is_quiet = not any(map(_is_news, self._agents.exchanges()))
            quiet = quiet + 1 if is_quiet else 0

    def _agree(self) -> bool:
        first, *others = map(self._agents.status, self._agents.sites)
        return len(first['peers']) == len(others) and all(
            each['vector'] == first['vector']
            and len(each['peers']) == len(others)
            for each in others
        )

    def idle(
        self, seconds: float
    ) -> tuple[list[Traffic], float, Counter[str]]:
        """Return what each site sends while nothing changes, in how many
        seconds, and by which calls."""
        count = len(self._agents.sites)
        if overlay.degree(count) < count - 1:
            self._pass_drawing(seconds)
        self._progress(f'idle for {seconds:.0f} seconds')
        self._agents.exchanges()
        processors = _Processors()
        began, before = time.monotonic(), self._agents.traffic()
        time.sleep(seconds)
        after, took = self._agents.traffic(), time.monotonic() - began
        self.shares['idle'] = processors.share()
        calls = Counter(each.path for each in self._agents.exchanges())
        traffic = [
            Traffic(its.out - before[site].out, its.into - before[site].into)
            for site, its in after.items()
        ]
        return traffic, took, calls

    def _pass_drawing(self, seconds: float) -> None:
        """Wait until no new partners are drawn for some seconds, nor were
        just now: the prediction is without."""
        since = time.time() % scale.DRAW_INTERVAL
        if since + seconds > scale.DRAW_INTERVAL:
            self._progress('new partners are drawn')
            time.sleep(scale.DRAW_INTERVAL - since)
            since = 0.0
        time.sleep(max(0.0, _KEPT_SECONDS - since))

    def spread(self, writer: str) -> Spread:
        """Change something at a site; return how it went to all.

        :raises TimeoutError: some never get it
        """
        self._agents.exchanges()
        processors = _Processors()
        began = self._agents.write(writer, str(uuid.uuid4()))
        way = _Way(writer, began)
        while len(way.hops) < len(self._agents.sites):
            if time.time() > began + _LOST_SECONDS:
                raise TimeoutError('a change does not come to all')
            time.sleep(_LOOK_SECONDS)
            way.follow(self._agents.exchanges())
        self.shares['changes'] = max(
            self.shares['changes'], processors.share()
        )
        time.sleep(_SETTLED_SECONDS)
        way.follow(self._agents.exchanges())
        return way.found()


def _is_news(exchange: Exchange) -> bool:
    """Say whether sites had something to tell each other."""
    return exchange.records > 0 or exchange.path != '/v1/records'


def run(
    sites: int,
    seconds: float,
    seed: int,
    progress: Progress,
    intervals: Intervals = INTERVALS,
) -> dict[str, Any]:
    """Measure real agents, and compare them with simulated ones.

    :param seconds: for which they are idle
    :raises TimeoutError: they do not come to agree
    :raises LabError: an agent does not start
    """
    simulated, latency = _simulated(sites, seconds, seed, intervals, progress)
    names = sorted({one for one, _ in latency})
    folder = Path(tempfile.mkdtemp(prefix='geo-study-'))
    agents = Agents(
        folder,
        {
            name: {names[(place + step) % sites] for step in _NAMED} - {name}
            for place, name in enumerate(names)
        },
        intervals,
        latency,
    )
    try:
        measurement = _Measurement(agents, intervals, progress)
        measurement.start()
        idle = measurement.idle(seconds)
        chance = random.Random(seed)
        spread = []
        for number in range(_CHANGES):
            progress(f'change {number + 1} of {_CHANGES}')
            spread.append(measurement.spread(chance.choice(names)))
        memory = statistics.fmean(map(agents.private_mb, names))
    finally:
        agents.stop()
        shutil.rmtree(folder)
    real = _found(*idle, spread)
    return {
        'summary': {
            'real': real.summary(sites),
            'simulated': simulated.summary(sites),
            'void': [
                what
                for what, share in measurement.shares.items()
                if share > MOST_CPU
            ],
        },
        'sites': sites,
        'seconds': seconds,
        'cpu': {
            what: round(share, 2) for what, share in measurement.shares.items()
        },
        'memory_mb': round(memory),
        'real': dataclasses.asdict(real),
        'simulated': dataclasses.asdict(simulated),
    }
