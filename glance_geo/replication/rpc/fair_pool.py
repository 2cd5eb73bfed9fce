# SPDX-License-Identifier: Apache-2.0
"""A thread pool that is shared fairly between owners, such as peer sites.

Owners are served round-robin, and each may use only some of the threads. An
owner with many or slow jobs therefore cannot starve the others. The server
does not use these threads to wait for slow clients.
"""

import functools
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from glance_geo.core.status import PoolStatus
from glance_geo.replication.runtime.pool import ConcurrencyLimit, ThreadPool

# Longer than the interval of gossip, so that an idle link reuses one thread.
_IDLE_SECONDS = 20.0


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
        self._pool = ThreadPool(threads, _IDLE_SECONDS)
        self._limit = ConcurrencyLimit(self._pool, threads, per_owner)
        self._stopped = False

    def submit(self, owner: str, work: Callable[[], Any]) -> Future[Any]:
        """Queue a job on behalf of an owner, and return a future for its
        result.

        The future is cancelled if the pool has been stopped.
        """
        future: Future[Any] = Future()
        if self._stopped:
            future.cancel()
        else:
            job = functools.partial(self._run, future, work)
            self._limit.spawn(self.name, job, owner)
        return future

    def stop(self) -> None:
        """Cancel queued jobs and accept no more. Running jobs finish in the
        background.
        """
        self._stopped = True
        for job in self._limit.remove_waiting():
            job()  # Only cancels the job's future, because the pool stopped.
        self._pool.stop()

    def state(self) -> PoolStatus:
        """Return the thread limit and the numbers of running and waiting
        jobs.
        """
        running, waiting = self._limit.counts()
        return PoolStatus(
            threads=self._threads, running=running, waiting=waiting
        )

    def _run(self, future: Future[Any], work: Callable[[], Any]) -> None:
        if self._stopped:
            future.cancel()
        if not future.set_running_or_notify_cancel():
            return
        try:
            result = work()
        except BaseException as error:
            future.set_exception(error)
        else:
            future.set_result(result)
