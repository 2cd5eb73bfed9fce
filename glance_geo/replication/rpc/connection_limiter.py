# SPDX-License-Identifier: Apache-2.0
"""Who may be connected: bounds per address, per site, and of all.

Until a connection has shown a certificate, its address is all that is known
of it. Where a bound is reached, the one that has said nothing for longest
makes room: an honest node is through its handshake in a few round trips, and
comes in however many silent connections there are.
"""

from collections.abc import Callable
from typing import Any, Protocol

from glance_geo.replication.rpc.limits import Limits

SILENT = 'too many connections that had not shown a certificate'
OF_SITE = 'too many connections of one site'
ALL = 'too many connections'


class Guest(Protocol):
    """A connection, as the door sees it.

    :ivar who: its site, or its address before that is known
    :ivar busy: whether an exchange goes on
    """

    address: str
    who: str
    busy: bool

    def cut(self, why: str) -> None: ...


class Door:
    """The connections of one server. For one thread."""

    def __init__(self, limits: Limits):
        self._limits = limits
        # In the order of their coming.
        self._unknown: dict[Guest, None] = {}
        self._known: dict[str, dict[Guest, None]] = {}
        self._count = 0

    def state(self) -> dict[str, int]:
        return {
            'connections': self._count + len(self._unknown),
            'without_certificate': len(self._unknown),
        }

    def enter(self, guest: Guest) -> None:
        """Let somebody in of whom nothing is known yet."""
        same = [
            each for each in self._unknown if each.address == guest.address
        ]
        if len(same) >= self._limits.handshakes_per_address:
            same[0].cut(SILENT)
        elif len(self._unknown) >= max(
            self._limits.handshakes_per_address, self._limits.connections // 4
        ):
            next(iter(self._unknown)).cut(SILENT)
        self._unknown[guest] = None

    def recognise(self, guest: Guest) -> bool:
        """Note that somebody has shown who it is; say whether it may stay.

        Whoever may not has been cut off.
        """
        self._unknown.pop(guest, None)
        mine = self._known.get(guest.who, {})
        everybody = (each for them in self._known.values() for each in them)
        if len(mine) >= self._limits.connections_per_site:
            return self._instead(guest, mine.__iter__, OF_SITE)
        if self._count >= self._limits.connections:
            return self._instead(guest, lambda: everybody, ALL)
        return self._stay(guest)

    def _instead(
        self, guest: Guest, others: Callable[..., Any], why: str
    ) -> bool:
        """Let a connection make room on which nothing goes on."""
        idle = next((each for each in others() if not each.busy), None)
        (idle or guest).cut(why)
        return idle is not None and self._stay(guest)

    def _stay(self, guest: Guest) -> bool:
        self._known.setdefault(guest.who, {})[guest] = None
        self._count += 1
        return True

    def leave(self, guest: Guest) -> None:
        """Note that a connection has ended; may be repeated."""
        self._unknown.pop(guest, None)
        them = self._known.get(guest.who, {})
        if guest in them:
            del them[guest]
            self._count -= 1
            if not them:
                del self._known[guest.who]
