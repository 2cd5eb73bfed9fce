# SPDX-License-Identifier: Apache-2.0
"""P5, P6: what a node asks of whom, and whom it refers to whom."""

import collections
import itertools
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.transfer import bitmaps, hedges
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.core.transfer.schedule import Schedule
from glance_geo.core.transfer.seeding_log import SeedingLog
from glance_geo.replication.rpc.messages import NAMES_MAXIMUM


# -- the schedule -------------------------------------------------------------
def test_p6_a_request_goes_on_the_account_of_the_most_urgent():
    schedule = Schedule(random.Random(1))
    schedule.providers.register('paris', SourceRank.COMPLETE)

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


def test_p6_others_take_over_what_a_full_link_does_not_let_through():
    schedule = Schedule(random.Random(1))
    for name in ('paris', 'nantes'):
        schedule.providers.register(name, SourceRank.COMPLETE)
    schedule.demand.set_reader_window('a reader', {1: 1})
    request = schedule.next_request('paris', 1, 0.0)
    assert schedule.next_request('nantes', 1, 1.0) is None
    schedule.finish_request(request, 2.0, failed=False)
    assert schedule.next_request('paris', 1, 2.0) is None
    request = schedule.next_request('nantes', 1, 2.0)
    assert request.positions == {1: 1}
    # It did not fail, nor is it said to lack anything.
    assert request.excluded_nodes == frozenset()
    schedule.finish_request(request, 2.1, failed=False)
    assert schedule.next_request('paris', 1, 3.0).positions == {1: 1}


def test_p5_no_request_names_more_than_may_be_asked():
    """Where others have some of it, more is offered than is to come."""
    schedule = Schedule(random.Random(1))
    schedule.providers.register('paris', SourceRank.COMPLETE)
    schedule.providers.register('nantes', SourceRank.PARTIAL)
    schedule.providers.record_announced('nantes', 0, 1)
    schedule.demand.plan(dict.fromkeys(range(1, 300), bitmaps.ALL))
    request = schedule.next_request('paris', 1500, 0.0)
    assert bitmaps.validate_positions(request.positions, NAMES_MAXIMUM)


def test_p6_what_is_read_ahead_of_one_reader_holds_up_no_other_one():
    schedule = Schedule(random.Random(1))
    schedule.providers.register('paris', SourceRank.COMPLETE)
    schedule.demand.set_reader_window(
        'a reader', dict.fromkeys(range(99), bitmaps.ALL)
    )
    schedule.demand.set_reader_window('a guest', {200: 1}, Priority.BOOT)
    assert schedule.next_request('paris', 48, 0.0).positions.keys() != {200}
    assert schedule.next_request('paris', 48, 0.0).positions == {200: 1}
    assert schedule.next_request('paris', 48, 0.0).positions


@given(st.lists(st.floats(0, 0.5), min_size=20, max_size=40))
def test_p5_no_chunk_is_asked_for_more_than_twice_at_once(pauses):
    """On a node that is busy itself every request is late, a hedge too."""
    schedule, now = Schedule(random.Random(1)), 0.0
    for name in ('paris', 'nantes'):
        schedule.providers.register(name, SourceRank.COMPLETE)
        schedule.providers[name].record_request(2, -1.0, now)
    schedule.demand.set_reader_window('a reader', {1: 0xFF})
    asked = collections.Counter()
    for name, pause in zip(itertools.cycle(('paris', 'nantes')), pauses):
        if any(each.unresponsive for each in schedule.providers):
            break  # What was asked of it counts as lost.
        assert max(asked.values(), default=0) <= 2
        now += pause
        if request := schedule.next_request(name, 8, now):
            asked.update(bitmaps.iter_positions(request.positions))


@given(st.data())
def test_p5_what_is_asked_for_twice_keeps_to_a_budget(data):
    """Whoever waits for a processor, here or there, makes requests late, and
    then all of their chunks come at once."""
    schedule, now = Schedule(random.Random(1)), 0.0
    names = 'paris', 'nantes', 'brest'
    for name in names:
        schedule.providers.register(name, SourceRank.COMPLETE)
        schedule.providers[name].record_request(
            data.draw(st.integers(1, 99)), -1.0, now
        )
    schedule.demand.set_reader_window(
        'a reader', dict.fromkeys(range(3), bitmaps.ALL)
    )
    under_way, asked = [], 0
    while schedule.demand:
        for name in data.draw(st.permutations(names)) * 8:
            if request := schedule.next_request(name, 8, now):
                under_way.append(request)
                asked += bitmaps.count(request.positions)
        # Nobody is silent for so long that he may have gone.
        now = min(now + data.draw(st.floats(0, 1)), 2.9)
        request = under_way.pop(data.draw(st.integers(0, len(under_way) - 1)))
        for place in bitmaps.iter_positions(request.positions):
            schedule.record_received(request, *place, now)
        schedule.finish_request(request, now, failed=False)
    assert (
        asked
        <= hedges.HEDGE_QUOTA + (1 + hedges.HEDGE_QUOTA_FRACTION) * 3 * 64
    )


