# SPDX-License-Identifier: Apache-2.0
"""P9: network coordinates estimate distances, also between sites that were
never measured.
"""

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
# A site checks its position at doubling intervals: gossip peers are drawn once
# before the first check, twice before the second, then four times.
CHECKS = 4


def metro(rng):
    """Return the round-trip seconds by (site, other) for sites in the cities
    of a continent.

    Some sites share a building. Packets follow the links between cities, and
    one pair in ten is routed over a detour, which violates the triangle
    inequality.
    """
    cities = [(60 * rng.random(), 40 * rng.random()) for _ in range(12)]
    routes = {
        (one, other): math.dist(one, other) * rng.uniform(1.1, 1.5)
        if other
        in sorted(cities, key=lambda other_place: math.dist(one, other_place))[
            :4
        ]
        else math.inf
        for one, other in itertools.permutations(cities, 2)
    }
    for one, other in routes:
        routes[one, other] = min(routes[one, other], routes[other, one])
    for by, one, other in itertools.permutations(cities, 3):
        routes[one, other] = min(
            routes[one, other], routes[one, by] + routes[by, other]
        )
    sites = [(rng.choice(cities), rng.uniform(0.5, 8)) for _ in range(SITES)]
    sites[-6:] = sites[:6]
    rtts = {}
    for (site, one), (other, other_place) in itertools.combinations(
        enumerate(sites), 2
    ):
        milliseconds = 0.2
        if one != other_place:
            across = (
                0.5
                if one[0] == other_place[0]
                else routes[one[0], other_place[0]]
            )
            if rng.random() < 0.1:
                across = 5 + across * rng.uniform(1.5, 3)
            milliseconds = one[1] + other_place[1] + across
        rtts[site, other] = rtts[other, site] = milliseconds / 1000
    return rtts


def satellites(rng):
    """Return the ``metro`` topology with one site in ten behind a satellite
    link.
    """
    link = {n: 0.55 if n % 10 == 0 else 0.0 for n in range(SITES)}
    return {
        (site, other): took + link[site] + link[other]
        for (site, other), took in metro(rng).items()
    }


def jittery(rng):
    """Return the ``metro`` topology with random queueing delays."""
    return {
        pair: took * rng.uniform(1.0, 1.4) for pair, took in metro(rng).items()
    }


class Cloud:
    """Sites that start together and measure the RTT to their gossip peers.

    :ivar positions: site -> the position published in its record
    :ivar writes: number of positions published so far
    """

    def __init__(self, rtt, liars=()):
        self.rtt = rtt
        self.liars = liars
        self.positions = {}
        self.writes = 0
        self.measured = {site: set() for site in range(SITES)}

    def run(self, checks, rng):
        for check in checks:
            for site in rng.sample(range(SITES), SITES):
                for draw in range(2**check, 2 ** (check + 1)):
                    self.measured[site] |= self._partners(site, draw)
                if site in self.liars:
                    self.positions[site] = coordinates.decode_position(
                        [rng.randrange(30_000) for _ in range(3)]
                    )
                else:
                    self._check_position(site)

    def _partners(self, site, draw):
        others = {f'{n}': self.rtt[site, n] for n in range(SITES) if n != site}
        return set(
            map(int, overlay.select_gossip_peers(f'{site}', others, (), draw))
        )

    def _check_position(self, site):
        position = coordinates.improve_position(
            self.positions.get(site),
            [
                RTTSample(self.rtt[site, other], self.positions[other])
                for other in sorted(
                    self.measured[site] & self.positions.keys()
                )
            ],
            f'{site}',
        )
        if position is not None:
            self.writes += 1
            self.positions[site] = coordinates.decode_position(
                coordinates.encode_position(position)
            )

    def error(self):
        """Return the median relative error over the pairs that were never
        measured.
        """
        return statistics.median(
            abs(
                coordinates.distance(self.positions[a], self.positions[b])
                / took
                - 1
            )
            for (a, b), took in self.rtt.items()
            if b not in self.measured[a] and not {a, b} & {*self.liars}
        )


@pytest.mark.parametrize('topology', [metro, satellites, jittery])
def test_p9_unmeasured_distances_are_estimated(topology):
    rng = random.Random(1)
    cloud = Cloud(topology(rng))
    cloud.run(range(CHECKS), rng)
    assert cloud.error() <= 0.2
    # Each write goes to all sites.
    assert cloud.writes <= 3 * SITES
    before = cloud.writes
    cloud.run([CHECKS], rng)
    assert cloud.writes - before <= SITES / 3


def test_p7_false_positions_are_outvoted():
    rng = random.Random(3)
    cloud = Cloud(metro(rng), liars=range(0, SITES, 10))
    cloud.run(range(CHECKS), rng)
    assert cloud.error() <= 0.2


POSITIONS = st.lists(
    st.integers(-30_000, 30_000), min_size=3, max_size=3
).filter(lambda found: found[2] >= 0)


@given(
    st.none() | POSITIONS,
    st.lists(st.tuples(st.floats(1e-6, 1e6), POSITIONS), max_size=8),
)
def test_p7_peer_positions_cannot_make_the_local_position_invalid(
    present, others
):
    """For any positions of the peers, the new position can be encoded and
    decoded.
    """
    present = coordinates.decode_position(present)
    measured = [
        RTTSample(rtt, coordinates.decode_position(position))
        for rtt, position in others
    ]
    position = coordinates.improve_position(present, measured, 'paris')
    if position is not None:
        decoded = coordinates.decode_position(
            coordinates.encode_position(position)
        )
        assert math.dist(decoded, position) < 1e-3


@pytest.mark.parametrize(
    'value',
    [
        None,
        'abc',
        [1, 2],
        [1, 2, 3, 4],
        [1, 2, math.nan],
        [1, 2, True],
        [1, 2, -1],
        [10**9, 2, 3],
    ],
)
def test_p7_an_invalid_position_decodes_to_none(value):
    assert coordinates.decode_position(value) is None


def test_distance_is_the_planar_distance_plus_both_heights():
    one, other = Position(0.0, 0.0, 0.5), Position(0.03, 0.04, 0.001)
    assert coordinates.distance(one, other) == pytest.approx(0.551)
    assert coordinates.distance(other, one) == pytest.approx(0.551)
