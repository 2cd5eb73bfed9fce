# SPDX-License-Identifier: Apache-2.0
"""A discrete-event clock that runs tasks in simulated time.

A task that waits yields to tasks that are due earlier. Each task is a greenlet
with its own stack, so blocking code runs unchanged and without threads.
"""

import contextlib
import functools
import heapq
import itertools
import math
import random
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from typing import Any
from unittest import mock

import greenlet

from glance_geo.core.records import codec, stability_rounds
from glance_geo.db.records import local_state
from glance_geo.replication.pki import certificates
from glance_geo.replication.runtime import clock as agent_clock
from glance_geo.replication.runtime.pool import Job, Scheduler, Timer
from glance_geo.replication.runtime.runtime import Runtime

PEER_SELECTION_SECONDS = 24.0
"""Simulated time at which sites first choose new random gossip peers."""
# Sites choose gossip peers at multiples of ten minutes.
_EPOCH = 1_790_000_400.0 - PEER_SELECTION_SECONDS
# Agents treat a monotonic time of 0 as a clock that has just started.
_UPTIME = 1_000_000.0
_ROUNDS = 1024
_POLL_SECONDS = 0.05


class Process:
    """A simulated agent process, whose tasks are paused or killed together.

    :ivar is_paused: whether the process is paused
    :ivar has_ended: whether the process was killed
    :ivar skew: seconds by which the process's wall clock is ahead
    """

    def __init__(self, clock: 'Clock') -> None:
        self._clock = clock
        self.skew = 0.0
        self.has_ended = False
        self._deferred: list[Callable[[], Any]] = []
        self.is_paused = False

    def may_run(self, work: Callable[[], Any]) -> bool:
        """Return whether a due task may run now; defer it if paused."""
        if self.is_paused:
            self._deferred.append(work)
        return not (self.is_paused or self.has_ended)

    def pause(self) -> None:
        """Pause the process, as SIGSTOP does."""
        self.is_paused = True

    def resume(self) -> None:
        """Resume the process and its deferred tasks."""
        self.is_paused = False
        deferred, self._deferred = self._deferred, []
        for work in deferred:
            self._clock.at(0.0, work, self)

    def end(self) -> None:
        """Kill the process in the middle of its tasks."""
        self.is_paused, self.has_ended = False, True
        self._deferred.clear()


class _Work(greenlet.greenlet):
    """A task, and the process that runs it."""

    process: Process | None = None


