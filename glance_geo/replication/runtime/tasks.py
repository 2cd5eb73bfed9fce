# SPDX-License-Identifier: Apache-2.0
"""Recurring background tasks of the agent.

A task runs when it is due or when it is woken. It survives failures, and
reports its last run and error for ``glance-geo status``.
"""

import functools
import logging
import threading
from collections.abc import Callable

from glance_geo import logs
from glance_geo.core.status import TaskStatus
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.runtime.pool import (
    ConcurrencyLimit,
    Scheduler,
    Timer,
)

LOG = logging.getLogger(__name__)

_RETRY_SECONDS = 10.0


class PeriodicTask:
    """Runs a function repeatedly, never twice at the same time. Thread-safe.

    Create tasks with ``Runtime.task``. An exception from ``run_once`` is
    logged under the task's name, and the task is retried after 10 seconds.

    :param run_once: performs the task; returns the seconds until the next run,
        or None to wait for ``wake``
    :param initial_delay: seconds between ``start`` and the first run
    :param debounce: seconds between a ``wake`` and the run, so that several
        wake-ups cause one run
    :ivar errors: the error message of each step whose last attempt failed
    """

    def __init__(
        self,
        clock: Clock,
        scheduler: Scheduler,
        name: str,
        run_once: Callable[[], float | None],
        initial_delay: float = 0.0,
        debounce: float = 0.0,
    ):
        self.name = name
        self.errors: dict[str, str] = {}
        self._clock = clock
        self._scheduler = scheduler
        self._run_once = run_once
        self._initial_delay = initial_delay
        self._debounce = debounce
        self._incidents = logs.Incidents(LOG, clock.monotonic)
        self._lock = threading.Lock()
        self._started = False
        self._woken = False
        self._stopped = threading.Event()
        self._idle = threading.Event()
        self._idle.set()
        self._limit: ConcurrencyLimit | None = None
        # The next run. A run with an older generation number was superseded.
        self._due: float | None = None
        self._timer: Timer | None = None
        self._generation = 0
        self._runs = 0
        self._ended: float | None = None
        self._seconds = 0.0

    def start(self) -> None:
        """Schedule the first run. Further calls do nothing."""
        with self._lock:
            if not self._started:
                self._started = True
                self._schedule(0.0 if self._woken else self._initial_delay)

    def stop(self, timeout: float = 10.0) -> None:
        """Cancel all further runs, and wait for the current one.

        :param timeout: maximum wait in seconds
        """
        with self._lock:
            self._stopped.set()
            self._unschedule()
        self._clock.wait(self._idle, timeout)

    def wake(self) -> None:
        """Run the task soon, or once more if it is running now."""
        with self._lock:
            if self._started and self._idle.is_set():
                self._schedule(self._debounce)
            else:
                self._woken = True

    def clear_wakeups(self) -> None:
        """Discard the wake-ups that arrived during the current run."""
        with self._lock:
            self._woken = False

    def run_under(self, limit: ConcurrencyLimit | None) -> None:
        """Count the task's further runs against a limit, or against none.

        A run that is waiting for the previous limit moves to the new one.
        """
        with self._lock:
            if limit is self._limit:
                return
            self._limit, due = limit, self._due
            if due is not None:
                self._unschedule()
                self._schedule(due - self._clock.monotonic())

    @property
    def is_active(self) -> bool:
        """True between ``start`` and ``stop``."""
        return self._started and not self.stopping

    @property
    def stopping(self) -> bool:
        """True once ``stop`` was called; a long run should then return."""
        return self._stopped.is_set()

    def pause(self, seconds: float) -> None:
        """Sleep for ``seconds``, or until the task is stopped."""
        self._clock.wait(self._stopped, seconds)

    def attempt(self, step: str, work: Callable[[], object]) -> bool:
        """Run one step of the task, and record an exception instead of raising
        it, so that a failed step does not prevent the following steps.

        :param step: name of the step in log messages and in ``errors``
        :returns: True if the step succeeded
        """
        try:
            work()
        except Exception as error:
            self.errors[step] = str(error) or type(error).__name__
            self._incidents.failed(step, error)
            return False
        self.errors.pop(step, None)
        self._incidents.succeeded(step)
        return True

    def status(self) -> TaskStatus:
        """Return the task's run count, last run and error."""
        return TaskStatus(
            name=self.name,
            runs=self._runs,
            last_run_seconds_ago=None
            if self._ended is None
            else round(self._clock.monotonic() - self._ended, 1),
            took_seconds=round(self._seconds, 3),
            error=next(
                (
                    f'{step}: {reason}'
                    for step, reason in dict(self.errors).items()
                ),
                None,
            ),
        )

    def _schedule(self, delay: float) -> None:
        """Schedule a run, unless one is due earlier. Requires the lock."""
        due = self._clock.monotonic() + delay
        if self.stopping or (self._due is not None and self._due <= due):
            return
        self._unschedule()
        self._due = due
        spawn = functools.partial(
            (self._limit or self._scheduler).spawn,
            self.name,
            functools.partial(self._run, self._generation),
        )
        if delay > 0:
            self._timer = self._scheduler.call_later(delay, spawn)
        else:
            spawn()

    def _unschedule(self) -> None:
        self._generation += 1
        self._due = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _run(self, generation: int) -> None:
        with self._lock:
            if generation != self._generation:
                return
            self._unschedule()
            self._woken = False
            self._idle.clear()
        delay: float | None = _RETRY_SECONDS

        def work() -> None:
            nonlocal delay
            delay = self._run_once()

        started_at = self._clock.monotonic()
        self.attempt(self.name, work)
        self._ended = self._clock.monotonic()
        self._seconds = self._ended - started_at
        self._runs += 1
        with self._lock:
            self._idle.set()
            if self._woken:
                self._schedule(self._debounce)
            elif delay is not None:
                self._schedule(delay)


class Signal:
    """An event that wakes the tasks of components in higher layers.

    A signal carries no data. A woken task reads the current state, so the
    emitter never runs another component's logic.
    """

    def __init__(self) -> None:
        self._subscribers: list[Callable[[], object]] = []

    def subscribe(self, wake: Callable[[], object]) -> None:
        """Call a function whenever the signal is emitted.

        :param wake: only wakes a task or enqueues keys, such as
            ``PeriodicTask.wake``; it runs in the emitter's thread
        """
        self._subscribers.append(wake)

    def emit(self) -> None:
        """Wake all subscribers, and return at once."""
        for wake in self._subscribers:
            wake()
