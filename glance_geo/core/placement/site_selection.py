# SPDX-License-Identifier: Apache-2.0
"""Selects the replica sites of one image, moving as few replicas as
possible.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from random import Random

from glance_geo.core.placement import bitsets
from glance_geo.core.placement.centres import GAIN, Region, Sites


@dataclasses.dataclass
class SiteSelector:
    """Selects the sites that store one image, moving few existing replicas.

    Sites are identified by number. The *previous plan* is the last selection
    that was made for this image.

    :ivar region: the sites, with their numbers, zones and distances
    :ivar eligible: bitset of the sites that may be selected
    :ivar present: bitset of the sites that need no new transfer, because they
        have the image or are part of the previous plan
    :ivar decided: sites of the previous plan that are still eligible
    :ivar free_space: available bytes, indexed by site number
    :ivar name: image ID; it seeds the random choice, so that different images
        go to different sites
    :ivar centre_cache: sites selected for earlier images, by number of
        replicas
    :ivar fixed: sites of the previous plan that must keep their replica
    :ivar keep_in_place: do not move replicas merely to reduce distances
    """

    region: Region
    eligible: int
    present: int
    decided: Sites
    free_space: Sequence[int]
    name: str
    centre_cache: dict[int, Sites]
    fixed: Sites = ()
    keep_in_place: bool = False

    def choose(self, replicas: int) -> Sites:
        """Return the site numbers for the requested number of replicas.

        The result is shorter if too few sites are eligible. The sites of the
        previous plan are kept, unless there are too many of them or other
        sites are so much closer that a move is worthwhile.
        """
        count = min(replicas, self.eligible.bit_count())
        if not count:
            return ()
        if not {*self.decided} - {*self.fixed}:
            return self._select_from_scratch(count)
        selected = kept = self._retainable(count)
        if len(kept) < count:
            selected = self._extend(
                self.region.without_outlier_bias(count, self.fixed),
                count,
                kept,
            )
            if (
                self._gain(selected, self.region.best(count, self.fixed))
                >= GAIN
            ):
                selected = self._extend(self.region, count, kept)
        return (
            selected if self.keep_in_place else self._improved(selected, count)
        )

    def _improved(self, selected: Sites, count: int) -> Sites:
        """Return a better selection if each moved replica brings the farthest
        site 20% closer, or else the given selection.
        """
        # Most images skip this loop: nothing could be gained even if every
        # site had free space.
        while (
            self._gain(selected, self.region.best(count, self.fixed)) >= GAIN
        ):
            fresh = self._select_from_scratch(count)
            if self._gain(selected, fresh) < GAIN:
                break
            other = self._with_one_moved(count, selected)
            if self._gain(selected, other) < GAIN:
                moved = len({*fresh} - {*selected})
                return (
                    fresh
                    if self._gain(selected, fresh) >= moved * GAIN
                    else selected
                )
            selected = other
        return selected

    def _gain(self, present: Sites, other: Sites) -> int:
        """Return the distance steps that the farthest site gains with
        ``other``.
        """
        return self.region.farthest(present) - self.region.farthest(other)

    def _retainable(self, count: int) -> Sites:
        """Return the sites of the previous plan that can be kept.

        These are at most ``count`` sites, and not so many in one zone that
        another zone would get no replica.
        """
        region = self.region
        decided = bitsets.union(self.decided)
        need = min(count, region.zones.count(self.eligible))
        stay = min(count, region.zones.count(decided) + count - need)
        if len(self.decided) <= stay:
            return self.decided
        return region.centres(stay, decided, self.fixed)

    def _extend(self, region: Region, count: int, kept: Sites) -> Sites:
        """Return the ``kept`` sites plus the best additional sites."""
        centres = region.centres(count, self.eligible, kept)
        return self._varied(region, centres, kept)

    def _select_from_scratch(self, count: int) -> Sites:
        """Return the selection that would be made without a previous plan."""
        region = self.region.without_outlier_bias(count, self.fixed)
        base = last = self.centre_cache.get(count) or region.best(
            count, self.fixed
        )
        if bitsets.union(last) & ~self.eligible:
            eligible = tuple(
                site for site in last if self.eligible >> site & 1
            )
            base = region.centres(count, self.eligible, eligible)
            if region.farthest(base) > region.farthest(last):
                base = region.centres(count, self.eligible, self.fixed)
        self.centre_cache[count] = base
        return self._varied(region, base, self.fixed)

    def _varied(self, region: Region, centres: Sites, kept: Sites) -> Sites:
        return region.diversify(
            centres,
            self.eligible,
            kept,
            self.present,
            self.free_space,
            Random(self.name),
        )

    def _with_one_moved(self, count: int, present: Sites) -> Sites:
        """Return the best selection that replaces just one of the present
        sites.
        """
        unbiased = self.region.without_outlier_bias(count, self.fixed)
        others = [
            tuple(site for site in present if site != moved)
            for moved in present
            if moved not in self.fixed
        ]
        return min(
            (unbiased.centres(count, self.eligible, kept) for kept in others),
            key=self.region.farthest,
        )
