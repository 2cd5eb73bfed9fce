# SPDX-License-Identifier: Apache-2.0
"""Lanes share their threads out; patience ends for who drips (P6)."""

import threading

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.replication.rpc.deadlines import (
    MinimumRatePolicy,
    TimeAllowance,
)
from glance_geo.replication.rpc.fair_pool import FairThreadPool


@pytest.fixture
def lane():
    made = []

    def one(*arguments):
        made.append(FairThreadPool('test', *arguments))
        return made[-1]

    yield one
    for each in made:
        each.stop()


class Gate:
    """Work that goes on until it is let go."""

    def __init__(self):
        self.begun, self._open = threading.Event(), threading.Event()

    def __call__(self):
        self.begun.set()
        assert self._open.wait(60)
        return 'done'

    def open(self):
        self._open.set()


def test_p6_one_owner_has_no_more_than_its_share(lane):
    shared, gates = lane(4, 2), [Gate() for _ in range(6)]
    greedy = [shared.submit('greedy', gate) for gate in gates]
    assert gates[0].begun.wait(60) and gates[1].begun.wait(60)
    # Others get through while all of it is waiting, again and again.
    for _ in range(20):
        assert shared.submit('other', lambda: 1).result(60) == 1
    assert not any(gate.begun.is_set() for gate in gates[2:])
    for gate in gates:
        gate.open()
    assert [future.result(60) for future in greedy] == ['done'] * 6


def test_p6_owners_take_turns(lane):
    single, gate, order = lane(1), Gate(), []
    first = single.submit('greedy', gate)
    assert gate.begun.wait(60)
    futures = [
        single.submit('greedy', lambda n=n: order.append(f'greedy {n}'))
        for n in range(5)
    ]
    futures.append(single.submit('other', lambda: order.append('other')))
    gate.open()
    for future in (first, *futures):
        future.result(60)
    assert order.index('other') <= 1


def test_as_much_runs_at_once_as_there_are_threads(lane):
    """Also when it is submitted before a thread that rests has woken up."""
    shared = lane(8)
    for _ in range(20):
        gates = [Gate() for _ in range(8)]
        futures = [shared.submit('', gate) for gate in gates]
        assert all(gate.begun.wait(60) for gate in gates)
        for gate in gates:
            gate.open()
        for future in futures:
            future.result(60)


def test_what_fails_says_so_and_leaves_the_thread(lane):
    single = lane(1)
    with pytest.raises(ZeroDivisionError):
        single.submit('', lambda: 1 / 0).result(60)
    assert single.submit('', lambda: 2).result(60) == 2


def test_a_lane_that_stops_begins_nothing_more(lane):
    single, gate = lane(1), Gate()
    first = single.submit('', gate)
    assert gate.begun.wait(60)
    second = single.submit('', lambda: 1)
    single.stop()
    gate.open()
    assert first.result(60) == 'done'
    assert second.cancelled()
    assert single.submit('', lambda: 1).cancelled()


_PACES = st.builds(
    MinimumRatePolicy,
    st.floats(1, 60),
    st.floats(10, 1e5),
    st.floats(100, 1e5),
)


@given(_PACES, st.floats(0.001, 5), st.floats(0, 0.9))
def test_p6_who_drips_has_an_end(pace, every, share):
    """Whoever passes less than the least rate is given up after a time that
    depends on how much less, however small the steps."""
    patience, waited = TimeAllowance(pace), 0.0
    most = pace.grace / (1 - share) + every
    while patience.left:
        step = min(every, patience.left)
        patience.record_wait(step, int(share * step * pace.min_rate))
        waited += step
        assert waited <= most + 1e-3


@given(_PACES, st.integers(1, 1 << 20))
def test_p5_a_step_at_the_least_rate_does_not_use_up_the_grace(pace, length):
    stepping = pace.in_steps(length)
    patience = TimeAllowance(stepping)
    for _ in range(20):
        seconds = min(length / pace.min_rate, pace.limit / 40)
        patience.record_wait(seconds)
        assert patience.left
        patience.record_wait(0, length)


@given(
    _PACES,
    st.lists(st.tuples(st.floats(0, 1), st.integers(0, 10**9)), max_size=200),
)
def test_p6_no_speed_buys_more_than_the_grace(pace, steps):
    patience = TimeAllowance(pace)
    for seconds, passed in steps:
        patience.record_wait(seconds, passed)
        assert patience.left <= pace.grace


@given(_PACES, st.floats(0.01, 0.5), st.integers(1, 200))
def test_p6_who_keeps_the_least_rate_is_waited_for(pace, part, steps):
    patience = TimeAllowance(pace)
    for _ in range(steps):
        seconds = min(part * pace.grace, pace.limit / (2 * steps))
        patience.record_wait(seconds, int(pace.min_rate * seconds * 1.1) + 1)
        assert patience.left
