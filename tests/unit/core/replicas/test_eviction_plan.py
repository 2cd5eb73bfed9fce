# SPDX-License-Identifier: Apache-2.0
"""The choice of the data to evict under disk pressure."""

from types import SimpleNamespace

import pytest

from glance_geo.core.placement.capacity import Capacity
from glance_geo.core.replicas.eviction import (
    IN_USE_SECONDS,
    EvictionCandidate,
    EvictionKind,
    classify_replica,
    plan_eviction,
)

NOW = 10 * IN_USE_SECONDS
FULL = Capacity(used=100, limit=100)
CANDIDATES = [
    EvictionCandidate(kind, name, name.encode(), used)
    for kind, name, used in [
        (EvictionKind.OUTSIDE_SHARD, 'sharded', NOW),
        (EvictionKind.UNFINISHED, 'unfinished', NOW),
        (EvictionKind.SURPLUS, 'idle surplus', NOW - 2 * IN_USE_SECONDS),
        (EvictionKind.CACHED, 'old', NOW - 3 * IN_USE_SECONDS),
        (EvictionKind.SURPLUS, 'surplus in use', NOW - 60),
        (EvictionKind.CACHED, 'recent', NOW),
    ]
]


@pytest.mark.parametrize(
    'home, policy, is_required, is_unfit, kind',
    [
        ('here', 'on-demand', False, False, None),
        ('here', 'everywhere', True, True, None),
        ('paris', 'everywhere', True, False, None),
        ('paris', 'everywhere', True, True, EvictionKind.UNFINISHED),
        ('paris', 'replicas', False, False, EvictionKind.SURPLUS),
        ('paris', 'on-demand', False, False, EvictionKind.CACHED),
    ],
)
def test_p8_home_and_required_replicas_are_no_candidates(
    home, policy, is_required, is_unfit, kind
):
    image_info = SimpleNamespace(home=home, properties={'geo_policy': policy})
    assert classify_replica(image_info, 'here', is_required, is_unfit) is kind


def test_candidates_are_evicted_by_kind_and_then_by_last_read():
    plan = plan_eviction(reversed(CANDIDATES), FULL, (), NOW)
    assert plan.evictions == CANDIDATES


def test_an_unfinished_replica_stays_if_only_waiting_pulls_need_space():
    capacity = Capacity(used=50, limit=100, pending=80)
    plan = plan_eviction(CANDIDATES, capacity, (), NOW)
    assert plan.evictions == [CANDIDATES[0], *CANDIDATES[2:]]


@pytest.mark.parametrize('candidate', CANDIDATES, ids=lambda c: c.image)
def test_p5_data_that_is_being_read_is_not_evicted(candidate):
    plan = plan_eviction(CANDIDATES, FULL, {candidate.manifest}, NOW)
    assert plan.deferred == [candidate]
    assert candidate not in plan.evictions
