# SPDX-License-Identifier: Apache-2.0
"""The threads that run all background work of an agent.

Most work runs rarely and briefly, so the pool starts threads on demand and
lets idle ones exit. Work that can block for a long time, such as a request to
an unreachable site, runs under a ``ConcurrencyLimit``, so that it cannot
occupy the whole pool.
"""

import collections
import contextlib
import dataclasses
import heapq
import itertools
import logging
import queue
import threading
import time
from collections.abc import Callable, Hashable, Iterator
from typing import NamedTuple, Protocol

from glance_geo.replication.runtime.clock import Clock

LOG = logging.getLogger(__name__)

MAX_THREADS = 96
"""Upper limit of the threads in a pool. Further jobs wait for a thread."""

_IDLE_SECONDS = 20.0
# Delay before the next attempt if the system refuses to start a thread.
_START_RETRY_SECONDS = 1.0
# Cancelled timers are removed when the heap has doubled, and has this size.
_MIN_TIMERS_TO_PRUNE = 256

Job = Callable[[], object]


@dataclasses.dataclass(slots=True)
class Timer:
    """A callback that is scheduled for later.

    :ivar callback: None after the timer was cancelled
    """

    callback: Job | None

    def cancel(self) -> None:
        """Prevent the callback, unless it has already started."""
        self.callback = None

    def fire(self) -> None:
        """Run the callback, unless the timer was cancelled."""
        if (callback := self.callback) is not None:
            callback()


class Scheduler(Protocol):
    """Runs jobs concurrently. A simulation provides one without threads."""

    def spawn(self, name: str, job: Job) -> None:
        """Start a job, which may block, and return at once.

        :param name: the name of the thread while it runs the job
        """

    def call_later(self, seconds: float, callback: Job) -> Timer:
        """Call a function after a delay. The function must not block."""

    def stop(self) -> None:
        """Drop all timers, and let the threads exit after their jobs."""


class ThreadPool(Scheduler):
    """A bounded pool of threads, with one further thread for timers."""

    def __init__(
        self,
        max_threads: int = MAX_THREADS,
        idle_seconds: float = _IDLE_SECONDS,
    ):
        self._max_threads = max_threads
        self._idle_seconds = idle_seconds
        self._changed = threading.Condition()
        self._threads = 0
        # A stack: reusing the most recent thread lets the surplus time out.
        self._idle: list[queue.SimpleQueue[tuple[str, Job] | None]] = []
        self._backlog = collections.deque[tuple[str, Job]]()
        self._timers: list[tuple[float, int, Timer]] = []
        self._prune_at = _MIN_TIMERS_TO_PRUNE
        self._order = itertools.count()
        self._has_timer_thread = False
        self._is_retry_scheduled = False
        self._stopped = False

    def spawn(self, name: str, job: Job) -> None:
        with self._changed:
            if self._idle:
                self._idle.pop().put((name, job))
                return
            if self._threads >= self._max_threads:
                self._backlog.append((name, job))
                return
            self._threads += 1
        # A thread keeps its arguments until it exits, and a job can refer to
        # large buffers. The queue releases the job when the thread takes it.
        inbox = queue.SimpleQueue[tuple[str, Job] | None]()
        inbox.put((name, job))
        try:
            threading.Thread(
                target=self._run_jobs, args=(inbox,), name=name, daemon=True
            ).start()
        except RuntimeError as error:
            self._postpone(name, job, error)

    def call_later(self, seconds: float, callback: Job) -> Timer:
        timer = Timer(callback)
        with self._changed:
            if self._stopped:
                return timer
            if len(self._timers) >= self._prune_at:
                self._prune_timers()
            heapq.heappush(
                self._timers,
                (time.monotonic() + seconds, next(self._order), timer),
            )
            if not self._has_timer_thread:
                self._start_timer_thread()
            elif self._timers[0][2] is timer:
                self._changed.notify()
        return timer

    def stop(self) -> None:
        with self._changed:
            self._stopped = True
            self._timers.clear()
            while self._idle:
                self._idle.pop().put(None)
                self._threads -= 1
            self._changed.notify()

    def _postpone(self, name: str, job: Job, error: RuntimeError) -> None:
        """Keep a job whose thread could not be started, and retry later.

        A thread that finishes its job in the meantime runs this one.
        """
        with self._changed:
            self._threads -= 1
            self._backlog.append((name, job))
            if self._is_retry_scheduled:
                return
            self._is_retry_scheduled = True
        LOG.warning('Cannot start a thread for %r, retrying: %s', name, error)
        self.call_later(_START_RETRY_SECONDS, self._spawn_backlog)

    def _spawn_backlog(self) -> None:
        with self._changed:
            self._is_retry_scheduled = False
            jobs = list(self._backlog)
            self._backlog.clear()
        for name, job in jobs:
            self.spawn(name, job)

    def _start_timer_thread(self) -> None:
        """Start the thread that fires the timers. Requires the lock.

        After a failure, the next ``call_later`` tries again.
        """
        try:
            threading.Thread(
                target=self._run_timers, name='timers', daemon=True
            ).start()
        except RuntimeError as error:
            LOG.warning('Cannot start the thread for timers: %s', error)
        else:
            self._has_timer_thread = True

    def _prune_timers(self) -> None:
        self._timers = [
            entry for entry in self._timers if entry[2].callback is not None
        ]
        heapq.heapify(self._timers)
        self._prune_at = max(_MIN_TIMERS_TO_PRUNE, 2 * len(self._timers))

    def _run_jobs(
        self, inbox: 'queue.SimpleQueue[tuple[str, Job] | None]'
    ) -> None:
        while self._run_next_job(inbox):
            with self._changed:
                if self._backlog:
                    inbox.put(self._backlog.popleft())
                elif self._stopped:
                    self._threads -= 1
                    return
                else:
                    self._idle.append(inbox)

    def _run_next_job(
        self, inbox: 'queue.SimpleQueue[tuple[str, Job] | None]'
    ) -> bool:
        """Wait for a job and run it; return False if the thread must exit."""
        try:
            entry = inbox.get(timeout=self._idle_seconds)
        except queue.Empty:
            with self._changed:
                if inbox in self._idle:
                    self._idle.remove(inbox)
                    self._threads -= 1
                    return False
            entry = inbox.get()  # A job arrived just after the timeout.
        if entry is None:
            return False
        thread = threading.current_thread()
        thread.name = entry[0]
        _run_logged(*entry)
        thread.name = 'idle'
        return True

    def _run_timers(self) -> None:
        while self._fire_next_timer():
            pass

    def _fire_next_timer(self) -> bool:
        """Wait for a timer and fire it; return False after ``stop``."""
        with self._changed:
            while True:
                if self._stopped:
                    return False
                remaining = (
                    self._timers[0][0] - time.monotonic()
                    if self._timers
                    else threading.TIMEOUT_MAX
                )
                if remaining <= 0:
                    timer = heapq.heappop(self._timers)[2]
                    break
                self._changed.wait(min(remaining, threading.TIMEOUT_MAX))
        _run_logged('timer', timer.fire)
        return True


