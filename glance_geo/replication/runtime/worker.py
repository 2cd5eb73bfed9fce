# SPDX-License-Identifier: Apache-2.0
"""Run a recurring background task of the agent in its own thread.

A worker runs when its task is due or when it is woken. It survives failures,
and reports its last run and error for ``glance-geo status``.
"""

from __future__ import annotations

import dataclasses
import logging
import threading
import time
from collections.abc import Callable
from typing import Any

from glance_geo import logs

LOG = logging.getLogger(__name__)

_RETRY_SECONDS = 10.0


@dataclasses.dataclass
class WorkerState:
    """Statistics about the runs of a background worker.

    :ivar runs: number of finished runs, including failed ones
    :ivar ended: end of the last run on the monotonic clock; None before the
        first
    :ivar seconds: duration of the last run
    """

    runs: int = 0
    ended: float | None = None
    seconds: float = 0.0


class Worker:
    """Runs one recurring task in a background thread.

    An exception from ``run_once`` does not stop the worker. It is logged under
    the worker's name, and the task is retried after 10 seconds.

    :param run_once: performs the task; returns the seconds until the next run,
        or None to wait for ``wake``
    :param initial_delay: seconds before the first run
    :param debounce: seconds between a ``wake`` and the run, so that several
        wake-ups cause one run
    :ivar errors: the error message of each step whose last attempt failed
    """

    def __init__(
        self,
        name: str,
        run_once: Callable[[], float | None],
        initial_delay: float = 0.0,
        debounce: float = 0.0,
    ):
        self.name = name
        self._run_once = run_once
        self._initial_delay = initial_delay
        self._debounce = debounce
        self._state = WorkerState()
        self.errors: dict[str, str] = {}
        self._incidents = logs.Incidents(LOG)
        self._woken = threading.Event()
        self._ending = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Start the worker's thread. Call this only once."""
        self._thread = threading.Thread(
            target=self._run, name=self.name, daemon=True
        )
        self._thread.start()

    def stop(self, timeout: float = 10.0) -> None:
        """Stop the worker, waiting up to ``timeout`` seconds for its current
        run.
        """
        self._ending.set()
        self._woken.set()
        if self._thread is not None:
            self._thread.join(timeout=timeout)

    def wake(self) -> None:
        """Run the task soon, or once more if it is running now."""
        self._woken.set()

    def clear_wakeups(self) -> None:
        """Discard pending wake-ups, so that the worker sleeps for its full
        interval.

        A pending stop request is kept.
        """
        self._woken.clear()
        if self._ending.is_set():
            self._woken.set()

    @property
    def stopping(self) -> bool:
        """True once ``stop`` was called; a long-running task should then
        return.
        """
        return self._ending.is_set()

    def pause(self, seconds: float) -> None:
        """Sleep for ``seconds``, or until the worker is stopped."""
        self._ending.wait(seconds)

    def attempt(self, step: str, work: Callable[[], Any]) -> bool:
        """Run one step of the task, logging and recording an exception instead
        of raising it.

        A failed step therefore does not prevent the following steps.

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

    def _run(self) -> None:
        self._woken.wait(self._initial_delay)
        while True:
            # Clear first, then check: this may clear the wake-up from
            # ``stop``.
            self._woken.clear()
            if self._ending.is_set():
                return
            delay = self._work()
            if self._woken.wait(delay):
                self._ending.wait(self._debounce)

    def _work(self) -> float | None:
        """Run the task once; return the seconds until the next run."""
        delay: float | None = _RETRY_SECONDS

        def work() -> None:
            nonlocal delay
            delay = self._run_once()

        started_at = time.monotonic()
        self.attempt(self.name, work)
        self._state.seconds = time.monotonic() - started_at
        self._state.ended = time.monotonic()
        self._state.runs += 1
        return delay

    def status(self) -> dict[str, Any]:
        """Return the worker's run count, last run and error for ``glance-geo
        status``.
        """
        state = self._state
        return {
            'name': self.name,
            'runs': state.runs,
            'last_run_seconds_ago': (
                None
                if state.ended is None
                else round(time.monotonic() - state.ended, 1)
            ),
            'took_seconds': round(state.seconds, 3),
            'error': next(
                (
                    f'{step}: {reason}'
                    for step, reason in dict(self.errors).items()
                ),
                None,
            ),
        }
