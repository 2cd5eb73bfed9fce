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
    schedule.providers.meet('paris', SourceRank.WHOLE)

    def purpose():
        return schedule.next('paris', 1, 0.0).purpose

    schedule.wants.plan({1: bitmaps.ALL}, Priority.REPAIR)
    assert purpose() is Priority.REPAIR
    schedule.wants.plan({2: bitmaps.ALL}, Priority.PLACEMENT)
    assert purpose() is Priority.PLACEMENT
    schedule.wants.read('a guest', {3: 1}, Priority.BOOT)
    schedule.wants.read('a reader', {3: 2})
    assert purpose() is Priority.BOOT
    schedule.wants.settle(3, 1)
    assert purpose() is Priority.READ
    schedule.wants.read('a reader', {})
    assert purpose() is Priority.PLACEMENT


def test_p6_others_take_over_what_a_full_link_does_not_let_through():
    schedule = Schedule(random.Random(1))
    for name in ('paris', 'nantes'):
        schedule.providers.meet(name, SourceRank.WHOLE)
    schedule.wants.read('a reader', {1: 1})
    request = schedule.next('paris', 1, 0.0)
    assert schedule.next('nantes', 1, 1.0) is None
    schedule.ended(request, 2.0, failed=False)
    assert schedule.next('paris', 1, 2.0) is None
    request = schedule.next('nantes', 1, 2.0)
    assert request.parts == {1: 1}
    # It did not fail, nor is it said to lack anything.
    assert request.without == frozenset()
    schedule.ended(request, 2.1, failed=False)
    assert schedule.next('paris', 1, 3.0).parts == {1: 1}


def test_p5_no_request_names_more_than_may_be_asked():
    """Where others have some of it, more is offered than is to come."""
    schedule = Schedule(random.Random(1))
    schedule.providers.meet('paris', SourceRank.WHOLE)
    schedule.providers.meet('nantes', SourceRank.PART)
    schedule.providers.has('nantes', 0, 1)
    schedule.wants.plan(dict.fromkeys(range(1, 300), bitmaps.ALL))
    request = schedule.next('paris', 1500, 0.0)
    assert bitmaps.checked(request.parts, NAMES_MAXIMUM)


def test_p6_what_is_read_ahead_of_one_reader_holds_up_no_other_one():
    schedule = Schedule(random.Random(1))
    schedule.providers.meet('paris', SourceRank.WHOLE)
    schedule.wants.read('a reader', dict.fromkeys(range(99), bitmaps.ALL))
    schedule.wants.read('a guest', {200: 1}, Priority.BOOT)
    assert schedule.next('paris', 48, 0.0).parts.keys() != {200}
    assert schedule.next('paris', 48, 0.0).parts == {200: 1}
    assert schedule.next('paris', 48, 0.0).parts


@given(st.lists(st.floats(0, 0.5), min_size=20, max_size=40))
def test_p5_no_chunk_is_asked_for_more_than_twice_at_once(pauses):
    """On a node that is busy itself every request is late, a hedge too."""
    schedule, now = Schedule(random.Random(1)), 0.0
    for name in ('paris', 'nantes'):
        schedule.providers.meet(name, SourceRank.WHOLE)
        schedule.providers[name].gave(2, -1.0, now)
    schedule.wants.read('a reader', {1: 0xFF})
    asked = collections.Counter()
    for name, pause in zip(itertools.cycle(('paris', 'nantes')), pauses):
        if any(each.silent for each in schedule.providers):
            break  # What was asked of it counts as lost.
        assert max(asked.values(), default=0) <= 2
        now += pause
        if request := schedule.next(name, 8, now):
            asked.update(bitmaps.each(request.parts))


