# SPDX-License-Identifier: Apache-2.0
"""Things to do, tried again until they are done."""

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

LONGEST_SECONDS = 900.0
_MORE = 60


def pause_after(tries: int, first: float, longest: float) -> float:
    """Return the seconds between a try that failed and the next one.

    :param tries: how many failed one after the other
    """
    # Not 2 ** tries: what fails for years would overflow.
    return min(longest, first * 2.0 ** min(tries - 1, 30))


@dataclasses.dataclass(slots=True)
class _Waiting(Generic[Value]):
    """One thing to do.

    :ivar due: when, by the monotonic clock
    :ivar tries: how many failed, since there was news of it
    """

    value: Value
    due: float
    tries: int = 0


class WorkQueue(Generic[Key, Value]):
    """Does one thing at a time, or a few, in threads of its own.

    The pause between two tries of one thing doubles each time that it fails,
    until there is news of it. It varies by a quarter, so that sites that fail
    together do not ask together.

    :param work: does one; False asks for another try later
    :param retry: seconds until the second try
    :param longest: seconds between two tries, at most (and a quarter)
    :param threads: how many things are done at a time
    :param is_long: says what takes long: of that, one thing is done at a time
    :ivar workers: do it; the first one tells how the last try went
    :ivar first: returns what is done before all else, in its order
    """

    def __init__(
        self,
        name: str,
        work: Callable[[Key, Value], bool],
        retry: float,
        longest: float = LONGEST_SECONDS,
        threads: int = 1,
        is_long: Callable[[Key], bool] = lambda key: False,
    ):
        self._name = name
        self._work = work
        self._retry = retry
        self._longest = longest
        self._lock = threading.RLock()
        self._threads = threads
        self._waiting: dict[Key, _Waiting[Value]] = {}
        self._working: set[Key] = set()
        self._is_long = is_long
        # What is being tried may be past what has changed since.
        # Key -> whether it is tried again at once.
        self._hurried: dict[Key, bool] = {}
        self._hurry_at = 0.0
        self._asked: dict[Key, Value] = {}
        self._incidents = logs.Incidents(LOG)
        self.first: Callable[[], Iterable[Key]] = tuple
        self.workers: list[Worker] = []
        for _ in range(threads):
            self._add_worker()

    def _add_worker(self) -> Worker:
        number = len(self.workers) + 1
        worker = Worker(
            f'{self._name}-{number}' if number > 1 else self._name, self._once
        )
        self.workers.append(worker)
        return worker

    def start(self) -> None:
        for worker in self.workers:
            worker.start()

    def stop(self) -> None:
        for worker in self.workers:
            worker.stop(0)
        for worker in self.workers:
            worker.stop()

    def _wake(self) -> None:
        for worker in self.workers:
            worker.wake()

    def go_on_beside(self, waiting: int) -> None:
        """Do other things beside some that only wait.

        :param waiting: how many do
        """
        with self._lock:
            more = min(waiting, _MORE) + self._threads - len(self.workers)
            if not self.stopping:
                for _ in range(more):
                    self._add_worker().start()
        self._wake()

    @property
    def stopping(self) -> bool:
        return self.workers[0].stopping

    def put(self, key: Key, value: Value) -> None:
        """Ask for something, of which there is news; what waits under the key
        is replaced."""
        with self._lock:
            self._waiting[key] = _Waiting(value, time.monotonic())
        self._wake()

    def ask(self, key: Key, value: Value) -> None:
        """Ask for something of which nothing is new: what failed waits on, and
        what is being done is done once more if it succeeds."""
        with self._lock:
            if key in self._working:
                self._asked[key] = value
            elif key not in self._waiting:
                self.put(key, value)

    def hurry(self, key: Key | None = None, at_once: bool = False) -> None:
        """Try soon again what failed, since it may succeed now.

        :param key: what; None: all that failed, and at once what is ``first``,
            which news of other things would overtake
        :param at_once: before what others hurry
        """
        with self._lock:
            now = time.monotonic()
            soon = self._soon()
            keys = [*self._waiting, *self._working] if key is None else [key]
            first = set(self.first() if key is None else ())
            for each in keys:
                is_now = at_once or each in first
                if its := self._waiting.get(each):
                    # Not sooner either: all are due at once, in their order.
                    if its.due > now:
                        its.due = now if is_now else soon
                    its.tries = min(its.tries, 1)
                if each in self._working:
                    self._hurried[each] = self._hurried.get(each) or is_now
        self._wake()

    def _soon(self) -> float:
        """Return when to do what is hurried; the same until that has come, or
        who hurries again and again would put it off."""
        now = time.monotonic()
        if self._hurry_at <= now:
            self._hurry_at = now + random.random() * self._retry
        return self._hurry_at

    def next_try(self, key: Key) -> tuple[float, float] | None:
        """Return in how many seconds something is tried again, and the pause
        that it has between tries; None: it does not wait for that."""
        with self._lock:
            found = self._waiting.get(key)
            if found is None or not found.tries:
                return None
            return (
                max(0.0, found.due - time.monotonic()),
                pause_after(found.tries, self._retry, self._longest),
            )

    def kept_waiting_by(self, key: Key) -> Key | None:
        """Return what comes before something in ``first``, and is due, but
        can't be done beside it."""
        if not self._is_long(key):
            return None
        now = time.monotonic()
        with self._lock:
            for each in itertools.takewhile(key.__ne__, self.first()):
                its = self._waiting.get(each)
                if its and its.due <= now and self._is_long(each):
                    return each
        return None

    def has(self, key: Key) -> bool:
        """Say whether something is being done, or is to be."""
        return key in self._waiting or key in self._working

    def __len__(self) -> int:
        return len(self._waiting)

    def _once(self) -> float | None:
        """Do the next thing, if one is due; return in how many seconds to look
        for another."""
        found = self._next()
        if found is None:
            with self._lock:
                due = min(
                    (
                        its.due
                        for key, its in self._waiting.items()
                        if self._has_turn(key)
                    ),
                    default=None,
                )
            return None if due is None else max(0.0, due - time.monotonic())
        key, its = found
        done = self._done(key, its.value)
        with self._lock:
            self._working.remove(key)
            asked = self._asked.pop(key, None)
            if not done:
                # What was asked for meanwhile is newer.
                self._waiting.setdefault(key, self._later(key, its))
            elif asked is not None:
                self.ask(key, asked)
            self._hurried.pop(key, None)
        if len(self.workers) > 1:
            self._wake()  # others may have waited for this to end
        return 0.0

    def _has_turn(self, key: Key) -> bool:
        """Say whether something may be done beside what is being done."""
        return key not in self._working and not (
            self._working
            and self._is_long(key)
            and any(map(self._is_long, self._working))
        )

    def _next(self) -> tuple[Key, _Waiting[Value]] | None:
        now = time.monotonic()
        with self._lock:
            for key in itertools.chain(self.first(), self._waiting):
                its = self._waiting.get(key)
                if its and its.due <= now and self._has_turn(key):
                    del self._waiting[key]
                    self._working.add(key)
                    return key, its
        return None

    def _later(self, key: Key, failed: _Waiting[Value]) -> _Waiting[Value]:
        if key in self._hurried:
            due = time.monotonic() if self._hurried[key] else self._soon()
            return _Waiting(failed.value, due, 1)
        tries = failed.tries + 1
        pause = pause_after(tries, self._retry, self._longest)
        return _Waiting(
            failed.value,
            time.monotonic() + pause * random.uniform(0.75, 1.25),
            tries,
        )

    def _done(self, key: Key, value: Value) -> bool:
        work = f'{self._name}, image {key}' if key else self._name
        try:
            done = self._work(key, value)
        except Exception as error:
            # A node that is down is one line, not one for each image.
            down = isinstance(error, errors.Unreachable)
            self._incidents.failed(self._name if down else work, error)
            # Of the last try alone: an image may never be tried again.
            self.workers[0].errors = {work: str(error) or type(error).__name__}
            return False
        self._incidents.worked(self._name)
        self._incidents.worked(work)
        self.workers[0].errors.clear()
        return done
