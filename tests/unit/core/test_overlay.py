# SPDX-License-Identifier: Apache-2.0
"""P4: a write at one of hundreds of sites reaches all sites in few hops."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import overlay


def cloud(count, rng):
    """Return site -> distances to all other sites, for random points on a
    map.
    """
    places = {f's{n}': (rng.random(), rng.random()) for n in range(count)}
    return {
        site: {
            other: abs(a - x) + abs(b - y)
            for other, (x, y) in places.items()
            if other != site
        }
        for site, (a, b) in places.items()
    }


def hops(chosen, start):
    """Return the hop count and the number of sites reached; gossip is
    bidirectional.
    """
    neighbours = {site: set(peers) for site, peers in chosen.items()}
    for site, peers in chosen.items():
        for other in peers & neighbours.keys():
            neighbours[other].add(site)
    reached, frontier, count = {start}, {start}, 0
    while (
        frontier := {
            other
            for site in frontier
            for other in neighbours[site] & neighbours.keys()
        }
        - reached
    ):
        reached, count = reached | frontier, count + 1
    return count, len(reached)


@pytest.mark.parametrize('count', [20, 100, 500])
@pytest.mark.parametrize('dead', [0.0, 0.3])
def test_p4_gossip_reaches_all_live_sites(count, dead, rng):
    distances = cloud(count, rng)
    unreachable = set(rng.sample(sorted(distances), int(count * dead)))
    chosen = {
        site: overlay.select_gossip_peers(site, peers, unreachable - {site}, 7)
        for site, peers in distances.items()
        if site not in unreachable
    }
    max_degree = max(len(peers) for peers in chosen.values())
    assert max_degree <= overlay.degree(count) + 1
    for start in rng.sample(sorted(chosen), 5):
        hop_count, reached = hops(chosen, start)
        assert reached == len(chosen)
        assert hop_count <= 5


@given(st.integers(1, 4), st.integers())
def test_p4_a_small_cloud_is_a_full_mesh(count, draw):
    sites = {f's{n}': None for n in range(count)}
    assert overlay.select_gossip_peers('me', sites, {'s0'}, draw) == {*sites}


def test_p4_unreachable_sites_are_retried_occasionally():
    sites = {f's{n}': None for n in range(100)}
    unreachable = {f's{n}' for n in range(3)}
    tried = set()
    for draw in range(50):
        tried |= (
            overlay.select_gossip_peers('me', sites, unreachable, draw)
            & unreachable
        )
    assert tried == unreachable


def test_p4_peers_are_selected_even_if_all_are_unreachable(rng):
    sites = {f's{n}': None for n in range(100)}
    assert overlay.select_gossip_peers(
        'me', sites, frozenset(sites), rng.random()
    )
