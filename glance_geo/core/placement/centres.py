# SPDX-License-Identifier: Apache-2.0
"""At which sites copies are near to all others: pure functions.

That is the k-centre problem: choose k sites so that the farthest site is as
near as can be to the next copy. For a given distance it asks for k sites that
cover all: whoever covers the most remote site has to be near it, so only few
have to be tried. That finds the best choice among some dozens of sites, and a
good one among hundreds, where it ends before it has tried all.

What is the same for all images is worked out once: how far sites are, and
which ones each of them covers.
"""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Callable, Collection, Mapping, Sequence
from random import Random
from typing import NamedTuple

from glance_geo.core.placement import bitsets
from glance_geo.core.placement.zones import EligibleSites, Zones

# Distances count in steps of 3.5 %, from half a millisecond to three seconds:
# no measurement is better, and a step fits into a byte.
_RATIO = 1.035
_STEPS = tuple(0.0005 * _RATIO**step for step in range(255))
_FARTHEST = len(_STEPS)

GAIN = 7
"""Steps by which another choice has to be nearer before copies move: at least
20 %."""

# So many steps farther than the best choice, a site may stand in for another.
_SLACK = 2
# Sites that are tried as centres for one distance, each time that many all are
# gone through.
_EFFORT = 60_000
# Choices whose farthest site is remembered: many images have the same.
_CHOICES = 10_000
# Kinds of links, such as those of satellites, that may be far from all others.
_GROUPS = 3

Sites = tuple[int, ...]


def seconds(step: int) -> float:
    """Return the longest distance of a step."""
    return _STEPS[min(step, _FARTHEST - 1)]


class _Reach(NamedTuple):
    """Which sites are near to which ones.

    :ivar covered: for each site, the set of those to which a copy there is
        near
    :ivar covering: for each site, the set of those where a copy is near to it
    """

    covered: list[int]
    covering: list[int]

    def common(self, missing: int, able: int) -> int:
        """Return the set of those of some sites that cover all missing
        ones."""
        for near in itertools.compress(self.covering, bitsets.truths(missing)):
            able &= near
            if not able:
                break
        return able


def _turned(rows: Sequence[bytes]) -> list[bytes]:
    """Return the columns of some rows."""
    return list(map(bytes, zip(*rows, strict=True)))