@given(st.data())
def test_p5_what_is_asked_for_twice_keeps_to_a_budget(data):
    """Whoever waits for a processor, here or there, makes requests late, and
    then all of their chunks come at once."""
    schedule, now = Schedule(random.Random(1)), 0.0
    names = 'paris', 'nantes', 'brest'
    for name in names:
        schedule.providers.meet(name, SourceRank.WHOLE)
        schedule.providers[name].gave(data.draw(st.integers(1, 99)), -1.0, now)
    schedule.wants.read('a reader', dict.fromkeys(range(3), bitmaps.ALL))
    under_way, asked = [], 0
    while schedule.wants:
        for name in data.draw(st.permutations(names)) * 8:
            if request := schedule.next(name, 8, now):
                under_way.append(request)
                asked += bitmaps.count(request.parts)
        # Nobody is silent for so long that he may have gone.
        now = min(now + data.draw(st.floats(0, 1)), 2.9)
        request = under_way.pop(data.draw(st.integers(0, len(under_way) - 1)))
        for place in bitmaps.each(request.parts):
            schedule.arrived(request, *place, now)
        schedule.ended(request, now, failed=False)
    assert asked <= hedges.ALLOWED + (1 + hedges.ALLOWED_SHARE) * 3 * 64


def _slow_and_fast(chunks):
    """Return a schedule, and a request for all to the slower of two."""
    schedule = Schedule(random.Random(1))
    for name, speed in (('slow', chunks), ('fast', 1000)):
        schedule.providers.meet(name, SourceRank.WHOLE)
        schedule.providers[name].gave(speed, -1.0, 0.0)
    schedule.wants.read('a reader', {1: (1 << chunks) - 1})
    return schedule, schedule.next('slow', 2 * chunks, 0.0)


def test_p5_a_hedge_takes_the_end_of_a_request_which_is_left_there():
    schedule, first = _slow_and_fast(12)
    hedge = schedule.next('fast', 50, 2.0)
    assert hedge.parts == {1: 0xFF0}
    assert not schedule.arrived(hedge, 1, 0xFF0, 2.1)
    assert not schedule.arrived(first, 1, 0x7, 2.2)
    assert schedule.arrived(first, 1, 0x8, 2.3)


def test_p5_a_request_that_brought_all_is_read_to_its_end():
    """Its connection is kept then, and what its last frame tells is heard."""
    schedule, first = _slow_and_fast(12)
    assert schedule.next('fast', 50, 2.0)
    assert not schedule.arrived(first, 1, 0xFFF, 2.1)


def test_p5_no_budget_leaves_a_reader_to_a_source_that_drips():
    schedule, first = _slow_and_fast(60)
    for second in range(1, 7):
        schedule.arrived(first, 1, 1 << second - 1, second)
        while request := schedule.next('fast', 50, second):
            schedule.arrived(request, 1, request.parts[1], second)
            schedule.ended(request, second + 0.01, failed=False)
    assert not schedule.wants


def test_p6_a_source_that_was_fast_once_is_not_waited_for():
    schedule, first = _slow_and_fast(12)
    schedule.providers['slow'].speed = 1000.0
    schedule.arrived(first, 1, 1, 6.0)
    assert schedule.next('fast', 50, 6.0)


def test_p6_a_straggler_does_not_hedge_itself_before_a_faster_one():
    """It seems as fast as it was, since none of its requests has ended."""
    schedule = Schedule(random.Random(1))
    for name in ('slow', 'fast'):
        schedule.providers.meet(name, SourceRank.WHOLE)
        schedule.providers[name].throughput.came(100, 0.0)
        schedule.providers[name].gave(100, -1.0, 0.0)
    schedule.wants.read('a reader', {1: 0xFF})
    first = schedule.next('slow', 20, 0.0)
    schedule.arrived(first, 1, 1, 4.0)
    assert schedule.next('slow', 20, 6.0) is None
    second = schedule.next('fast', 20, 6.0)
    assert second.parts == {1: 0xFE}
    # The straggler is left when it brings what is here.
    assert not schedule.arrived(second, 1, 2, 6.1)
    assert schedule.arrived(first, 1, 2, 6.2)


