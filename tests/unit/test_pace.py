# SPDX-License-Identifier: Apache-2.0
"""Over how many connections a provider is asked, on links of several kinds."""

from glance_geo.core.transfer.concurrency import ConcurrencyControl

FIRST = ConcurrencyControl().connections


def run(pace, link, seconds, began=0.0):
    """Read for a while over a link; return how many connections there were
    at each moment.

    :param link: returns bytes a second, by the number of connections
    """
    found = []
    for tick in range(round(10 * seconds)):
        now = began + tick / 10
        pace.record_bytes(link(pace.connections) // 10, pace.connections, now)
        found.append(pace.connections)
    return found


def full(connections):
    """A link that a few connections fill."""
    return 10_000_000


def lossy(connections):
    """A link on which each connection has a share of its own."""
    return 200_000 * connections


def test_there_are_more_where_packets_are_lost():
    assert max(run(ConcurrencyControl(), lossy, 60)) > 4 * FIRST


def test_those_that_bring_nothing_are_left_one_by_one():
    """Or a few that are slow still would carry all that the others did."""
    counts = run(ConcurrencyControl(), full, 50)
    assert max(counts) == 2 * FIRST
    assert counts[-1] == FIRST
    assert all(a - b <= 1 for a, b in zip(counts, counts[1:], strict=False))


def test_those_that_brought_nothing_do_not_stay():
    """Also where so many go that it takes longer than a number is kept."""

    def link(connections):
        return lossy(min(connections, 2 * FIRST))

    counts = run(ConcurrencyControl(), link, 1200)
    assert max(counts) == 4 * FIRST
    assert counts.count(2 * FIRST) > 600


def test_a_fast_link_gets_few_however_its_rate_varies():
    """They would take the agent's memory, and bring nothing."""
    counts = run(
        ConcurrencyControl(), lambda connections: 20 * lossy(connections), 300
    )
    assert max(counts) == 2 * FIRST


def test_no_more_than_the_provider_takes():
    pace = ConcurrencyControl()
    pace.record_rejection(FIRST)
    assert max(run(pace, lossy, 200)) == FIRST - 1


def test_fewer_are_in_use_than_there_may_be():
    """Then their number says nothing of the link."""
    pace = ConcurrencyControl()
    for tick in range(1000):
        pace.record_bytes(100, FIRST - 1, tick / 10)
    assert pace.connections == FIRST
