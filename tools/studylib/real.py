# SPDX-License-Identifier: Apache-2.0
"""``tools/study real``: compare real agents' traffic with the simulation."""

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
from glance_geo.replication.sync.peer_sync import Intervals
from studylib import scale
from studylib.agents import Agents, Exchange
from studylib.clock import DRAWN_SECONDS
from studylib.cloud import Cloud, Progress
from studylib.network import Traffic
from studylib.scale import Spread

MOST_CPU = 0.8
"""Above this CPU usage, the results reflect the machine and are invalid."""
# Stability rounds complete sooner than in a real cloud, where they take
# minutes. They cost nothing while the sites are idle.
INTERVALS = Intervals(tombstones=5.0)
# Each site lists its neighbours on a ring in ``peers``, because trust must be
# mutual. It discovers the other sites.
_NAMED = (-2, -1, 1, 2)
_CHANGES = 3
# Connections to former gossip peers are closed after this time.
_IDLE_CONNECTION_SECONDS = 75.0
_QUIET_INTERVALS = 3
_SETTLED_SECONDS = 5.0
_LOST_SECONDS = 120.0
_POLL_SECONDS = 0.1
_JOINED_SECONDS = 1200.0


@dataclasses.dataclass
class CloudMeasurement:
    """The measurements of a real or simulated cloud.

    :ivar idle: mean idle bytes per second, per site and direction
    :ivar most_out: the highest sending rate of a site
    :ivar most_in: the highest receiving rate of a site
    :ivar calls: number of requests while idle, by path
    :ivar spread: how each change propagated
    """

    idle: float
    most_out: float
    most_in: float
    calls: dict[str, int]
    spread: list[Spread]

    def summary(self, sites: int) -> dict[str, float]:
        """Return the figures to compare, averaged over the changes."""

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


def _summarize(
    traffic: Collection[Traffic],
    seconds: float,
    calls: Counter[str],
    spread: list[Spread],
) -> CloudMeasurement:
    return CloudMeasurement(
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
) -> tuple[CloudMeasurement, dict[tuple[str, str], float]]:
    """Return the simulation's results and the latencies between its sites."""
    cloud = Cloud(sites, sites, seed, lambda text: None, intervals)
    with cloud.clock.ticking():
        progress('simulation')
        cloud.start()
        cloud.clock.run(DRAWN_SECONDS + _IDLE_CONNECTION_SECONDS)
        cloud.network.forget()
        cloud.clock.run(seconds)
        traffic, calls = cloud.network.traffic, cloud.network.calls
        spread = [scale.spread(cloud) for _ in range(_CHANGES)]
    latency = {
        pair: cloud.network.latency(*pair)
        for pair in itertools.permutations(cloud.sites, 2)
    }
    return _summarize([*traffic.values()], seconds, calls, spread), latency


# -- real agents --------------------------------------------------------------
class _Processors:
    """Measures the machine's CPU usage since the creation of this object."""

    def __init__(self) -> None:
        self._before = self._read()

    @staticmethod
    def _read() -> tuple[int, int]:
        """Return the cumulative (total, free) ticks. Niced time counts as
        free.
        """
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


class _PropagationTrace:
    """Traces the propagation of one change through the agents' RPCs.

    :ivar hops: hop count of each site that has the change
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

    :ivar shares: CPU usage (0 to 1) during each phase
    """

    def __init__(
        self, agents: Agents, intervals: Intervals, progress: Progress
    ):
        self._agents = agents
        self._intervals = intervals
        self._progress = progress
        self.shares = {'idle': 0.0, 'changes': 0.0}

    def start(self) -> None:
        """Start the agents in turn, and wait until they converge and are idle.

        :raises TimeoutError: the agents do not converge
        """
        for number, site in enumerate(self._agents.sites):
            self._progress(f'agent {number + 1} of {len(self._agents.sites)}')
            self._agents.write(site, str(uuid.uuid4()))
            self._agents.start(site)
        self._progress('waiting for the agents to discover each other')
        ends = time.monotonic() + _JOINED_SECONDS
        quiet = 0
        while quiet < _QUIET_INTERVALS or not self._agree():
            if time.monotonic() > ends:
                raise TimeoutError('the agents did not converge in time')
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
        """Return idle traffic per site, duration and requests by path."""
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
            Traffic(
                total.out - before[site].out, total.into - before[site].into
            )
            for site, total in after.items()
        ]
        return traffic, took, calls

    def _pass_drawing(self, seconds: float) -> None:
        """Wait for a period in which the sites keep their gossip peers.

        The prediction does not include the cost of choosing new peers.
        """
        since = time.time() % scale.DRAW_INTERVAL
        if since + seconds > scale.DRAW_INTERVAL:
            self._progress('choosing new gossip peers')
            time.sleep(scale.DRAW_INTERVAL - since)
            since = 0.0
        time.sleep(max(0.0, _IDLE_CONNECTION_SECONDS - since))

    def spread(self, writer: str) -> Spread:
        """Write at one site, and return how the change propagated.

        :raises TimeoutError: the change does not reach all sites
        """
        self._agents.exchanges()
        processors = _Processors()
        began = self._agents.write(writer, str(uuid.uuid4()))
        way = _PropagationTrace(writer, began)
        while len(way.hops) < len(self._agents.sites):
            if time.time() > began + _LOST_SECONDS:
                raise TimeoutError('a change did not reach all sites in time')
            time.sleep(_POLL_SECONDS)
            way.follow(self._agents.exchanges())
        self.shares['changes'] = max(
            self.shares['changes'], processors.share()
        )
        time.sleep(_SETTLED_SECONDS)
        way.follow(self._agents.exchanges())
        return way.found()


def _is_news(exchange: Exchange) -> bool:
    """Return whether an RPC was anything other than an empty pull."""
    return exchange.records > 0 or exchange.path != '/v1/records'


def run(
    sites: int,
    seconds: float,
    seed: int,
    progress: Progress,
    intervals: Intervals = INTERVALS,
) -> dict[str, Any]:
    """Measure real agents, and compare them with simulated ones.

    :param seconds: duration of the idle measurement
    :raises TimeoutError: the agents do not converge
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
        rng = random.Random(seed)
        spread = []
        for number in range(_CHANGES):
            progress(f'change {number + 1} of {_CHANGES}')
            spread.append(measurement.spread(rng.choice(names)))
        memory = statistics.fmean(map(agents.private_mb, names))
    finally:
        agents.stop()
        shutil.rmtree(folder)
    real = _summarize(*idle, spread)
    return {
        'summary': {
            'real': real.summary(sites),
            'simulated': simulated.summary(sites),
            'void': [
                phase
                for phase, share in measurement.shares.items()
                if share > MOST_CPU
            ],
        },
        'sites': sites,
        'seconds': seconds,
        'cpu': {
            phase: round(share, 2)
            for phase, share in measurement.shares.items()
        },
        'memory_mb': round(memory),
        'real': dataclasses.asdict(real),
        'simulated': dataclasses.asdict(simulated),
    }
