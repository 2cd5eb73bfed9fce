# SPDX-License-Identifier: Apache-2.0
"""P4: what one of hundreds of sites writes reaches all, in few hops."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import overlay


def cloud(count, rng):
    """Return site -> distance to each other one: sites on a map."""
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
    """Return how far news goes, and to how many: partners tell each other."""
    both = {site: set(found) for site, found in chosen.items()}
    for site, found in chosen.items():
        for other in found & both.keys():
            both[other].add(site)
    reached, edge, count = {start}, {start}, 0
    while (
        edge := {other for site in edge for other in both[site] & both.keys()}
        - reached
    ):
        reached, count = reached | edge, count + 1
    return count, len(reached)


@pytest.mark.parametrize('count', [20, 100, 500])
@pytest.mark.parametrize('dead', [0.0, 0.3])
def test_p4_news_reaches_all_that_live(count, dead, rng):
    distances = cloud(count, rng)
    away = set(rng.sample(sorted(distances), int(count * dead)))
    chosen = {
        site: overlay.select_gossip_peers(site, found, away - {site}, 7)
        for site, found in distances.items()
        if site not in away
    }
    most = max(len(found) for found in chosen.values())
    assert most <= overlay.degree(count) + 1
    for start in rng.sample(sorted(chosen), 5):
        far, reached = hops(chosen, start)
        assert reached == len(chosen)
        assert far <= 5


@given(st.integers(1, 12), st.integers())
def test_p4_in_a_small_cloud_all_exchange(count, draw):
    sites = {f's{n}': None for n in range(count)}
    if count <= overlay.degree(count + 1):
        assert (
            overlay.select_gossip_peers('me', sites, {'s0'}, draw)
            == sites.keys()
        )


def test_p4_a_site_that_is_away_is_tried_now_and_then():
    sites = {f's{n}': None for n in range(100)}
    away = {f's{n}' for n in range(3)}
    tried = set()
    for draw in range(50):
        tried |= overlay.select_gossip_peers('me', sites, away, draw) & away
    assert tried == away


def test_p4_all_others_away_leaves_somebody_to_ask(rng):
    sites = {f's{n}': None for n in range(100)}
    assert overlay.select_gossip_peers(
        'me', sites, frozenset(sites), rng.random()
    )
