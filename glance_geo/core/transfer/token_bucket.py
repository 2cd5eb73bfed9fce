# SPDX-License-Identifier: Apache-2.0
"""Share bandwidth limits between transfers, using token buckets with
priorities.

Each limit fills a bucket. A transfer takes its bytes from the buckets of all
limits that apply to it, such as that of its link and that of the node. If
there are not enough tokens, the most urgent priority is served first. To
prevent starvation, every other waiting priority earns a credit of 5% of the
granted bytes, and is served when its credit suffices. A transfer that waits
for one link does not delay transfers on other links.
"""

import itertools
from collections import defaultdict
from collections.abc import Mapping

from glance_geo.core.transfer.priority import Priority

CREDIT_FRACTION = 0.05
"""The fraction of granted bytes that each other waiting priority is
credited."""
BURST_SECONDS = 1.0
MIN_BURST_BYTES = 32 * 1024
"""The smallest burst in bytes, however low the limit is: about one chunk."""
# A large request is granted once a bucket holds 1/_STEPS of a burst. Other
# transfers can then interleave, and each grant is still worth a request.
_STEPS = 4

_MIN_RETRY_SECONDS = 0.005
_MAX_RETRY_SECONDS = 1.0


class _Bucket:
    """The token bucket of one bandwidth limit.

    :ivar level: available bytes; negative if more was transferred than granted
    :ivar earned: for each priority, the bytes that it may transfer out of turn
    """

    def __init__(self, rate: float, now: float):
        self.earned: dict[Priority, float] = defaultdict(float)
        self._now = now
        self._set(rate)
        self.level = self._burst

    def _set(self, rate: float) -> None:
        self.rate = rate
        self._burst = max(rate * BURST_SECONDS, MIN_BURST_BYTES)

    def change(self, rate: float, now: float) -> None:
        self.fill(now)
        self._set(rate)
        self.level = min(self.level, self._burst)

    def fill(self, now: float) -> None:
        elapsed = max(0.0, now - self._now)
        self._now = max(now, self._now)
        self.level = min(self._burst, self.level + self.rate * elapsed)

    def step(self, nbytes: int) -> float:
        """Return the level that the bucket needs before it grants a
        request.
        """
        return min(nbytes, max(self._burst / _STEPS, MIN_BURST_BYTES))

    def has_credit(self, ticket: 'Ticket') -> bool:
        """Return True if the ticket's priority has enough credit to be served
        first.
        """
        return self.earned[ticket.priority] >= self.step(ticket.requested)

    def take(self, ticket: 'Ticket', size: int, others: set[Priority]) -> None:
        self.level -= size
        for priority in others:
            self.earned[priority] = min(
                self.earned[priority] + size * CREDIT_FRACTION, self._burst
            )
        if self.has_credit(ticket):
            self.earned[ticket.priority] -= size
        else:
            self.earned[ticket.priority] = 0.0


class Ticket:
    """A transfer's handle for requesting bandwidth from the rate limiter.

    The transfer presents the same ticket with each request, and thereby keeps
    its position in the queue.

    :param rates: names of the bandwidth limits that apply to the transfer
    :param image: ID of the image that is transferred
    :ivar requested: bytes that the transfer is waiting for
    :ivar granted: bytes that were granted, but not yet collected by the
        transfer
    """

    def __init__(
        self, priority: Priority, rates: tuple[str, ...], image: str = ''
    ):
        self.image = image
        self.priority = priority
        self.rates = rates
        self.requested = self.granted = 0


