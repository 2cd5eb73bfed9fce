# SPDX-License-Identifier: Apache-2.0
"""P9: placement plans obey every rule, keep replicas near all sites, are
identical at each site, and change only when necessary.
"""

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
site_subsets = st.frozensets(st.sampled_from(NAMES), max_size=4)
sites = st.lists(
    st.builds(
        PlannerSite,
        st.sampled_from(NAMES),
        st.sampled_from(ZONES),
        st.integers(0, 40),
        st.sampled_from([False, False, False, True]),
    ),
    unique_by=lambda site: site.name,
    min_size=1,
)
rules = st.builds(
    PlacementRule,
    st.sampled_from(POLICIES),
    st.integers(1, 5),
    site_subsets.map(sorted).map(tuple),
    st.sampled_from([(), (), ('eu-*',), ('us', 'eu-south'), ('mars',)]),
)
images = st.builds(
    PlannerImage,
    st.uuids().map(str),
    st.integers(1, 20),
    st.sampled_from(NAMES),
    rules,
    site_subsets,
    site_subsets.map(sorted).map(tuple),
    site_subsets,
    st.none() | st.sampled_from(NAMES),
).map(
    lambda image: dataclasses.replace(
        image, complete_at=image.complete_at | {image.pinned_site} - {None}
    )
)


def planner(planner_sites, on_map, error=lambda pair: 1.0):
    """Return a planner for sites on a map.

    :param error: function from a pair of sites to the error factor of its
        measurement
    """

    def distance(one, other):
        rtt = 0.002 + math.dist(on_map[one], on_map[other]) / 1000
        return rtt * error(frozenset([one, other]))

    return Planner(planner_sites, distance)


def replicated_image(count, decided=(), name='i'):
    """Return a small image that fits at every site."""
    rule = PlacementRule('replicas', count)
    return PlannerImage(
        name, 1, None, rule, frozenset(decided), tuple(decided)
    )


def sites_with_space(names):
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
    rule, sites_by_name = image.rule, {site.name: site for site in found}
    assert plan.reason and plan.shortfall >= 0
    assert list(plan.sites) == sorted(set(plan.sites))
    allowed = {
        site.name
        for site in found
        if not site.draining and rule.allows(site.name, site.zone)
    }
    assert allowed.issuperset(plan.sites)
    with_capacity = {
        name
        for name in allowed
        if image.fits(
            name, plan.bytes_per_site, {name: sites_by_name[name].free}
        )
    }
    if rule.policy in ('local', 'on-demand'):
        assert len(plan.sites) <= 1
        return
    assert with_capacity.issuperset(plan.sites)
    if rule.policy == 'everywhere':
        assert with_capacity == {*plan.sites}
    elif rule.policy == 'sites':
        assert with_capacity & {*rule.sites, image.home} == {*plan.sites}
    elif rule.policy == 'replicas':
        assert (
            image.pinned_site in {*plan.sites, None}
            or image.pinned_site not in allowed
        )
        assert len(plan.sites) == min(rule.replicas, len(with_capacity))
        assert plan.shortfall == rule.replicas - len(plan.sites)
        zones = {sites_by_name[name].zone for name in with_capacity}
        assert len({sites_by_name[name].zone for name in plan.sites}) == min(
            len(plan.sites), len(zones)
        )
    else:
        assert plan.primary is None or plan.primary in plan.sites
        # The sites together store all replicas of every byte.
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
    assert all(taken[site.name] <= site.free for site in found)


@given(sites, maps, st.lists(images, max_size=5), st.randoms())
def test_p9_each_site_makes_the_same_plan(found, on_map, many, chance):
    plans = list(planner(found, on_map).plan_all(many))
    first = planner(found, on_map)
    alone = [first.plan(image) for image in many]
    plans_by_image = dict(zip(map(id, many), alone, strict=True))
    chance.shuffle(found)
    other = planner(found, on_map)
    shuffled = many.copy()
    chance.shuffle(shuffled)
    assert [other.plan(image) for image in shuffled] == [
        plans_by_image[id(image)] for image in shuffled
    ]
    if len({image.id for image in many}) == len(many):
        assert list(planner(found, on_map).plan_all(shuffled)) == plans


@given(sites, maps, images)
def test_p9_an_applied_plan_is_stable(found, on_map, image):
    first = planner(found, on_map)
    sites = first.plan(image).sites
    followed = dataclasses.replace(
        image, decided=sites, complete_at=image.complete_at.union(sites)
    )
    assert first.plan(followed).sites == sites


@given(maps, st.integers(1, 4), st.randoms(use_true_random=False))
def test_p9_small_errors_of_measurements_move_nothing(on_map, count, chance):
    wrong = collections.defaultdict(lambda: chance.uniform(0.97, 1.03))
    found = sites_with_space(NAMES)
    sites = planner(found, on_map).plan(replicated_image(count)).sites
    measured = planner(found, on_map, wrong.__getitem__)
    assert measured.plan(replicated_image(count, sites)).sites == sites


@given(maps, st.integers(1, 4), st.sampled_from(NAMES))
def test_p9_other_replicas_compensate_for_a_remote_home(on_map, count, home):
    image = dataclasses.replace(
        replicated_image(count, [home]), pinned_site=home
    )
    plan = planner(sites_with_space(NAMES), on_map).plan(image)
    assert home in plan.sites
    assert farthest(on_map, NAMES, plan.sites) <= 1.15 * min(
        farthest(on_map, NAMES, {home, *chosen})
        for chosen in itertools.combinations(NAMES, count - 1)
    )


@given(maps, st.integers(1, 4), st.uuids())
def test_p9_replica_distances_are_nearly_optimal(on_map, count, name):
    sites = planner(sites_with_space(NAMES), on_map).plan(
        replicated_image(count, (), f'{name}')
    )
    assert farthest(on_map, NAMES, sites.sites) <= 1.15 * min(
        farthest(on_map, NAMES, chosen)
        for chosen in itertools.combinations(NAMES, count)
    )


@given(maps, st.integers(1, 4), st.sampled_from(NAMES))
def test_p9_adding_or_removing_a_site_moves_few_replicas(on_map, count, one):
    """Surviving replicas stay in place, unless moving them benefits the
    farthest site.
    """
    rest = [name for name in NAMES if name != one]
    for before, after in (NAMES, rest), (rest, NAMES):
        old = (
            planner(sites_with_space(before), on_map)
            .plan(replicated_image(count))
            .sites
        )
        plan = planner(sites_with_space(after), on_map).plan(
            replicated_image(count, old)
        )
        surviving = {*old} & {*after}
        if not surviving.issubset(plan.sites):
            # The best distance of any plan that keeps the surviving replicas.
            others = itertools.combinations(
                sorted({*after} - surviving), count - len(surviving)
            )
            best_distance = min(
                farthest(on_map, after, {*surviving, *more}) for more in others
            )
            assert farthest(on_map, after, plan.sites) <= 0.9 * best_distance


@given(st.binary(min_size=32, max_size=32), site_subsets, st.integers(1, 4))
def test_p9_a_chunk_moves_only_with_its_sites(chunk, names, count):
    owners = shards.sites_for_chunk(chunk, names, count)
    assert len(owners) == min(count, len(names))
    for removed in names:
        new_owners = shards.sites_for_chunk(chunk, names - {removed}, count)
        assert {*owners} - {removed} <= {*new_owners}


def test_p9_selection_among_many_sites_beats_random_sampling(rng):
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
