# SPDX-License-Identifier: Apache-2.0
"""Runs a backend's background fetches, and tracks the state of each one.

A fetch is queued, running, or in backoff after an attempt. It stays in that
cycle until the replica controller cancels it, which the controller also does
when the replica is complete. ``core.replicas.fetch_order`` decides which of
the queued fetches run.
"""

import bisect
import dataclasses
import functools
import heapq
import itertools
import logging
import threading
from collections.abc import Collection
from typing import Protocol

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.replicas import fetch_order
from glance_geo.core.replicas.fetch_order import (
    Fetch,
    Obstacle,
    ThrottledLinks,
)
from glance_geo.core.replicas.model import (
    STUCK_STATES,
    PullStatus,
    ReplicaState,
)
from glance_geo.core.replicas.plan import DataId, StartFetch
from glance_geo.core.user_messages import shorten
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.runtime.runtime import Runtime

LOG = logging.getLogger(__name__)

# Interval for noticing that a running pull is throttled, which frees its slot.
_LINK_POLL_SECONDS = 0.5
# After a slow scan of the queue that starts no fetch, the dispatcher rests for
# a multiple of the scan's duration. Otherwise each new fetch would cause a
# scan of all the large pulls that wait for the running one.
_SLOW_SCAN_SECONDS = 0.001
_REST_FACTOR = 9
# Limits memory use: an error may name hundreds of sites and affect 100,000
# images.
_ERROR_MAXIMUM = 300
_STOP_SECONDS = 10.0


@dataclasses.dataclass(frozen=True, slots=True)
class FetchStatus:
    """The state of a fetch, as shown to operators.

    :ivar since: when the state began, in microseconds since the Unix epoch
    :ivar error: the last error or the reason for waiting, at most 300
        characters
    :ivar brief: a short form of ``error``, for replica reports
    """

    state: ReplicaState
    since: int
    error: str | None = None
    brief: str | None = None


@dataclasses.dataclass(slots=True)
class _Entry:
    """One image's unfinished fetch.

    :ivar status: None for a pull that has not been attempted yet
    :ivar attempts: consecutive attempts that did not complete the replica
    :ivar retry_at: monotonic time at which the backoff ends; None while the
        fetch is queued or running
    """

    fetch: Fetch
    status: FetchStatus | None = None
    attempts: int = 0
    retry_at: float | None = None


@dataclasses.dataclass(slots=True)
class _Attempt:
    """A fetch that occupies a thread.

    :ivar is_cancelled: the fetch was cancelled or replaced, so the result of
        the attempt is ignored
    :ivar retry_at: time of an early retry that was requested meanwhile. The
        attempt may have missed the change that prompted the request.
    """

    fetch: Fetch
    is_cancelled: bool = False
    retry_at: float | None = None


class FetchRunner(Protocol):
    """Performs the fetches of a ``FetchQueue``."""

    def run_fetch(self, image: str, request: StartFetch) -> Obstacle | None:
        """Make one attempt, and block until it ends.

        :returns: the reason why the fetch cannot proceed, or None
        :raises Exception: the attempt failed
        """

    def enqueue(self, image: str) -> None:
        """Note that the state of an image's fetch has changed."""

    def throttled_links(self) -> ThrottledLinks:
        """Return the links whose bandwidth limit a pull uses up."""