def _slow_and_fast(chunks):
    """Return a schedule, and a request for all to the slower of two."""
    schedule = Schedule(random.Random(1))
    for name, speed in (('slow', chunks), ('fast', 1000)):
        schedule.providers.register(name, SourceRank.COMPLETE)
        schedule.providers[name].record_request(speed, -1.0, 0.0)
    schedule.demand.set_reader_window('a reader', {1: (1 << chunks) - 1})
    return schedule, schedule.next_request('slow', 2 * chunks, 0.0)


def test_p5_a_hedge_takes_the_end_of_a_request_which_is_left_there():
    schedule, first = _slow_and_fast(12)
    hedge = schedule.next_request('fast', 50, 2.0)
    assert hedge.positions == {1: 0xFF0}
    assert not schedule.record_received(hedge, 1, 0xFF0, 2.1)
    assert not schedule.record_received(first, 1, 0x7, 2.2)
    assert schedule.record_received(first, 1, 0x8, 2.3)


def test_p5_a_request_that_brought_all_is_read_to_its_end():
    """Its connection is kept then, and what its last frame tells is heard."""
    schedule, first = _slow_and_fast(12)
    assert schedule.next_request('fast', 50, 2.0)
    assert not schedule.record_received(first, 1, 0xFFF, 2.1)


def test_p5_no_budget_leaves_a_reader_to_a_source_that_drips():
    schedule, first = _slow_and_fast(60)
    for second in range(1, 7):
        schedule.record_received(first, 1, 1 << second - 1, second)
        while request := schedule.next_request('fast', 50, second):
            schedule.record_received(request, 1, request.positions[1], second)
            schedule.finish_request(request, second + 0.01, failed=False)
    assert not schedule.demand


def test_p6_a_source_that_was_fast_once_is_not_waited_for():
    schedule, first = _slow_and_fast(12)
    schedule.providers['slow'].speed = 1000.0
    schedule.record_received(first, 1, 1, 6.0)
    assert schedule.next_request('fast', 50, 6.0)


def test_p6_a_straggler_does_not_hedge_itself_before_a_faster_one():
    """It seems as fast as it was, since none of its requests has ended."""
    schedule = Schedule(random.Random(1))
    for name in ('slow', 'fast'):
        schedule.providers.register(name, SourceRank.COMPLETE)
        schedule.providers[name].throughput.record_received(100, 0.0)
        schedule.providers[name].record_request(100, -1.0, 0.0)
    schedule.demand.set_reader_window('a reader', {1: 0xFF})
    first = schedule.next_request('slow', 20, 0.0)
    schedule.record_received(first, 1, 1, 4.0)
    assert schedule.next_request('slow', 20, 6.0) is None
    second = schedule.next_request('fast', 20, 6.0)
    assert second.positions == {1: 0xFE}
    # The straggler is left when it brings what is here.
    assert not schedule.record_received(second, 1, 2, 6.1)
    assert schedule.record_received(first, 1, 2, 6.2)


def test_p5_a_member_takes_nothing_over_from_an_origin_that_a_crowd_shares():
    """Its request would be left, with chunks that others were referred to."""
    schedule = Schedule(random.Random(1))
    schedule.providers.register('paris', SourceRank.COMPLETE)
    schedule.providers.register('nantes', SourceRank.PARTIAL)
    schedule.demand.set_reader_window('a reader', {1: 0xFF})
    first = schedule.next_request('paris', 20, 0.0)
    schedule.record_received(first, 1, 1, 4.0)
    schedule.providers.record_announced('nantes', 1, 0xFF)
    assert not schedule.next_request('nantes', 20, 6.0).positions


def test_p5_what_has_come_is_not_hedged():
    schedule, first = _slow_and_fast(12)
    schedule.demand.discard(1, 0xF00)
    assert schedule.next_request('fast', 50, 2.0).positions == {1: 0xFF}


def test_p5_what_a_member_is_bringing_is_not_asked_of_the_origin_too():
    """One short answer of it says little of how fast it is."""
    schedule = Schedule(random.Random(1))
    for name, standing, speed in (
        ('paris', SourceRank.COMPLETE, 100),
        ('nantes', SourceRank.PARTIAL, 1),
    ):
        schedule.providers.register(name, standing)
        schedule.providers[name].record_request(speed, -1.0, 0.0)
    schedule.providers.record_announced('nantes', 1, bitmaps.ALL)
    schedule.demand.set_reader_window('a reader', {1: bitmaps.ALL})
    first = schedule.next_request('nantes', 16, 1.0)
    second = schedule.next_request('paris', 200, 1.1)
    assert second.positions and not second.positions[1] & first.positions[1]


@pytest.mark.parametrize('how', ['passes', 'ends', 'fails'])
def test_p5_a_hedge_that_brings_nothing_leaves_the_first_request(how):
    """It is still on its way, so nobody is asked for the same."""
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
def test_p5_what_waits_for_the_own_budget_is_not_asked_again(is_held_back):
    """A second request would be paid from the same budget."""
    schedule = Schedule(random.Random(1))
    schedule.providers.register('paris', SourceRank.COMPLETE)
    schedule.providers['paris'].record_request(10, -1.0, 0.0)
    schedule.demand.plan({1: 0xFF}, Priority.PLACEMENT)
    first = schedule.next_request('paris', 20, 0.0)
    if is_held_back:
        first.mark_throttled()
    assert (schedule.next_request('paris', 20, 3.0) is None) is is_held_back


