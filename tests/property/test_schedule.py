# SPDX-License-Identifier: Apache-2.0
"""P5, P6: which chunks a node requests from which source, and where it
redirects other nodes.
"""

import collections
import itertools
import random

import pytest
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.core.transfer.requests import MAX_REQUEST_CHUNKS
from glance_geo.core.transfer.seeding_log import SeedingLog
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.schedule import Schedule


def schedule_of(*names, speed=None):
    """Return a schedule whose sources have the whole image."""
    schedule = Schedule(random.Random(1))
    for name in names:
        schedule.providers.register(name, SourceRank.COMPLETE)
        if speed:
            schedule.providers[name].record_request(speed, -1.0, 0.0)
    return schedule


# -- the schedule -------------------------------------------------------------
def test_p6_a_request_has_the_priority_of_the_most_urgent_demand():
    schedule = schedule_of('paris')

    def priority():
        return schedule.next_request('paris', 1, 0.0).priority

    schedule.demand.plan({1: bitmaps.ALL}, Priority.REPAIR)
    assert priority() is Priority.REPAIR
    schedule.demand.plan({2: bitmaps.ALL}, Priority.PLACEMENT)
    assert priority() is Priority.PLACEMENT
    schedule.demand.set_reader_window('a guest', {3: 1}, Priority.BOOT)
    schedule.demand.set_reader_window('a reader', {3: 2})
    assert priority() is Priority.BOOT
    schedule.demand.discard(3, 1)
    assert priority() is Priority.READ
    schedule.demand.set_reader_window('a reader', {})
    assert priority() is Priority.PLACEMENT


def test_p6_other_sources_take_over_from_a_saturated_link():
    schedule = schedule_of('paris', 'nantes')
    schedule.demand.set_reader_window('a reader', {1: 1})
    request = schedule.next_request('paris', 1, 0.0)
    assert schedule.next_request('nantes', 1, 1.0) is None
    schedule.finish_request(request, 2.0, failed=False)
    assert schedule.next_request('paris', 1, 2.0) is None
    request = schedule.next_request('nantes', 1, 2.0)
    assert request.positions == {1: 1}
    # The first source is treated neither as failed nor as lacking chunks.
    assert request.excluded_nodes == frozenset()
    schedule.finish_request(request, 2.1, failed=False)
    assert schedule.next_request('paris', 1, 3.0).positions == {1: 1}


def test_p5_no_request_exceeds_the_chunk_limit():
    """If other sources have some chunks, a request names more chunks than it
    expects.
    """
    schedule = schedule_of('paris')
    schedule.providers.register('nantes', SourceRank.PARTIAL)
    schedule.providers.record_announced('nantes', 0, 1)
    schedule.demand.plan(dict.fromkeys(range(1, 300), bitmaps.ALL))
    request = schedule.next_request('paris', 1500, 0.0)
    assert bitmaps.validate_positions(request.positions, MAX_REQUEST_CHUNKS)


def test_p6_read_ahead_does_not_delay_another_reader():
    schedule = schedule_of('paris')
    schedule.demand.set_reader_window(
        'a reader', dict.fromkeys(range(99), bitmaps.ALL)
    )
    schedule.demand.set_reader_window('a guest', {200: 1}, Priority.BOOT)
    assert schedule.next_request('paris', 48, 0.0).positions.keys() != {200}
    assert schedule.next_request('paris', 48, 0.0).positions == {200: 1}
    assert schedule.next_request('paris', 48, 0.0).positions


@given(st.lists(st.floats(0, 0.5), min_size=20, max_size=40))
def test_p5_no_chunk_has_more_than_two_requests_in_flight(pauses):
    """On an overloaded node every request is late, including the hedges."""
    schedule, now = schedule_of('paris', 'nantes', speed=2), 0.0
    schedule.demand.set_reader_window('a reader', {1: 0xFF})
    request_counts = collections.Counter()
    for name, pause in zip(itertools.cycle(('paris', 'nantes')), pauses):
        if any(provider.unresponsive for provider in schedule.providers):
            break  # Requests to an unresponsive source count as lost.
        assert max(request_counts.values(), default=0) <= 2
        now += pause
        if request := schedule.next_request(name, 8, now):
            request_counts.update(bitmaps.iter_positions(request.positions))


