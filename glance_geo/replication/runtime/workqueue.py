# SPDX-License-Identifier: Apache-2.0
"""The keyed work queue that drives a controller's reconcile loop.

The queue follows the ``workqueue`` package of Kubernetes' client-go. An item
is only a key, usually an image ID, and the controller reads the current state
when it processes the key. Repeated additions therefore merge, and no event can
be processed out of order.
"""

import collections
import dataclasses
import functools
import logging
import threading
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.runtime.pool import Timer
from glance_geo.replication.runtime.runtime import Runtime

LOG = logging.getLogger(__name__)

Key = TypeVar('Key', bound=Hashable)


@dataclasses.dataclass(frozen=True, slots=True)
class Failure:
    """The state of a key whose last attempt raised an exception.

    :ivar count: number of consecutive failed attempts
    :ivar message: the last error
    """

    count: int
    message: str


class WorkQueue(Generic[Key]):
    """Processes keys in the background, in order of addition. Thread-safe.

    A key is never processed twice at the same time. The queue keeps no state
    for a key after an attempt that succeeded and requested no further one.

    :param process: handles one key; returns the seconds until the key must be
        processed again, or None. After an exception, the key is retried with
        backoff.
    :param concurrency: number of keys that are processed at the same time
    :ivar tasks: the tasks that process the keys; the first one reports the
        most recent failure that persists
    """

    def __init__(
        self,
        runtime: Runtime,
        name: str,
        process: Callable[[Key], float | None],
        backoff: Backoff,
        concurrency: int = 1,
    ):
        self._runtime = runtime
        self._name = name
        self._process = process
        self._backoff = backoff
        self._incidents = logs.Incidents(LOG, runtime.clock.monotonic)
        self._lock = threading.Lock()
        self._ready = collections.OrderedDict[Key, None]()
        self._delayed: dict[Key, tuple[float, Timer]] = {}
        # Maps a key in progress to whether it was added again meanwhile.
        self._running: dict[Key, bool] = {}
        self._failures: dict[Key, Failure] = {}
        self.tasks = [
            runtime.task(f'{name}-{index + 1}' if index else name, self._work)
            for index in range(concurrency)
        ]

    def start(self) -> None:
        """Start to process keys."""
        for task in self.tasks:
            task.start()

    def stop(self) -> None:
        """Stop, and wait up to 10 seconds for each key in progress."""
        for task in self.tasks:
            task.stop(0)
        for task in self.tasks:
            task.stop()

    @property
    def stopping(self) -> bool:
        """True once ``stop`` was called; long work should then return."""
        return self.tasks[0].stopping

    def add(self, key: Key, delay: float = 0.0) -> None:
        """Queue a key, unless it is already due earlier.

        :param delay: seconds until the key is processed
        """
        with self._lock:
            self._add(key, delay)

    def process_now(
        self, key: Key, process: Callable[[Key], float | None] | None = None
    ) -> None:
        """Process a key in the calling thread, as if it had been queued.

        A key that is in progress is queued instead. A caller with very many
        keys can use this to keep the queue short.

        :param process: replaces the queue's function for this attempt, for a
            caller that has already read the key's state
        """
        with self._lock:
            if key in self._running:
                self._running[key] = True
                return
            self._ready.pop(key, None)
            self._running[key] = False
        self._attempt(key, process or self._process)

    def retry_failed(self) -> None:
        """Cut the backoff of all failed keys short, because they may succeed
        now. They are retried within the backoff's initial delay.
        """
        delay = self._runtime.random.random() * self._backoff.initial
        with self._lock:
            for key, failure in self._failures.items():
                self._failures[key] = dataclasses.replace(failure, count=1)
                self._add(key, delay)

    def failures(self) -> dict[Key, Failure]:
        """Return the keys whose last attempt failed."""
        with self._lock:
            return dict(self._failures)

    def __contains__(self, key: Key) -> bool:
        """Return True if a key is ready, delayed or in progress."""
        with self._lock:
            return (
                key in self._ready
                or key in self._delayed
                or key in self._running
            )

    def __len__(self) -> int:
        """Return the number of keys that are ready or in progress."""
        with self._lock:
            return len(self._ready) + len(self._running)

    def _add(self, key: Key, delay: float) -> None:
        if key in self._ready:
            return
        due = self._runtime.clock.monotonic() + delay
        if key in self._delayed:
            if delay > 0 and self._delayed[key][0] <= due:
                return
            self._delayed.pop(key)[1].cancel()
        if delay > 0:
            self._delayed[key] = (
                due,
                self._runtime.scheduler.call_later(
                    delay, functools.partial(self.add, key)
                ),
            )
        elif key in self._running:
            self._running[key] = True
        else:
            self._ready[key] = None
            for task in self.tasks:
                task.wake()

    def _work(self) -> None:
        while not self.stopping:
            with self._lock:
                if not self._ready:
                    return
                key, _ = self._ready.popitem(last=False)
                self._running[key] = False
            self._attempt(key, self._process)

    def _attempt(
        self, key: Key, process: Callable[[Key], float | None]
    ) -> None:
        description = f'{self._name}, {key}'
        try:
            delay = process(key)
        except Exception as error:
            # Log an unreachable node once, not once for each key.
            is_unreachable = isinstance(error, errors.Unreachable)
            self._incidents.failed(
                self._name if is_unreachable else description, error
            )
            self._finish(key, None, str(error) or type(error).__name__)
        else:
            if key in self._failures:
                self._incidents.succeeded(self._name)
                self._incidents.succeeded(description)
            self._finish(key, delay, None)

    def _finish(
        self, key: Key, delay: float | None, message: str | None
    ) -> None:
        with self._lock:
            previous = self._failures.pop(key, None)
            if message is not None:
                count = 1 if previous is None else previous.count + 1
                self._failures[key] = Failure(count, message)
                delay = self._backoff.jittered(count, self._runtime.random)
            if previous is not None or message is not None:
                self._report_latest_failure()
            if self._running.pop(key):
                delay = 0.0
            if delay is not None:
                self._add(key, delay)

    def _report_latest_failure(self) -> None:
        reported = self.tasks[0].errors
        reported.clear()
        if self._failures:
            key = next(reversed(self._failures))
            reported[f'{self._name}, {key}'] = self._failures[key].message
