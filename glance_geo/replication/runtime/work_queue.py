# SPDX-License-Identifier: Apache-2.0
"""A queue of background work items that are retried until they succeed.

Each item has a key, usually an image ID, so that repeated submissions are
merged. A failed item is retried with exponential backoff and jitter.
"""

from __future__ import annotations

import dataclasses
import itertools
import logging
import random
import threading
import time
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)

Key = TypeVar('Key')
Value = TypeVar('Value')

MAX_BACKOFF_SECONDS = 900.0
_MAX_EXTRA_THREADS = 60


def backoff_delay(failures: int, initial: float, maximum: float) -> float:
    """Return the exponential backoff in seconds before the next attempt.

    :param failures: number of consecutive failed attempts
    :param initial: delay after the first failure, doubled for each further one
    :param maximum: upper limit of the delay
    """
    # Cap the exponent, which would overflow for an item that fails for years.
    return min(maximum, initial * 2.0 ** min(failures - 1, 30))


@dataclasses.dataclass(slots=True)
class _PendingItem(Generic[Value]):
    """A pending work item.

    :ivar due: time of the next attempt, on the monotonic clock
    :ivar failures: number of failed attempts since the item was last replaced
    """

    value: Value
    due: float
    failures: int = 0


class WorkQueue(Generic[Key, Value]):
    """Processes keyed work items in background threads, and retries failures.

    The delay between attempts doubles with each failure of an item, until
    ``put`` replaces the item. It has 25% jitter, so that sites that fail
    together do not retry together.

    :param work: processes one item; returns False or raises to request a retry
    :param retry: seconds before the first retry
    :param max_backoff: maximum seconds between attempts, before jitter
    :param threads: number of items that are processed concurrently
    :param is_long: identifies long-running items, of which only one runs at a
        time
    :ivar workers: the worker threads; the first reports the latest error
    :ivar priority_keys: returns the keys to process before all others, in
        order
    """

    def __init__(
        self,
        name: str,
        work: Callable[[Key, Value], bool],
        retry: float,
        max_backoff: float = MAX_BACKOFF_SECONDS,
        threads: int = 1,
        is_long: Callable[[Key], bool] = lambda key: False,
    ):
        self._name = name
        self._work = work
        self._retry = retry
        self._max_backoff = max_backoff
        self._lock = threading.RLock()
        self._threads = threads
        self._waiting: dict[Key, _PendingItem[Value]] = {}
        self._working: set[Key] = set()
        self._is_long = is_long
        # A running attempt may have missed the change that prompted an early
        # retry. Maps its key to whether the retry is immediate.
        self._early_retries: dict[Key, bool] = {}
        self._early_retry_at = 0.0
        self._resubmitted: dict[Key, Value] = {}
        self._incidents = logs.Incidents(LOG)
        self.priority_keys: Callable[[], Iterable[Key]] = tuple
        self.workers: list[Worker] = []
        for _ in range(threads):
            self._add_worker()

    def _add_worker(self) -> Worker:
        number = len(self.workers) + 1
        worker = Worker(
            f'{self._name}-{number}' if number > 1 else self._name,
            self._process_next,
        )
        self.workers.append(worker)
        return worker

    def start(self) -> None:
        """Start the threads that process the queue."""
        for worker in self.workers:
            worker.start()

    def stop(self) -> None:
        """Stop all threads, waiting up to 10 seconds for each one's current
        item.
        """
        for worker in self.workers:
            worker.stop(0)
        for worker in self.workers:
            worker.stop()

    def _wake(self) -> None:
        for worker in self.workers:
            worker.wake()

    def add_threads_for_blocked(self, blocked: int) -> None:
        """Add threads so that blocked work items do not delay the other items.

        :param blocked: number of items that currently occupy a thread only to
            wait; at most 60 extra threads are started
        """
        with self._lock:
            extra = (
                min(blocked, _MAX_EXTRA_THREADS)
                + self._threads
                - len(self.workers)
            )
            if not self.stopping:
                for _ in range(extra):
                    self._add_worker().start()
        self._wake()

    @property
    def stopping(self) -> bool:
        """True once ``stop`` was called; long-running work should then
        return.
        """
        return self.workers[0].stopping

    def put(self, key: Key, value: Value) -> None:
        """Queue an item for immediate processing.

        A pending item with the same key is replaced, and its backoff is reset.
        """
        with self._lock:
            self._waiting[key] = _PendingItem(value, time.monotonic())
        self._wake()

    def put_if_absent(self, key: Key, value: Value) -> None:
        """Queue an item unless one with the same key is already pending.

        Unlike ``put``, this keeps the backoff of a failed item. If the key is
        being processed, it is processed once more after that attempt succeeds.
        """
        with self._lock:
            if key in self._working:
                self._resubmitted[key] = value
            elif key not in self._waiting:
                self.put(key, value)

    def retry_now(
        self, key: Key | None = None, immediately: bool = False
    ) -> None:
        """Cut short the backoff of failed items, because they may succeed now.

        By default, the items are retried after a random delay of at most the
        initial retry interval.

        :param key: the item to retry, or None for all items. With None, the
            items in ``priority_keys`` are retried immediately, so that new
            items do not overtake them.
        :param immediately: retry without the random delay
        """
        with self._lock:
            now = time.monotonic()
            soon = self._early_retry_time()
            keys = [*self._waiting, *self._working] if key is None else [key]
            priority_keys = set(self.priority_keys() if key is None else ())
            for item_key in keys:
                is_now = immediately or item_key in priority_keys
                if item := self._waiting.get(item_key):
                    # Items become due together, which preserves their order.
                    if item.due > now:
                        item.due = now if is_now else soon
                    item.failures = min(item.failures, 1)
                if item_key in self._working:
                    self._early_retries[item_key] = (
                        self._early_retries.get(item_key) or is_now
                    )
        self._wake()

    def _early_retry_time(self) -> float:
        """Return the time of the next early retry.

        The time stays fixed until it has passed. Otherwise, repeated calls
        would keep postponing the retry.
        """
        now = time.monotonic()
        if self._early_retry_at <= now:
            self._early_retry_at = now + random.random() * self._retry
        return self._early_retry_at

    def next_retry(self, key: Key) -> tuple[float, float] | None:
        """Return (seconds until the next retry, current backoff in seconds) of
        an item.

        :returns: None if the item is not waiting for a retry
        """
        with self._lock:
            item = self._waiting.get(key)
            if item is None or not item.failures:
                return None
            return (
                max(0.0, item.due - time.monotonic()),
                backoff_delay(item.failures, self._retry, self._max_backoff),
            )

    def blocked_by(self, key: Key) -> Key | None:
        """Return the key of a higher-priority item that must run before
        ``key``.

        Only one long-running item is processed at a time, so a long item is
        blocked by a long item that is due and precedes it in
        ``priority_keys``.

        :returns: None if there is no such item
        """
        if not self._is_long(key):
            return None
        now = time.monotonic()
        with self._lock:
            for other_key in itertools.takewhile(
                key.__ne__, self.priority_keys()
            ):
                item = self._waiting.get(other_key)
                if item and item.due <= now and self._is_long(other_key):
                    return other_key
        return None

    def has(self, key: Key) -> bool:
        """Return True if an item with this key is pending or being
        processed.
        """
        return key in self._waiting or key in self._working

    def __len__(self) -> int:
        return len(self._waiting)

    def _process_next(self) -> float | None:
        """Process the next due item; return the seconds until the next
        check.
        """
        entry = self._next()
        if entry is None:
            with self._lock:
                due = min(
                    (
                        item.due
                        for key, item in self._waiting.items()
                        if self._can_run(key)
                    ),
                    default=None,
                )
            return None if due is None else max(0.0, due - time.monotonic())
        key, item = entry
        done = self._attempt(key, item.value)
        with self._lock:
            self._working.remove(key)
            resubmitted = self._resubmitted.pop(key, None)
            if not done:
                # An item that was queued during the attempt is newer, and
                # wins.
                self._waiting.setdefault(key, self._reschedule(key, item))
            elif resubmitted is not None:
                self.put_if_absent(key, resubmitted)
            self._early_retries.pop(key, None)
        if len(self.workers) > 1:
            self._wake()  # Other items may have been blocked by this one.
        return 0.0

    def _can_run(self, key: Key) -> bool:
        """Return True if the item may run concurrently with the running
        items.
        """
        return key not in self._working and not (
            self._working
            and self._is_long(key)
            and any(map(self._is_long, self._working))
        )

    def _next(self) -> tuple[Key, _PendingItem[Value]] | None:
        now = time.monotonic()
        with self._lock:
            for key in itertools.chain(self.priority_keys(), self._waiting):
                item = self._waiting.get(key)
                if item and item.due <= now and self._can_run(key):
                    del self._waiting[key]
                    self._working.add(key)
                    return key, item
        return None

    def _reschedule(
        self, key: Key, failed: _PendingItem[Value]
    ) -> _PendingItem[Value]:
        if key in self._early_retries:
            due = (
                time.monotonic()
                if self._early_retries[key]
                else self._early_retry_time()
            )
            return _PendingItem(failed.value, due, 1)
        failures = failed.failures + 1
        backoff = backoff_delay(failures, self._retry, self._max_backoff)
        return _PendingItem(
            failed.value,
            time.monotonic() + backoff * random.uniform(0.75, 1.25),
            failures,
        )

    def _attempt(self, key: Key, value: Value) -> bool:
        description = f'{self._name}, image {key}' if key else self._name
        try:
            done = self._work(key, value)
        except Exception as error:
            # Log an unreachable node once, not once for each image.
            is_unreachable = isinstance(error, errors.Unreachable)
            self._incidents.failed(
                self._name if is_unreachable else description, error
            )
            # Keep only the latest error: an image may never be retried.
            self.workers[0].errors = {
                description: str(error) or type(error).__name__
            }
            return False
        self._incidents.succeeded(self._name)
        self._incidents.succeeded(description)
        self.workers[0].errors.clear()
        return done