@given(st.randoms(use_true_random=True))
def test_p5_hedges_stay_within_their_quota(chance):
    """CPU contention at either end delays requests, and then all their chunks
    arrive at once.
    """
    schedule, now = Schedule(random.Random(1)), 0.0
    names = 'paris', 'nantes', 'brest'
    for name in names:
        schedule.providers.register(name, SourceRank.COMPLETE)
        schedule.providers[name].record_request(
            chance.randint(1, 99), -1.0, now
        )
    schedule.demand.set_reader_window(
        'a reader', dict.fromkeys(range(3), bitmaps.ALL)
    )
    in_flight, requested = [], 0
    while schedule.demand:
        for name in chance.sample(names, len(names)) * 8:
            if request := schedule.next_request(name, 8, now):
                in_flight.append(request)
                requested += bitmaps.count(request.positions)
        # No source is silent long enough to count as unresponsive.
        now = min(now + chance.choice((0, chance.random())), 2.9)
        request = in_flight.pop(chance.randrange(len(in_flight)))
        for position in bitmaps.iter_positions(request.positions):
            schedule.record_received(request, *position, now)
        schedule.finish_request(request, now, failed=False)
    # The budget is 8 chunks, and a twentieth of those that arrived.
    assert requested <= 8 + 1.05 * 3 * 64


def _slow_and_fast(chunks, **settings):
    """Return a schedule with two sources, and a request to the slower one for
    all chunks.
    """
    schedule = Schedule(random.Random(1), **settings)
    for name, speed in (('slow', chunks), ('fast', 1000)):
        schedule.providers.register(name, SourceRank.COMPLETE)
        schedule.providers[name].record_request(speed, -1.0, 0.0)
    schedule.demand.set_reader_window('a reader', {1: (1 << chunks) - 1})
    return schedule, schedule.next_request('slow', 2 * chunks, 0.0)


def test_p5_a_hedge_takes_the_tail_and_the_first_request_stops_there():
    schedule, first = _slow_and_fast(12)
    hedge = schedule.next_request('fast', 50, 2.0)
    assert hedge.positions == {1: 0xFF0}
    assert not schedule.record_received(hedge, 1, 0xFF0, 2.1)
    assert not schedule.record_received(first, 1, 0x7, 2.2)
    assert schedule.record_received(first, 1, 0x8, 2.3)


@pytest.mark.parametrize('now', [2.0, 6.0, 60.0])
def test_p5_no_chunk_is_requested_twice_without_a_hedge_budget(now):
    """The first request is late, a straggler, or without any response."""
    for hedge_budget in (0.05, 0):
        schedule, first = _slow_and_fast(12, hedge_budget=hedge_budget)
        schedule.record_received(first, 1, 1, min(now, 5.0))
        assert bool(schedule.next_request('fast', 50, now)) is bool(
            hedge_budget
        )


def test_p5_a_completed_request_is_read_to_its_end():
    """This keeps the connection reusable and delivers the last frame."""
    schedule, first = _slow_and_fast(12)
    assert schedule.next_request('fast', 50, 2.0)
    assert not schedule.record_received(first, 1, 0xFFF, 2.1)


def test_p5_the_hedge_quota_does_not_tie_a_reader_to_a_very_slow_source():
    schedule, first = _slow_and_fast(60)
    for second in range(1, 7):
        schedule.record_received(first, 1, 1 << second - 1, second)
        while request := schedule.next_request('fast', 50, second):
            schedule.record_received(request, 1, request.positions[1], second)
            schedule.finish_request(request, second + 0.01, failed=False)
    assert not schedule.demand


def test_p6_a_source_that_was_fast_once_is_not_waited_for():
    schedule, first = _slow_and_fast(12)
    schedule.providers['slow'].record_request(100_000, -100.0, 0.0)
    schedule.record_received(first, 1, 1, 6.0)
    assert schedule.next_request('fast', 50, 6.0)


