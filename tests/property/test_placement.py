# SPDX-License-Identifier: Apache-2.0
"""P9: plans say where images should be: within every rule, near to all sites,
and the same at each site; and they change only when they have to."""

import collections
import dataclasses
import itertools
import math

from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.placement import centres, shards
from glance_geo.core.placement.planner import (
    Planner,
    PlannerImage,
    PlannerSite,
)
from glance_geo.core.placement.policy import POLICIES
from glance_geo.core.placement.rules import PlacementRule

NAMES = [f's{n}' for n in range(9)]
ZONES = ['', 'eu-north', 'eu-south', 'us']

places = st.tuples(st.integers(0, 99), st.integers(0, 99))
maps = st.fixed_dictionaries({name: places for name in NAMES})
some = st.frozensets(st.sampled_from(NAMES), max_size=4)
sites = st.lists(
    st.builds(
        PlannerSite,
        st.sampled_from(NAMES),
        st.sampled_from(ZONES),
        st.integers(0, 40),
        st.none() | st.integers(0, 40),
        st.sampled_from([False, False, False, True]),
    ),
    unique_by=lambda site: site.name,
    min_size=1,
)
rules = st.builds(
    PlacementRule,
    st.sampled_from(POLICIES),
    st.integers(1, 5),
    some.map(sorted).map(tuple),
    st.sampled_from([(), (), ('eu-*',), ('us', 'eu-south'), ('mars',)]),
)
images = st.builds(
    PlannerImage,
    st.uuids().map(str),
    st.integers(1, 20),
    st.sampled_from(NAMES),
    rules,
    some,
    some.map(sorted).map(tuple),
    some,
    st.none() | st.sampled_from(NAMES),
).map(
    lambda image: dataclasses.replace(
        image, complete_at=image.complete_at | {image.pinned_site} - {None}
    )
)


def planner(found, on_map, error=lambda pair: 1.0):
    """Return the planner of some sites on a map.

    :param error: pair of sites -> factor by which it was measured wrongly
    """

    def distance(one, other):
        far = 0.002 + math.dist(on_map[one], on_map[other]) / 1000
        return far * error(frozenset([one, other]))

    return Planner(found, distance)


def copies(count, decided=(), name='i'):
    """Return an image that has room everywhere."""
    rule = PlacementRule('replicas', count)
    return PlannerImage(
        name, 1, None, rule, frozenset(decided), tuple(decided)
    )


def roomy(names):
    return [PlannerSite(name, free=1 << 40) for name in names]


def farthest(on_map, names, chosen):
    return max(
        min(math.dist(on_map[name], on_map[site]) / 1000 for site in chosen)
        + 0.002 * (name not in chosen)
        for name in names
    )


@given(sites, maps, images)
def test_p9_no_plan_breaks_a_rule(found, on_map, image):
    plan = planner(found, on_map).plan(image)
    rule, known = image.rule, {site.name: site for site in found}
    assert plan.reason and plan.shortfall >= 0
    assert list(plan.sites) == sorted(set(plan.sites))
    may = {
        site.name
        for site in found
        if not site.draining and rule.allows(site.name, site.zone)
    }
    assert may.issuperset(plan.sites)
    able = {
        name
        for name in may
        if image.fits(
            name, plan.bytes_per_site, {name: known[name].available_bytes}
        )
    }
    if rule.policy in ('local', 'on-demand'):
        assert len(plan.sites) <= 1
        return
    assert able.issuperset(plan.sites)
    if rule.policy == 'everywhere':
        assert able == {*plan.sites}
    elif rule.policy == 'sites':
        assert able & {*rule.sites, image.home} == {*plan.sites}
    elif rule.policy == 'replicas':
        assert (
            image.pinned_site in {*plan.sites, None}
            or image.pinned_site not in may
        )
        assert len(plan.sites) == min(rule.replicas, len(able))
        assert plan.shortfall == rule.replicas - len(plan.sites)
        zones = {known[name].zone for name in able}
        assert len({known[name].zone for name in plan.sites}) == min(
            len(plan.sites), len(zones)
        )
    else:
        assert plan.primary is None or plan.primary in plan.sites
        # Every byte has its place.
        assert not plan.sites or (
            plan.replicas * image.size <= len(plan.sites) * plan.bytes_per_site
        )
        assert not plan.sites or plan.replicas


