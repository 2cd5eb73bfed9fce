# SPDX-License-Identifier: Apache-2.0
"""Workers share a thread pool, and a hung worker delays no other (P3)."""

import threading
import time

import pytest

from glance_geo.replication.runtime import worker_pool
from glance_geo.replication.runtime.worker_pool import WorkerPool
from tests.support.agents import wait


@pytest.fixture
def hang():
    """Work that blocks until the test ends."""
    ends = threading.Event()
    yield lambda: ends.wait(60) and None
    ends.set()


@pytest.fixture
def make_pool():
    """Create pools that are stopped after the test."""
    pools = []

    def make(*arguments, **options):
        pools.append(WorkerPool(*arguments, **options))
        return pools[-1]

    yield make
    for pool in pools:
        pool.stop()


def threads(name):
    return sum(thread.name == name for thread in threading.enumerate())


def test_p3_hung_worker_does_not_delay_others(make_pool, hang, monkeypatch):
    """This holds even if only one thread remains from the previous run."""
    monkeypatch.setattr(worker_pool, '_IDLE_SECONDS', 0.1)
    pool, ran = make_pool('on time'), []

    def work(number):
        def once():
            if not ran[number]:
                ran[number] = 1
                return 0.6
            ran[number] = 2
            return hang() if number == 0 else None

        return once

    for number in range(4):
        ran.append(0)
        pool.worker(str(number), work(number)).start()
    wait(lambda: ran == [2, 2, 2, 2], 5)


def test_p3_hung_workers_use_at_most_half_of_the_threads(make_pool, hang):
    pool, ran = make_pool('few', max_threads=8), []
    for number in range(500):
        pool.worker(str(number), hang).start()
    for number in range(500):
        worker = pool.worker('steady', lambda n=number: ran.append(n))
        worker.may_hang = False
        worker.start()
    wait(lambda: len(ran) == 500, 5)
    assert threads('few') <= 8


def test_p3_worker_marked_responsive_overtakes_hung_workers(make_pool, hang):
    pool, ran = make_pool('heard', max_threads=8), []
    for number in range(500):
        pool.worker(str(number), hang).start()
    worker = pool.worker('heard of', lambda: ran.append(1))
    worker.start()
    assert not ran
    worker.may_hang = False
    worker.wake()
    wait(lambda: ran, 5)


def test_a_worker_that_is_woken_while_it_works_works_again(make_pool):
    pool, runs, resume = make_pool('again'), [], threading.Event()

    def once():
        runs.append(time.monotonic())
        resume.wait(10)

    worker = pool.worker('one', once)
    worker.start()
    wait(lambda: runs)
    worker.wake()
    worker.wake()
    resume.set()
    wait(lambda: len(runs) >= 2)  # an extra run is harmless
    assert threads('again') <= 3


def test_the_threads_of_a_stopped_pool_exit_although_work_is_scheduled():
    pool, runs = WorkerPool('stopped'), []

    def run_hourly():
        runs.append(1)
        return 3600

    pool.worker('hourly', run_hourly).start()
    wait(lambda: runs)
    pool.stop()
    wait(lambda: not threads('stopped'))
