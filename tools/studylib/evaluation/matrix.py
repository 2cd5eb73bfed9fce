# SPDX-License-Identifier: Apache-2.0
"""Define, prioritize and order the cells of a study. Does no I/O."""

import dataclasses
import itertools
import math
import random
from collections.abc import Iterable, Sequence
from typing import NamedTuple


class Backend(NamedTuple):
    """A metadata backend, and the variant of Glance that uses it.

    :ivar metadata: as for ``tools/lab up``; ``{}`` stands for an address
    :ivar round_trips: WAN round trips of a mean request; for estimates only
    :ivar is_stock: Glance runs without glance_geo, as a baseline
    """

    title: str
    metadata: str
    round_trips: int = 0
    is_stock: bool = False

    @property
    def is_local(self) -> bool:
        return not self.round_trips


BACKENDS = {
    'sqlite': Backend('SQLite per site', 'sqlite'),
    'redis': Backend('Redis per site', 'redis'),
    'mariadb-per-site': Backend('MariaDB per site', 'mariadb'),
    'galera': Backend('Galera across sites', 'galera-shared', 8),
    'shared-redis': Backend('One shared Redis', 'central-redis', 5),
    'riak': Backend('Central Riak', 'central+{}', 10),
    'cockroachdb': Backend('Central CockroachDB', 'central+sql+{}', 20),
    'postgresql': Backend(
        'Stock on PostgreSQL', 'central-postgresql', 20, True
    ),
    'mariadb': Backend('Stock on MariaDB', 'central-mariadb', 16, True),
    'stock-galera': Backend('Stock on Galera', 'galera-shared', 2, True),
}

# The values of each factor, with their rank. Lower is more informative.
SCENARIOS = {
    'requests': 0,
    'partition': 1,
    'distribution': 1,
    'burst': 2,
    'rally': 3,
}
RTTS: dict[float, int] = {100: 0, 0: 0, 20: 3, 50: 4, 300: 5, 200: 7}
LOSSES: dict[float, int] = {0: 0, 1: 3, 10: 7, 0.1: 8}
SITES: dict[float, int] = {3: 0, 9: 6, 45: 12}
# The rank of a value that the tables above do not list.
_UNLISTED = 6
# Added to the rank for each further factor that a cell varies.
_INTERACTION = 6
# On a LAN, backends differ by little more than the noise between runs.
_LAN_REPEATS = 3
# Per scenario: seconds on a LAN, and the number of sequential requests.
_COSTS = {
    'requests': (6, 31),
    'partition': (18, 2),
    'distribution': (8, 0),
    'burst': (10, 6),
    'rally': (20, 50),
}
SITES_AT_ONCE = 15
"""Maximum total number of sites in clouds that run at the same time."""


class Deployment(NamedTuple):
    """The configuration of a cloud. Cells with equal deployments share one."""

    backend: str
    sites: int
    has_keystone: bool = False

    @property
    def seconds(self) -> float:
        """Estimated startup time on two cores."""
        return 10 + 3 * self.sites


@dataclasses.dataclass(frozen=True, order=True)
class Cell:
    """One measurement.

    :ivar rtt: round-trip time in ms between any two sites; 0 means a LAN
    :ivar loss: packet loss in per cent, in each direction
    """

    scenario: str
    backend: str
    sites: int
    rtt: float
    loss: float
    repeat: int = 0

    def __str__(self) -> str:
        return (
            f'{self.scenario}_{self.backend}_{self.sites}sites_'
            f'{self.rtt:g}ms_{self.loss:g}loss_{self.repeat}'
        )

    @property
    def point(self) -> 'Cell':
        """The cell without its backend: cells of one point are compared."""
        return dataclasses.replace(self, backend='')

    @property
    def deployment(self) -> Deployment:
        return Deployment(self.backend, self.sites, self.scenario == 'rally')

    @property
    def waiting(self) -> float:
        """An estimate of the seconds that one request waits for links."""
        retransmission = 2 * self.loss / 100 * (self.rtt + 200)
        trips = BACKENDS[self.backend].round_trips
        return trips * (self.rtt + retransmission) / 1000

    @property
    def seconds(self) -> float:
        """Estimated duration on two cores."""
        least, requests = _COSTS[self.scenario]
        if self.scenario == 'distribution' and self.loss:
            least *= 3
        return least * (1 + self.sites / 20) + requests * self.waiting


def cells(scenarios, backends, sites, rtts, losses) -> list[Cell]:
    """Return every combination of the factors."""
    combinations = []
    for factors in itertools.product(scenarios, backends, sites, rtts, losses):
        cell = Cell(*factors)
        is_close = cell.scenario == 'requests' and not cell.rtt + cell.loss
        for repeat in range(_LAN_REPEATS if is_close else 1):
            combinations.append(dataclasses.replace(cell, repeat=repeat))
    return list(dict.fromkeys(combinations))


def _rank(cell: Cell) -> tuple[int, Cell]:
    """One factor at a time is varied first, from 3 sites at 100 ms."""
    factors = (RTTS, cell.rtt), (LOSSES, cell.loss), (SITES, cell.sites)
    varied = sum(value != next(iter(ranks)) for ranks, value in factors)
    return (
        SCENARIOS[cell.scenario]
        + sum(ranks.get(value, _UNLISTED) for ranks, value in factors)
        + _INTERACTION * max(0, varied - 1)
    ), cell.point


def seconds(some: Sequence[Cell]) -> float:
    """Estimate the duration of some cells, including cloud startup."""
    deployments = {cell.deployment for cell in some}
    return sum(cell.seconds for cell in some) + sum(
        each.seconds for each in deployments
    )


def within(budget: float, wanted: Iterable[Cell]) -> list[Cell]:
    """Return the most informative cells that fit into ``budget`` seconds.

    A point is selected with all its backends or not at all, because a single
    backend gives no comparison.
    """
    if budget == math.inf:
        return list(wanted)
    chosen: list[Cell] = []
    for _, point in itertools.groupby(sorted(wanted, key=_rank), _rank):
        more = [*chosen, *point]
        if seconds(more) <= budget:
            chosen = more
    return chosen


def ordered(chosen: Sequence[Cell], seed: int, at_once: int) -> list[Cell]:
    """Shuffle cells, so that drift of the machine does not look like an
    effect.

    The cells are grouped in blocks whose clouds run at the same time.

    :param at_once: maximum number of sites in a block of several clouds
    """
    rng, blocks = random.Random(seed), []
    deployments = sorted({cell.deployment for cell in chosen})
    rng.shuffle(deployments)
    for kind in sorted({each[1:] for each in deployments}):
        same_kind = [each for each in deployments if each[1:] == kind]
        size = max(1, at_once // same_kind[0].sites)
        for first in range(0, len(same_kind), size):
            together = same_kind[first : first + size]
            block = [cell for cell in chosen if cell.deployment in together]
            blocks.append(rng.sample(block, len(block)))
    rng.shuffle(blocks)
    return [cell for block in blocks for cell in block]
