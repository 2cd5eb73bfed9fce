# SPDX-License-Identifier: Apache-2.0
"""P6: thread pools are shared fairly, and slow peers time out."""

import threading

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.replication.rpc import fair_pool
from glance_geo.replication.rpc.fair_pool import FairThreadPool
from glance_geo.replication.rpc.limits import MinimumRatePolicy, TimeAllowance


@pytest.fixture
def lane():
    pools = []

    def one(*arguments):
        pools.append(FairThreadPool('test', *arguments))
        return pools[-1]

    yield one
    for pool in pools:
        pool.stop()


class Gate:
    """A task that blocks until the gate is opened."""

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
    # Other owners still run while the greedy owner's tasks are blocked.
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


def test_all_threads_run_concurrently(lane):
    """This also holds for tasks submitted before an idle thread wakes up."""
    shared = lane(8)
    for _ in range(20):
        gates = [Gate() for _ in range(8)]
        futures = [shared.submit('', gate) for gate in gates]
        assert all(gate.begun.wait(60) for gate in gates)
        for gate in gates:
            gate.open()
        for future in futures:
            future.result(60)


def test_a_failed_task_raises_and_frees_its_thread(lane):
    single = lane(1)
    with pytest.raises(ZeroDivisionError):
        single.submit('', lambda: 1 / 0).result(60)
    assert single.submit('', lambda: 2).result(60) == 2


def test_idle_threads_exit(lane, monkeypatch):
    monkeypatch.setattr(fair_pool, '_IDLE_SECONDS', 0.01)
    single = lane(1)
    for _ in range(2):
        thread = single.submit('', threading.current_thread).result(60)
        thread.join(60)
        assert not thread.is_alive()


def test_a_stopped_pool_starts_no_more_tasks(lane):
    single, gate = lane(1), Gate()
    first = single.submit('', gate)
    assert gate.begun.wait(60)
    second = single.submit('', lambda: 1)
    single.stop()
    gate.open()
    assert first.result(60) == 'done'
    assert second.cancelled()
    assert single.submit('', lambda: 1).cancelled()


_RATE_POLICIES = st.builds(
    MinimumRatePolicy,
    st.floats(1, 60),
    st.floats(10, 1e5),
    st.floats(100, 1e5),
)


@given(_RATE_POLICIES, st.floats(0.001, 5), st.floats(0, 0.9))
def test_p6_a_peer_below_the_minimum_rate_times_out(pace, every, share):
    """A peer below the minimum rate times out after a period that depends on
    its rate, however small its steps are.
    """
    allowance, waited = TimeAllowance(pace), 0.0
    max_wait = pace.grace / (1 - share) + every
    while allowance.left:
        step = min(every, allowance.left)
        allowance.record_wait(step, int(share * step * pace.min_rate))
        waited += step
        assert waited <= max_wait + 1e-3


@given(_RATE_POLICIES, st.integers(1, 1 << 20))
def test_p5_a_step_at_the_minimum_rate_does_not_use_up_the_grace_period(
    pace, length
):
    stepping = pace.in_steps(length)
    allowance = TimeAllowance(stepping)
    for _ in range(20):
        seconds = min(length / pace.min_rate, pace.limit / 40)
        allowance.record_wait(seconds)
        assert allowance.left
        allowance.record_wait(0, length)


@given(
    _RATE_POLICIES,
    st.lists(st.tuples(st.floats(0, 1), st.integers(0, 10**9)), max_size=200),
)
def test_p6_the_allowance_never_exceeds_the_grace_period(pace, steps):
    allowance = TimeAllowance(pace)
    for seconds, nbytes in steps:
        allowance.record_wait(seconds, nbytes)
        assert allowance.left <= pace.grace


@given(_RATE_POLICIES, st.floats(0.01, 0.5), st.integers(1, 200))
def test_p6_a_peer_at_the_minimum_rate_does_not_time_out(pace, part, steps):
    allowance = TimeAllowance(pace)
    for _ in range(steps):
        seconds = min(part * pace.grace, pace.limit / (2 * steps))
        allowance.record_wait(seconds, int(pace.min_rate * seconds * 1.1) + 1)
        assert allowance.left
