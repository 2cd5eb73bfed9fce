# SPDX-License-Identifier: Apache-2.0
"""``tools/bench placement``: compare the replica planner with other
strategies.

It measures the distance from all sites to their nearest replica, and the
replicas that move when sites leave and return. The round-trip time to the
nearest replica represents retrieval time, which grows with it.
"""

import argparse
import collections
import dataclasses
import itertools
import random
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from benchlib import topologies
from benchlib.topologies import Topology
from glance_geo.core.placement.planner import (
    Planner,
    PlannerImage,
    PlannerSite,
)
from glance_geo.core.placement.rules import PlacementRule

MEANINGS = {
    'worst_vs_random': 'round-trip time from the farthest site to any '
    'image: planner / mean of random placements with the same number of '
    'replicas',
    'worst_vs_best_fit': 'the same: planner / placement at the sites with '
    'most free space',
    'worst_vs_optimum': 'one image, no space limits, up to 40 sites: '
    'planner / optimal placement',
    'moved_vs_needed': 'sites with replicas leave and return one at a time: '
    'replicas moved / replicas lost',
}
_GIB = 1 << 30
_IMAGES = 200
_DRAWS = 5
# Number of sites that leave and return. Networks with hundreds of sites use
# only one, because replanning is expensive.
_CHANGES = 5
_CHANGED = 200
_EXACT = 40

Places = Sequence[int]
_Placements = Sequence[tuple[PlannerImage, tuple[str, ...]]]


def _image(number: int, size: int, copies: int) -> PlannerImage:
    return PlannerImage(
        f'{number}', size, None, PlacementRule('replicas', copies)
    )


