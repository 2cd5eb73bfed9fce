# SPDX-License-Identifier: Apache-2.0
"""Restricts site selection so that replicas are in as many zones as
possible.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from glance_geo.core.placement import bitsets


class EligibleSites(NamedTuple):
    """The sites that may receive the next replica during site selection.

    :ivar candidates: bitset of the eligible sites that have no replica yet
    :ivar taken: bitset of the sites in zones that already have a replica
    :ivar spare: number of further replicas that may share a zone with another
    """

    candidates: int
    taken: int
    spare: int

    @property
    def sites(self) -> int:
        """Bitset of the sites that may receive an image's next replica.

        Sites in a zone that already has a replica are excluded if all
        remaining replicas are needed to cover the other zones.
        """
        return (
            self.candidates
            if self.spare > 0
            else self.candidates & ~self.taken
        )


class Zones:
    """Maps site numbers to zones, to distribute replicas over different zones.

    :param names: zone name of each site, in the order of the site numbers
    """

    def __init__(self, names: Iterable[str]):
        names = list(names)
        sites_by_zone: dict[str, int] = {}
        for site, name in enumerate(names):
            sites_by_zone[name] = sites_by_zone.get(name, 0) | 1 << site
        self._of = [sites_by_zone[name] for name in names]

    def count(self, sites: int) -> int:
        """Return the number of different zones among the sites of a bitset."""
        count = 0
        while sites:
            sites &= ~self._of[bitsets.first(sites)]
            count += 1
        return count

    def sites_in_same_zones(self, sites: Iterable[int]) -> int:
        """Return the bitset of all sites that share a zone with any given
        site.
        """
        bitset = 0
        for site in sites:
            bitset |= self._of[site]
        return bitset

    def eligible_sites(
        self, count: int, eligible: int, chosen: Iterable[int]
    ) -> EligibleSites:
        """Return the sites that may receive an image's remaining replicas.

        :param count: total number of replicas, including those already placed
        :param eligible: bitset of the sites that may have a replica, including
            the chosen sites
        :param chosen: numbers of the sites that are already selected
        """
        remaining = EligibleSites(
            eligible, 0, count - min(count, self.count(eligible))
        )
        for site in chosen:
            remaining = self.after(remaining, site)
        return remaining

    def after(self, remaining: EligibleSites, site: int) -> EligibleSites:
        """Return the candidates for the next replica after selecting a site.

        :param remaining: the candidates before the selection
        :param site: number of the selected site; its zone now counts as used
        """
        return EligibleSites(
            remaining.candidates & ~(1 << site),
            remaining.taken | self._of[site],
            remaining.spare - (remaining.taken >> site & 1),
        )