@given(sites, maps, st.lists(images, max_size=12, unique_by=lambda it: it.id))
def test_p9_plans_never_fill_a_site(found, on_map, many):
    taken = collections.Counter()
    for image, plan in planner(found, on_map).plan_all(many):
        for site in {*plan.sites} - image.complete_at - {*image.decided}:
            if image.rule.policy not in ('local', 'on-demand'):
                taken[site] += plan.bytes_per_site
    assert all(taken[site.name] <= site.available_bytes for site in found)


@given(sites, maps, st.lists(images, max_size=5), st.randoms())
def test_p9_each_site_makes_the_same_plan(found, on_map, many, chance):
    one = list(planner(found, on_map).plan_all(many))
    first = planner(found, on_map)
    alone = [first.plan(image) for image in many]
    turned = dict(zip(map(id, many), alone, strict=True))
    chance.shuffle(found)
    other = planner(found, on_map)
    again = many.copy()
    chance.shuffle(again)
    assert [other.plan(image) for image in again] == [
        turned[id(image)] for image in again
    ]
    if len({image.id for image in many}) == len(many):
        assert list(planner(found, on_map).plan_all(again)) == one


@given(sites, maps, images)
def test_p9_a_plan_that_was_followed_stays(found, on_map, image):
    first = planner(found, on_map)
    sites = first.plan(image).sites
    followed = dataclasses.replace(
        image, decided=sites, complete_at=image.complete_at.union(sites)
    )
    assert first.plan(followed).sites == sites


@given(maps, st.integers(1, 4), st.randoms(use_true_random=False))
def test_p9_small_errors_of_measurements_move_nothing(on_map, count, chance):
    wrong = collections.defaultdict(lambda: chance.uniform(0.97, 1.03))
    found = roomy(NAMES)
    sites = planner(found, on_map).plan(copies(count)).sites
    measured = planner(found, on_map, wrong.__getitem__)
    assert measured.plan(copies(count, sites)).sites == sites


@given(maps, st.integers(1, 4), st.sampled_from(NAMES))
def test_p9_other_copies_make_up_for_a_home_that_is_far(on_map, count, home):
    image = dataclasses.replace(copies(count, [home]), pinned_site=home)
    plan = planner(roomy(NAMES), on_map).plan(image)
    assert home in plan.sites
    assert farthest(on_map, NAMES, plan.sites) <= 1.15 * min(
        farthest(on_map, NAMES, {home, *chosen})
        for chosen in itertools.combinations(NAMES, count - 1)
    )


@given(maps, st.integers(1, 4), st.uuids())
def test_p9_copies_are_nearly_as_near_as_they_can_be(on_map, count, name):
    sites = planner(roomy(NAMES), on_map).plan(copies(count, (), f'{name}'))
    assert farthest(on_map, NAMES, sites.sites) <= 1.15 * min(
        farthest(on_map, NAMES, chosen)
        for chosen in itertools.combinations(NAMES, count)
    )


@given(maps, st.integers(1, 4), st.sampled_from(NAMES))
def test_p9_who_comes_or_goes_moves_little(on_map, count, one):
    """Copies that are not lost stay, or the farthest site gains by it."""
    rest = [name for name in NAMES if name != one]
    for before, after in (NAMES, rest), (rest, NAMES):
        old = planner(roomy(before), on_map).plan(copies(count)).sites
        plan = planner(roomy(after), on_map).plan(copies(count, old))
        left = {*old} & {*after}
        if not left.issubset(plan.sites):
            # As near as all could be that keep what is left.
            others = itertools.combinations(
                sorted({*after} - left), count - len(left)
            )
            kept = min(
                farthest(on_map, after, {*left, *more}) for more in others
            )
            assert farthest(on_map, after, plan.sites) <= 0.9 * kept


@given(st.binary(min_size=32, max_size=32), some, st.integers(1, 4))
def test_p9_a_chunk_moves_only_with_its_sites(chunk, names, count):
    keepers = shards.sites_for_chunk(chunk, names, count)
    assert len(keepers) == min(count, len(names))
    for gone in names:
        left = shards.sites_for_chunk(chunk, names - {gone}, count)
        assert {*keepers} - {gone} <= {*left}


def test_p9_the_choice_among_many_sites_is_near(rng):
    on_map = {f's{n}': (rng.random(), rng.random()) for n in range(200)}
    region = centres.Region.from_distances(
        dict.fromkeys(on_map, ''),
        lambda one, other: math.dist(on_map[one], on_map[other]) / 10,
    )
    for count in 2, 5:
        ours = region.farthest(region.best(count))
        drawn = min(
            region.farthest(tuple(rng.sample(range(200), count)))
            for _ in range(500)
        )
        assert ours <= drawn