def test_p5_one_connection_that_hangs_does_not_make_a_provider_silent():
    """Others would be asked for all that its other connections bring."""
    schedule = Schedule(random.Random(1))
    for name in ('paris', 'nantes'):
        schedule.providers.register(name, SourceRank.COMPLETE)
    schedule.demand.set_reader_window('a reader', {1: 0xFF})
    schedule.next_request('paris', 20, 0.0)
    schedule.demand.set_reader_window('another', {2: 0xFF})
    sound = schedule.next_request('paris', 20, 0.0)
    schedule.record_received(sound, 2, 1, 59.0)
    for now, is_silent in ((60.0, False), (120.0, True)):
        schedule.next_request('nantes', 20, now)
        assert schedule.providers['paris'].unresponsive is is_silent


def test_p5_what_others_brought_during_a_silence_is_not_waited_for():
    schedule = Schedule(random.Random(1))
    for name in ('paris', 'nantes'):
        schedule.providers.register(name, SourceRank.COMPLETE)
    schedule.demand.set_reader_window('a reader', {1: 0xFF})
    first = schedule.next_request('paris', 20, 0.0)
    second = schedule.next_request('nantes', 20, 60.0)
    assert first.positions == second.positions
    schedule.record_received(second, 1, 0xFF, 61.0)
    assert schedule.record_received(first, 1, 1, 62.0)


# -- the ledger ---------------------------------------------------------------
wants = st.dictionaries(
    st.integers(0, 3), st.integers(1, bitmaps.ALL), max_size=4
)


@given(st.lists(st.tuples(st.sampled_from('abc'), wants), max_size=12))
def test_p5_a_ledger_gives_a_chunk_to_one_and_names_it_to_the_others(asked):
    ledger, holders = SeedingLog('own'), {}
    for now, (node, wanted) in enumerate(asked):
        given_now, elsewhere = ledger.allocate(node, wanted, 100, (), now / 10)
        assert bitmaps.count(given_now) <= 100
        for place in bitmaps.iter_positions(given_now):
            # Again only to whom it was given, and so was lost there.
            assert holders.setdefault(place, node) == node
        for other, part, mask in elsewhere:
            assert other != node
            for bit in bitmaps.iter_bits(mask):
                assert holders[part, bit] == other
                assert wanted[part] & bit
    # Who asked there in vain gets it.
    for (part, bit), node in holders.items():
        other = 'b' if node == 'a' else 'a'
        again, _ = ledger.allocate(other, {part: bit}, 1, {node}, 2.0)
        assert again == {part: bit}


def test_a_ledger_tells_its_news_once():
    ledger = SeedingLog('own')
    ledger.allocate('a', {1: 3}, 9, (), 0.0)
    news, seen = ledger.entries_since('b', 0)
    assert news == [('a', 1, 3)]
    ledger.record_received(1, 4)
    ledger.record_received(1, 8)
    news, seen = ledger.entries_since('b', seen)
    assert news == [('own', 1, 12)]
    assert ledger.entries_since('b', seen) == ([], seen)


def test_a_ledger_that_began_anew_tells_all_of_its_news():
    ledger = SeedingLog('own')
    ledger.allocate('a', {1: 3}, 9, (), 0.0)
    assert ledger.entries_since('b', 1000) == ([('a', 1, 3)], 1)


# -- places -------------------------------------------------------------------
@given(st.integers(0, 99), st.sets(st.integers(0, 5000)))
def test_places_are_told_in_few_bytes_and_found_again(table, indexes):
    found = {}
    for index in indexes:
        bitmaps.add(found, *bitmaps.position_of(table, index))
    assert bitmaps.count(found) == len(indexes)
    assert {
        bitmaps.table_index(*place) for place in bitmaps.iter_positions(found)
    } == indexes
    assert {bitmaps.table_of(part) for part in found} <= {table}
    assert bitmaps.validate_positions(found, max(1, len(indexes))) == found


@given(wants, st.integers(0, 300))
def test_the_last_of_some_places_are_in_their_order(places, most):
    every = list(bitmaps.iter_positions(places))
    found = bitmaps.last_positions(places.items(), most)
    assert (
        list(bitmaps.iter_positions(found))
        == every[max(0, len(every) - most) :]
    )


@pytest.mark.parametrize(
    'places',
    [None, [], {'1': 1}, {1: 0}, {1: -1}, {1: 1 << 64}, {-1: 1}, {1 << 45: 1}]
    + [{1: True}, {1: 3}, {1: 1, 2: 1}],
)
def test_p7_places_that_a_peer_names_are_checked(places):
    with pytest.raises(errors.PeerMisbehaved):
        bitmaps.validate_positions(places, 1)
