# SPDX-License-Identifier: Apache-2.0
"""Copies in as many zones as they can be in: pure functions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from glance_geo.core.placement import bitsets


class EligibleSites(NamedTuple):
    """Sites that may still be chosen.

    :ivar able: the set of those that have no copy
    :ivar taken: the set of those in zones that have one
    :ivar spare: how many more copies need no zone of their own
    """

    able: int
    taken: int
    spare: int

    @property
    def sites(self) -> int:
        return self.able if self.spare > 0 else self.able & ~self.taken


class Zones:
    """The zones of numbered sites.

    :param names: by the sites' numbers
    """

    def __init__(self, names: Iterable[str]):
        names = list(names)
        found: dict[str, int] = {}
        for site, name in enumerate(names):
            found[name] = found.get(name, 0) | 1 << site
        self._of = [found[name] for name in names]

    def count(self, sites: int) -> int:
        """Return in how many zones the sites of a set are."""
        count = 0
        while sites:
            sites &= ~self._of[bitsets.first(sites)]
            count += 1
        return count

    def around(self, sites: Iterable[int]) -> int:
        """Return the set of all sites that share a zone with some."""
        found = 0
        for site in sites:
            found |= self._of[site]
        return found

    def open(
        self, count: int, able: int, chosen: Iterable[int]
    ) -> EligibleSites:
        """Return the sites that may be chosen for the rest of some copies.

        :param count: copies, with those at sites that are chosen
        :param able: the set of those that may have one, chosen ones too
        """
        found = EligibleSites(able, 0, count - min(count, self.count(able)))
        for site in chosen:
            found = self.after(found, site)
        return found

    def after(self, found: EligibleSites, site: int) -> EligibleSites:
        """Return the sites that may be chosen after another one."""
        return EligibleSites(
            found.able & ~(1 << site),
            found.taken | self._of[site],
            found.spare - (found.taken >> site & 1),
        )