def _run_logged(name: str, job: Job) -> None:
    try:
        job()
    except Exception:
        LOG.exception('Background job %r failed', name)


class _Claim(NamedTuple):
    """A request for one slot of a ``ConcurrencyLimit``.

    :ivar name: the name of the thread that runs the job; None if the claimant
        has its own thread, and the job only wakes that thread
    """

    owner: Hashable
    name: str | None
    job: Job


class ConcurrencyLimit:
    """Runs at most ``limit`` jobs at a time.

    A spawned job occupies no thread while it waits. The jobs of one owner
    start in the order of submission. Owners are served round-robin, so an
    owner with many jobs cannot starve the others.

    :param per_owner: maximum number of jobs that one owner runs at a time;
        None means ``limit``
    """

    def __init__(
        self, scheduler: Scheduler, limit: float, per_owner: int | None = None
    ):
        self._scheduler = scheduler
        self._limit = limit
        self._per_owner = per_owner or limit
        self._lock = threading.Lock()
        self._running = collections.Counter[Hashable]()
        # Queued claims by owner, in the order in which the owners are served.
        self._waiting: dict[Hashable, collections.deque[_Claim]] = {}

    def spawn(self, name: str, job: Job, owner: Hashable = '') -> None:
        """Start a job as soon as the limits allow, and return at once."""
        self._submit(_Claim(owner, name, job))

    @contextlib.contextmanager
    def slot(self, clock: Clock, owner: Hashable = '') -> Iterator[None]:
        """Wait until the limits allow another job, and count the enclosed
        block as that job.

        Use this instead of a lock around requests to other nodes: a simulation
        cannot advance its clock while a task waits for a lock.
        """
        granted = threading.Event()
        self._submit(_Claim(owner, None, granted.set))
        clock.wait(granted, None)
        try:
            yield
        finally:
            self._start(self._release(owner))

    def counts(self) -> tuple[int, int]:
        """Return the numbers of running jobs and of waiting jobs."""
        with self._lock:
            return self._running.total(), sum(map(len, self._waiting.values()))

    def is_waiting(self, owner: Hashable) -> bool:
        """Return True if a job of an owner has not been started yet."""
        with self._lock:
            return owner in self._waiting

    def remove_waiting(self) -> list[Job]:
        """Remove and return the jobs that have not started."""
        with self._lock:
            waiting, self._waiting = self._waiting, {}
        return [claim.job for claims in waiting.values() for claim in claims]

    def _submit(self, claim: _Claim) -> None:
        with self._lock:
            claims = self._waiting.setdefault(claim.owner, collections.deque())
            claims.append(claim)
            granted = self._grant_next()
        self._start(granted)

    def _release(self, owner: Hashable) -> _Claim | None:
        """Free an owner's slot, and return the claim that obtains it."""
        with self._lock:
            self._running[owner] -= 1
            if not self._running[owner]:
                del self._running[owner]
            return self._grant_next()

    def _grant_next(self) -> _Claim | None:
        """Count the next claim as running, if the limits allow one. Requires
        the lock.
        """
        if self._running.total() >= self._limit:
            return None
        for owner in self._waiting:
            if self._running[owner] < self._per_owner:
                break
        else:
            return None
        # Move the owner to the end of the round-robin order.
        claims = self._waiting.pop(owner)
        claim = claims.popleft()
        if claims:
            self._waiting[owner] = claims
        self._running[owner] += 1
        return claim

    def _start(self, claim: _Claim | None) -> None:
        if claim is None:
            return
        if claim.name is None:
            claim.job()
        else:
            self._scheduler.spawn(claim.name, lambda: self._run(claim))

    def _run(self, claim: _Claim | None) -> None:
        # Reuse this thread for the following jobs.
        while claim is not None and claim.name is not None:
            _run_logged(claim.name, claim.job)
            claim = self._release(claim.owner)
        self._start(claim)
