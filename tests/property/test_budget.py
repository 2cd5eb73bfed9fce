# SPDX-License-Identifier: Apache-2.0
"""P6: budgets hold, whoever wants how much and whatever the rates become."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.token_bucket import (
    BURST_SECONDS,
    CREDIT_FRACTION,
    MIN_BURST_BYTES,
    Ticket,
    TokenBuckets,
)

NODE, PARIS, RENNES = 'node', 'paris', 'rennes'
LINKS = (PARIS, RENNES)
STEP = 0.05

rate = st.integers(1000, 50_000_000)
size = st.integers(1, 4_000_000)
claims = st.lists(
    st.tuples(st.sampled_from(Priority), st.sampled_from(LINKS), size),
    min_size=1,
    max_size=6,
)


def burst(rate):
    return max(rate * BURST_SECONDS, MIN_BURST_BYTES)


def moved(budget, wants, seconds, began=0.0):
    """Yield (time, claim, bytes) while all want something all the time."""
    made = [
        (Ticket(priority, (NODE, link)), wanted)
        for priority, link, wanted in wants
    ]
    for tick in range(int(seconds / STEP)):
        now = began + tick * STEP
        for claim, wanted in made:
            granted = budget.try_acquire(claim, wanted, now)
            assert granted <= wanted
            if granted:
                yield now, claim, granted
    for claim, _ in made:
        budget.release(claim)


def check_windows(found, rates, most):
    """Check what moved between any two moments.

    :param rates: (from when, bytes a second), in order
    """

    def allowed(start, end):
        return sum(
            rate * max(0.0, min(end, until) - max(start, since))
            for (since, rate), (until, _) in itertools.pairwise(
                [*rates, (float('inf'), 0)]
            )
        )

    for first in range(len(found)):
        total = 0
        for now, _, size in found[first:]:
            total += size
            assert total <= allowed(found[first][0], now) + most + 1


@given(claims, rate, rate)
def test_p6_no_window_has_more_than_its_rate_and_a_burst(wants, node, link):
    budget = TokenBuckets()
    budget.set({NODE: node, PARIS: link}, 0.0)
    found = list(moved(budget, wants, 3))
    check_windows(found, [(0.0, node)], burst(node))
    check_windows(
        [each for each in found if PARIS in each[1].rates],
        [(0.0, link)],
        burst(link),
    )


@given(claims, st.lists(rate, min_size=2, max_size=4))
def test_p6_a_rate_may_change_at_any_time(wants, rates):
    budget = TokenBuckets()
    found, said = [], []
    for at, rate in enumerate(rates):
        budget.set({NODE: rate}, float(at))
        said.append((float(at), rate))
        found += moved(budget, wants, 1, float(at))
    check_windows(found, said, max(map(burst, rates)))


def shares(budget, wants, seconds):
    found = dict.fromkeys(Priority, 0)
    for now, claim, size in moved(budget, wants, seconds):
        if now >= 2 * BURST_SECONDS:
            found[claim.priority] += size
    return found


@given(
    st.sets(st.sampled_from(Priority), min_size=2),
    st.integers(1_000_000, 50_000_000),
    size,
    st.sampled_from([NODE, PARIS]),
)
def test_p6_the_first_goes_first_and_nobody_starves(
    purposes, rate, wanted, limited
):
    budget = TokenBuckets()
    budget.set({limited: rate}, 0.0)
    # Who wants little each time can't use much, since all ask once in a step.
    wanted = max(wanted, int(2 * rate * STEP))
    found = shares(budget, [(each, PARIS, wanted) for each in purposes], 60)
    total = sum(found.values())
    assert total > 0.9 * rate * 58
    first, *others = sorted(purposes)
    assert found[first] >= total * (1 - 1.5 * CREDIT_FRACTION * len(others))
    for each in others:
        assert found[each] >= total * CREDIT_FRACTION * 0.5


def test_p6_a_tiny_limit_holds_up_nobody_who_does_not_need_it():
    budget = TokenBuckets()
    budget.set({NODE: 10_000_000, PARIS: 1000}, 0.0)
    wants = [(Priority.BOOT, PARIS, MIN_BURST_BYTES)] * 20 + [
        (Priority.PLACEMENT, RENNES, 1_000_000)
    ]
    its = sum(
        size
        for _, claim, size in moved(budget, wants, 10)
        if RENNES in claim.rates
    )
    assert its > 0.9 * 10_000_000 * 10


def test_who_leaves_takes_nothing_with_him():
    budget = TokenBuckets()
    budget.set({NODE: MIN_BURST_BYTES}, 0.0)
    first, second = (Ticket(Priority.READ, (NODE,)) for _ in range(2))
    assert budget.try_acquire(first, MIN_BURST_BYTES, 0.0) == MIN_BURST_BYTES
    assert not budget.try_acquire(first, MIN_BURST_BYTES, 0.1)
    assert not budget.try_acquire(second, MIN_BURST_BYTES, 0.1)
    # It is his turn, and he does not come for it.
    assert not budget.try_acquire(second, MIN_BURST_BYTES, 1.0)
    budget.release(first)
    assert budget.try_acquire(second, MIN_BURST_BYTES, 1.0) == MIN_BURST_BYTES


def test_what_moved_beyond_is_paid_for():
    budget = TokenBuckets()
    budget.set({NODE: MIN_BURST_BYTES}, 0.0)
    claim = Ticket(Priority.READ, (NODE,))
    assert budget.try_acquire(claim, MIN_BURST_BYTES, 0.0)
    budget.adjust(claim, 2 * MIN_BURST_BYTES)
    assert not budget.try_acquire(claim, MIN_BURST_BYTES, 2.9)
    assert budget.retry_delay(claim) == (pytest.approx(0.1), NODE)
    assert budget.try_acquire(claim, MIN_BURST_BYTES, 3.0)


def test_without_a_rate_all_go_at_once():
    budget = TokenBuckets()
    claim = Ticket(Priority.REPAIR, (NODE, PARIS))
    assert budget.try_acquire(claim, 10**9, 0.0) == 10**9
    budget.set({NODE: 1000.0}, 0.0)
    budget.try_acquire(claim, MIN_BURST_BYTES, 0.0)
    assert not budget.try_acquire(claim, MIN_BURST_BYTES, 0.0)
    budget.set({}, 0.0)
    assert budget.try_acquire(claim, MIN_BURST_BYTES, 0.0) == MIN_BURST_BYTES
    assert not budget.waiting
