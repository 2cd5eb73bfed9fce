# SPDX-License-Identifier: Apache-2.0
"""A thread pool for workers that run rarely, such as one worker per peer site.

A thread for each such worker would mean hundreds of threads. A peer that does
not respond occupies a thread until the request times out. So that other
workers need not wait, the pool grows on demand up to a limit, and idle threads
exit after a minute.
"""

import heapq
import itertools
import math
import threading
import time
from collections.abc import Callable

from glance_geo.replication.runtime.worker import Worker

_IDLE_SECONDS = 60.0


class WorkerPool:
    """Runs many recurring workers on shared threads when they are due.
    Thread-safe.

    Workers that may block for a long time get at most half of the threads, so
    they cannot starve the other workers.

    :param max_threads: maximum number of threads
    """

    def __init__(self, name: str, max_threads: int = 32):
        self._name = name
        self._max_threads = max_threads
        self._changed = threading.Condition()
        self._steady = _Queue()
        self._hanging = _Queue(max_threads // 2)
        self._order = itertools.count()
        self._threads = self._idle = 0
        self._stopped = False

    def worker(
        self, name: str, run_once: Callable[[], float | None]
    ) -> 'PooledWorker':
        """Create a worker that runs on this pool once it is started.

        :param run_once: performs the task; returns the seconds until the next
            run, or None to wait for a wake-up
        """
        return PooledWorker(self, name, run_once)

    def schedule(self, worker: 'PooledWorker', seconds: float) -> None:
        """Schedule a worker to run in ``seconds``, unless it is due earlier.

        The pool has a separate queue for workers that may block for a long
        time. A worker whose ``may_hang`` flag has changed is therefore always
        rescheduled, to move it to the right queue.
        """
        due_at = time.monotonic() + seconds
        with self._changed:
            queue = self._hanging if worker.may_hang else self._steady
            if (
                worker.due is not None
                and worker.due <= due_at
                and worker.queue is queue
            ):
                return
            worker.due, worker.queue = due_at, queue
            heapq.heappush(queue.due, (due_at, next(self._order), worker))
            if self._idle:
                self._changed.notify()
            else:
                self._grow()

    def stop(self) -> None:
        """Run no more workers. Each thread exits after its current run."""
        with self._changed:
            self._stopped = True
            self._changed.notify_all()

    def _grow(self) -> None:
        if self._threads < self._max_threads and not self._stopped:
            self._threads += 1
            threading.Thread(
                target=self._run, name=self._name, daemon=True
            ).start()

    def _run(self) -> None:
        while (entry := self._next()) is not None:
            queue, worker = entry
            worker.run()
            with self._changed:
                queue.running -= 1

    def _next(self) -> 'tuple[_Queue, PooledWorker] | None':
        """Wait for a worker that is due; return None to end the thread."""
        idle_deadline = time.monotonic() + _IDLE_SECONDS
        with self._changed:
            while not self._stopped:
                now = time.monotonic()
                due_at, queue = min(
                    (self._steady.next_at(), self._steady),
                    (self._hanging.next_at(), self._hanging),
                    key=lambda entry: entry[0],
                )
                if due_at <= now:
                    worker = queue.take()
                    if not self._idle and (
                        self._steady.due or self._hanging.due
                    ):
                        # This worker may block, and others are due next.
                        self._grow()
                    return queue, worker
                # Keep one thread for the workers that are due later.
                may_end = bool(self._idle) or due_at == math.inf
                if may_end and now >= idle_deadline:
                    self._threads -= 1
                    return None
                timeouts = [due_at - now]
                if may_end:
                    timeouts.append(idle_deadline - now)
                self._idle += 1
                self._changed.wait(min(timeouts))
                self._idle -= 1
            return None


class _Queue:
    """Scheduled workers, ordered by due time.

    :param max_running: maximum number that run concurrently; None for no limit
    :ivar due: heap of (due time, sequence number, worker)
    """

    def __init__(self, max_running: int | None = None):
        self.due: list[tuple[float, int, PooledWorker]] = []
        self.running = 0
        self._max_running = max_running

    def next_at(self) -> float:
        """Return the time at which the next worker may run.

        The result is infinite if a worker must first finish or be scheduled.
        """
        # Drop stale entries of workers that were rescheduled.
        while self.due and (
            self.due[0][2].due != self.due[0][0]
            or self.due[0][2].queue is not self
        ):
            heapq.heappop(self.due)
        if not self.due or self.running == self._max_running:
            return math.inf
        return self.due[0][0]

    def take(self) -> 'PooledWorker':
        """Remove and return the next worker, and count it as running."""
        worker = heapq.heappop(self.due)[2]
        worker.due = None
        self.running += 1
        return worker


class PooledWorker(Worker):
    """A worker that runs on the threads of a pool, never on two at the same
    time.

    :ivar due: time of the next run on the monotonic clock; None if not
        scheduled
    :ivar queue: the pool's queue in which it was scheduled last
    """

    def __init__(
        self, pool: WorkerPool, name: str, run_once: Callable[[], float | None]
    ):
        super().__init__(name, run_once)
        self._pool = pool
        self._running = threading.Lock()
        self._started = False
        self.due: float | None = None
        self.queue: _Queue | None = None

    def start(self) -> None:
        """Schedule the worker's first run. Further calls do nothing."""
        if not self._started:
            self._started = True
            self.wake()

    def stop(self, timeout: float = 10.0) -> None:
        self._ending.set()
        if self._running.acquire(timeout=timeout):
            self._running.release()

    def wake(self) -> None:
        self._woken.set()
        if self._started and not self._ending.is_set():
            self._pool.schedule(self, 0.0)

    def run(self) -> None:
        """Run the task once in the calling thread, and schedule the next
        run.
        """
        if not self._running.acquire(blocking=False):
            return  # The thread that is running it will notice the wake-up.
        try:
            self._woken.clear()
            if self._ending.is_set():
                return
            delay = self._work()
        finally:
            self._running.release()
        if self._woken.is_set():
            delay = 0.0
        if delay is not None and not self._ending.is_set():
            self._pool.schedule(self, delay)
