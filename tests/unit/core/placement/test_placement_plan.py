# SPDX-License-Identifier: Apache-2.0
"""The decisions of ``plan_placement``, tested without records or threads."""

import dataclasses

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.placement import plan
from glance_geo.core.placement.plan import ImageSpec, ImageState, Observation
from glance_geo.core.placement.planner import Planner, PlannerSite
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.rules import PlacementRule

NOW = 1_800_000_000_000_000
SITES = ('paris', 'rennes', 'nantes', 'lyon', 'brest')
SPEC = ImageSpec('paris', 10, PlacementRule('replicas', 2), True)
NO_POLICY = dataclasses.replace(SPEC, rule=None)
STORED = ReplicaSet(('lyon', 'paris'), 'reason', 2)
EXPIRED = {'lyon': PrefetchRequest(NOW)}
CURRENT = {'lyon': PrefetchRequest(NOW + 1)}

places = st.fixed_dictionaries({site: st.integers(0, 300) for site in SITES})
other_sites = st.frozensets(st.sampled_from(SITES[1:]))


def cluster(
    places=None,
    has_coordinates=True,
    draining=(),
    unreachable=frozenset(),
    uncontacted=frozenset(),
):
    """Return the view from paris of sites on a line, in milliseconds."""
    places = places or dict.fromkeys(SITES, 0)
    return plan.ClusterState(
        plan.Coordination('paris', frozenset(SITES), unreachable),
        dict.fromkeys(SITES, 'eu'),
        Planner(
            [PlannerSite(s, 'eu', 100, draining=s in draining) for s in SITES],
            lambda a, b: 0.02 + abs(places[a] - places[b]) / 1000,
        ),
        has_coordinates,
        uncontacted,
    )


def assigned(state, stored=STORED):
    """Return the replica set of an image after one plan."""
    image = ImageState(
        'a', SPEC, replica_set=stored, replicas=plan.CompleteReplicas()
    )
    for action in plan.plan_placement(Observation(state, [image]), NOW):
        if isinstance(action, plan.AssignSites):
            return action.replica_set
    return stored


@pytest.mark.parametrize(
    'image, actions',
    [
        (ImageState('a', SPEC), [plan.ReadReports('a')]),
        (ImageState('a', dataclasses.replace(SPEC, has_data=False)), []),
        (ImageState('a', SPEC, replica_set=STORED), []),
        (ImageState('a', None, replica_set=STORED), []),
        (
            ImageState('a', NO_POLICY, replica_set=STORED),
            [plan.ClearReplicaSet('a')],
        ),
        (
            ImageState('a', SPEC, True, False, STORED, CURRENT),
            [plan.ClearReplicaSet('a'), plan.RemovePrefetches('a', None)],
        ),
        (ImageState('a', NO_POLICY, prefetch_requests=CURRENT), []),
        (
            ImageState('a', None, prefetch_requests=EXPIRED),
            [plan.RemovePrefetches('a', NOW)],
        ),
        (
            ImageState('a', None, is_orphan=True, prefetch_requests=CURRENT),
            [plan.ClearOrphan('a')],
        ),
        (ImageState('a', None, is_orphan=True), []),
    ],
)
def test_actions_for_one_image(image, actions):
    assert plan.plan_placement(Observation(cluster(), [image]), NOW) == actions


@pytest.mark.parametrize(
    'idle, unfinished, timeout, is_excluded',
    [
        (9, 69, 10, False),
        (10, 10, 10, True),
        (0, 70, 10, True),
        (999, 999, 0, False),
    ],
)
def test_stalled_site_is_excluded(idle, unfinished, timeout, is_excluded):
    backlog = plan.SiteBacklog('lyon', ['a'], idle, unfinished)
    state = Observation(cluster(), backlogs=[backlog], stall_timeout=timeout)
    expected = [plan.ExcludeSite(backlog)] if is_excluded else []
    assert plan.plan_placement(state, NOW) == expected


@given(places, other_sites)
def test_p5_local_measurements_never_move_a_replica(places, unreachable):
    state = cluster(places, has_coordinates=False, unreachable=unreachable)
    assert assigned(state) is STORED


@given(places, other_sites, other_sites)
def test_p5_replica_moves_only_to_a_reachable_site(places, down, unknown):
    state = cluster(places, unreachable=down, uncontacted=unknown)
    assert not ({*assigned(state).sites} - {*STORED.sites}) & (down | unknown)


@given(places, other_sites, st.booleans())
def test_p8_draining_site_is_always_replaced(places, down, has_coordinates):
    state = cluster(places, has_coordinates, {'lyon'}, down)
    (replacement,) = {*assigned(state).sites} - {'paris'}
    assert replacement != 'lyon'
    assert replacement not in down or down >= {'rennes', 'nantes', 'brest'}