class Region:
    """Sites that may all hold and read the same images.

    They are numbers here, the most remote one first.

    :param zones: site -> its zone, in the order of their numbers
    :param rows: of each site, the steps from a copy there to each site
    :ivar names: by number
    :ivar number: by name
    :ivar everyone: the set of all
    """

    def __init__(self, zones: Mapping[str, str], rows: Sequence[bytes]):
        self.names = list(zones)
        self.number = {name: site for site, name in enumerate(self.names)}
        self.everyone = (1 << len(self.names)) - 1
        self.zones = Zones(zones.values())
        self._zones, self._rows = zones, rows
        self._reaches: dict[int, _Reach] = {}
        self._farthest: dict[tuple[Sites, int], int] = {}
        self._best: dict[tuple[int, Sites], Sites] = {}
        self._evened: dict[tuple[int, Sites], Region] = {}

    @classmethod
    def measured(
        cls, zones: Mapping[str, str], distance: Callable[[str, str], float]
    ) -> Region:
        """Return the region of some sites.

        :param distance: seconds of a round trip between two of them, the same
            in both directions
        """
        names = sorted(zones)
        rows = [bytearray(len(names)) for _ in names]
        for one, name in enumerate(names):
            for other in range(one):
                far = distance(names[other], name)
                steps = bisect.bisect_left(_STEPS, far)
                rows[one][other] = rows[other][one] = steps
        order = sorted(range(len(names)), key=lambda site: -sum(rows[site]))
        return cls(
            {names[site]: zones[names[site]] for site in order},
            [bytes(map(rows[site].__getitem__, order)) for site in order],
        )

    def part(self, names: Collection[str]) -> Region:
        """Return the region of some of its sites."""
        kept = [n for n, name in enumerate(self.names) if name in names]
        return Region(
            {self.names[n]: self._zones[self.names[n]] for n in kept},
            [bytes(map(self._rows[n].__getitem__, kept)) for n in kept],
        )

    # -- distances --------------------------------------------------------
    def farthest(self, chosen: Sites, apart: int = 0) -> int:
        """Return the steps from the farthest site to the next chosen one.

        :param apart: the set of sites that don't count
        """
        if (chosen, apart) not in self._farthest:
            if len(self._farthest) >= _CHOICES:
                self._farthest.clear()
            rows = [self._rows[site] for site in chosen]
            steps = map(min, *rows) if len(rows) > 1 else iter(rows[0])
            if apart:
                counted = bitsets.truths(self.everyone & ~apart)
                steps = itertools.compress(steps, counted)
            self._farthest[chosen, apart] = max(steps, default=0)
        return self._farthest[chosen, apart]

    def _within(self, step: int, apart: int = 0, limit: int = 0) -> _Reach:
        """Return who is within so many steps of whom.

        :param apart: the set of sites to which a copy is near within a limit
            of their own
        """
        if step not in self._reaches:
            digits = b'1' * (step + 1) + b'0' * (255 - step)
            self._reaches[step] = _Reach(
                *(
                    [bitsets.of_digits(row.translate(digits)) for row in rows]
                    for rows in (self._rows, _turned(self._rows))
                )
            )
        near = self._reaches[step]
        if not apart:
            return near
        far, all_sites = self._within(limit), range(len(self.names))
        return _Reach(
            [
                near.covered[site] & ~apart | far.covered[site] & apart
                for site in all_sites
            ],
            [
                (far if apart >> site & 1 else near).covering[site]
                for site in all_sites
            ],
        )

    # -- the best choice --------------------------------------------------
    def best(self, count: int, kept: Sites = ()) -> Sites:
        """Return the best sites for so many copies, if all had room.

        :param kept: those that are among them in any case
        """
        if (count, kept) not in self._best:
            self._best[count, kept] = self.centres(count, self.everyone, kept)
        return self._best[count, kept]

    def centres(
        self,
        count: int,
        able: int,
        kept: Sites = (),
        apart: int = 0,
        limit: int = _FARTHEST,
    ) -> Sites:
        """Return sites to which the farthest one is as near as can be.

        :param count: how many, with those that are kept; at most as many as
            are able
        :param able: the set of those that may be chosen
        :param kept: able ones that are among them in any case
        :param apart: the set of sites that only have to be within the limit
        :param limit: steps within which there is a choice
        """
        free = self.zones.open(count, able, kept)
        effort = max(1, _EFFORT // len(self.names))
        low, high, best = 0, limit, kept
        while low <= high:
            step = (low + high) // 2
            reach, missing = self._within(step, apart, limit), self.everyone
            for site in kept:
                missing &= ~reach.covered[site]
            found = self._cover(
                reach, missing, free, count - len(kept), effort
            )
            if found is None:
                low = step + 1
            else:
                best = self._filled((*kept, *found), count, able)
                high = min(step, self.farthest(best, apart)) - 1
        return best

    def _cover(
        self,
        reach: _Reach,
        missing: int,
        free: EligibleSites,
        places: int,
        effort: int,
    ) -> Sites | None:
        """Return sites that cover all that are missing; None: none were found.

        :param places: how many at most
        :param effort: how many may be tried
        """
        if not missing:
            return ()
        if places < 2:
            last = places and reach.common(missing, free.sites)
            return (bitsets.first(last),) if last else None
        near = reach.covering[bitsets.first(missing)] & free.sites
        ranked = sorted(
            (-(missing & reach.covered[site]).bit_count(), site)
            for site in bitsets.numbers(near)
        )[:effort]
        for _, site in ranked:
            found = self._cover(
                reach,
                missing & ~reach.covered[site],
                self.zones.after(free, site),
                places - 1,
                effort // len(ranked),
            )
            if found is not None:
                return (site, *found)
        return None

    def _filled(self, chosen: Sites, count: int, able: int) -> Sites:
        """Return some sites and so many more that they are enough, each the
        farthest from the others."""
        while len(chosen) < count:
            free = self.zones.open(count, able, chosen).sites
            rows = [self._rows[site] for site in chosen]
            far = bytes(map(min, *rows)) if len(rows) > 1 else rows[0]
            chosen = (*chosen, max(bitsets.numbers(free), key=far.__getitem__))
        return chosen

    # -- sites that are far from all --------------------------------------
    def evened(self, count: int, kept: Sites = ()) -> Region:
        """Return the same sites, but so that those that are far from all
        others don't decide alone where so many copies are.

        Wherever copies are, the farthest site is one behind a satellite, and
        to all others they could be near or not. So its distances are made
        shorter: by as much as the others can be nearer while it is not
        farther.

        :param kept: sites that have a copy in any case
        """
        if (count, kept) not in self._evened:
            self._evened[count, kept] = self._even(count, kept)
        return self._evened[count, kept]

    def _even(self, count: int, kept: Sites) -> Region:
        region, done = self, 0
        for _ in range(_GROUPS):
            far = region.farthest(region.best(count, kept))
            apart = bitsets.union(
                site
                for site, column in enumerate(_turned(region._rows))
                # The first one is the site itself.
                if sorted(column)[1:2] > [far - GAIN]
            )
            if not apart & ~done:
                break
            done |= apart
            centres = region.centres(count, self.everyone, kept, apart, far)
            gain = far - region.farthest(centres, apart)
            columns = [
                bytes(max(0, steps - gain) for steps in column)
                if apart >> site & 1
                else column
                for site, column in enumerate(_turned(region._rows))
            ]
            region = Region(self._zones, _turned(columns))
        return region

    # -- other choices that are nearly as good ----------------------------
    def stand_ins(
        self,
        centres: Sites,
        able: int,
        kept: Sites,
        there: int,
        room: Sequence[int],
        chance: Random,
    ) -> Sites:
        """Return sites that are nearly as near to all as some centres.

        Those where the image is already go first. Others are drawn, in
        proportion to their room: or all images would be at the same few sites.

        :param centres: able ones
        :param able: the set of those that may be chosen
        :param kept: centres that no other stands in for
        :param there: the set of sites that have the image
        :param room: bytes that each site may take
        """
        need = min(len(centres), self.zones.count(able))
        reach = self._within(min(self.farthest(centres) + _SLACK, _FARTHEST))
        found = centres
        for place, centre in enumerate(centres):
            if centre in kept:
                continue
            others = (*found[:place], *found[place + 1 :])
            missing, taken = self.everyone, bitsets.union(others)
            for other in others:
                missing &= ~reach.covered[other]
            if self.zones.count(taken) < need:
                taken = self.zones.around(others)
            # The centre itself is one of them.
            fitting = reach.common(missing, able & ~taken)
            if fitting & there:
                site = bitsets.first(fitting & there)
            else:
                some = list(bitsets.numbers(fitting))
                (site,) = chance.choices(some, [room[n] + 1 for n in some])
            found = (*found[:place], site, *found[place + 1 :])
        return found
