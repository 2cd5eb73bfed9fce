# SPDX-License-Identifier: Apache-2.0
"""The work queue retries failed work without blocking other work."""

import threading
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.images.unreferenced import COPY, obsolete_references
from glance_geo.replication.runtime.work_queue import WorkQueue, backoff_delay
from tests.support.agents import wait


def run(work, wanted, retry=0.01):
    done, finished = [], threading.Event()

    def once(key, value):
        done.append((key, value))
        result = work(key, value)
        if wanted(done):
            finished.set()
        return result

    queue = WorkQueue('test', once, retry)
    return queue, done, finished


def test_failed_work_is_retried_while_other_work_continues():
    tries = []

    def work(key, value):
        if key == 'bad':
            tries.append(value)
            if len(tries) == 1:
                raise errors.Unreachable('no')
            if len(tries) == 2:
                raise ValueError('a bug')
            return len(tries) > 3
        return True

    queue, done, finished = run(work, lambda done: len(done) == 7)
    queue.put('bad', 1)
    for key in 'abc':
        queue.put(key, 0)
    queue.start()
    assert finished.wait(20)
    queue.stop()
    # The other keys did not wait for the failing one.
    assert [key for key, _ in done[:4]] == ['bad', 'a', 'b', 'c']
    assert tries == [1] * 4


def test_key_requested_while_running_runs_again():
    """The running attempt may have missed the change."""

    def work(key, value):
        if len(done) == 1:
            queue.put_if_absent('a', 2)
            queue.put_if_absent('a', 3)
        return True

    queue, done, finished = run(work, lambda done: len(done) == 2)
    queue.put('a', 1)
    queue.start()
    assert finished.wait(20)
    queue.stop()
    assert done == [('a', 1), ('a', 3)]


def test_the_newest_value_of_a_key_counts():
    queue, done, finished = run(lambda *_: True, lambda done: bool(done))
    queue.put('a', 1)
    queue.put('a', 2)
    queue.start()
    assert finished.wait(20)
    queue.stop()
    assert done == [('a', 2)]


def test_new_value_replaces_a_failed_one():
    seen = []

    def work(key, value):
        seen.append(value)
        if value == 'old':
            queue.put(key, 'new')
            return False
        return True

    queue, _, finished = run(work, lambda done: ('a', 'new') in done)
    queue.put('a', 'old')
    queue.start()
    assert finished.wait(20)
    queue.stop()
    assert seen == ['old', 'new']


@given(st.integers(1, 10_000), st.floats(0.01, 60), st.floats(60, 3600))
def test_backoff_grows_and_is_bounded(tries, first, longest):
    pauses = [backoff_delay(n, first, longest) for n in (1, tries, tries + 1)]
    assert pauses == sorted(pauses)
    assert pauses[0] == first and pauses[2] <= longest
    assert backoff_delay(40, first, longest) == longest


def test_backoff_grows_until_the_key_is_updated():
    tries = []
    queue = WorkQueue('test', lambda key, value: tries.append(value), 0.001)

    def pause():
        return (queue.next_retry('a') or (0, 0))[1]

    queue.start()
    queue.put('a', 'old')
    wait(lambda: pause() > 0.5)
    assert len(tries) < 15, 'the pauses double'
    queue.put_if_absent('a', 'the same')
    assert pause() > 0.5
    queue.retry_now('a')
    wait(lambda: len(tries) > 11)
    assert set(tries) == {'old'}
    wait(lambda: pause() > 0.5)
    queue.put('a', 'new')
    wait(lambda: 'new' in tries)
    queue.stop()


def test_retry_request_during_an_attempt_is_not_lost():
    tries = []

    def work(key, value):
        tries.append(key)
        queue.retry_now('a')
        return False

    queue = WorkQueue('test', work, 0.001)
    queue.start()
    queue.put('a', 1)
    wait(lambda: len(tries) > 40)  # with backoff this would take years
    queue.stop()


def test_concurrency_is_bounded_with_one_long_task_at_a_time():
    together, running, lock = set(), [], threading.Lock()

    def work(key, value):
        with lock:
            running.append(key)
            together.add(tuple(sorted(running)))
        time.sleep(0.01)
        with lock:
            running.remove(key)
        if key == 'a' and value < 3:
            queue.put('a', value + 1)
        return True

    queue = WorkQueue(
        'test', work, 0.01, threads=3, is_long=lambda key: key.isupper()
    )
    for key in 'aABbCcDdEe':
        queue.put(key, 0)
    queue.start()
    wait(lambda: not queue and not running)
    queue.stop()
    assert max(map(len, together)) == 3
    for snapshot in together:
        assert len({*snapshot}) == len(snapshot), (
            'one thing is not done twice at once'
        )
        assert sum(key.isupper() for key in snapshot) <= 1


pairs = st.sets(
    st.tuples(st.sampled_from('xyz'), st.sampled_from(['1', '2', COPY]))
)


@given(pairs, pairs, pairs, st.booleans())
def test_p8_listed_and_unreleased_references_are_kept(
    kept, listed, asked, deleted
):
    obsolete = set(obsolete_references(kept, listed, asked, deleted))
    assert obsolete <= kept and not obsolete & listed
    for content, nonce in kept - obsolete:
        assert (
            (content, nonce) in listed
            or not deleted
            or (nonce == COPY and content in {c for c, _ in listed})
        )
    if not deleted:
        assert {content for content, _ in obsolete} <= {
            content for content, _ in asked
        }


def test_priority_keys_run_before_older_keys():
    queue, done, finished = run(lambda *_: True, lambda done: len(done) == 5)
    queue.priority_keys = lambda: ['nosuch', 'd', 'b']
    for key in 'abcde':
        queue.put(key, 0)
    queue.start()
    assert finished.wait(20)
    queue.stop()
    assert ''.join(key for key, _ in done) == 'dbace'


@pytest.mark.parametrize('while_tried', [False, True])
def test_priority_keys_stay_first_when_all_are_retried(while_tried):
    def work(key, value):
        if len(done) == 1 and while_tried:
            hurry()
        return len(done) > 1

    def hurry():
        queue.retry_now()
        queue.put('news', 0)

    queue, done, finished = run(work, lambda done: len(done) == 3, retry=1e6)
    queue.priority_keys = lambda: ['due']
    queue.put('due', 0)
    queue.start()
    if not while_tried:
        wait(lambda: queue.next_retry('due'))
        hurry()
    wait(finished.is_set)
    queue.stop()
    assert [key for key, _ in done] == ['due', 'due', 'news']
