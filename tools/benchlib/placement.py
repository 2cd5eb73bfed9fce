# SPDX-License-Identifier: Apache-2.0
"""``tools/bench placement``: how near planned copies are to all sites, beside
other ways to place them, and what moves when sites come and go.

Retrieval time stands for the round trip from a site to the next copy: the time
of a transfer grows with it.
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
    'worst_vs_random': 'the same with as many copies at random sites: the '
    "farthest site's time for any image, ours / the mean of some draws",
    'worst_vs_best_fit': 'the same with copies where there is most room',
    'worst_vs_optimum': 'one image, room everywhere, to 40 sites: ours / that '
    'of the best of all choices',
    'moved_vs_needed': 'one site with copies after the other goes and comes '
    'back: copies that move / those that were lost',
}
_GIB = 1 << 30
_IMAGES = 200
_DRAWS = 5
# Sites that go and come back: one where there are hundreds, for all that then
# has to be worked out anew.
_CHANGES = 5
_CHANGED = 200
_EXACT = 40

Places = Sequence[int]
_Found = Sequence[tuple[PlannerImage, tuple[str, ...]]]


def _image(number: int, size: int, copies: int) -> PlannerImage:
    return PlannerImage(
        f'{number}', size, None, PlacementRule('replicas', copies)
    )


def add(which: Any) -> argparse.ArgumentParser:
    """Add the command; return its parser."""
    parser: argparse.ArgumentParser = which.add_parser(
        'placement',
        help='where plans put copies, on all networks of topohub and made-up '
        'ones: beside random sites, best fit, and the best choice',
        description='The summary, each the median of all networks:\n'
        + '\n'.join(f'  {name}  {text}' for name, text in MEANINGS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        '--quick',
        action='store_true',
        help='every tenth network of up to 60 sites: under a minute',
    )
    parser.add_argument(
        '--filled',
        type=float,
        default=0.25,
        metavar='SHARE',
        help='of the room for copies that is taken in the end (default: '
        '%(default)s)',
    )
    parser.add_argument(
        '--copies', type=int, default=3, help='(default: %(default)s)'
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
    """Ways to place copies in one network, at sites of uneven room."""

    def __init__(
        self, network: Topology, copies: int, filled: float, seed: int
    ):
        self._network, self._rtt = network, network.rtt
        self._copies = copies
        self._chance = random.Random(f'{network.name} {seed}')
        self._all = range(len(network.rtt))
        self._names = {f'{site:03}': site for site in self._all}
        self._sizes = sorted(
            (
                self._chance.randrange(_GIB // 4, 8 * _GIB)
                for _ in range(_IMAGES)
            ),
            reverse=True,
        )
        each = sum(self._sizes) * copies / len(self._all) / filled
        self._images = [
            _image(number, size, copies)
            for number, size in enumerate(self._sizes)
        ]
        # Where there are few sites, an image is large beside their room.
        self._room = [
            int(max(self._sizes) + each * self._chance.uniform(0.5, 1.5))
            for _ in self._all
        ]

    def row(self) -> dict[str, Any]:
        ours = self._worst(self._planned())
        random_sites = statistics.fmean(
            self._worst(self._placed(self._drawn)) for _ in range(_DRAWS)
        )
        single = self._far(self._plan_one())
        return {
            'network': self._network.name,
            'sites': len(self._all),
            'worst_ms': round(ours, 2),
            'worst_vs_random': ours / random_sites,
            'worst_vs_best_fit': ours / self._worst(self._placed(self._fit)),
            'one_vs_random': single
            / statistics.fmean(
                self._far(self._chance.sample(self._all, self._copies))
                for _ in range(50)
            ),
            'worst_vs_optimum': single / self._optimum()
            if len(self._all) <= _EXACT
            else None,
            **self._changes(),
        }

    def _far(self, places: Places) -> float:
        """Return the milliseconds from the farthest site to a copy."""
        return max(map(min, *(self._rtt[site] for site in places)))

    def _worst(self, plans: list[Places]) -> float:
        return max(map(self._far, plans))

    def _optimum(self) -> float:
        return min(
            map(self._far, itertools.combinations(self._all, self._copies))
        )

    # -- others -----------------------------------------------------------
    def _placed(
        self, way: Callable[[list[int], list[int]], Places]
    ) -> list[Places]:
        """Place all images in some way, the largest first."""
        room, plans = self._room.copy(), []
        for size in self._sizes:
            places = way([n for n in self._all if room[n] >= size], room)
            for site in places:
                room[site] -= size
            plans.append(places)
        return plans

    def _drawn(self, fitting: list[int], room: list[int]) -> Places:
        return self._chance.sample(fitting, self._copies)

    def _fit(self, fitting: list[int], room: list[int]) -> Places:
        return sorted(fitting, key=lambda site: -room[site])[: self._copies]

    # -- ours -------------------------------------------------------------
    def _planner(
        self, found: _Found = (), without: str | None = None
    ) -> Planner:
        """Return the planner of all sites but one.

        :param found: images that are there, and where
        """
        taken = collections.Counter[str]()
        for image, sites in found:
            taken.update(dict.fromkeys(sites, image.size))
        return Planner(
            [
                PlannerSite(name, free=self._room[site] - taken[name])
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
        """Let some sites go and come back, and count the copies that move."""
        found: _Found = [
            (image, plan.sites)
            for image, plan in self._planner().plan_all(self._images)
        ]
        lost = gone = back = 0
        count = min(_CHANGES, max(1, _CHANGED // len(self._all)))
        some = sorted({name for _, sites in found for name in sites})
        for name in self._chance.sample(some, min(count, len(some))):
            lost += sum(name in sites for _, sites in found)
            found, moved = _again(self._planner(found, name), found)
            gone += moved
            found, moved = _again(self._planner(found), found)
            back += moved
        return {
            'lost': lost,
            'moved_as_one_went': gone,
            'moved_as_one_came': back,
            'moved_vs_needed': (gone + back) / lost if lost else None,
        }


def _again(planner: Planner, found: _Found) -> tuple[_Found, int]:
    """Plan anew for images that are where they should be; return how many
    copies move, too."""
    then = {image.id: frozenset(sites) for image, sites in found}
    after = [
        (image, plan.sites)
        for image, plan in planner.plan_all(
            dataclasses.replace(
                image, complete_at=frozenset(sites), decided=sites
            )
            for image, sites in found
        )
    ]
    return after, sum(len({*sites} - then[its.id]) for its, sites in after)


def _speed(copies: int, filled: float, seed: int) -> dict[str, float]:
    """Return how long plans take at 500 sites, in seconds of a processor."""
    network = topologies.generated(500, seed)
    chance, names = random.Random(seed), [f'{site:03}' for site in range(500)]
    images = [
        _image(number, chance.randrange(_GIB // 4, 8 * _GIB), copies)
        for number in range(10_000)
    ]
    each = sum(image.size for image in images) * copies / 500 / filled
    sites = [
        PlannerSite(name, free=int(each * chance.uniform(0.5, 1.5)))
        for name in names
    ]

    def distance(one: str, other: str) -> float:
        return network.rtt[int(one)][int(other)] / 1000

    def took(work: Callable[[], Any]) -> float:
        began = time.process_time()
        work()
        return time.process_time() - began

    together = took(lambda: list(Planner(sites, distance).plan_all(images)))
    # One by one is harder where the best sites have no room.
    half = [
        dataclasses.replace(site, free=site.free * chance.randrange(2))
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
    lines = [f'{"":24}{"median":>10}{"9 of 10":>10}{"worst":>10}']
    for name in names:
        values = sorted(_all(results['networks'], name))
        nine = values[int(0.9 * (len(values) - 1))]
        lines.append(
            f'{name:24}{statistics.median(values):10.2f}{nine:10.2f}'
            f'{values[-1]:10.2f}'
        )
    lines.append(
        f'{len(results["networks"])} networks, {results["copies"]} copies, '
        f'{results["filled"]:.0%} of the room taken'
    )
    lines += [
        f'{name:28}{value:>10}'
        for name, value in results['summary'].items()
        if name not in MEANINGS
    ]
    return '\n'.join(lines)