def test_p6_a_straggler_does_not_hedge_itself_before_a_faster_one():
    """The straggler's speed estimate is outdated, because none of its requests
    has finished.
    """
    schedule = schedule_of('slow', 'fast', speed=100)
    schedule.demand.set_reader_window('a reader', {1: 0xFF})
    first = schedule.next_request('slow', 20, 0.0)
    schedule.record_received(first, 1, 1, 4.0)
    assert schedule.next_request('slow', 20, 6.0) is None
    second = schedule.next_request('fast', 20, 6.0)
    assert second.positions == {1: 0xFE}
    # The straggler's request is cancelled when it delivers a duplicate chunk.
    assert not schedule.record_received(second, 1, 2, 6.1)
    assert schedule.record_received(first, 1, 2, 6.2)


def test_p5_a_swarm_peer_does_not_hedge_a_shared_origin():
    """The origin's request would be cancelled, although other nodes were
    redirected here for its chunks.
    """
    schedule = schedule_of('paris')
    schedule.providers.register('nantes', SourceRank.PARTIAL)
    schedule.demand.set_reader_window('a reader', {1: 0xFF})
    first = schedule.next_request('paris', 20, 0.0)
    schedule.record_received(first, 1, 1, 4.0)
    schedule.providers.record_announced('nantes', 1, 0xFF)
    assert not schedule.next_request('nantes', 20, 6.0).positions


def test_p5_received_chunks_are_not_hedged():
    schedule, first = _slow_and_fast(12)
    schedule.demand.discard(1, 0xF00)
    assert schedule.next_request('fast', 50, 2.0).positions == {1: 0xFF}


def test_p5_chunks_in_flight_from_a_peer_are_not_requested_from_the_origin():
    """One short response from the peer says little about its speed."""
    schedule = Schedule(random.Random(1))
    for name, rank, speed in (
        ('paris', SourceRank.COMPLETE, 100),
        ('nantes', SourceRank.PARTIAL, 1),
    ):
        schedule.providers.register(name, rank)
        schedule.providers[name].record_request(speed, -1.0, 0.0)
    schedule.providers.record_announced('nantes', 1, bitmaps.ALL)
    schedule.demand.set_reader_window('a reader', {1: bitmaps.ALL})
    first = schedule.next_request('nantes', 16, 1.0)
    second = schedule.next_request('paris', 200, 1.1)
    assert second.positions and not second.positions[1] & first.positions[1]


@pytest.mark.parametrize('how', ['passes', 'ends', 'fails'])
def test_p5_an_empty_hedge_keeps_the_first_request_in_flight(how):
    """The first request is still in flight, so its chunks are not requested
    again.
    """
    schedule = Schedule(random.Random(1))
    for name, speed in (('paris', 2), ('liar', 100)):
        schedule.providers.register(name, SourceRank.COMPLETE)
        schedule.providers[name].record_request(speed, -1.0, 0.0)
    schedule.demand.set_reader_window('a reader', {1: 0xFF})
    assert schedule.next_request('paris', 20, 0.0).positions == {1: 0xFF}
    hedge = schedule.next_request('liar', 20, 0.1)
    assert hedge.positions == {1: 0xFF}
    if how == 'passes':
        schedule.record_skipped(hedge, 1, 0xFF, 0.2)
    schedule.finish_request(hedge, 0.2, failed=how == 'fails')
    assert schedule.next_request('paris', 20, 0.3) is None
    assert not schedule.unobtainable_chunks(0.3)


@pytest.mark.parametrize('is_held_back', [True, False])
def test_p5_a_locally_throttled_request_is_not_hedged(is_held_back):
    """A second request would be subject to the same rate limit."""
    schedule = schedule_of('paris', speed=10)
    schedule.demand.plan({1: 0xFF}, Priority.PLACEMENT)
    first = schedule.next_request('paris', 20, 0.0)
    if is_held_back:
        first.mark_throttled()
    assert (schedule.next_request('paris', 20, 3.0) is None) is is_held_back


def test_p5_one_hung_connection_does_not_make_a_provider_unresponsive():
    """Otherwise, the chunks on its other connections would be requested from
    other sources.
    """
    schedule = schedule_of('paris', 'nantes')
    schedule.demand.set_reader_window('a reader', {1: 0xFF})
    schedule.next_request('paris', 20, 0.0)
    schedule.demand.set_reader_window('another', {2: 0xFF})
    healthy = schedule.next_request('paris', 20, 0.0)
    schedule.record_received(healthy, 2, 1, 59.0)
    for now, is_silent in ((60.0, False), (120.0, True)):
        schedule.next_request('nantes', 20, now)
        assert schedule.providers['paris'].unresponsive is is_silent


