# SPDX-License-Identifier: Apache-2.0
"""The agent's periodic tasks, work queues and thread pool."""

import threading
import weakref

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.runtime.pool import ThreadPool
from glance_geo.replication.runtime.workqueue import WorkQueue
from tests.support.harness.polling import wait


def recording_task(simulation, runtime, interval, duration=0.0, **options):
    """Start a task; return it and the list of its start times."""
    starts = []

    def run_once():
        starts.append(simulation.now)
        runtime.clock.sleep(duration)
        return interval

    task = runtime.task('task', run_once, **options)
    task.start()
    return task, starts


def test_a_task_runs_at_its_interval_until_it_stops(simulation, runtime):
    task, starts = recording_task(simulation, runtime, 10, initial_delay=3)
    simulation.run(25)
    assert runtime.tasks == [task]
    task.stop()
    task.wake()
    simulation.run(100)
    assert starts == [3, 13, 23]
    assert runtime.tasks == []


def test_wakeups_within_the_debounce_cause_one_run(simulation, runtime):
    task, starts = recording_task(simulation, runtime, None, debounce=2)
    for _ in range(2):
        simulation.run(1)
        task.wake()
    simulation.run(100)
    assert starts == [0, 3]


def test_a_task_that_is_woken_while_running_runs_again(simulation, runtime):
    task, starts = recording_task(simulation, runtime, None, duration=5)
    simulation.run(1)
    task.wake()
    task.wake()
    simulation.run(100)
    assert starts == [0, 5]


def test_stop_waits_for_the_current_run(simulation, runtime):
    task, _ = recording_task(simulation, runtime, 1, duration=5)
    simulation.run(1)
    task.stop()
    assert task.status().runs == 1


def test_p9_a_task_reports_an_error_until_it_succeeds(simulation, runtime):
    failures = [OSError('disk full')]

    def run_once():
        if failures:
            raise failures.pop()

    task = runtime.task('gc', run_once)
    task.start()
    simulation.run(9)
    assert task.status().error == 'gc: disk full'
    simulation.run(2)
    assert task.status().error is None


def test_p9_a_failed_step_does_not_prevent_the_next_one(simulation, runtime):
    steps = []

    def run_once():
        task.attempt('Dividing', lambda: 1 / 0)
        task.attempt('Counting', lambda: steps.append(1))
        return 10

    task = runtime.task('task', run_once)
    task.start()
    simulation.run(25)
    assert len(steps) == 3
    assert task.errors == {'Dividing': 'division by zero'}


def test_p3_blocked_tasks_delay_only_tasks_under_their_limit(
    simulation, runtime
):
    limit, starts = runtime.limit(2), []

    def block(number):
        starts.append(number)
        runtime.clock.sleep(60)

    tasks = [runtime.task('peer', lambda n=n: block(n)) for n in range(5)]
    for task in tasks:
        task.run_under(limit)
        task.start()
    simulation.run(1)
    assert starts == [0, 1]
    tasks[4].run_under(None)
    simulation.run(1)
    assert starts == [0, 1, 4]
    simulation.run(600)
    assert starts == [0, 1, 4, 2, 3]


def test_map_limits_concurrency_and_keeps_the_order(simulation, runtime):
    def double(number):
        runtime.clock.sleep(10)
        return 2 * number

    assert runtime.map('map', double, range(6), 3) == [0, 2, 4, 6, 8, 10]
    assert simulation.now == pytest.approx(20, abs=0.1)
    assert runtime.map('map', double, [], 3) == []
    with pytest.raises(ZeroDivisionError):
        runtime.map('map', lambda number: 1 / number, [1, 0, 2], 2)


def test_a_queue_merges_additions_and_serializes_each_key(simulation, runtime):
    starts = []

    def process(key):
        starts.append((key, simulation.now))
        runtime.clock.sleep(5)

    queue = WorkQueue(runtime, 'queue', process, Backoff(1), concurrency=3)
    for key in 'aab':
        queue.add(key)
    queue.start()
    simulation.run(1)
    queue.add('a')
    queue.add('a')
    simulation.run(100)
    assert starts == [('a', 0), ('b', 0), ('a', 5)]
    assert 'a' not in queue


def test_the_earliest_delay_of_a_key_applies(simulation, runtime):
    starts = []
    queue = WorkQueue(
        runtime, 'queue', lambda _: starts.append(simulation.now), Backoff(1)
    )
    queue.start()
    for delay in (30, 10, 20):
        queue.add('a', delay)
    simulation.run(100)
    assert starts == [10]