def test_p5_a_member_takes_nothing_over_from_an_origin_that_a_crowd_shares():
    """Its request would be left, with chunks that others were referred to."""
    schedule = Schedule(random.Random(1))
    schedule.providers.meet('paris', SourceRank.WHOLE)
    schedule.providers.meet('nantes', SourceRank.PART)
    schedule.wants.read('a reader', {1: 0xFF})
    first = schedule.next('paris', 20, 0.0)
    schedule.arrived(first, 1, 1, 4.0)
    schedule.providers.has('nantes', 1, 0xFF)
    assert not schedule.next('nantes', 20, 6.0).parts


def test_p5_what_has_come_is_not_hedged():
    schedule, first = _slow_and_fast(12)
    schedule.wants.settle(1, 0xF00)
    assert schedule.next('fast', 50, 2.0).parts == {1: 0xFF}


def test_p5_what_a_member_is_bringing_is_not_asked_of_the_origin_too():
    """One short answer of it says little of how fast it is."""
    schedule = Schedule(random.Random(1))
    for name, standing, speed in (
        ('paris', SourceRank.WHOLE, 100),
        ('nantes', SourceRank.PART, 1),
    ):
        schedule.providers.meet(name, standing)
        schedule.providers[name].gave(speed, -1.0, 0.0)
    schedule.providers.has('nantes', 1, bitmaps.ALL)
    schedule.wants.read('a reader', {1: bitmaps.ALL})
    first = schedule.next('nantes', 16, 1.0)
    second = schedule.next('paris', 200, 1.1)
    assert second.parts and not second.parts[1] & first.parts[1]


@pytest.mark.parametrize('how', ['passes', 'ends', 'fails'])
def test_p5_a_hedge_that_brings_nothing_leaves_the_first_request(how):
    """It is still on its way, so nobody is asked for the same."""
    schedule = Schedule(random.Random(1))
    for name, speed in (('paris', 2), ('liar', 100)):
        schedule.providers.meet(name, SourceRank.WHOLE)
        schedule.providers[name].gave(speed, -1.0, 0.0)
    schedule.wants.read('a reader', {1: 0xFF})
    assert schedule.next('paris', 20, 0.0).parts == {1: 0xFF}
    hedge = schedule.next('liar', 20, 0.1)
    assert hedge.parts == {1: 0xFF}
    if how == 'passes':
        schedule.passed(hedge, 1, 0xFF, 0.2)
    schedule.ended(hedge, 0.2, failed=how == 'fails')
    assert schedule.next('paris', 20, 0.3) is None
    assert not schedule.lost(0.3)


@pytest.mark.parametrize('is_held_back', [True, False])
def test_p5_what_waits_for_the_own_budget_is_not_asked_again(is_held_back):
    """A second request would be paid from the same budget."""
    schedule = Schedule(random.Random(1))
    schedule.providers.meet('paris', SourceRank.WHOLE)
    schedule.providers['paris'].gave(10, -1.0, 0.0)
    schedule.wants.plan({1: 0xFF}, Priority.PLACEMENT)
    first = schedule.next('paris', 20, 0.0)
    if is_held_back:
        first.hold_back()
    assert (schedule.next('paris', 20, 3.0) is None) is is_held_back


def test_p5_one_connection_that_hangs_does_not_make_a_provider_silent():
    """Others would be asked for all that its other connections bring."""
    schedule = Schedule(random.Random(1))
    for name in ('paris', 'nantes'):
        schedule.providers.meet(name, SourceRank.WHOLE)
    schedule.wants.read('a reader', {1: 0xFF})
    schedule.next('paris', 20, 0.0)
    schedule.wants.read('another', {2: 0xFF})
    sound = schedule.next('paris', 20, 0.0)
    schedule.arrived(sound, 2, 1, 59.0)
    for now, is_silent in ((60.0, False), (120.0, True)):
        schedule.next('nantes', 20, now)
        assert schedule.providers['paris'].silent is is_silent


