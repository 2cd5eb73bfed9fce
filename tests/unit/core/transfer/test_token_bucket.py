# SPDX-License-Identifier: Apache-2.0
"""P6: token buckets enforce their rate limits for any demand and any rate
change.
"""

import itertools

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.token_bucket import (
    BURST_SECONDS,
    CREDIT_FRACTION,
    MIN_BURST_BYTES,
    Ticket,
    TokenBuckets,
)
from tests.support.harness import seeds

NODE = 'node'
PARIS = 'paris'
RENNES = 'rennes'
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


def simulate_grants(buckets, demands, seconds, began=0.0):
    """Yield (time, ticket, bytes) for each grant while all clients have
    constant demand.
    """
    tickets = [
        (Ticket(priority, (NODE, link)), wanted)
        for priority, link, wanted in demands
    ]
    for tick in range(int(seconds / STEP)):
        now = began + tick * STEP
        for ticket, wanted in tickets:
            granted = buckets.try_acquire(ticket, wanted, now)
            assert granted <= wanted
            if granted:
                yield now, ticket, granted
    for ticket, _ in tickets:
        buckets.release(ticket)


def check_windows(grants, rates, max_burst):
    """Check that no time window exceeds the rate limit plus one burst.

    :param rates: (start time, bytes per second) pairs in chronological order
    """

    def allowed(start, end):
        return sum(
            rate * max(0.0, min(end, until) - max(start, since))
            for (since, rate), (until, _) in itertools.pairwise(
                [*rates, (float('inf'), 0)]
            )
        )

    for first in range(len(grants)):
        total = 0
        for now, _, size in grants[first:]:
            total += size
            assert total <= allowed(grants[first][0], now) + max_burst + 1


@given(claims, rate, rate)
def test_p6_no_window_exceeds_the_rate_plus_a_burst(demands, node, link):
    buckets = TokenBuckets()
    buckets.set({NODE: node, PARIS: link}, 0.0)
    grants = list(simulate_grants(buckets, demands, 3))
    assert grants
    check_windows(grants, [(0.0, node)], burst(node))
    check_windows(
        [grant for grant in grants if PARIS in grant[1].rates],
        [(0.0, link)],
        burst(link),
    )


@given(claims, st.lists(rate, min_size=2, max_size=4))
def test_p6_a_rate_may_change_at_any_time(demands, rates):
    buckets = TokenBuckets()
    grants, rate_changes = [], []
    for at, rate in enumerate(rates):
        buckets.set({NODE: rate}, float(at))
        rate_changes.append((float(at), rate))
        grants += simulate_grants(buckets, demands, 1, float(at))
    check_windows(grants, rate_changes, max(map(burst, rates)))


def shares(buckets, demands, seconds):
    bytes_by_priority = dict.fromkeys(Priority, 0)
    for now, ticket, size in simulate_grants(buckets, demands, seconds):
        if now >= 2 * BURST_SECONDS:
            bytes_by_priority[ticket.priority] += size
    return bytes_by_priority


@given(
    st.sets(st.sampled_from(Priority), min_size=2),
    st.integers(1_000_000, 50_000_000),
    size,
    st.sampled_from([NODE, PARIS]),
)
@settings(max_examples=seeds.examples(15, 100))
def test_p6_the_highest_priority_goes_first_without_starving_others(
    purposes, rate, wanted, limited
):
    buckets = TokenBuckets()
    buckets.set({limited: rate}, 0.0)
    # Each client asks once per step, so small requests could not use the whole
    # rate.
    wanted = max(wanted, int(2 * rate * STEP))
    bytes_by_priority = shares(
        buckets, [(priority, PARIS, wanted) for priority in purposes], 60
    )
    total = sum(bytes_by_priority.values())
    assert total > 0.9 * rate * 58
    first, *others = sorted(purposes)
    assert bytes_by_priority[first] >= total * (
        1 - 1.5 * CREDIT_FRACTION * len(others)
    )
    for priority in others:
        assert bytes_by_priority[priority] >= total * CREDIT_FRACTION * 0.5


def test_p6_a_tiny_link_limit_does_not_delay_other_links():
    buckets = TokenBuckets()
    buckets.set({NODE: 10_000_000, PARIS: 1000}, 0.0)
    demands = [(Priority.BOOT, PARIS, MIN_BURST_BYTES)] * 20 + [
        (Priority.PLACEMENT, RENNES, 1_000_000)
    ]
    rennes_bytes = sum(
        size
        for _, ticket, size in simulate_grants(buckets, demands, 10)
        if RENNES in ticket.rates
    )
    assert rennes_bytes > 0.9 * 10_000_000 * 10


def test_a_released_ticket_gives_up_its_place_in_the_queue():
    buckets = TokenBuckets()
    buckets.set({NODE: MIN_BURST_BYTES}, 0.0)
    first, second = (Ticket(Priority.READ, (NODE,)) for _ in range(2))
    assert buckets.try_acquire(first, MIN_BURST_BYTES, 0.0) == MIN_BURST_BYTES
    assert not buckets.try_acquire(first, MIN_BURST_BYTES, 0.1)
    assert not buckets.try_acquire(second, MIN_BURST_BYTES, 0.1)
    # The first ticket is next in line, but does not claim its tokens.
    assert not buckets.try_acquire(second, MIN_BURST_BYTES, 1.0)
    buckets.release(first)
    assert buckets.try_acquire(second, MIN_BURST_BYTES, 1.0) == MIN_BURST_BYTES


def test_excess_bytes_delay_the_next_grant():
    buckets = TokenBuckets()
    buckets.set({NODE: MIN_BURST_BYTES}, 0.0)
    ticket = Ticket(Priority.READ, (NODE,))
    assert buckets.try_acquire(ticket, MIN_BURST_BYTES, 0.0)
    buckets.adjust(ticket, 2 * MIN_BURST_BYTES)
    assert not buckets.try_acquire(ticket, MIN_BURST_BYTES, 2.9)
    assert buckets.retry_delay(ticket) == (pytest.approx(0.1), NODE)
    assert buckets.try_acquire(ticket, MIN_BURST_BYTES, 3.0)


def test_without_a_limit_requests_are_granted_immediately():
    buckets = TokenBuckets()
    ticket = Ticket(Priority.REPAIR, (NODE, PARIS))
    assert buckets.try_acquire(ticket, 10**9, 0.0) == 10**9
    buckets.set({NODE: 1000.0}, 0.0)
    buckets.try_acquire(ticket, MIN_BURST_BYTES, 0.0)
    assert not buckets.try_acquire(ticket, MIN_BURST_BYTES, 0.0)
    buckets.set({}, 0.0)
    assert buckets.try_acquire(ticket, MIN_BURST_BYTES, 0.0) == MIN_BURST_BYTES
    assert not buckets.waiting
