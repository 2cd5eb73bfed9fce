# SPDX-License-Identifier: Apache-2.0
"""The agent's access to time, randomness and concurrency.

Components receive one ``Runtime`` and start no threads of their own. A
simulation passes a runtime with a simulated clock and a seeded generator, and
then runs the same components deterministically.
"""

import collections
import random
import threading
import weakref
from collections.abc import Callable, Iterable
from typing import TypeVar

from glance_geo.replication.runtime.clock import Clock, SystemClock
from glance_geo.replication.runtime.pool import (
    ConcurrencyLimit,
    Scheduler,
    ThreadPool,
)
from glance_geo.replication.runtime.tasks import PeriodicTask

Item = TypeVar('Item')
Result = TypeVar('Result')


class Runtime:
    """Creates the background tasks of one agent, and stops them together.

    :ivar random: the source of jitter and of random choices; not for secrets
    """

    def __init__(self, clock: Clock, scheduler: Scheduler, rng: random.Random):
        self.clock = clock
        self.scheduler = scheduler
        self.random = rng
        # Weak, because the task of a peer that left must not stay in memory.
        self._tasks: list[weakref.ref[PeriodicTask]] = []

    @classmethod
    def system(cls) -> 'Runtime':
        """Return a runtime with the system's clock and real threads."""
        return cls(SystemClock(), ThreadPool(), random.Random())

    def task(
        self,
        name: str,
        run_once: Callable[[], float | None],
        initial_delay: float = 0.0,
        debounce: float = 0.0,
    ) -> PeriodicTask:
        """Create a ``PeriodicTask``, which runs once it is started."""
        task = PeriodicTask(
            self.clock, self.scheduler, name, run_once, initial_delay, debounce
        )
        self._tasks.append(weakref.ref(task, self._tasks.remove))
        return task

    @property
    def tasks(self) -> list[PeriodicTask]:
        """The tasks that were started and not stopped, oldest first."""
        return [task for task in self._all_tasks() if task.is_active]

    def limit(
        self, concurrency: float, per_owner: int | None = None
    ) -> ConcurrencyLimit:
        """Create a limit on the number of jobs that run at the same time.

        :param concurrency: the limit for all jobs; may be ``math.inf``
        :param per_owner: a further limit for the jobs of each owner
        """
        return ConcurrencyLimit(self.scheduler, concurrency, per_owner)

    def map(
        self,
        name: str,
        function: Callable[[Item], Result],
        items: Iterable[Item],
        concurrency: int,
    ) -> list[Result]:
        """Call a function for all items in parallel, and wait for the results.

        The calling thread processes items too, so this makes progress even if
        the pool has no free thread.

        :param concurrency: maximum number of simultaneous calls
        :returns: the results, in the order of the items
        :raises Exception: the error of the first item that failed, after all
            items were processed
        """
        pending = collections.deque(enumerate(items))
        count = len(pending)
        results: dict[int, Result] = {}
        failures: dict[int, Exception] = {}
        finished = threading.Event()

        def work() -> None:
            while True:
                try:
                    index, item = pending.popleft()
                except IndexError:
                    return
                try:
                    results[index] = function(item)
                except Exception as error:
                    failures[index] = error
                if len(results) + len(failures) == count:
                    finished.set()

        for _ in range(min(concurrency, count) - 1):
            self.scheduler.spawn(name, work)
        work()
        if count:
            self.clock.wait(finished, None)
        if failures:
            raise failures[min(failures)]
        return [results[index] for index in range(count)]

    def stop(self, timeout: float = 10.0) -> None:
        """Stop all tasks and threads.

        :param timeout: maximum total wait in seconds for running tasks
        """
        deadline = self.clock.monotonic() + timeout
        tasks = self._all_tasks()
        for task in tasks:
            task.stop(0)
        for task in tasks:
            task.stop(max(0.0, deadline - self.clock.monotonic()))
        self.scheduler.stop()

    def _all_tasks(self) -> list[PeriodicTask]:
        tasks = (reference() for reference in list(self._tasks))
        return [task for task in tasks if task is not None]