def test_p5_what_others_brought_during_a_silence_is_not_waited_for():
    schedule = Schedule(random.Random(1))
    for name in ('paris', 'nantes'):
        schedule.providers.meet(name, SourceRank.WHOLE)
    schedule.wants.read('a reader', {1: 0xFF})
    first = schedule.next('paris', 20, 0.0)
    second = schedule.next('nantes', 20, 60.0)
    assert first.parts == second.parts
    schedule.arrived(second, 1, 0xFF, 61.0)
    assert schedule.arrived(first, 1, 1, 62.0)


# -- the ledger ---------------------------------------------------------------
wants = st.dictionaries(
    st.integers(0, 3), st.integers(1, bitmaps.ALL), max_size=4
)


@given(st.lists(st.tuples(st.sampled_from('abc'), wants), max_size=12))
def test_p5_a_ledger_gives_a_chunk_to_one_and_names_it_to_the_others(asked):
    ledger, holders = SeedingLog('own'), {}
    for now, (node, wanted) in enumerate(asked):
        given_now, elsewhere = ledger.give(node, wanted, 100, (), now / 10)
        assert bitmaps.count(given_now) <= 100
        for place in bitmaps.each(given_now):
            # Again only to whom it was given, and so was lost there.
            assert holders.setdefault(place, node) == node
        for other, part, mask in elsewhere:
            assert other != node
            for bit in bitmaps.bits(mask):
                assert holders[part, bit] == other
                assert wanted[part] & bit
    # Who asked there in vain gets it.
    for (part, bit), node in holders.items():
        other = 'b' if node == 'a' else 'a'
        again, _ = ledger.give(other, {part: bit}, 1, {node}, 2.0)
        assert again == {part: bit}


def test_a_ledger_tells_its_news_once():
    ledger = SeedingLog('own')
    ledger.give('a', {1: 3}, 9, (), 0.0)
    news, seen = ledger.news('b', 0)
    assert news == [('a', 1, 3)]
    ledger.got(1, 4)
    ledger.got(1, 8)
    news, seen = ledger.news('b', seen)
    assert news == [('own', 1, 12)]
    assert ledger.news('b', seen) == ([], seen)


def test_a_ledger_that_began_anew_tells_all_of_its_news():
    ledger = SeedingLog('own')
    ledger.give('a', {1: 3}, 9, (), 0.0)
    assert ledger.news('b', 1000) == ([('a', 1, 3)], 1)


# -- places -------------------------------------------------------------------
@given(st.integers(0, 99), st.sets(st.integers(0, 5000)))
def test_places_are_told_in_few_bytes_and_found_again(table, indexes):
    found = {}
    for index in indexes:
        bitmaps.add(found, *bitmaps.place(table, index))
    assert bitmaps.count(found) == len(indexes)
    assert {bitmaps.index(*place) for place in bitmaps.each(found)} == indexes
    assert {bitmaps.table_of(part) for part in found} <= {table}
    assert bitmaps.checked(found, max(1, len(indexes))) == found


@given(wants, st.integers(0, 300))
def test_the_last_of_some_places_are_in_their_order(places, most):
    every = list(bitmaps.each(places))
    found = bitmaps.last_of(places.items(), most)
    assert list(bitmaps.each(found)) == every[max(0, len(every) - most) :]


@pytest.mark.parametrize(
    'places',
    [None, [], {'1': 1}, {1: 0}, {1: -1}, {1: 1 << 64}, {-1: 1}, {1 << 45: 1}]
    + [{1: True}, {1: 3}, {1: 1, 2: 1}],
)
def test_p7_places_that_a_peer_names_are_checked(places):
    with pytest.raises(errors.PeerMisbehaved):
        bitmaps.checked(places, 1)
