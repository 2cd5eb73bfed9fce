# SPDX-License-Identifier: Apache-2.0
"""A thread pool that is shared fairly between owners, such as peer sites.

Owners are served round-robin, and each may use only some of the threads. An
owner with many or slow jobs therefore cannot starve the others. The server
does not use these threads to wait for slow clients.
"""

import threading
from collections import Counter, deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

_Job = tuple[Future[Any], Callable[[], Any]]


class FairThreadPool:
    """A thread pool that serves the owners of its jobs round-robin.

    Threads start on demand. The queue is unbounded, so callers must limit
    their submissions.

    :param threads: maximum number of threads
    :param per_owner: maximum number of threads that one owner uses at a time;
        None means no limit
    """

    def __init__(self, name: str, threads: int, per_owner: int | None = None):
        self.name = name
        self._threads = threads
        self._per_owner = per_owner or threads
        self._changed = threading.Condition()
        # Queued jobs by owner, in the order in which the owners are served.
        self._waiting: dict[str, deque[_Job]] = {}
        self._running: Counter[str] = Counter()
        self._started = self._idle = 0
        self._stopped = False

    def submit(self, owner: str, work: Callable[[], Any]) -> Future[Any]:
        """Queue a job on behalf of an owner, and return a future for its
        result.

        The future is cancelled if the pool has been stopped.
        """
        future: Future[Any] = Future()
        with self._changed:
            if self._stopped:
                future.cancel()
                return future
            self._waiting.setdefault(owner, deque()).append((future, work))
            # Idle threads may already have been woken for other queued jobs.
            if (
                sum(map(len, self._waiting.values())) > self._idle
                and self._started < self._threads
            ):
                self._started += 1
                threading.Thread(
                    target=self._run,
                    daemon=True,
                    name=f'{self.name}-{self._started}',
                ).start()
            self._changed.notify()
        return future

    def stop(self) -> None:
        """Cancel queued jobs and accept no more. Running jobs finish in the
        background.
        """
        with self._changed:
            self._stopped = True
            for jobs in self._waiting.values():
                for future, _ in jobs:
                    future.cancel()
            self._waiting.clear()
            self._changed.notify_all()

    def state(self) -> dict[str, int]:
        """Return the thread limit and the numbers of running and waiting
        jobs.
        """
        with self._changed:
            return {
                'threads': self._threads,
                'running': self._running.total(),
                'waiting': sum(map(len, self._waiting.values())),
            }

    def _next_job(self) -> tuple[str, _Job] | None:
        """Dequeue the next job whose owner is below its thread limit."""
        for owner, jobs in self._waiting.items():
            if self._running[owner] < self._per_owner:
                job = jobs.popleft()
                # Move the owner to the end of the round-robin order.
                del self._waiting[owner]
                if jobs:
                    self._waiting[owner] = jobs
                return owner, job
        return None

    def _run(self) -> None:
        while True:
            with self._changed:
                next_job = self._next_job()
                while next_job is None:
                    if self._stopped:
                        return
                    self._idle += 1
                    self._changed.wait()
                    self._idle -= 1
                    next_job = self._next_job()
                owner, (future, work) = next_job
                self._running[owner] += 1
            if future.set_running_or_notify_cancel():
                try:
                    result = work()
                except BaseException as error:
                    future.set_exception(error)
                else:
                    future.set_result(result)
            # Do not keep the job's objects alive while the thread is idle.
            del next_job, future, work
            result = None
            with self._changed:
                self._running[owner] -= 1
                if not self._running[owner]:
                    del self._running[owner]
                # The owner's next job may have been blocked only by its thread
                # limit.
                self._changed.notify()