class Clock:
    """The simulated time and the queue of scheduled tasks.

    :ivar now: seconds since the simulation began
    :ivar skipped: seconds by which all wall clocks have moved ahead of ``now``
    """

    def __init__(self, seed: int) -> None:
        self.now = self.skipped = 0.0
        self._due: list[
            tuple[float, int, Callable[[], Any], Process | None]
        ] = []
        self._order = itertools.count()
        self._main = greenlet.getcurrent()
        self._rng = random.Random(seed)

    def after(
        self,
        seconds: float,
        work: Callable[[], Any],
        process: Process | None = None,
    ) -> None:
        """Run ``work`` as a new task after a delay.

        :param process: the task's process, or None if it cannot be killed
        """

        def start_task() -> None:
            task = _Work(work)
            task.process = process
            task.switch()

        self.at(seconds, start_task, process)

    def at(
        self, seconds: float, call: Callable[[], Any], process: Process | None
    ) -> None:
        """Schedule a callback that does not block."""
        heapq.heappush(
            self._due, (self.now + seconds, next(self._order), call, process)
        )

    def wait(self, seconds: float) -> None:
        """Sleep in simulated time while other tasks run."""
        current = greenlet.getcurrent()
        if not isinstance(current, _Work):
            self.run(seconds)
            return
        self.at(seconds, current.switch, current.process)
        self._main.switch()

    @property
    def process(self) -> Process | None:
        """The process of the running task; None outside of tasks."""
        return getattr(greenlet.getcurrent(), 'process', None)

    def call(
        self, work: Callable[[], Any], process: Process, timeout: float
    ) -> Any:
        """Run ``work`` as a task of another process, and wait for its result.

        :raises TimeoutError: there was no result within ``timeout`` seconds,
            for example because the process is paused or was killed
        """
        current, result = greenlet.getcurrent(), Future[Any]()
        waiting = [current] if isinstance(current, _Work) else []

        def wake() -> None:
            if waiting:
                waiting.pop().switch()

        def run() -> None:
            try:
                result.set_result(work())
            except (Exception, SystemExit) as error:
                result.set_exception(error)
            self.at(0.0, wake, getattr(current, 'process', None))

        self.after(0.0, run, process)
        if waiting:
            self.at(timeout, wake, self.process)
            self._main.switch()
        else:
            self.run(timeout, result.done)
        if not result.done():
            raise TimeoutError('timed out')
        return result.result()

    def time(self) -> float:
        """Return the wall-clock time as the running task's process sees it."""
        skew = self.process.skew if self.process else 0
        return _EPOCH + self.now + self.skipped + skew

    def wait_for(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Wait up to ``seconds`` for a condition; return whether it holds."""
        ends = self.now + seconds
        while not condition() and self.now < ends:
            self.wait(min(_POLL_SECONDS, ends - self.now))
        return condition()

    def run(
        self, seconds: float, until: Callable[[], bool] = lambda: False
    ) -> None:
        """Advance the time by ``seconds``, or until ``until`` returns true."""
        end = self.now + seconds
        while self._due and self._due[0][0] <= end and not until():
            self.now, _, call, process = heapq.heappop(self._due)
            if process is None or process.may_run(call):
                call()
        if not until():
            self.now = end

    def runtime(self, process: Process | None = None) -> Runtime:
        """Return a runtime that runs an agent's tasks in simulated time.

        :param process: the process that owns the tasks, if it can be killed
        """
        return Runtime(
            AgentClock(self),
            SimulatedScheduler(self, process or Process(self)),
            random.Random(self._rng.getrandbits(64)),
        )

    @contextlib.contextmanager
    def patch_time(self) -> Iterator[None]:
        """Patch ``time`` to use this clock, and make UUIDs reproducible."""
        with (
            _patch_time('monotonic', lambda: _UPTIME + self.now),
            _patch_time('time', self.time),
            _patch_time('time_ns', lambda: int(self.time() * 1e9)),
            _patch_time('sleep', self.wait),
            mock.patch.object(uuid, 'uuid4', self._uuid),
        ):
            yield

    @contextlib.contextmanager
    def ticking(self) -> Iterator[None]:
        """Apply ``patch_time``, and cache the pure functions that hundreds of
        sites call with the same arguments.
        """
        with (
            self.patch_time(),
            _patch_cached(codec, 'decode', 8192),
            _patch_cached(local_state, 'unpack', 1024),
            _patch_cached(certificates, '_time', 16),
            _patch_cached(certificates, 'parse_uri', 2048),
            mock.patch.object(stability_rounds, 'from_document', _Rounds()),
        ):
            yield

    def _uuid(self) -> uuid.UUID:
        return uuid.UUID(int=self._rng.getrandbits(128), version=4)


def _patch_time(name: str, simulated: Callable[..., Any]) -> Any:
    """Patch a function of ``time`` for the calling thread only.

    Other threads are not part of the simulation.
    """
    real, here = getattr(time, name), threading.get_ident()

    def call(*arguments: float) -> Any:
        own = threading.get_ident() == here
        return (simulated if own else real)(*arguments)

    return mock.patch.object(time, name, call)


def _patch_cached(module: Any, name: str, most: int) -> Any:
    return mock.patch.object(
        module, name, functools.lru_cache(most)(getattr(module, name))
    )


class _Rounds:
    """``stability_rounds.from_document``, cached by document identity.

    This works because the decoded documents are cached too.
    """

    def __init__(self) -> None:
        self._made: dict[int, tuple[object, stability_rounds.Round]] = {}
        self._of_document = stability_rounds.from_document

    def __call__(
        self, document: object, base: Mapping[str, int]
    ) -> stability_rounds.Round:
        if base:
            return self._of_document(document, base)
        before, parsed = self._made.get(id(document), (None, None))
        if parsed is None or before is not document:
            parsed = self._of_document(document, base)
            if len(self._made) > _ROUNDS:
                self._made.clear()
            self._made[id(document)] = document, parsed
        return parsed


class AgentClock(agent_clock.Clock):
    """The simulated time, as one agent sees it.

    :ivar skew: seconds by which this agent's wall clock is ahead
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.skew = 0.0

    def monotonic(self) -> float:
        return _UPTIME + self._clock.now

    def time(self) -> float:
        return self._clock.time() + self.skew

    def time_us(self) -> int:
        return int(self.time() * 1e6)

    def sleep(self, seconds: float) -> None:
        self._clock.wait(seconds)

    def wait(self, event: threading.Event, timeout: float | None) -> bool:
        return self._clock.wait_for(
            event.is_set, math.inf if timeout is None else timeout
        )


class SimulatedScheduler(Scheduler):
    """Runs an agent's jobs and timers on the simulated clock."""

    def __init__(self, clock: Clock, process: Process) -> None:
        self._clock = clock
        self._process = process

    def spawn(self, name: str, job: Job) -> None:
        self._clock.after(0.0, job, self._process)

    def call_later(self, seconds: float, callback: Job) -> Timer:
        timer = Timer(callback)
        self._clock.at(seconds, timer.fire, self._process)
        return timer

    def stop(self) -> None:
        self._process.end()
