# SPDX-License-Identifier: Apache-2.0
"""A cache that threads share, and that an idle agent empties."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from typing import Generic, TypeVar

import cachetools

from glance_geo.replication.runtime.runtime import Runtime

Key = TypeVar('Key')
Value = TypeVar('Value')


class ExpiringCache(Generic[Key, Value]):
    """An LRU cache that also frees the entries that are no longer used.

    ``cachetools`` frees an expired entry only at the next write, which may
    never happen. This class adds a timer for that, and a lock. Thread-safe.

    :param capacity: maximum total size of the values
    :param idle_seconds: an entry expires this long after its last use, and is
        freed within the same time again
    :param size_of: returns the size of a value; by default, each counts as 1
    """

    def __init__(
        self,
        runtime: Runtime,
        capacity: int,
        idle_seconds: float,
        size_of: Callable[[Value], int] | None = None,
    ):
        self._scheduler = runtime.scheduler
        self._idle_seconds = idle_seconds
        self._lock = threading.Lock()
        self._entries: cachetools.TTLCache[Key, Value] = cachetools.TTLCache(
            capacity, idle_seconds, runtime.clock.monotonic, size_of
        )
        self._is_expiry_scheduled = False

    def get(self, key: Key) -> Value | None:
        """Return the value of a key, or None if it is not cached."""
        with self._lock:
            return self._use(key)

    def put(self, key: Key, value: Value) -> None:
        """Cache a value, evicting the least recently used ones if needed.

        :raises ValueError: the value alone exceeds the capacity
        """
        with self._lock:
            self._store(key, value)

    @contextlib.contextmanager
    def locked(self, key: Key, create: Callable[[], Value]) -> Iterator[Value]:
        """Yield the value of a key while no other thread uses the cache.

        :param create: returns the value to cache if the key has none
        """
        with self._lock:
            value = self._entries.get(key)
            if value is None:
                value = create()
            self._store(key, value)
            yield value

    @contextlib.contextmanager
    def locked_if_cached(self, key: Key) -> Iterator[Value | None]:
        """Like ``locked``, but yield None if the key has no value."""
        with self._lock:
            yield self._use(key)

    def update(
        self, key: Key, change: Callable[[Value | None], Value]
    ) -> Value:
        """Replace the value of a key atomically, and return the new value.

        :param change: returns the new value, given the cached one or None
        """
        with self._lock:
            value = change(self._entries.get(key))
            self._store(key, value)
            return value

    def discard(self, key: Key) -> None:
        """Remove the value of a key, if it is cached."""
        with self._lock:
            self._entries.pop(key, None)

    def __contains__(self, key: Key) -> bool:
        """Return True if a key is cached. This does not count as a use."""
        with self._lock:
            return key in self._entries

    def __bool__(self) -> bool:
        """Return False if the cache is empty."""
        with self._lock:
            return bool(self._entries)

    def _use(self, key: Key) -> Value | None:
        value = self._entries.get(key)
        if value is not None:
            self._store(key, value)  # postpones the expiry
        return value

    def _store(self, key: Key, value: Value) -> None:
        self._entries[key] = value
        if not self._is_expiry_scheduled:
            self._schedule_expiry()

    def _schedule_expiry(self) -> None:
        self._is_expiry_scheduled = True
        # A timer must not block, so a job waits for the lock.
        self._scheduler.call_later(
            self._idle_seconds,
            lambda: self._scheduler.spawn('cache-expiry', self._expire),
        )

    def _expire(self) -> None:
        with self._lock:
            self._is_expiry_scheduled = False
            self._entries.expire()
            if self._entries:
                self._schedule_expiry()