class TokenBuckets:
    """Token buckets that enforce a node's bandwidth limits in one direction.

    Times are in seconds and are passed in by the caller. Not thread-safe.
    """

    def __init__(self) -> None:
        self._buckets: dict[str, _Bucket] = {}
        self._turns = itertools.count()
        self._waiting: dict[Ticket, int] = {}

    def set(self, rates: Mapping[str, float], now: float) -> None:
        """Replace the bandwidth limits, even while transfers are waiting.

        :param rates: bytes per second for each limit name; other names are
            unlimited
        """
        for name in self._buckets.keys() - rates.keys():
            del self._buckets[name]
        for name, rate in rates.items():
            if name in self._buckets:
                self._buckets[name].change(rate, now)
            else:
                self._buckets[name] = _Bucket(rate, now)

    def try_acquire(self, ticket: Ticket, nbytes: int, now: float) -> int:
        """Request bandwidth for a transfer without blocking.

        :param nbytes: number of bytes requested; must be positive
        :returns: the bytes granted, or 0 if the transfer has to wait, in which
            case it keeps its position in the queue
        """
        if not self._buckets_for(ticket):
            self._waiting.pop(ticket, None)
            ticket.granted = 0
            return nbytes
        if not ticket.granted:
            ticket.requested = nbytes
            self._waiting.setdefault(ticket, next(self._turns))
            self._admit(now)
        granted, ticket.granted = ticket.granted, 0
        return granted

    def retry_delay(self, ticket: Ticket) -> tuple[float, str]:
        """Return how long a rate-limited transfer should wait before retrying.

        :param ticket: identifies the transfer that is waiting for bandwidth
        :returns: (seconds to wait, name of the bandwidth limit that delays the
            transfer the longest)
        """
        longest, name = max(
            (
                (
                    (bucket.step(ticket.requested) - bucket.level)
                    / bucket.rate,
                    name,
                )
                for name, bucket in self._buckets_for(ticket).items()
            ),
            default=(0.0, ''),
        )
        return min(max(longest, _MIN_RETRY_SECONDS), _MAX_RETRY_SECONDS), name

    def adjust(self, ticket: Ticket, excess: int) -> None:
        """Account for a transfer that used more or fewer bytes than granted.

        :param ticket: identifies the transfer and the bandwidth limits that
            apply to it
        :param excess: bytes transferred beyond the grant; negative to refund
            bytes
        """
        for bucket in self._buckets_for(ticket).values():
            bucket.level -= excess

    def release(self, ticket: Ticket) -> None:
        """Remove a finished transfer from the rate limiter's queue.

        Bytes that were granted to the transfer but not yet used become
        available to other transfers.

        :param ticket: identifies the transfer
        """
        self._waiting.pop(ticket, None)
        self.adjust(ticket, -ticket.granted)
        ticket.granted = 0

    @property
    def waiting(self) -> Mapping[Ticket, int]:
        """The transfers that are waiting for bandwidth.

        Maps each transfer's handle (ticket) to its sequence number in order of
        arrival.
        """
        return self._waiting

    def _buckets_for(self, ticket: Ticket) -> dict[str, _Bucket]:
        return {
            name: self._buckets[name]
            for name in ticket.rates
            if name in self._buckets
        }

    def _admit(self, now: float) -> None:
        """Grant bandwidth to the waiting tickets that can be served, in
        order.
        """
        for bucket in self._buckets.values():
            bucket.fill(now)
        reserved: set[str] = set()
        for ticket in sorted(self._waiting, key=self._turn):
            buckets = self._buckets_for(ticket)
            if not reserved.isdisjoint(buckets):
                continue
            exhausted = {
                name
                for name, bucket in buckets.items()
                if bucket.level < bucket.step(ticket.requested)
            }
            if exhausted:
                # Later tickets must not take the tokens that this one waits
                # for.
                reserved |= exhausted
                continue
            self._grant(ticket, buckets)

    def _turn(self, ticket: Ticket) -> tuple[bool, Priority, int]:
        return (
            not any(
                bucket.has_credit(ticket)
                for bucket in self._buckets_for(ticket).values()
            ),
            ticket.priority,
            self._waiting[ticket],
        )

    def _grant(self, ticket: Ticket, buckets: Mapping[str, _Bucket]) -> None:
        levels = (int(entry.level) for entry in buckets.values())
        size = min([ticket.requested, *levels])
        for name, bucket in buckets.items():
            others = {
                entry.priority
                for entry in self._waiting
                if name in entry.rates
            }
            bucket.take(ticket, size, others - {ticket.priority})
        del self._waiting[ticket]
        ticket.granted = size
