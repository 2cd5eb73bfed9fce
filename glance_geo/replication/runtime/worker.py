# SPDX-License-Identifier: Apache-2.0
"""What an agent does again and again."""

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
    """How a worker fares.

    :ivar runs: how often it has worked
    :ivar ended: when it did so last, by the monotonic clock; None: never
    :ivar seconds: how long that took
    """

    runs: int = 0
    ended: float | None = None
    seconds: float = 0.0


class Worker:
    """Does one kind of work in a thread of its own.

    No failure ends it. One that ``run_once`` lets out is logged under the
    worker's name, and the work is tried again after a while.

    :param run_once: does what is due; returns the seconds until more is, or
        None: when the worker is woken
    :param first: seconds before it runs for the first time
    :param gather: seconds between a wake and the work, so that several make
        one run
    :ivar errors: step -> why it failed when it was done last
    :ivar may_hang: whether its work may take long, as far as whoever it is for
        can tell: a pool leaves threads to others
    """

    def __init__(
        self,
        name: str,
        run_once: Callable[[], float | None],
        first: float = 0.0,
        gather: float = 0.0,
    ):
        self.name = name
        self._run_once = run_once
        self._first = first
        self._gather = gather
        self._state = WorkerState()
        self.errors: dict[str, str] = {}
        self.may_hang = True
        self._incidents = logs.Incidents(LOG)
        self._woken = threading.Event()
        self._ending = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Begin to work; not repeatable."""
        self._thread = threading.Thread(
            target=self._run, name=self.name, daemon=True
        )
        self._thread.start()

    def stop(self, timeout: float = 10.0) -> None:
        """End after what is being done, and wait so many seconds for that."""
        self._ending.set()
        self._woken.set()
        if self._thread is not None:
            self._thread.join(timeout=timeout)

    def wake(self) -> None:
        """Work soon, and once more if it works now."""
        self._woken.set()

    def forget_wakes(self) -> None:
        """Wait as long as ``run_once`` says, whoever woke it meanwhile."""
        self._woken.clear()
        if self._ending.is_set():
            self._woken.set()

    @property
    def stopping(self) -> bool:
        """Whether what takes long should end."""
        return self._ending.is_set()

    def pause(self, seconds: float) -> None:
        """Wait, but no longer than until ``stop``."""
        self._ending.wait(seconds)

    def attempt(self, step: str, work: Callable[[], Any]) -> bool:
        """Do a part of the work, whose failure keeps no other from being
        done.

        :param step: begins its lines in the log
        :returns: whether it succeeded
        """
        try:
            work()
        except Exception as error:
            self.errors[step] = str(error) or type(error).__name__
            self._incidents.failed(step, error)
            return False
        self.errors.pop(step, None)
        self._incidents.worked(step)
        return True

    def _run(self) -> None:
        self._woken.wait(self._first)
        while True:
            # In this order: what ``stop`` sets second may be cleared here.
            self._woken.clear()
            if self._ending.is_set():
                return
            pause = self._work()
            if self._woken.wait(pause):
                self._ending.wait(self._gather)

    def _work(self) -> float | None:
        """Do what is due; return the seconds until more is."""
        pause: float | None = _RETRY_SECONDS

        def work() -> None:
            nonlocal pause
            pause = self._run_once()

        began = time.monotonic()
        self.attempt(self.name, work)
        self._state.seconds = time.monotonic() - began
        self._state.ended = time.monotonic()
        self._state.runs += 1
        return pause

    def status(self) -> dict[str, Any]:
        """Return what ``glance-geo status`` shows of it."""
        its = self._state
        return {
            'name': self.name,
            'runs': its.runs,
            'last_run_seconds_ago': (
                None
                if its.ended is None
                else round(time.monotonic() - its.ended, 1)
            ),
            'took_seconds': round(its.seconds, 3),
            'error': next(
                (f'{step}: {why}' for step, why in dict(self.errors).items()),
                None,
            ),
        }


MakeWorker = Callable[[str, Callable[[], float | None]], Worker]
"""Makes a worker of its name, and what it does; see ``Worker``."""
