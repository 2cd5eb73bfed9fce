# SPDX-License-Identifier: Apache-2.0
"""P9: a plan says why an image is where it is, and why it is not elsewhere."""

import pytest

from glance_geo.core.placement.planner import (
    Planner,
    PlannerImage,
    PlannerSite,
)
from glance_geo.core.placement.rules import parse_rule

GIB = 1 << 30
# Milliseconds on a line: a town, a village, another town.
PLACES = {'lyon': 0, 'paris': 6, 'brest': 9, 'nice': 30}


def plan(image=None, full=(), leaving=(), in_zones=None, **properties):
    """Return the plan for an image of a gibibyte that is at its home."""
    sites = [
        PlannerSite(
            name,
            (in_zones or {}).get(name, ''),
            0 if name in full else 2 * GIB,
            draining=name in leaving,
        )
        for name in PLACES
    ]
    rule = parse_rule({f'geo_{name}': its for name, its in properties.items()})
    return Planner(
        sites, lambda one, other: abs(PLACES[one] - PLACES[other]) / 1000
    ).plan(
        PlannerImage(
            'i', GIB, 'paris', rule, frozenset({'paris'} - {*leaving})
        )
        if image is None
        else image
    )


def test_p9_copies_are_near_to_all():
    found = plan(policy='replicas', replicas='2')
    assert found.sites == ('nice', 'paris')
    assert (
        'geo_replicas=2' in found.reason
        and ' ms from a replica' in found.reason
    )


def test_p9_what_fits_nowhere_is_refused_with_the_reason():
    rule = parse_rule({'geo_policy': 'replicas'})
    found = plan(PlannerImage('i', 3 * GIB, 'paris', rule))
    assert (found.sites, found.shortfall) == ((), 2)
    assert 'not placed' in found.reason and '3.0 GiB' in found.reason


def test_p9_copies_that_lack_are_told():
    found = plan(policy='replicas', replicas='4', full=['lyon', 'brest'])
    assert (found.sites, found.shortfall) == (('nice', 'paris'), 2)
    assert '2 more' in found.reason and '1.0 GiB' in found.reason


def test_p9_everywhere_names_the_sites_without_room():
    found = plan(policy='everywhere', full=['lyon'])
    assert (found.sites, found.shortfall) == (('brest', 'nice', 'paris'), 1)
    assert 'no space for 1.0 GiB at lyon' in found.reason


def test_p9_named_sites_have_it_if_their_zone_may():
    zones = {'lyon': 'eu-south', 'nice': 'us', 'paris': 'eu-north'}
    found = plan(policy='sites', sites='lyon,nice,rome', in_zones=zones)
    assert found.sites == ('lyon', 'nice', 'paris')
    assert 'rome' in found.reason.partition('; ')[2]
    found = plan(
        policy='sites', sites='lyon,nice', zones='eu-*', in_zones=zones
    )
    assert found.sites == ('lyon', 'paris')
    assert 'not at nice' in found.reason
    found = plan(policy='everywhere', zones='us,eu-s*', in_zones=zones)
    assert found.sites == ('lyon', 'nice')


@pytest.mark.parametrize(
    'properties',
    [
        {'policy': 'local'},
        {'policy': 'on-demand'},
        {},
        {'policy': 'everwhere'},
        {'policy': 'replicas', 'replicas': '1000'},
        {'policy': 'replicas', 'replicas': '²'},
    ],
)
def test_p9_otherwise_it_stays_at_home(properties):
    assert plan(**properties).sites == ('paris',)


def test_p8_when_its_home_leaves_another_site_has_it():
    assert len(plan(policy='on-demand', leaving=['paris']).sites) == 1
    found = plan(policy='local', leaving=['paris'])
    assert found.sites == () and 'stays at paris' in found.reason


def test_p9_a_spread_image_is_whole_nowhere():
    found = plan(policy='spread', sites='nice,lyon')
    assert (found.sites, found.primary) == (('lyon', 'nice'), 'nice')
    assert found.bytes_per_site == GIB // 2
    found = plan(policy='spread')
    assert len(found.sites) == 4 and found.primary == 'paris'
    assert found.bytes_per_site == GIB // 2


def test_p9_sites_behind_satellites_do_not_decide_for_all():
    """However near a copy is to the others, those are the farthest."""
    places = {f's{n:02}': n for n in range(30)}
    up = {name: 0.3 if name < 's03' else 0.0 for name in places}
    found = Planner(
        [PlannerSite(name, free=1) for name in places],
        lambda one, other: (
            abs(places[one] - places[other]) / 1000 + up[one] + up[other]
        ),
    ).plan(PlannerImage('i', 1, None, parse_rule({'geo_policy': 'replicas'})))
    near = [places[name] for name in found.sites if not up[name]]
    assert all(min(abs(n - its) for its in near) <= 9 for n in range(3, 30))
