# SPDX-License-Identifier: Apache-2.0
"""P9: a placement plan explains which sites it selects and which it omits."""

import re

import pytest

from glance_geo.core.placement.planner import (
    Planner,
    PlannerImage,
    PlannerSite,
)
from glance_geo.core.placement.rules import parse_rule

GIB = 1 << 30
# Positions on a line, in milliseconds.
PLACES = {'lyon': 0, 'paris': 6, 'brest': 9, 'nice': 30}


def plan(image=None, full=(), leaving=(), in_zones=None, **properties):
    """Return the plan for a 1 GiB image that is stored at its home."""
    sites = [
        PlannerSite(
            name,
            (in_zones or {}).get(name, ''),
            0 if name in full else 2 * GIB,
            draining=name in leaving,
        )
        for name in PLACES
    ]
    rule = parse_rule(
        {f'geo_{name}': value for name, value in properties.items()}
    )
    return Planner(
        sites, lambda one, other: abs(PLACES[one] - PLACES[other]) / 1000
    ).plan(
        PlannerImage(
            'i', GIB, 'paris', rule, frozenset({'paris'} - {*leaving})
        )
        if image is None
        else image
    )


@pytest.mark.parametrize(
    'options, sites, shortfall, reason',
    [
        (
            {'policy': 'replicas', 'replicas': '2'},
            ('nice', 'paris'),
            0,
            'geo_replicas=2.* ms from a replica',
        ),
        (
            {'policy': 'replicas', 'replicas': '4', 'full': ['lyon', 'brest']},
            ('nice', 'paris'),
            2,
            '(?=.*2 more).*1.0 GiB',
        ),
        (
            {'policy': 'everywhere', 'full': ['lyon']},
            ('brest', 'nice', 'paris'),
            1,
            'no space for 1.0 GiB at lyon',
        ),
    ],
)
def test_p9_a_plan_explains_its_sites_and_its_shortfall(
    options, sites, shortfall, reason
):
    result = plan(**options)
    assert (result.sites, result.shortfall) == (sites, shortfall)
    assert re.search(reason, result.reason)


def test_p9_image_that_fits_nowhere_gets_a_reason():
    rule = parse_rule({'geo_policy': 'replicas'})
    result = plan(PlannerImage('i', 3 * GIB, 'paris', rule))
    assert (result.sites, result.shortfall) == ((), 2)
    assert 'not placed' in result.reason and '3.0 GiB' in result.reason


def test_p9_named_sites_are_selected_if_their_zone_is_allowed():
    zones = {'lyon': 'eu-south', 'nice': 'us', 'paris': 'eu-north'}
    result = plan(policy='sites', sites='lyon,nice,rome', in_zones=zones)
    assert result.sites == ('lyon', 'nice', 'paris')
    assert 'rome' in result.reason.partition('; ')[2]
    result = plan(
        policy='sites', sites='lyon,nice', zones='eu-*', in_zones=zones
    )
    assert result.sites == ('lyon', 'paris')
    assert 'not at nice' in result.reason
    result = plan(policy='everywhere', zones='us,eu-s*', in_zones=zones)
    assert result.sites == ('lyon', 'nice')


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
def test_p9_other_policies_keep_the_image_at_its_home(properties):
    assert plan(**properties).sites == ('paris',)


def test_p8_another_site_is_selected_when_the_home_drains():
    assert len(plan(policy='on-demand', leaving=['paris']).sites) == 1
    result = plan(policy='local', leaving=['paris'])
    assert result.sites == () and 'stays at paris' in result.reason


def test_p9_spread_image_is_split_across_sites():
    result = plan(policy='spread', sites='nice,lyon')
    assert (result.sites, result.primary) == (('lyon', 'nice'), 'nice')
    assert result.bytes_per_site == GIB // 2
    result = plan(policy='spread')
    assert len(result.sites) == 4 and result.primary == 'paris'
    assert result.bytes_per_site == GIB // 2


def test_p9_high_latency_sites_do_not_dominate_placement():
    """Those sites are the farthest wherever the replicas are placed."""
    places = {f's{n:02}': n for n in range(30)}
    up = {name: 0.3 if name < 's03' else 0.0 for name in places}
    result = Planner(
        [PlannerSite(name, free=1) for name in places],
        lambda one, other: (
            abs(places[one] - places[other]) / 1000 + up[one] + up[other]
        ),
    ).plan(PlannerImage('i', 1, None, parse_rule({'geo_policy': 'replicas'})))
    near = [places[name] for name in result.sites if not up[name]]
    assert all(
        min(abs(n - value) for value in near) <= 9 for n in range(3, 30)
    )