def test_p9_a_failed_key_backs_off_and_leaves_no_state(simulation, runtime):
    starts, failing = [], {'a'}

    def process(key):
        starts.append(simulation.now)
        if key in failing:
            raise OSError('disk full')

    queue = WorkQueue(runtime, 'queue', process, Backoff(10, 10_000))
    queue.start()
    queue.add('a')
    simulation.run(900)
    assert len(starts) == 7
    queue.add('b')
    simulation.run(0)
    assert queue.tasks[0].status().error == 'queue, a: disk full'
    failing.clear()
    queue.retry_failed()
    simulation.run(10)
    assert not queue.failures()
    assert 'a' not in queue
    assert queue.tasks[0].status().error is None


def test_a_key_is_processed_in_the_caller_unless_it_is_in_progress(
    simulation, runtime
):
    starts = []

    def process(key):
        starts.append(simulation.now)
        runtime.clock.sleep(5)

    queue = WorkQueue(runtime, 'queue', process, Backoff(1))
    queue.process_now('a')
    assert starts == [0] and 'a' not in queue
    queue.start()
    queue.add('a')
    simulation.run(1)
    queue.process_now('a')
    simulation.run(100)
    assert starts == [0, 5, 10]


@given(st.integers(1, 10_000), st.floats(0.01, 60), st.floats(60, 3600))
def test_backoff_grows_and_is_bounded(failures, initial, maximum):
    backoff = Backoff(initial, maximum)
    delays = [backoff.delay(n) for n in (1, failures, failures + 1)]
    assert delays == sorted(delays)
    assert delays[0] == initial and delays[2] <= maximum
    assert backoff.delay(40) == maximum


def threads(name):
    return sum(thread.name == name for thread in threading.enumerate())


def test_the_pool_is_bounded_and_its_idle_threads_exit():
    pool = ThreadPool(max_threads=3, idle_seconds=0.01)
    before, resume, done = set(threading.enumerate()), threading.Event(), []
    for _ in range(20):
        pool.spawn('bounded', lambda: done.append(resume.wait(60)))
    assert threads('bounded') == 3
    resume.set()
    wait(lambda: len(done) == 20)
    wait(lambda: set(threading.enumerate()) <= before)


@pytest.mark.parametrize(
    'refused', [['job', 'job'], ['job', 'timers']], ids='-'.join
)
def test_a_job_runs_although_threads_fail_to_start(
    monkeypatch, caplog, refused
):
    start, refused = threading.Thread.start, list(refused)

    def start_or_refuse(thread):
        if thread.name in refused:
            refused.remove(thread.name)
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, 'start', start_or_refuse)
    monkeypatch.setattr(
        'glance_geo.replication.runtime.pool._START_RETRY_SECONDS', 0.01
    )
    pool, finished = ThreadPool(max_threads=1), threading.Event()
    try:
        pool.spawn('job', finished.set)
        pool.call_later(3600, lambda: None)
        assert finished.wait(60)
    finally:
        pool.stop()
    assert not refused and "Cannot start a thread for 'job'" in caplog.text


def test_an_idle_thread_does_not_keep_its_last_job(threaded_runtime):
    finished = threading.Event()
    reference = weakref.ref(finished)
    threaded_runtime.scheduler.spawn('job', finished.set)
    assert finished.wait(60)
    del finished
    wait(lambda: reference() is None, 10)


def test_stop_ends_all_threads_although_work_is_scheduled(threaded_runtime):
    before, runs = set(threading.enumerate()), []

    def run_hourly():
        runs.append(1)
        return 3600

    threaded_runtime.task('hourly', run_hourly, initial_delay=0.01).start()
    wait(lambda: runs)
    threaded_runtime.stop()
    wait(lambda: set(threading.enumerate()) <= before, 10)


def test_blocks_and_jobs_share_a_limit_in_order_of_arrival(
    runtime, simulation
):
    limit, starts = runtime.limit(1), []

    def work(name):
        starts.append((name, round(simulation.now)))
        runtime.clock.sleep(10)

    def fail_in_block(name):
        with pytest.raises(OSError), limit.slot(runtime.clock):
            work(name)
            raise OSError

    simulation.after(0, lambda: fail_in_block('first'))
    simulation.after(1, lambda: limit.spawn('job', lambda: work('second')))
    simulation.after(2, lambda: fail_in_block('third'))
    simulation.run(60)
    assert starts == [('first', 0), ('second', 10), ('third', 20)]
    assert limit.counts() == (0, 0)
