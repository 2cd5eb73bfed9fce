# SPDX-License-Identifier: Apache-2.0
"""Threads that many workers share, where each works seldom: one for each other
site would be hundreds.

Who does not answer keeps a thread until its time is up. So that others need
not wait for that, there are as many threads as can be busy at once, up to a
limit, and those that are idle for a while end.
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
    """Runs workers when they are due. Safe for several threads.

    Those that may hang have no more than half of the threads: however many do,
    the others go on.

    :param most: threads at most
    """

    def __init__(self, name: str, most: int = 32):
        self._name = name
        self._most = most
        self._changed = threading.Condition()
        self._steady = _Queue()
        self._hanging = _Queue(most // 2)
        self._order = itertools.count()
        self._threads = self._idle = 0
        self._stopped = False

    def worker(
        self, name: str, run_once: Callable[[], float | None]
    ) -> 'PooledWorker':
        """Return a new worker of the pool; see ``Worker``."""
        return PooledWorker(self, name, run_once)

    def schedule(self, worker: 'PooledWorker', seconds: float) -> None:
        """Run a worker after a while, unless it is due sooner; by then it may
        have become known whether it hangs."""
        at = time.monotonic() + seconds
        with self._changed:
            queue = self._hanging if worker.may_hang else self._steady
            if (
                worker.due is not None
                and worker.due <= at
                and worker.queue is queue
            ):
                return
            worker.due, worker.queue = at, queue
            heapq.heappush(queue.due, (at, next(self._order), worker))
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
        if self._threads < self._most and not self._stopped:
            self._threads += 1
            threading.Thread(
                target=self._run, name=self._name, daemon=True
            ).start()

    def _run(self) -> None:
        while (found := self._next()) is not None:
            queue, worker = found
            worker.run()
            with self._changed:
                queue.running -= 1

    def _next(self) -> 'tuple[_Queue, PooledWorker] | None':
        """Wait for a worker that is due; return None to end the thread."""
        ends = time.monotonic() + _IDLE_SECONDS
        with self._changed:
            while not self._stopped:
                now = time.monotonic()
                at, queue = min(
                    (self._steady.next_at(), self._steady),
                    (self._hanging.next_at(), self._hanging),
                    key=lambda each: each[0],
                )
                if at <= now:
                    worker = queue.take()
                    if not self._idle and (
                        self._steady.due or self._hanging.due
                    ):
                        # This one may hang, and others are due next.
                        self._grow()
                    return queue, worker
                # One stays for what is due later.
                may_end = bool(self._idle) or at == math.inf
                if may_end and now >= ends:
                    self._threads -= 1
                    return None
                pauses = [at - now]
                if may_end:
                    pauses.append(ends - now)
                self._idle += 1
                self._changed.wait(min(pauses))
                self._idle -= 1
            return None


class _Queue:
    """Workers that are due, or will be.

    :param most: how many of them run at once; None: any number
    :ivar due: heap of (when, order, worker)
    """

    def __init__(self, most: int | None = None):
        self.due: list[tuple[float, int, PooledWorker]] = []
        self.running = 0
        self._most = most

    def next_at(self) -> float:
        """Return when the next one may run; infinite: not before another has
        ended, or is scheduled."""
        # What was scheduled anew since is further on, or in another queue.
        while self.due and (
            self.due[0][2].due != self.due[0][0]
            or self.due[0][2].queue is not self
        ):
            heapq.heappop(self.due)
        if not self.due or self.running == self._most:
            return math.inf
        return self.due[0][0]

    def take(self) -> 'PooledWorker':
        """Return the next one, which runs now."""
        worker = heapq.heappop(self.due)[2]
        worker.due = None
        self.running += 1
        return worker


class PooledWorker(Worker):
    """A worker that runs in a thread of a pool: never in two at once.

    :ivar due: when it runs next, by the monotonic clock; None: when woken
    :ivar queue: where it waits for that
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
        """Begin to work; may be repeated."""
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
        """Work once, in the calling thread, and be scheduled again."""
        if not self._running.acquire(blocking=False):
            return  # whoever works sees that it was woken
        try:
            self._woken.clear()
            if self._ending.is_set():
                return
            pause = self._work()
        finally:
            self._running.release()
        if self._woken.is_set():
            pause = 0.0
        if pause is not None and not self._ending.is_set():
            self._pool.schedule(self, pause)
