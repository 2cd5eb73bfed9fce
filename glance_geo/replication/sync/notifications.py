# SPDX-License-Identifier: Apache-2.0
"""What a hint says: which writes a site has that the other one lacks.

Where hundreds of sites pass news on, each hears of it from several others. It
asks one of them; what has come by then need not be asked for again.
"""

import threading
import time
from collections.abc import Mapping

from glance_geo.core.records.record import Context
from glance_geo.core.topology import incarnation_site

# Of more it is said only that there is something: nobody takes a long hint.
_NAMED_BYTES = 900
_ENTRY_BYTES = 12
# Whoever was asked has so long before another one is.
_PATIENCE_SECONDS = 1.0


def news(mine: Context, *theirs: Mapping[str, int] | None) -> Context | None:
    """Return the writes that this site has and another one lacks.

    :param theirs: what the other one is known to have; None: nothing is known
    :returns: None: they can't be named, so that it has to look itself
    """
    known = [each for each in theirs if each is not None]
    found = dict(mine)
    for each in known:
        found = {
            name: number
            for name, number in found.items() - each.items()
            if each.get(name, 0) < number
        }
    # An engine without numbers tells a time instead, of no incarnation.
    can_be_named = known and all(map(incarnation_site, found))
    length = sum(len(name.encode()) + _ENTRY_BYTES for name in found)
    return found if can_be_named and length <= _NAMED_BYTES else None


class Asked:
    """What peers were asked for just now. Safe for several threads.

    Who hints at what does not exist may hold up others' hints, but not the
    pulls that need none.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._until: dict[str, tuple[int, float]] = {}

    def pause(self, wanted: Mapping[str, int]) -> float:
        """Return for how many seconds to wait, since another peer was asked
        for the same; 0: it is to be asked for now, and others wait."""
        now = time.monotonic()
        with self._lock:
            self._until = {
                name: found
                for name, found in self._until.items()
                if found[1] > now
            }
            ends = [
                self._until[name][1]
                for name, number in wanted.items()
                if self._until.get(name, (-1, 0.0))[0] >= number
            ]
            if ends and len(ends) == len(wanted):
                return max(ends) - now
            for name, number in wanted.items():
                self._until[name] = number, now + _PATIENCE_SECONDS
        return 0.0
