# SPDX-License-Identifier: Apache-2.0
"""Concurrency control: the number of connections on several kinds of link."""

from glance_geo.core.transfer.concurrency import (
    MAX_REQUESTS,
    ConcurrencyControl,
    Connections,
)

FIRST = ConcurrencyControl().connections


def run(control, link, seconds, began=0.0):
    """Simulate a read and return the connection count at each tick.

    :param link: maps a connection count to a rate in bytes per second
    """
    counts = []
    for tick in range(round(10 * seconds)):
        now = began + tick / 10
        control.record_bytes(
            link(control.connections) // 10, control.connections, now
        )
        counts.append(control.connections)
    return counts


def full(connections):
    """A link that a few connections saturate."""
    return 10_000_000


def lossy(connections):
    """A link on which packet loss limits each connection separately."""
    return 200_000 * connections


def test_lossy_link_gets_more_connections():
    assert max(run(ConcurrencyControl(), lossy, 60)) > 4 * FIRST


def test_useless_connections_are_closed_one_by_one():
    """Otherwise a few slow connections would take over the whole load."""
    counts = run(ConcurrencyControl(), full, 50)
    assert max(counts) == 2 * FIRST
    assert counts[-1] == FIRST
    assert all(a - b <= 1 for a, b in zip(counts, counts[1:], strict=False))


def test_useless_connections_are_not_kept():
    """This holds even if closing them outlasts one measurement period."""

    def link(connections):
        return lossy(min(connections, 2 * FIRST))

    counts = run(ConcurrencyControl(), link, 1200)
    assert max(counts) == 4 * FIRST
    assert counts.count(2 * FIRST) > 600


def test_fast_link_gets_few_connections():
    """More connections would use memory without adding throughput."""
    counts = run(
        ConcurrencyControl(), lambda connections: 20 * lossy(connections), 300
    )
    assert max(counts) == 2 * FIRST


def test_connections_stay_within_the_provider_limit():
    control = ConcurrencyControl()
    control.record_rejection(FIRST)
    assert max(run(control, lossy, 200)) == FIRST - 1


def test_limit_is_unchanged_while_connections_are_unused():
    """Unused connections give no information about the link."""
    control = ConcurrencyControl()
    for tick in range(1000):
        control.record_bytes(100, FIRST - 1, tick / 10)
    assert control.connections == FIRST


def open_all(connections, provider):
    """Open as many requests as allowed, and return the provider's count."""
    while connections.may_open(provider):
        connections.open(provider)
    return connections.count(provider)


def test_stalled_providers_leave_requests_for_other_providers():
    connections = Connections()
    counts = [open_all(connections, f'site{n}') for n in range(11)]
    assert counts == [8] * 6 + [1] * 4 + [0]
    assert sum(counts) == MAX_REQUESTS


def test_the_request_limit_does_not_slow_down_a_lossy_link():
    connections = Connections()
    for tick in range(600):
        count = open_all(connections, 'paris')
        connections.control('paris').record_bytes(
            lossy(count) // 10, count, tick / 10
        )
    assert count == max(run(ConcurrencyControl(), lossy, 60))
    assert open_all(connections, 'nantes') == 1


def test_measurements_of_an_unused_provider_are_discarded():
    connections = Connections()
    unused, used = connections.control('paris'), connections.control('nantes')
    connections.open('nantes')
    for now in (0.0, 4000.0):
        connections.discard_unused(now)
    assert connections.control('paris') is not unused
    assert connections.control('nantes') is used