class FetchQueue:
    """Schedules the background fetches of one backend. Thread-safe.

    :param backoff: the delay between the attempts of a fetch
    :param concurrency: maximum number of running fetches, or None to leave the
        limit to ``fetch_order.next_fetches``
    :ivar task: starts the fetches that are due
    """

    def __init__(
        self,
        runtime: Runtime,
        name: str,
        runner: FetchRunner,
        backoff: Backoff,
        concurrency: int | None = None,
    ):
        self._runtime = runtime
        self._clock = runtime.clock
        self._name = name
        self._runner = runner
        self._backoff = backoff
        self._concurrency = concurrency
        self._incidents = logs.Incidents(LOG, runtime.clock.monotonic)
        self._lock = threading.Lock()
        self._entries: dict[str, _Entry] = {}
        self._queued: list[Fetch] = []  # sorted by queue position
        self._running: dict[str, _Attempt] = {}
        # A heap of (time, image ID). Items that no longer match the entry's
        # ``retry_at`` are skipped.
        self._retries: list[tuple[float, str]] = []
        self._early_retry_at = 0.0
        self._sequence = itertools.count()
        self._idle = threading.Event()
        self._idle.set()
        self.task = runtime.task(name, self._dispatch)

    def stop(self) -> None:
        """Abort the running fetches, and wait up to 10 seconds for them."""
        self.task.stop()
        self._clock.wait(self._idle, _STOP_SECONDS)

    # -- actions of the controller ----------------------------------------
    def submit(self, image: str, request: StartFetch) -> None:
        """Queue a fetch, or update the image's existing one. Does not block.

        An unchanged request keeps its backoff.
        """
        with self._lock:
            entry = self._entries.get(image)
            if entry is None:
                fetch = Fetch(image, request, next(self._sequence))
                entry = self._entries[image] = _Entry(fetch)
                if fetch.is_fill:
                    # Placement does not reveal a fill, so report it at once.
                    self._set_state(entry, ReplicaState.WAITING)
            elif entry.fetch.request == request:
                return
            else:
                self._dequeue(entry.fetch)
                entry.fetch = Fetch(image, request, entry.fetch.sequence)
            attempt = self._running.get(image)
            if attempt and not attempt.fetch.request.has_same_transfer(
                request
            ):
                attempt.is_cancelled = True
            if attempt is None or attempt.is_cancelled:
                self._queue(entry)
        self.task.wake()

    def cancel(self, image: str) -> None:
        """Abort an image's fetch, if any, and discard its state."""
        with self._lock:
            entry = self._entries.pop(image, None)
            if entry is None:
                return
            self._dequeue(entry.fetch)
            if attempt := self._running.get(image):
                attempt.is_cancelled = True
            if not self._entries:
                self._retries.clear()
        self._incidents.ended(self._describe(entry.fetch))

    def retry(
        self, image: str | None = None, immediately: bool = False
    ) -> None:
        """Cut short the backoff of fetches, because they may succeed now.

        :param image: the image to retry, or None for all
        :param immediately: skip the random delay of up to the initial backoff,
            which keeps many sites from retrying together. Fetches with a
            deadline always skip it, so that new ones do not overtake them.
        """
        with self._lock:
            if image is None:
                entries = list(self._entries.values())
            elif image in self._entries:
                entries = [self._entries[image]]
            else:
                return
            now = self._clock.monotonic()
            # A fixed time, or repeated calls would keep postponing the retry.
            if self._early_retry_at <= now:
                delay = self._runtime.random.random() * self._backoff.initial
                self._early_retry_at = now + delay
            for entry in entries:
                is_urgent = (
                    immediately or entry.fetch.request.deadline is not None
                )
                self._retry(entry, now if is_urgent else self._early_retry_at)
        self.task.wake()

    def recheck_pauses(self) -> None:
        """Retry all fetches now, because a pause has started or ended.

        A paused fetch becomes "waiting", as its turn may come much later.
        """
        with self._lock:
            paused = [
                entry
                for entry in self._entries.values()
                if entry.status and entry.status.state is ReplicaState.PAUSED
            ]
            for entry in paused:
                self._set_state(entry, ReplicaState.WAITING)
        self.retry(immediately=True)
        for entry in paused:
            self._runner.enqueue(entry.fetch.image)

    # -- calls from a running fetch ---------------------------------------
    def is_cancelled(self, image: str) -> bool:
        """Return True if an image's running fetch must return early."""
        return self._running[image].is_cancelled or self.task.stopping

    def claim_links(self, image: str, sources: Collection[str]) -> bool:
        """Confirm that it is a running fetch's turn, given its sources.

        The sources are looked up only after a fetch has a thread, because that
        is too slow for every queued image.

        :param sources: the reachable sites that are known to have the data
        :returns: False if the fetch was queued again, and must return now
        """
        links = self._runner.throttled_links()
        with self._lock:
            attempt = self._running[image]
            if attempt.is_cancelled:
                return False
            entry = self._entries[image]
            fetch = entry.fetch = dataclasses.replace(
                entry.fetch, sources=tuple(sources)
            )
            self._queue(entry)
            # A more urgent fetch may have left its backoff during the lookup.
            self._queue_due_retries(self._clock.monotonic())
            others = [
                other.fetch
                for other in self._running.values()
                if other is not attempt
            ]
            if fetch in fetch_order.next_fetches(self._queued, others, links):
                self._dequeue(fetch)
                # A failed fetch keeps its state until data arrives.
                if not entry.status or (
                    entry.status.state is ReplicaState.WAITING
                ):
                    self._set_state(entry, ReplicaState.PULLING)
                return True
            attempt.is_cancelled = True
            if obstacle := fetch_order.link_obstacle(fetch, links):
                self._set_obstacle(entry, obstacle)
            return False

    def record_progress(self, data: DataId) -> None:
        """Set the state of the running fetch of some data to "pulling"."""
        with self._lock:
            for image, attempt in self._running.items():
                if attempt.fetch.request.data == data and (
                    not attempt.is_cancelled
                ):
                    self._set_state(self._entries[image], ReplicaState.PULLING)

    # -- status -----------------------------------------------------------
    def __contains__(self, image: str) -> bool:
        """Return True if an image has an unfinished fetch."""
        return image in self._entries

    def __len__(self) -> int:
        """Return the number of unfinished fetches."""
        return len(self._entries)

    def is_running(self, image: str) -> bool:
        """Return True if an image's fetch occupies a thread."""
        return image in self._running

    def running(self) -> list[Fetch]:
        """Return the fetches that occupy a thread."""
        with self._lock:
            return [attempt.fetch for attempt in self._running.values()]

    def snapshot(self) -> list[tuple[Fetch, FetchStatus | None]]:
        """Return each unfinished fetch with its status, which is None for a
        pull that has not been attempted yet.
        """
        with self._lock:
            return [
                (entry.fetch, entry.status) for entry in self._entries.values()
            ]

    def status(self, image: str) -> FetchStatus | None:
        """Return the status of an image's fetch, or None if it has none or
        its pull has not been attempted yet.
        """
        entry = self._entries.get(image)
        return None if entry is None else entry.status

    def pull_status(self, image: str) -> PullStatus | None:
        """Return ``status`` in the form that replica reports contain."""
        with self._lock:
            entry = self._entries.get(image)
            if entry is None or entry.status is None:
                return None
            status = entry.status
            report = PullStatus(
                status.state,
                status.since,
                status.brief,
                fill=entry.fetch.request.fill,
            )
            # A paused fetch waits for the operator and not for its backoff.
            if entry.retry_at is None or status.state is ReplicaState.PAUSED:
                return report
            remaining = max(0.0, entry.retry_at - self._clock.monotonic())
            return dataclasses.replace(
                report,
                next_attempt=self._clock.time_us() + int(remaining * 1e6),
                retry_seconds=max(
                    1, round(self._backoff.delay(entry.attempts))
                ),
            )

    # -- running fetches --------------------------------------------------
    def _dispatch(self) -> float | None:
        """Start the fetches that are due; return the next check's delay."""
        links = self._runner.throttled_links()
        with self._lock:
            now = self._clock.monotonic()
            self._queue_due_retries(now)
            running = [attempt.fetch for attempt in self._running.values()]
            selected = fetch_order.next_fetches(self._queued, running, links)
            scan_seconds = self._clock.monotonic() - now
            if self._concurrency is not None:
                del selected[self._concurrency - len(running) :]
            for fetch in selected:
                self._dequeue(fetch)
                attempt = self._running[fetch.image] = _Attempt(fetch)
                self._idle.clear()
                self._runtime.scheduler.spawn(
                    self._name, functools.partial(self._run, attempt)
                )
            delays = [due - now for due, _ in self._retries[:1]]
            if self._queued:
                delays.append(_LINK_POLL_SECONDS)
            is_blocked = bool(self._queued) and not selected
        if is_blocked and scan_seconds > _SLOW_SCAN_SECONDS:
            rest = min(_REST_FACTOR * scan_seconds, _LINK_POLL_SECONDS)
            self.task.pause(rest)
            return max(0.0, min(delays) - rest)
        return min(delays, default=None)

    def _run(self, attempt: _Attempt) -> None:
        image = attempt.fetch.image
        cause: Exception | str = ''
        try:
            obstacle = self._runner.run_fetch(image, attempt.fetch.request)
        except Exception as error:
            obstacle, cause = Obstacle.from_error(error), error
        if (
            obstacle is not None
            and obstacle.state in STUCK_STATES
            and not self.is_cancelled(image)
        ):
            # Log an unreachable service once, not once for each image.
            self._incidents.failed(
                self._name
                if isinstance(cause, errors.Unreachable)
                else self._describe(attempt.fetch),
                cause or obstacle.reason,
            )
        elif obstacle is None and not self.is_cancelled(image):
            self._incidents.succeeded(self._name)
        with self._lock:
            del self._running[image]
            if not attempt.is_cancelled:
                self._back_off(self._entries[image], attempt, obstacle)
            if not self._running:
                self._idle.set()
        self._runner.enqueue(image)
        self.task.wake()

    def _describe(self, fetch: Fetch) -> str:
        operation = 'Background fill' if fetch.is_fill else 'Pull'
        return f'{operation} of image {fetch.image}'

    # -- changes of an entry, which require the lock ----------------------
    def _back_off(
        self, entry: _Entry, attempt: _Attempt, obstacle: Obstacle | None
    ) -> None:
        """Schedule the next attempt, even after a successful one.

        The controller cancels the fetch if the replica is now complete. If
        chunks were lost meanwhile, the backoff prevents a busy loop.
        """
        if obstacle is None:
            self._set_state(entry, ReplicaState.WAITING)
        else:
            self._set_obstacle(entry, obstacle)
        entry.fetch = dataclasses.replace(entry.fetch, sources=())
        if obstacle is None or obstacle.state is not ReplicaState.PAUSED:
            # Go to the back, or slow attempts would starve later fetches.
            entry.fetch = dataclasses.replace(
                entry.fetch, sequence=next(self._sequence)
            )
        if attempt.retry_at is not None:
            entry.attempts = 1
            self._retry_later(entry, attempt.retry_at)
            return
        entry.attempts += 1
        delay = self._backoff.jittered(entry.attempts, self._runtime.random)
        self._retry_later(entry, self._clock.monotonic() + delay)

    def _retry(self, entry: _Entry, due: float) -> None:
        entry.attempts = min(entry.attempts, 1)
        attempt = self._running.get(entry.fetch.image)
        if attempt is not None and not attempt.is_cancelled:
            attempt.retry_at = min(due, attempt.retry_at or due)
        elif entry.retry_at is not None:
            if due < entry.retry_at:
                self._retry_later(entry, due)
        elif entry.fetch.sources:
            # The fetch waits for a link, but there may be new sources.
            self._dequeue(entry.fetch)
            entry.fetch = dataclasses.replace(entry.fetch, sources=())
            self._queue(entry)

    def _retry_later(self, entry: _Entry, due: float) -> None:
        entry.retry_at = due
        heapq.heappush(self._retries, (due, entry.fetch.image))

    def _queue_due_retries(self, now: float) -> None:
        while self._retries and self._retries[0][0] <= now:
            due, image = heapq.heappop(self._retries)
            entry = self._entries.get(image)
            if entry is not None and entry.retry_at == due:
                self._queue(entry)

    def _queue(self, entry: _Entry) -> None:
        entry.retry_at = None
        bisect.insort(
            self._queued, entry.fetch, key=fetch_order.queue_position
        )

    def _dequeue(self, fetch: Fetch) -> None:
        index = bisect.bisect_left(
            self._queued,
            fetch_order.queue_position(fetch),
            key=fetch_order.queue_position,
        )
        if index < len(self._queued) and self._queued[index] is fetch:
            del self._queued[index]

    def _set_state(self, entry: _Entry, state: ReplicaState) -> None:
        if entry.status is None or entry.status.state is not state:
            entry.status = FetchStatus(state, self._clock.time_us())

    def _set_obstacle(self, entry: _Entry, obstacle: Obstacle) -> None:
        self._set_state(entry, obstacle.state)
        assert entry.status is not None
        entry.status = dataclasses.replace(
            entry.status,
            error=shorten(obstacle.reason, _ERROR_MAXIMUM),
            brief=shorten(obstacle.brief or obstacle.reason),
        )