def test_p5_a_stalled_request_is_cancelled_once_others_delivered_its_chunks():
    schedule = schedule_of('paris', 'nantes')
    schedule.demand.set_reader_window('a reader', {1: 0xFF})
    first = schedule.next_request('paris', 20, 0.0)
    second = schedule.next_request('nantes', 20, 60.0)
    assert first.positions == second.positions
    schedule.record_received(second, 1, 0xFF, 61.0)
    assert schedule.record_received(first, 1, 1, 62.0)


# -- the seeding log ----------------------------------------------------------
wants = st.dictionaries(
    st.integers(0, 3), st.integers(1, bitmaps.ALL), max_size=4
)


@given(st.lists(st.tuples(st.sampled_from('abc'), wants), max_size=12))
def test_p5_a_seeding_log_allocates_a_chunk_once_and_redirects_other_nodes(
    asked,
):
    seeding_log, holders = SeedingLog('own'), {}
    for now, (node, wanted) in enumerate(asked):
        allocated, redirects = seeding_log.allocate(
            node, wanted, 100, (), now / 10
        )
        assert bitmaps.count(allocated) <= 100
        for position in bitmaps.iter_positions(allocated):
            # A chunk is sent again only to the same node, which must have lost
            # it.
            assert holders.setdefault(position, node) == node
        for other, part, mask in redirects:
            assert other != node
            for bit in bitmaps.iter_bits(mask):
                assert holders[part, bit] == other
                assert wanted[part] & bit
    # A node that failed to get the chunk from that peer receives it directly.
    for (part, bit), node in holders.items():
        other = 'b' if node == 'a' else 'a'
        again, _ = seeding_log.allocate(other, {part: bit}, 1, {node}, 2.0)
        assert again == {part: bit}


def test_a_seeding_log_returns_each_entry_once():
    seeding_log = SeedingLog('own')
    seeding_log.allocate('a', {1: 3}, 9, (), 0.0)
    entries, seen = seeding_log.entries_since('b', 0)
    assert entries == [('a', 1, 3)]
    seeding_log.record_received(1, 4)
    seeding_log.record_received(1, 8)
    entries, seen = seeding_log.entries_since('b', seen)
    assert entries == [('own', 1, 12)]
    assert seeding_log.entries_since('b', seen) == ([], seen)


def test_a_restarted_seeding_log_returns_all_entries():
    seeding_log = SeedingLog('own')
    seeding_log.allocate('a', {1: 3}, 9, (), 0.0)
    assert seeding_log.entries_since('b', 1000) == ([('a', 1, 3)], 1)


# -- chunk positions ----------------------------------------------------------
@given(st.integers(0, 99), st.sets(st.integers(0, 5000)))
def test_positions_round_trip_through_bitmaps(table, indexes):
    positions = {}
    for index in indexes:
        bitmaps.add(positions, *bitmaps.position_of(table, index))
    assert bitmaps.count(positions) == len(indexes)
    assert {
        bitmaps.table_index(*position)
        for position in bitmaps.iter_positions(positions)
    } == indexes
    assert {bitmaps.table_of(part) for part in positions} <= {table}
    assert (
        bitmaps.validate_positions(positions, max(1, len(indexes)))
        == positions
    )


@given(wants, st.integers(0, 300))
def test_last_positions_keeps_the_order(places, most):
    all_positions = list(bitmaps.iter_positions(places))
    positions = bitmaps.last_positions(places.items(), most)
    assert (
        list(bitmaps.iter_positions(positions))
        == all_positions[max(0, len(all_positions) - most) :]
    )


@pytest.mark.parametrize(
    'places',
    [None, [], {'1': 1}, {1: 0}, {1: -1}, {1: 1 << 64}, {-1: 1}, {1 << 45: 1}]
    + [{1: True}, {1: 3}, {1: 1, 2: 1}],
)
def test_p7_positions_from_a_peer_are_validated(places):
    with pytest.raises(errors.PeerMisbehaved):
        bitmaps.validate_positions(places, 1)
