# SPDX-License-Identifier: Apache-2.0
"""What moves between this node and other sites, within its budget."""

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
"""In place of a site's name: all sites together."""
# Of a packet, a twentieth is headers, and a rate is the link's.
_PAYLOAD = 0.95
# Who waits for a link does so again and again.
_HELD_UP_SECONDS = 5.0
FAILURES: dict[type[errors.GeoError], str] = {
    errors.Unreachable: 'unreachable',
    errors.PeerRefused: 'refused',
    errors.PeerMisbehaved: 'invalid',
}
# How often it is looked whether another rate counts by now.
_LOOK_SECONDS = 5.0


def _minute() -> int:
    now = time.localtime()
    return now.tm_hour * 60 + now.tm_min


class Flow:
    """What moves one way. Safe for several threads.

    :param minute: returns the minute of the day
    :ivar pauses: what does not move at all
    :ivar held_up: called when a planned copy begins to wait for its link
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
        self._budget = TokenBuckets()
        self._rates: Mapping[str, RateSchedule] = {}
        self._counts: dict[str, float] = {}
        self._until = float('-inf')
        self._ending = threading.Event()
        self.held_up: Callable[[], object] = lambda: None
        # Site -> when somebody waited for its link last.
        self._full: dict[str, float] = {}
        # Site -> the image whose planned copy waits for the link, and when it
        # did last.
        self._copies: dict[str, tuple[str, float]] = {}
        self._moved: Counter[tuple[str, Priority]] = Counter()
        self._waited = dict.fromkeys(Priority, 0.0)
        self._failures: Counter[tuple[str, str]] = Counter()

    def limit(self, rates: Mapping[str, RateSchedule]) -> None:
        """Go by other rates from now on.

        :param rates: site, or ``NODE``, -> how many bytes may move a second
        """
        with self._lock:
            self._rates = rates
            self._until = float('-inf')
            self._look(self._clock())

    def _look(self, now: float) -> None:
        if now < self._until:
            return
        self._until = now + _LOOK_SECONDS
        minute = self._minute() if self._rates else 0
        counts = {
            name: rate
            for name, its in self._rates.items()
            if (rate := its.at(minute)) is not None
        }
        if counts != self._counts:
            self._counts = counts
            self._budget.set(
                {name: rate * _PAYLOAD for name, rate in counts.items()}, now
            )

    def claim(self, site: str, purpose: Priority, image: str = '') -> Ticket:
        """Return what stands for somebody who moves bytes from or to a site;
        to be left in the end."""
        return Ticket(purpose, (NODE, site), image)

    def ask(self, claim: Ticket, wanted: int) -> tuple[int, float]:
        """Return how many bytes somebody may move now; or 0, and in how many
        seconds to ask again."""
        with self._lock:
            now = self._clock()
            self._look(now)
            granted = self._budget.try_acquire(claim, wanted, now)
            if granted:
                return granted, 0.0
            seconds, rate = self._budget.retry_delay(claim)
            self._full[rate] = now
            is_news = (
                rate != NODE
                and claim.purpose is Priority.PLACEMENT
                and self._hold_up(rate, claim.image, now)
            )
        if is_news:
            self.held_up()
        return 0, seconds

    def _hold_up(self, site: str, image: str, now: float) -> bool:
        """Note that a planned copy waits for its link; say whether it is the
        first one that does."""
        before = self._copy_by(site, now)
        if before in (None, image):
            self._copies[site] = image, now
        return before is None

    def _copy_by(self, site: str, now: float) -> str | None:
        image, last = self._copies.get(site, ('', float('-inf')))
        return image if now - last < _HELD_UP_SECONDS else None

    def is_full(self, site: str) -> bool:
        """Say whether the link to a site carries all that it may."""
        with self._lock:
            last = self._full.get(site, float('-inf'))
            return self._clock() - last < _HELD_UP_SECONDS

    def copy_by(self, site: str) -> str | None:
        """Return the image whose planned copy takes all that the link to a
        site may carry; None: none does."""
        with self._lock:
            return self._copy_by(site, self._clock())

    def copy_ended(self, image: str) -> None:
        """Note that the planned copy of an image takes no link any more:
        others need not wait for it."""
        with self._lock:
            self._copies = {
                site: copy
                for site, copy in self._copies.items()
                if copy[0] != image
            }

    def is_held_up(self, image: str) -> bool:
        """Say whether the planned copy of an image waits for its link."""
        with self._lock:
            now = self._clock()
            return any(self._copy_by(s, now) == image for s in self._copies)

    def take(
        self,
        claim: Ticket,
        wanted: int,
        check: Callable[[], None],
        patience: float = float('inf'),
    ) -> int:
        """Wait until somebody may move bytes; return how many.

        :param check: raises an error if he is not to wait any longer
        :param patience: for so many seconds; he may move 0 then
        :raises Unreachable: this agent stops
        """
        until = self._clock() + patience
        while True:
            check()
            granted, seconds = self.ask(claim, wanted)
            if granted or self._clock() >= until:
                return granted
            self.waited(claim, seconds)
            if self._ending.wait(seconds):
                raise errors.Unreachable('this agent stops')

    def waited(self, claim: Ticket, seconds: float) -> None:
        """Count what somebody waits for his turn."""
        with self._lock:
            self._waited[claim.purpose] += seconds

    def moved(self, claim: Ticket, size: int, granted: int) -> None:
        """Count what somebody moved.

        :param granted: how many bytes he was to
        """
        with self._lock:
            self._moved[claim.rates[-1], claim.purpose] += size
            self._budget.adjust(claim, size - granted)

    def failed(self, site: str, error: errors.GeoError) -> None:
        """Count a request that a site did not answer as it should; not what
        the operator has stopped, nor what went wrong here."""
        why = next(
            (
                text
                for kind, text in FAILURES.items()
                if isinstance(error, kind)
            ),
            None,
        )
        if why is not None and not isinstance(error, errors.TransferPaused):
            with self._lock:
                self._failures[site, why] += 1

    def leave(self, claim: Ticket) -> None:
        """Somebody moves nothing any more."""
        with self._lock:
            self._budget.release(claim)

    def stop(self) -> None:
        """Let nobody wait any longer."""
        self._ending.set()

    def state(self) -> dict[str, Any]:
        """Return the rates that count now, what has moved and has failed, and
        who waits."""
        with self._lock:
            self._look(self._clock())
            waiting = Counter(
                each.purpose.label for each in self._budget.waiting
            )
            return {
                'rate_limits': dict(self._counts),
                'bytes': _by_site(
                    {
                        (site, purpose.label): size
                        for (site, purpose), size in self._moved.items()
                    }
                ),
                'failures': _by_site(self._failures),
                'waiting': dict(waiting),
                'waited_seconds': {
                    purpose.label: round(seconds, 1)
                    for purpose, seconds in self._waited.items()
                    if seconds
                },
            }


def _by_site(
    counts: Mapping[tuple[str, str], int],
) -> dict[str, dict[str, int]]:
    found: dict[str, dict[str, int]] = {}
    for (site, what), count in sorted(counts.items()):
        found.setdefault(site, {})[what] = count
    return found
