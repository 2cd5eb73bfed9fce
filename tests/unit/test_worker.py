# SPDX-License-Identifier: Apache-2.0
"""A periodic worker keeps running despite failures."""

import threading

import pytest

from glance_geo.core import errors
from glance_geo.replication.runtime.worker import Worker
from tests.support.agents import wait


@pytest.fixture
def started():
    workers = []

    def start(*arguments, **options):
        workers.append(Worker('test', *arguments, **options))
        workers[-1].start()
        return workers[-1]

    yield start
    for worker in workers:
        worker.stop()


def test_worker_repeats_after_the_returned_delay(started):
    runs = []
    started(lambda: runs.append(1) or 0.0)
    wait(lambda: len(runs) > 20)


def test_worker_waits_until_it_is_woken(started):
    runs = threading.Semaphore(0)
    worker = started(lambda: runs.release())
    assert runs.acquire(timeout=20)
    assert not runs.acquire(timeout=0.05)
    worker.wake()
    assert runs.acquire(timeout=20)


def test_a_wake_during_the_work_is_not_lost(started):
    runs = []

    def once():
        runs.append(1)
        if len(runs) < 5:
            worker.wake()

    worker = Worker('test', once)
    worker.start()
    wait(lambda: len(runs) == 5)
    worker.stop()


def test_failure_is_reported_and_the_worker_continues(started):
    runs, bad = [], [True]

    def fail():
        if bad:
            raise errors.Unreachable('site paris does not answer')

    def once():
        worker.attempt('Asking paris', fail)
        runs.append(1)
        return 0.01

    worker = Worker('test', once)
    worker.start()
    wait(lambda: len(runs) > 3)
    status = worker.status()
    assert status['error'] == 'Asking paris: site paris does not answer'
    assert status['runs'] > 2 and status['last_run_seconds_ago'] < 20
    bad.clear()
    wait(lambda: worker.status()['error'] is None)
    worker.stop()


def test_unexpected_exception_does_not_stop_the_worker(started):
    runs = []

    def once():
        runs.append(1)
        if len(runs) == 1:
            raise ValueError('a bug')

    worker = started(once)
    wait(lambda: worker.status()['error'] == 'test: a bug')
    worker.wake()
    wait(lambda: worker.status()['error'] is None)


def test_worker_stops_while_it_waits(started):
    worker = started(lambda: 3600.0, initial_delay=3600.0)
    worker.stop()
    assert worker.stopping and worker.status()['runs'] == 0


class StopsFirst(threading.Event):
    """An event that requests a stop just before it is cleared."""

    def __init__(self, worker):
        super().__init__()
        self.worker = worker

    def clear(self):
        stopper = threading.Thread(target=self.worker.stop, args=(0,))
        stopper.start()
        stopper.join()
        super().clear()


@pytest.mark.parametrize('forgets', [False, True])
def test_stop_is_not_lost_when_wakeups_are_cleared(forgets):
    def once():
        if forgets:
            worker._woken = StopsFirst(worker)
            worker.clear_wakeups()

    worker = Worker('test', once)
    if not forgets:
        worker._woken = StopsFirst(worker)
    worker.start()
    worker._thread.join(5)
    assert not worker._thread.is_alive()