def add(which: Any) -> argparse.ArgumentParser:
    """Add the command; return its parser."""
    parser: argparse.ArgumentParser = which.add_parser(
        'placement',
        help='compare the replica planner with random, best-fit and optimal '
        "placement on topohub's networks and on synthetic ones",
        description='The summary shows the median over all networks:\n'
        + '\n'.join(f'  {name}  {text}' for name, text in MEANINGS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        '--quick',
        action='store_true',
        help='use every tenth network with up to 60 sites; takes under a '
        'minute',
    )
    parser.add_argument(
        '--filled',
        type=float,
        default=0.25,
        metavar='SHARE',
        help='fraction of the replica capacity that is used at the end '
        '(default: %(default)s)',
    )
    parser.add_argument(
        '--copies',
        type=int,
        default=3,
        help='replicas per image (default: %(default)s)',
    )
    parser.add_argument('--seed', type=int, default=1)
    return parser


def run(
    quick: bool,
    copies: int,
    filled: float,
    seed: int,
    progress: Callable[[str], None],
) -> dict[str, Any]:
    """Return the results.

    :raises Unavailable: topohub is not installed
    """
    rows = []
    for network in _networks(quick, seed):
        if len(network.rtt) >= 2 * copies:
            progress(f'{network.name}, {len(network.rtt)} sites')
            rows.append(_Trial(network, copies, filled, seed).row())
    progress('10,000 images at 500 sites')
    return {
        'summary': {
            **{
                name: round(statistics.median(_all(rows, name)), 3)
                for name in MEANINGS
            },
            **_speed(copies, filled, seed),
        },
        'copies': copies,
        'filled': filled,
        'networks': rows,
    }


def _all(rows: list[dict[str, Any]], name: str) -> list[float]:
    return [row[name] for row in rows if row[name] is not None]


def _networks(quick: bool, seed: int) -> Iterator[Topology]:
    real = topologies.real(60 if quick else None)
    yield from itertools.islice(real, 0, None, 10 if quick else 1)
    for sites in (20, 40, 100) if quick else (20, 40, 100, 250, 500):
        for number in range(1 if quick else 5):
            yield topologies.generated(sites, seed + number)


class _Trial:
    """Compares placement strategies in one network with uneven capacities."""

    def __init__(
        self, network: Topology, copies: int, filled: float, seed: int
    ):
        self._network, self._rtt = network, network.rtt
        self._copies = copies
        self._rng = random.Random(f'{network.name} {seed}')
        self._all = range(len(network.rtt))
        self._names = {f'{site:03}': site for site in self._all}
        self._sizes = sorted(
            (self._rng.randrange(_GIB // 4, 8 * _GIB) for _ in range(_IMAGES)),
            reverse=True,
        )
        mean_capacity = sum(self._sizes) * copies / len(self._all) / filled
        self._images = [
            _image(number, size, copies)
            for number, size in enumerate(self._sizes)
        ]
        # With few sites, one image is large relative to a site's capacity.
        self._free_space = [
            int(max(self._sizes) + mean_capacity * self._rng.uniform(0.5, 1.5))
            for _ in self._all
        ]

    def row(self) -> dict[str, Any]:
        ours = self._worst(self._planned())
        random_sites = statistics.fmean(
            self._worst(self._placed(self._random_placement))
            for _ in range(_DRAWS)
        )
        single = self._worst_rtt(self._plan_one())
        return {
            'network': self._network.name,
            'sites': len(self._all),
            'worst_ms': round(ours, 2),
            'worst_vs_random': ours / random_sites,
            'worst_vs_best_fit': ours / self._worst(self._placed(self._fit)),
            'one_vs_random': single
            / statistics.fmean(
                self._worst_rtt(self._rng.sample(self._all, self._copies))
                for _ in range(50)
            ),
            'worst_vs_optimum': single / self._optimum()
            if len(self._all) <= _EXACT
            else None,
            **self._changes(),
        }

    def _worst_rtt(self, places: Places) -> float:
        """Return the RTT in ms from the worst-placed site to a replica."""
        return max(map(min, *(self._rtt[site] for site in places)))

    def _worst(self, plans: list[Places]) -> float:
        return max(map(self._worst_rtt, plans))

    def _optimum(self) -> float:
        return min(
            map(
                self._worst_rtt,
                itertools.combinations(self._all, self._copies),
            )
        )

    # -- baselines --------------------------------------------------------
    def _placed(
        self, strategy: Callable[[list[int], list[int]], Places]
    ) -> list[Places]:
        """Place all images with a strategy, the largest first."""
        free_space, plans = self._free_space.copy(), []
        for size in self._sizes:
            places = strategy(
                [n for n in self._all if free_space[n] >= size], free_space
            )
            for site in places:
                free_space[site] -= size
            plans.append(places)
        return plans

    def _random_placement(
        self, fitting: list[int], free_space: list[int]
    ) -> Places:
        return self._rng.sample(fitting, self._copies)

    def _fit(self, fitting: list[int], free_space: list[int]) -> Places:
        return sorted(fitting, key=lambda site: -free_space[site])[
            : self._copies
        ]

    # -- the planner ------------------------------------------------------
    def _planner(
        self, placements: _Placements = (), without: str | None = None
    ) -> Planner:
        """Return a planner for all sites except ``without``.

        :param placements: existing images and the sites of their replicas
        """
        taken = collections.Counter[str]()
        for image, sites in placements:
            taken.update(dict.fromkeys(sites, image.size))
        return Planner(
            [
                PlannerSite(name, free=self._free_space[site] - taken[name])
                for name, site in self._names.items()
                if name != without
            ],
            lambda one, other: (
                self._rtt[self._names[one]][self._names[other]] / 1000
            ),
        )

    def _planned(self) -> list[Places]:
        return [
            [self._names[name] for name in plan.sites]
            for _, plan in self._planner().plan_all(self._images)
        ]

    def _plan_one(self) -> Places:
        plan = self._planner().plan(_image(0, 1, self._copies))
        return [self._names[name] for name in plan.sites]

    def _changes(self) -> dict[str, Any]:
        """Remove and restore some sites, and count the replicas that move."""
        placements: _Placements = [
            (image, plan.sites)
            for image, plan in self._planner().plan_all(self._images)
        ]
        lost = gone = back = 0
        count = min(_CHANGES, max(1, _CHANGED // len(self._all)))
        some = sorted({name for _, sites in placements for name in sites})
        for name in self._rng.sample(some, min(count, len(some))):
            lost += sum(name in sites for _, sites in placements)
            placements, moved = _replan(
                self._planner(placements, name), placements
            )
            gone += moved
            placements, moved = _replan(self._planner(placements), placements)
            back += moved
        return {
            'lost': lost,
            'moved_as_one_went': gone,
            'moved_as_one_came': back,
            'moved_vs_needed': (gone + back) / lost if lost else None,
        }


def _replan(
    planner: Planner, placements: _Placements
) -> tuple[_Placements, int]:
    """Replan fully replicated images; return (placements, replicas moved)."""
    previous = {image.id: frozenset(sites) for image, sites in placements}
    after = [
        (image, plan.sites)
        for image, plan in planner.plan_all(
            dataclasses.replace(
                image, complete_at=frozenset(sites), decided=sites
            )
            for image, sites in placements
        )
    ]
    return after, sum(
        len({*sites} - previous[planned.id]) for planned, sites in after
    )


def _speed(copies: int, filled: float, seed: int) -> dict[str, float]:
    """Measure the CPU time of planning for 500 sites."""
    network = topologies.generated(500, seed)
    rng, names = random.Random(seed), [f'{site:03}' for site in range(500)]
    images = [
        _image(number, rng.randrange(_GIB // 4, 8 * _GIB), copies)
        for number in range(10_000)
    ]
    mean_capacity = sum(image.size for image in images) * copies / 500 / filled
    sites = [
        PlannerSite(name, free=int(mean_capacity * rng.uniform(0.5, 1.5)))
        for name in names
    ]

    def distance(one: str, other: str) -> float:
        return network.rtt[int(one)][int(other)] / 1000

    def took(work: Callable[[], Any]) -> float:
        started = time.process_time()
        work()
        return time.process_time() - started

    together = took(lambda: list(Planner(sites, distance).plan_all(images)))
    # Planning single images is harder when the best sites are full.
    half = [
        dataclasses.replace(site, free=site.free * rng.randrange(2))
        for site in sites
    ]
    planner = Planner(half, distance)
    first, *others = [
        took(lambda image=image: planner.plan(image))  # type: ignore[misc]
        for image in images[:100]
    ]
    return {
        'seconds_of_10000_images': round(together, 2),
        'ms_of_the_first_image': round(1000 * first, 1),
        'most_ms_of_another_image': round(1000 * max(others), 1),
    }


def table(results: dict[str, Any]) -> str:
    """Return the results as text."""
    names = [*MEANINGS, 'one_vs_random']
    lines = [f'{"":24}{"median":>10}{"p90":>10}{"worst":>10}']
    for name in names:
        values = sorted(_all(results['networks'], name))
        nine = values[int(0.9 * (len(values) - 1))]
        lines.append(
            f'{name:24}{statistics.median(values):10.2f}{nine:10.2f}'
            f'{values[-1]:10.2f}'
        )
    lines.append(
        f'{len(results["networks"])} networks, {results["copies"]} replicas '
        f'per image, {results["filled"]:.0%} of the capacity used'
    )
    lines += [
        f'{name:28}{value:>10}'
        for name, value in results['summary'].items()
        if name not in MEANINGS
    ]
    return '\n'.join(lines)
