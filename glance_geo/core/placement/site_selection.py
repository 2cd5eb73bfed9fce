# SPDX-License-Identifier: Apache-2.0
"""Chooses the sites of one image's copies, beside those that have it: pure
functions."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from random import Random

from glance_geo.core.placement import bitsets
from glance_geo.core.placement.centres import GAIN, Region, Sites


@dataclasses.dataclass
class SiteSelector:
    """The choice of sites for one image, which are numbers in their region.

    :ivar able: the set of those that may be chosen
    :ivar there: the set of those to which nothing new has to be sent: they
        hold it, or were decided
    :ivar decided: those that should hold it by the last decision, and are able
    :ivar room: bytes that each site takes
    :ivar name: the image's; images of other names are at other sites
    :ivar bases: centres that were found for other images, by their number
    :ivar fixed: those, of the decided ones, that have a copy in any case
    :ivar stays: no copy moves only to be nearer
    """

    region: Region
    able: int
    there: int
    decided: Sites
    room: Sequence[int]
    name: str
    bases: dict[int, Sites]
    fixed: Sites = ()
    stays: bool = False

    def choose(self, wanted: int) -> Sites:
        """Return as many sites as are wanted, or as there are.

        Those that were decided stay, unless they are too many, or others are
        nearer by so much that it is worth to move copies.
        """
        count = min(wanted, self.able.bit_count())
        if not count:
            return ()
        if not {*self.decided} - {*self.fixed}:
            return self._anew(count)
        found = kept = self._rightful(count)
        if len(kept) < count:
            found = self._found(
                self.region.evened(count, self.fixed), count, kept
            )
            if self._gain(found, self.region.best(count, self.fixed)) >= GAIN:
                found = self._found(self.region, count, kept)
        return found if self.stays else self._improved(found, count)

    def _improved(self, found: Sites, count: int) -> Sites:
        """Return some sites, or others if each copy that moves makes the
        farthest site nearer by 20 %."""
        # Most images end here: there would be nothing to gain even if there
        # was room everywhere.
        while self._gain(found, self.region.best(count, self.fixed)) >= GAIN:
            anew = self._anew(count)
            if self._gain(found, anew) < GAIN:
                break
            other = self._with_one_moved(count, found)
            if self._gain(found, other) < GAIN:
                moved = len({*anew} - {*found})
                return (
                    anew if self._gain(found, anew) >= moved * GAIN else found
                )
            found = other
        return found

    def _gain(self, present: Sites, other: Sites) -> int:
        """Return by how many steps another choice is nearer."""
        return self.region.farthest(present) - self.region.farthest(other)

    def _rightful(self, count: int) -> Sites:
        """Return the decided sites that can stay: not more than are wanted,
        nor so many in one zone that another zone gets none."""
        region = self.region
        decided = bitsets.union(self.decided)
        need = min(count, region.zones.count(self.able))
        stay = min(count, region.zones.count(decided) + count - need)
        if len(self.decided) <= stay:
            return self.decided
        return region.centres(stay, decided, self.fixed)

    def _found(self, region: Region, count: int, kept: Sites) -> Sites:
        """Return some decided sites and the best others."""
        centres = region.centres(count, self.able, kept)
        return self._varied(region, centres, kept)

    def _anew(self, count: int) -> Sites:
        """Return the choice that would be made if nothing was decided."""
        region = self.region.evened(count, self.fixed)
        base = last = self.bases.get(count) or region.best(count, self.fixed)
        if bitsets.union(last) & ~self.able:
            able = tuple(site for site in last if self.able >> site & 1)
            base = region.centres(count, self.able, able)
            if region.farthest(base) > region.farthest(last):
                base = region.centres(count, self.able, self.fixed)
        self.bases[count] = base
        return self._varied(region, base, self.fixed)

    def _varied(self, region: Region, centres: Sites, kept: Sites) -> Sites:
        return region.stand_ins(
            centres, self.able, kept, self.there, self.room, Random(self.name)
        )

    def _with_one_moved(self, count: int, present: Sites) -> Sites:
        """Return the best choice that has all present sites but one."""
        evened = self.region.evened(count, self.fixed)
        others = [
            tuple(site for site in present if site != moved)
            for moved in present
            if moved not in self.fixed
        ]
        return min(
            (evened.centres(count, self.able, kept) for kept in others),
            key=self.region.farthest,
        )
