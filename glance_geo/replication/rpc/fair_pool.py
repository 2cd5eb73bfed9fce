# SPDX-License-Identifier: Apache-2.0
"""Lanes: threads that do one kind of work, and share it out among its owners.

A lane's threads only work: whoever waits for another node holds none of them.
Owners take turns, and none has more than a share of the threads, so that one
that asks for much, or for what takes long, leaves the others theirs.
"""

import threading
from collections import Counter, deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

_Job = tuple[Future[Any], Callable[[], Any]]


class Lane:
    """Threads of one kind of work, started as they are needed.

    What waits is bounded by whoever submits.

    :param threads: how many there may be
    :param each: how many of them one owner may have at a time
    """

    def __init__(self, name: str, threads: int, each: int | None = None):
        self.name = name
        self._threads = threads
        self._each = each or threads
        self._changed = threading.Condition()
        # Owner -> what it waits for; the first owner is the next one's turn.
        self._waiting: dict[str, deque[_Job]] = {}
        self._running: Counter[str] = Counter()
        self._started = self._resting = 0
        self._stopped = False

    def submit(self, owner: str, work: Callable[[], Any]) -> Future[Any]:
        """Do some work for an owner when it is its turn."""
        future: Future[Any] = Future()
        with self._changed:
            if self._stopped:
                future.cancel()
                return future
            self._waiting.setdefault(owner, deque()).append((future, work))
            # Who rests may have been woken for other work already.
            if (
                sum(map(len, self._waiting.values())) > self._resting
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
        """Begin nothing more; what runs ends by itself."""
        with self._changed:
            self._stopped = True
            for jobs in self._waiting.values():
                for future, _ in jobs:
                    future.cancel()
            self._waiting.clear()
            self._changed.notify_all()

    def state(self) -> dict[str, int]:
        """Return how much of it runs and waits."""
        with self._changed:
            return {
                'threads': self._threads,
                'running': self._running.total(),
                'waiting': sum(map(len, self._waiting.values())),
            }

    def _turn(self) -> tuple[str, _Job] | None:
        """Take the next work whose owner has not its share already."""
        for owner, jobs in self._waiting.items():
            if self._running[owner] < self._each:
                job = jobs.popleft()
                # To the end of the row, behind those that waited meanwhile.
                del self._waiting[owner]
                if jobs:
                    self._waiting[owner] = jobs
                return owner, job
        return None

    def _run(self) -> None:
        while True:
            with self._changed:
                turn = self._turn()
                while turn is None:
                    if self._stopped:
                        return
                    self._resting += 1
                    self._changed.wait()
                    self._resting -= 1
                    turn = self._turn()
                owner, (future, work) = turn
                self._running[owner] += 1
            if future.set_running_or_notify_cancel():
                try:
                    result = work()
                except BaseException as error:
                    future.set_exception(error)
                else:
                    future.set_result(result)
            # Nothing of it is kept while the thread rests.
            del turn, future, work
            result = None
            with self._changed:
                self._running[owner] -= 1
                if not self._running[owner]:
                    del self._running[owner]
                # Its share may have been all that held its next work up.
                self._changed.notify()
