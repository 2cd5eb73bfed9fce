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

from glance_geo.core.status import PoolStatus
from glance_geo.replication.runtime.pool import ThreadPool

# Longer than the interval of gossip, so that an idle link reuses one thread.
_IDLE_SECONDS = 20.0

_Job = tuple[Future[Any], Callable[[], Any]]


class FairThreadPool:
    """A thread pool that serves the owners of its jobs round-robin.

    Threads start on demand, and exit when they have been idle for a while.
    They are separate from the runtime's threads, because a request can wait
    for a background task. The queue is unbounded, so callers must limit their
    submissions.

    :param threads: maximum number of threads
    :param per_owner: maximum number of threads that one owner uses at a time;
        None means no limit
    """

    def __init__(self, name: str, threads: int, per_owner: int | None = None):
        self.name = name
        self._threads = threads
        self._per_owner = per_owner or threads
        self._pool = ThreadPool(threads, _IDLE_SECONDS)
        self._lock = threading.Lock()
        # Queued jobs by owner, in the order in which the owners are served.
        self._waiting: dict[str, deque[_Job]] = {}
        self._running: Counter[str] = Counter()
        self._stopped = False

    def submit(self, owner: str, work: Callable[[], Any]) -> Future[Any]:
        """Queue a job on behalf of an owner, and return a future for its
        result.

        The future is cancelled if the pool has been stopped.
        """
        future: Future[Any] = Future()
        with self._lock:
            if self._stopped:
                future.cancel()
                return future
            self._waiting.setdefault(owner, deque()).append((future, work))
        self._start_next()
        return future

    def stop(self) -> None:
        """Cancel queued jobs and accept no more. Running jobs finish in the
        background.
        """
        with self._lock:
            self._stopped = True
            for jobs in self._waiting.values():
                for future, _ in jobs:
                    future.cancel()
            self._waiting.clear()
        self._pool.stop()

    def state(self) -> PoolStatus:
        """Return the thread limit and the numbers of running and waiting
        jobs.
        """
        with self._lock:
            return PoolStatus(
                threads=self._threads,
                running=self._running.total(),
                waiting=sum(map(len, self._waiting.values())),
            )

    def _start_next(self) -> None:
        """Start the next job whose owner is below its limit, if a thread is
        free.
        """
        with self._lock:
            if self._running.total() >= self._threads:
                return
            for owner in self._waiting:
                if self._running[owner] < self._per_owner:
                    break
            else:
                return
            # Move the owner to the end of the round-robin order.
            jobs = self._waiting.pop(owner)
            future, work = jobs.popleft()
            if jobs:
                self._waiting[owner] = jobs
            self._running[owner] += 1
        self._pool.spawn(self.name, lambda: self._run(owner, future, work))

    def _run(
        self, owner: str, future: Future[Any], work: Callable[[], Any]
    ) -> None:
        if future.set_running_or_notify_cancel():
            try:
                result = work()
            except BaseException as error:
                future.set_exception(error)
            else:
                future.set_result(result)
        with self._lock:
            self._running[owner] -= 1
            if not self._running[owner]:
                del self._running[owner]
        self._start_next()
