# SPDX-License-Identifier: Apache-2.0
"""P9: it says how far sites are, also those that nobody here has measured."""

import itertools
import math
import random
import statistics

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import coordinates, overlay
from glance_geo.core.coordinates import Position, RTTSample

SITES = 40
# A site looks ever less often whether its position is right: partners are
# drawn once before the first look, twice before the second, then four times.
LOOKS = 4


def metro(chance):
    """Return the seconds of a round trip between sites in the cities of a
    continent, by (site, other). Some are in one building.

    Packets take the ways that there are between cities, and one pair of ten is
    sent by a detour: there two short ways are shorter than the direct one.
    """
    cities = [(60 * chance.random(), 40 * chance.random()) for _ in range(12)]
    ways = {
        (one, other): math.dist(one, other) * chance.uniform(1.1, 1.5)
        if other in sorted(cities, key=lambda its: math.dist(one, its))[:4]
        else math.inf
        for one, other in itertools.permutations(cities, 2)
    }
    for one, other in ways:
        ways[one, other] = min(ways[one, other], ways[other, one])
    for by, one, other in itertools.permutations(cities, 3):
        ways[one, other] = min(
            ways[one, other], ways[one, by] + ways[by, other]
        )
    sites = [
        (chance.choice(cities), chance.uniform(0.5, 8)) for _ in range(SITES)
    ]
    sites[-6:] = sites[:6]
    found = {}
    for (site, one), (other, its) in itertools.combinations(
        enumerate(sites), 2
    ):
        took = 0.2
        if one != its:
            across = 0.5 if one[0] == its[0] else ways[one[0], its[0]]
            if chance.random() < 0.1:
                across = 5 + across * chance.uniform(1.5, 3)
            took = one[1] + its[1] + across
        found[site, other] = found[other, site] = took / 1000
    return found


def satellites(chance):
    """Return the same where one site of ten is behind a satellite."""
    link = {n: 0.55 if n % 10 == 0 else 0.0 for n in range(SITES)}
    return {
        (site, other): took + link[site] + link[other]
        for (site, other), took in metro(chance).items()
    }


def unsteady(chance):
    """Return the same where packets wait on their way, now and then."""
    return {
        pair: took * chance.uniform(1.0, 1.4)
        for pair, took in metro(chance).items()
    }


class Cloud:
    """Sites that begin together, and measure those with which they exchange.

    :ivar told: site -> its position, as its record has it
    :ivar writes: how often one was told
    """

    def __init__(self, rtt, liars=()):
        self.rtt = rtt
        self.liars = liars
        self.told = {}
        self.writes = 0
        self.measured = {site: set() for site in range(SITES)}

    def run(self, looks, chance):
        for look in looks:
            for site in chance.sample(range(SITES), SITES):
                for draw in range(2**look, 2 ** (look + 1)):
                    self.measured[site] |= self._partners(site, draw)
                if site in self.liars:
                    self.told[site] = coordinates.decode_position(
                        [chance.randrange(30_000) for _ in range(3)]
                    )
                else:
                    self._look(site)

    def _partners(self, site, draw):
        others = {f'{n}': self.rtt[site, n] for n in range(SITES) if n != site}
        return set(
            map(int, overlay.select_gossip_peers(f'{site}', others, (), draw))
        )

    def _look(self, site):
        found = coordinates.improve_position(
            self.told.get(site),
            [
                RTTSample(self.rtt[site, other], self.told[other])
                for other in sorted(self.measured[site] & self.told.keys())
            ],
            f'{site}',
        )
        if found is not None:
            self.writes += 1
            self.told[site] = coordinates.decode_position(
                coordinates.encode_position(found)
            )

    def error(self):
        """Return the median relative error for those that were never
        measured."""
        return statistics.median(
            abs(coordinates.distance(self.told[a], self.told[b]) / took - 1)
            for (a, b), took in self.rtt.items()
            if b not in self.measured[a] and not {a, b} & {*self.liars}
        )


@pytest.mark.parametrize('topology', [metro, satellites, unsteady])
def test_p9_distances_that_nobody_measured_are_known(topology):
    chance = random.Random(1)
    cloud = Cloud(topology(chance))
    cloud.run(range(LOOKS), chance)
    assert cloud.error() <= 0.2
    # Each write goes to all sites.
    assert cloud.writes <= 3 * SITES
    before = cloud.writes
    cloud.run([LOOKS], chance)
    assert cloud.writes - before <= SITES / 3


def test_p7_who_lies_about_its_position_is_outvoted():
    chance = random.Random(3)
    cloud = Cloud(metro(chance), liars=range(0, SITES, 10))
    cloud.run(range(LOOKS), chance)
    assert cloud.error() <= 0.2


POSITIONS = st.lists(
    st.integers(-30_000, 30_000), min_size=3, max_size=3
).filter(lambda found: found[2] >= 0)


@given(
    st.none() | POSITIONS,
    st.lists(st.tuples(st.floats(1e-6, 1e6), POSITIONS), max_size=8),
)
def test_p7_no_position_breaks_that_of_another_site(present, others):
    """However they are, this one's can be told, and read again."""
    present = coordinates.decode_position(present)
    measured = [
        RTTSample(rtt, coordinates.decode_position(found))
        for rtt, found in others
    ]
    found = coordinates.improve_position(present, measured, 'paris')
    if found is not None:
        told = coordinates.decode_position(coordinates.encode_position(found))
        assert math.dist(told, found) < 1e-3


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
        lambda its: st.lists(its, max_size=4),
    )
)
def test_p7_what_is_no_position_is_none(said):
    found = coordinates.decode_position(said)
    assert found is None or (
        isinstance(found, Position) and all(abs(each) <= 3.1 for each in found)
    )
    assert coordinates.decode_position([1, 2, math.nan]) is None
    assert coordinates.decode_position([1, 2, -1]) is None


def test_the_way_between_two_is_down_across_and_up():
    one, other = Position(0.0, 0.0, 0.5), Position(0.03, 0.04, 0.001)
    assert coordinates.distance(one, other) == pytest.approx(0.551)
    assert coordinates.distance(other, one) == pytest.approx(0.551)
