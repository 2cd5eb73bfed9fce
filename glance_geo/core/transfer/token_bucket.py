# SPDX-License-Identifier: Apache-2.0
"""Shares byte rates among those who want to move something.

Each rate fills a bucket, and whoever moves bytes takes them from the buckets
of all rates that he goes by: of his link, say, and of the node. Where there is
not enough for all, the first purpose goes first; but of what goes by, each
other one earns a twentieth, and goes when that is enough for it. Who waits for
a link does not hold up those who do not need it.
"""

import itertools
from collections import defaultdict
from collections.abc import Mapping

from glance_geo.core.transfer.priority import Priority

SHARE = 0.05
"""Of a rate, what each purpose gets that others go before."""
BURST_SECONDS = 1.0
ATOM = 32 * 1024
"""Bytes that move at once, however low the rate is: about a chunk."""
# Of a burst: whoever waits for much gets it in so many steps, so that others
# can go between, and each step is worth a request.
_STEPS = 4

_SOONEST = 0.005
_LONGEST = 1.0


class _Bucket:
    """What may move now by one rate.

    :ivar level: bytes; less than 0: more moved than was to be
    :ivar earned: purpose -> bytes that it may move before its turn
    """

    def __init__(self, rate: float, now: float):
        self.earned: dict[Priority, float] = defaultdict(float)
        self._now = now
        self._set(rate)
        self.level = self._burst

    def _set(self, rate: float) -> None:
        self.rate = rate
        self._burst = max(rate * BURST_SECONDS, ATOM)

    def change(self, rate: float, now: float) -> None:
        self.fill(now)
        self._set(rate)
        self.level = min(self.level, self._burst)

    def fill(self, now: float) -> None:
        passed = max(0.0, now - self._now)
        self._now = max(now, self._now)
        self.level = min(self._burst, self.level + self.rate * passed)

    def step(self, wanted: int) -> float:
        """Return how much there has to be for somebody to go on."""
        return min(wanted, max(self._burst / _STEPS, ATOM))

    def owes(self, claim: 'Ticket') -> bool:
        """Say whether somebody is to go before his turn."""
        return self.earned[claim.purpose] >= self.step(claim.wanted)

    def take(self, claim: 'Ticket', size: int, others: set[Priority]) -> None:
        self.level -= size
        for purpose in others:
            self.earned[purpose] = min(
                self.earned[purpose] + size * SHARE, self._burst
            )
        if self.owes(claim):
            self.earned[claim.purpose] -= size
        else:
            self.earned[claim.purpose] = 0.0


class Ticket:
    """Somebody who wants to move bytes, again and again.

    :param rates: names of the rates that he goes by
    :param image: what it is of
    :ivar wanted: how many bytes he waits for
    :ivar granted: how many he may move, and does not know of yet
    """

    def __init__(
        self, purpose: Priority, rates: tuple[str, ...], image: str = ''
    ):
        self.image = image
        self.purpose = purpose
        self.rates = rates
        self.wanted = self.granted = 0


class TokenBuckets:
    """For one direction of all links of a node. Times are in seconds, and
    told; for one thread at a time."""

    def __init__(self) -> None:
        self._buckets: dict[str, _Bucket] = {}
        self._turns = itertools.count()
        self._waiting: dict[Ticket, int] = {}

    def set(self, rates: Mapping[str, float], now: float) -> None:
        """Change the rates, at any time.

        :param rates: name -> bytes a second; one that is not there is no limit
        """
        for name in self._buckets.keys() - rates.keys():
            del self._buckets[name]
        for name, rate in rates.items():
            if name in self._buckets:
                self._buckets[name].change(rate, now)
            else:
                self._buckets[name] = _Bucket(rate, now)

    def ask(self, claim: Ticket, wanted: int, now: float) -> int:
        """Return how many bytes somebody may move now; 0: he has to wait, and
        keeps his place.

        :param wanted: how many he wants, more than 0
        """
        if not self._its(claim):
            self._waiting.pop(claim, None)
            claim.granted = 0
            return wanted
        if not claim.granted:
            claim.wanted = wanted
            self._waiting.setdefault(claim, next(self._turns))
            self._admit(now)
        granted, claim.granted = claim.granted, 0
        return granted

    def wait(self, claim: Ticket) -> tuple[float, str]:
        """Return in how many seconds it is worth asking again, and by which
        rate somebody waits for so long."""
        longest, name = max(
            (
                ((each.step(claim.wanted) - each.level) / each.rate, name)
                for name, each in self._its(claim).items()
            ),
            default=(0.0, ''),
        )
        return min(max(longest, _SOONEST), _LONGEST), name

    def moved(self, claim: Ticket, more: int) -> None:
        """Note that somebody moved more than he was to; less than 0: less."""
        for bucket in self._its(claim).values():
            bucket.level -= more

    def leave(self, claim: Ticket) -> None:
        """Somebody wants nothing any more."""
        self._waiting.pop(claim, None)
        self.moved(claim, -claim.granted)
        claim.granted = 0

    @property
    def waiting(self) -> Mapping[Ticket, int]:
        """Those who wait."""
        return self._waiting

    def _its(self, claim: Ticket) -> dict[str, _Bucket]:
        return {
            name: self._buckets[name]
            for name in claim.rates
            if name in self._buckets
        }

    def _admit(self, now: float) -> None:
        """Let go on whoever may."""
        for bucket in self._buckets.values():
            bucket.fill(now)
        spent: set[str] = set()
        for claim in sorted(self._waiting, key=self._turn):
            its = self._its(claim)
            if not spent.isdisjoint(its):
                continue
            short = {
                name
                for name, bucket in its.items()
                if bucket.level < bucket.step(claim.wanted)
            }
            if short:
                # Those behind him do not take what he waits for.
                spent |= short
                continue
            self._grant(claim, its)

    def _turn(self, claim: Ticket) -> tuple[bool, Priority, int]:
        return (
            not any(each.owes(claim) for each in self._its(claim).values()),
            claim.purpose,
            self._waiting[claim],
        )

    def _grant(self, claim: Ticket, its: Mapping[str, _Bucket]) -> None:
        levels = (int(each.level) for each in its.values())
        size = min([claim.wanted, *levels])
        for name, bucket in its.items():
            others = {
                each.purpose for each in self._waiting if name in each.rates
            }
            bucket.take(claim, size, others - {claim.purpose})
        del self._waiting[claim]
        claim.granted = size
