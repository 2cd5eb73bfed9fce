# SPDX-License-Identifier: Apache-2.0
"""Enforce the bandwidth limits between this node and other sites.

This module adds locking, blocking waits, time-of-day schedules and counters to
the token buckets in ``core.transfer.token_bucket``.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.core.transfer.token_bucket import Ticket, TokenBuckets
from glance_geo.replication.transfer.pauses import Pauses

NODE = ''
"""The site name that stands for the limit on all sites together."""
# Limits apply to the link, where headers take about 5% of each packet.
_PAYLOAD = 0.95
# A link counts as saturated for this long after a transfer had to wait for it.
_SATURATED_SECONDS = 5.0
FAILURES: dict[type[errors.GeoError], str] = {
    errors.Unreachable: 'unreachable',
    errors.PeerRefused: 'refused',
    errors.PeerMisbehaved: 'invalid',
}
# How often to check whether another time window of a limit applies.
_REFRESH_SECONDS = 5.0


def _minute() -> int:
    now = time.localtime()
    return now.tm_hour * 60 + now.tm_min


class RateLimiter:
    """Limits and counts a node's inter-site traffic in one direction.
    Thread-safe.

    :param minute: returns the local time in minutes after midnight
    :ivar pauses: the sites and images whose transfers are paused
    :ivar on_throttled: called when the download of a required replica starts
        to wait for the bandwidth limit of a site
    """

    def __init__(
        self,
        pauses: Pauses,
        clock: Callable[[], float] = time.monotonic,
        minute: Callable[[], int] = _minute,
    ):
        self.pauses = pauses
        self._clock = clock
        self._minute = minute
        self._lock = threading.Lock()
        self._buckets = TokenBuckets()
        self._rates: Mapping[str, RateSchedule] = {}
        self._current_limits: dict[str, float] = {}
        self._next_refresh_at = float('-inf')
        self._ending = threading.Event()
        self.on_throttled: Callable[[], object] = lambda: None
        # For each site, the last time that a transfer waited for its limit.
        self._saturated_at: dict[str, float] = {}
        # For each site, the image whose replica download waits for its limit,
        # and the last time that it waited.
        self._throttled_replicas: dict[str, tuple[str, float]] = {}
        self._transferred: Counter[tuple[str, Priority]] = Counter()
        self._waited = dict.fromkeys(Priority, 0.0)
        self._failures: Counter[tuple[str, str]] = Counter()

    def set_limits(self, rates: Mapping[str, RateSchedule]) -> None:
        """Replace the bandwidth limits, with immediate effect.

        :param rates: the limit for each site name; the key ``NODE`` limits the
            total
        """
        with self._lock:
            self._rates = rates
            self._next_refresh_at = float('-inf')
            self._refresh_limits(self._clock())

    def _refresh_limits(self, now: float) -> None:
        if now < self._next_refresh_at:
            return
        self._next_refresh_at = now + _REFRESH_SECONDS
        minute = self._minute() if self._rates else 0
        limits = {
            name: rate
            for name, schedule in self._rates.items()
            if (rate := schedule.at(minute)) is not None
        }
        if limits != self._current_limits:
            self._current_limits = limits
            self._buckets.set(
                {name: rate * _PAYLOAD for name, rate in limits.items()}, now
            )

    def create_ticket(
        self, site: str, priority: Priority, image: str = ''
    ) -> Ticket:
        """Create the ticket with which a transfer to or from a site requests
        bandwidth.

        Pass the ticket to ``release`` when the transfer ends.
        """
        return Ticket(priority, (NODE, site), image)

    def try_acquire(self, ticket: Ticket, nbytes: int) -> tuple[int, float]:
        """Request bandwidth for a transfer without blocking.

        :param ticket: identifies the transfer, its peer site and its priority
        :returns: (bytes granted, 0), or (0, seconds until the caller should
            retry)
        """
        with self._lock:
            now = self._clock()
            self._refresh_limits(now)
            granted = self._buckets.try_acquire(ticket, nbytes, now)
            if granted:
                return granted, 0.0
            seconds, rate = self._buckets.retry_delay(ticket)
            self._saturated_at[rate] = now
            is_newly_throttled = (
                rate != NODE
                and ticket.priority is Priority.PLACEMENT
                and self._record_throttled(rate, ticket.image, now)
            )
        if is_newly_throttled:
            self.on_throttled()
        return 0, seconds

    def _record_throttled(self, site: str, image: str, now: float) -> bool:
        """Record that a replica download waits for a site; return True if it
        is the first.
        """
        current = self._saturating_image(site, now)
        if current in (None, image):
            self._throttled_replicas[site] = image, now
        return current is None

    def _saturating_image(self, site: str, now: float) -> str | None:
        image, last = self._throttled_replicas.get(site, ('', float('-inf')))
        return image if now - last < _SATURATED_SECONDS else None

    def is_saturated(self, site: str) -> bool:
        """Return True if a transfer waited for the site's bandwidth limit in
        the last 5 s.
        """
        with self._lock:
            last = self._saturated_at.get(site, float('-inf'))
            return self._clock() - last < _SATURATED_SECONDS

    def saturating_image(self, site: str) -> str | None:
        """Return the image whose replica download uses up the site's bandwidth
        limit.

        :returns: the image ID, or None if there is no such download
        """
        with self._lock:
            return self._saturating_image(site, self._clock())

    def end_replica_download(self, image: str) -> None:
        """Record that an image's replica download has ended.

        Downloads that were deferred because it saturated a link can then
        start.
        """
        with self._lock:
            self._throttled_replicas = {
                site: entry
                for site, entry in self._throttled_replicas.items()
                if entry[0] != image
            }

    def is_throttled(self, image: str) -> bool:
        """Return True if the image's replica download is waiting for a
        bandwidth limit.
        """
        with self._lock:
            now = self._clock()
            return any(
                self._saturating_image(s, now) == image
                for s in self._throttled_replicas
            )

    def acquire(
        self,
        ticket: Ticket,
        nbytes: int,
        check_cancelled: Callable[[], None],
        timeout: float = float('inf'),
    ) -> int:
        """Block until the rate limiter grants bandwidth.

        :param check_cancelled: called before each attempt; raises to abort the
            wait
        :param timeout: maximum wait in seconds
        :returns: bytes granted, at most ``nbytes``; 0 after a timeout
        :raises Unreachable: the agent is shutting down
        """
        deadline = self._clock() + timeout
        while True:
            check_cancelled()
            granted, seconds = self.try_acquire(ticket, nbytes)
            if granted or self._clock() >= deadline:
                return granted
            self.record_wait(ticket, seconds)
            if self._ending.wait(seconds):
                raise errors.Unreachable(
                    'the transfer was aborted because this agent is '
                    'shutting down'
                )

    def record_wait(self, ticket: Ticket, seconds: float) -> None:
        """Add to the statistics the seconds that a transfer waits for
        bandwidth.
        """
        with self._lock:
            self._waited[ticket.priority] += seconds

    def record_bytes(self, ticket: Ticket, size: int, granted: int) -> None:
        """Account for the bytes that a transfer actually sent or received.

        The bytes are added to the statistics. Bandwidth is granted in advance,
        so any excess is charged to the bandwidth limits, and any unused amount
        is refunded.

        :param ticket: identifies the transfer, its peer site and its priority
        :param size: bytes actually transferred
        :param granted: bytes that the limiter had granted for them
        """
        with self._lock:
            self._transferred[ticket.rates[-1], ticket.priority] += size
            self._buckets.adjust(ticket, size - granted)

    def record_failure(self, site: str, error: errors.GeoError) -> None:
        """Count a failed request to a site, by the type of error.

        Paused transfers and local errors are not counted.
        """
        reason = next(
            (
                text
                for kind, text in FAILURES.items()
                if isinstance(error, kind)
            ),
            None,
        )
        if reason is not None and not isinstance(error, errors.TransferPaused):
            with self._lock:
                self._failures[site, reason] += 1

    def release(self, ticket: Ticket) -> None:
        """Remove a finished transfer from the rate limiter.

        Bandwidth that was reserved for the transfer, but not yet taken by it,
        becomes available to other transfers.

        :param ticket: the handle with which the transfer requested bandwidth
        """
        with self._lock:
            self._buckets.release(ticket)

    def stop(self) -> None:
        """Abort all current and future waits for bandwidth, at shutdown."""
        self._ending.set()

    def state(self) -> dict[str, Any]:
        """Return the current limits and the traffic counters for the status
        report.

        The limits are in bytes per second. The counters cover bytes and
        failures by site, and waiting transfers and waiting time by priority.
        """
        with self._lock:
            self._refresh_limits(self._clock())
            waiting = Counter(
                ticket.priority.label for ticket in self._buckets.waiting
            )
            return {
                'rate_limits': dict(self._current_limits),
                'bytes': _by_site(
                    {
                        (site, priority.label): size
                        for (site, priority), size in self._transferred.items()
                    }
                ),
                'failures': _by_site(self._failures),
                'waiting': dict(waiting),
                'waited_seconds': {
                    priority.label: round(seconds, 1)
                    for priority, seconds in self._waited.items()
                    if seconds
                },
            }


def _by_site(
    counts: Mapping[tuple[str, str], int],
) -> dict[str, dict[str, int]]:
    by_site: dict[str, dict[str, int]] = {}
    for (site, label), count in sorted(counts.items()):
        by_site.setdefault(site, {})[label] = count
    return by_site
