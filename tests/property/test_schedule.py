# SPDX-License-Identifier: Apache-2.0
"""P5, P6: what a node asks of whom, and whom it refers to whom."""

import collections
import itertools
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.transfer import parts
from glance_geo.core.transfer.ledger import Ledger
from glance_geo.core.transfer.provider import Standing
from glance_geo.core.transfer.purpose import Purpose
from glance_geo.core.transfer.schedule import Schedule
from glance_geo.replication.api.documents import NAMES_MAXIMUM


# -- the schedule -------------------------------------------------------------
def test_p6_a_request_goes_on_the_account_of_the_most_urgent():
    schedule = Schedule(random.Random(1))
    schedule.providers.meet('paris', Standing.WHOLE)

    def purpose():
        return schedule.next('paris', 1, 0.0).purpose

    schedule.wants.plan({1: parts.ALL}, Purpose.REPAIR)
    assert purpose() is Purpose.REPAIR
    schedule.wants.plan({2: parts.ALL}, Purpose.PLACEMENT)
    assert purpose() is Purpose.PLACEMENT
    schedule.wants.read('a guest', {3: 1}, Purpose.BOOT)
    schedule.wants.read('a reader', {3: 2})
    assert purpose() is Purpose.BOOT
    schedule.wants.settle(3, 1)
    assert purpose() is Purpose.READ
    schedule.wants.read('a reader', {})
    assert purpose() is Purpose.PLACEMENT


def test_p6_others_take_over_what_a_full_link_does_not_let_through():
    schedule = Schedule(random.Random(1))
    for name in ('paris', 'nantes'):
        schedule.providers.meet(name, Standing.WHOLE)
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
    schedule.providers.meet('paris', Standing.WHOLE)
    schedule.providers.meet('nantes', Standing.PART)
    schedule.providers.has('nantes', 0, 1)
    schedule.wants.plan(dict.fromkeys(range(1, 300), parts.ALL))
    request = schedule.next('paris', 1500, 0.0)
    assert parts.checked(request.parts, NAMES_MAXIMUM)


def test_p6_what_is_read_ahead_of_one_reader_holds_up_no_other_one():
    schedule = Schedule(random.Random(1))
    schedule.providers.meet('paris', Standing.WHOLE)
    schedule.wants.read('a reader', dict.fromkeys(range(99), parts.ALL))
    schedule.wants.read('a guest', {200: 1}, Purpose.BOOT)
    assert schedule.next('paris', 48, 0.0).parts.keys() != {200}
    assert schedule.next('paris', 48, 0.0).parts == {200: 1}
    assert schedule.next('paris', 48, 0.0).parts


@given(st.lists(st.floats(0, 0.5), min_size=20, max_size=40))
def test_p5_no_chunk_is_asked_for_more_than_twice_at_once(pauses):
    """On a node that is busy itself every request is late, a hedge too."""
    schedule, now = Schedule(random.Random(1)), 0.0
    for name in ('paris', 'nantes'):
        schedule.providers.meet(name, Standing.WHOLE)
        schedule.providers[name].gave(2, -1.0, now)
    schedule.wants.read('a reader', {1: 0xFF})
    asked = collections.Counter()
    for name, pause in zip(itertools.cycle(('paris', 'nantes')), pauses):
        if any(each.silent for each in schedule.providers):
            break  # What was asked of it counts as lost.
        assert max(asked.values(), default=0) <= 2
        now += pause
        if request := schedule.next(name, 8, now):
            asked.update(parts.each(request.parts))


@pytest.mark.parametrize('how', ['passes', 'ends', 'fails'])
def test_p5_a_hedge_that_brings_nothing_leaves_the_first_request(how):
    """It is still on its way, so nobody is asked for the same."""
    schedule = Schedule(random.Random(1))
    for name, speed in (('paris', 2), ('liar', 100)):
        schedule.providers.meet(name, Standing.WHOLE)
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
    schedule.providers.meet('paris', Standing.WHOLE)
    schedule.providers['paris'].gave(10, -1.0, 0.0)
    schedule.wants.plan({1: 0xFF}, Purpose.PLACEMENT)
    first = schedule.next('paris', 20, 0.0)
    if is_held_back:
        first.hold_back()
    assert (schedule.next('paris', 20, 3.0) is None) is is_held_back


def test_p5_what_others_brought_during_a_silence_is_not_waited_for():
    schedule = Schedule(random.Random(1))
    for name in ('paris', 'nantes'):
        schedule.providers.meet(name, Standing.WHOLE)
    schedule.wants.read('a reader', {1: 0xFF})
    first = schedule.next('paris', 20, 0.0)
    second = schedule.next('nantes', 20, 60.0)
    assert first.parts == second.parts
    schedule.arrived(second, 1, 0xFF, 61.0)
    assert schedule.arrived(first, 1, 1, 62.0)


# -- the ledger ---------------------------------------------------------------
wants = st.dictionaries(
    st.integers(0, 3), st.integers(1, parts.ALL), max_size=4
)


@given(st.lists(st.tuples(st.sampled_from('abc'), wants), max_size=12))
def test_p5_a_ledger_gives_a_chunk_to_one_and_names_it_to_the_others(asked):
    ledger, holders = Ledger('own'), {}
    for now, (node, wanted) in enumerate(asked):
        given_now, elsewhere = ledger.give(node, wanted, 100, (), now / 10)
        assert parts.count(given_now) <= 100
        for place in parts.each(given_now):
            # Again only to whom it was given, and so was lost there.
            assert holders.setdefault(place, node) == node
        for other, part, mask in elsewhere:
            assert other != node
            for bit in parts.bits(mask):
                assert holders[part, bit] == other
                assert wanted[part] & bit
    # Who asked there in vain gets it.
    for (part, bit), node in holders.items():
        other = 'b' if node == 'a' else 'a'
        again, _ = ledger.give(other, {part: bit}, 1, {node}, 2.0)
        assert again == {part: bit}


def test_a_ledger_tells_its_news_once():
    ledger = Ledger('own')
    ledger.give('a', {1: 3}, 9, (), 0.0)
    news, seen = ledger.news('b', 0)
    assert news == [('a', 1, 3)]
    ledger.got(1, 4)
    ledger.got(1, 8)
    news, seen = ledger.news('b', seen)
    assert news == [('own', 1, 12)]
    assert ledger.news('b', seen) == ([], seen)


def test_a_ledger_that_began_anew_tells_all_of_its_news():
    ledger = Ledger('own')
    ledger.give('a', {1: 3}, 9, (), 0.0)
    assert ledger.news('b', 1000) == ([('a', 1, 3)], 1)


# -- places -------------------------------------------------------------------
@given(st.integers(0, 99), st.sets(st.integers(0, 5000)))
def test_places_are_told_in_few_bytes_and_found_again(table, indexes):
    found = {}
    for index in indexes:
        parts.add(found, *parts.place(table, index))
    assert parts.count(found) == len(indexes)
    assert {parts.index(*place) for place in parts.each(found)} == indexes
    assert {parts.table_of(part) for part in found} <= {table}
    assert parts.checked(found, max(1, len(indexes))) == found


@pytest.mark.parametrize(
    'places',
    [None, [], {'1': 1}, {1: 0}, {1: -1}, {1: 1 << 64}, {-1: 1}, {1 << 45: 1}]
    + [{1: True}, {1: 3}, {1: 1, 2: 1}],
)
def test_p7_places_that_a_peer_names_are_checked(places):
    with pytest.raises(errors.PeerMisbehaved):
        parts.checked(places, 1)
