# SPDX-License-Identifier: Apache-2.0
"""Plans which sites should hold an image, and says why: pure functions.

From equal input each site makes the same plan. A decision that was made stays
until it breaks a rule, or another one is nearer by 20 % to the farthest site;
and then as many copies as can be stay where they are.
"""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from glance_geo.core import units
from glance_geo.core.placement import bitsets, shards
from glance_geo.core.placement.centres import Region, Sites, seconds
from glance_geo.core.placement.rules import PlacementRule
from glance_geo.core.placement.site_selection import SiteSelector

# Lists of zones for which regions are kept, and sites that a sentence names.
_REGIONS = 32
_NAMED = 5


@dataclasses.dataclass(frozen=True)
class PlannerSite:
    """A site that takes part.

    :ivar free: bytes that new copies may take there, beside those that are
        decided
    :ivar budget: bytes that its links may bring as copies in the time that an
        operator would wait for them; None: any number
    :ivar leaves: it takes no copies any more, and those that it has don't
        count
    """

    name: str
    zone: str = ''
    free: int = 0
    budget: int | None = None
    leaves: bool = False

    @property
    def room(self) -> int:
        """Bytes that it takes as new copies."""
        return min(
            self.free, self.free if self.budget is None else self.budget
        )


@dataclasses.dataclass(frozen=True)
class PlannerImage:
    """An image to plan for.

    :ivar size: bytes that it takes in a store
    :ivar held: the sites that hold all of it
    :ivar decided: those that should hold it by the last decision
    :ivar unfit: those that said that it does not fit
    :ivar keeper: of those that hold it, the one that keeps its copy in any
        case; None: there is none
    :ivar stays: no copy moves only to be nearer
    """

    id: str
    size: int
    home: str | None
    rule: PlacementRule
    held: frozenset[str] = frozenset()
    decided: tuple[str, ...] = ()
    unfit: frozenset[str] = frozenset()
    keeper: str | None = None
    stays: bool = False

    def fits(self, site: str, size: int, room: Mapping[str, int]) -> bool:
        """Say whether a site has room for so many bytes of it, or has it."""
        return site in self.held or (
            site not in self.unfit
            and (site in self.decided or room[site] >= size)
        )


@dataclasses.dataclass(frozen=True)
class Plan:
    """Which sites should hold an image.

    :ivar why: one sentence for the operator
    :ivar lacking: copies for which there is no place
    :ivar each: bytes that it takes at each site
    :ivar copies: how many sites have each byte
    :ivar prime: with ``spread``, the site that answers for the whole
    """

    sites: tuple[str, ...]
    why: str
    lacking: int = 0
    each: int = 0
    copies: int = 0
    prime: str | None = None


@dataclasses.dataclass
class _Run:
    """What plans share that are made one after the other.

    :ivar room: bytes that each site takes as new copies
    :ivar bases: (zones, keeper) -> see ``Choice``
    """

    room: dict[str, int]
    bases: dict[tuple[tuple[str, ...], Sites], dict[int, Sites]] = (
        dataclasses.field(default_factory=dict)
    )


class Planner:
    """Plans for all images of a cloud, as long as its sites stay the same.

    :param distance: seconds of a round trip between two sites, the same in
        both directions
    """

    def __init__(
        self,
        sites: Iterable[PlannerSite],
        distance: Callable[[str, str], float],
    ):
        self._sites = {site.name: site for site in sites}
        self._all = Region.measured(
            {
                site.name: site.zone
                for site in self._sites.values()
                if not site.leaves
            },
            distance,
        )
        self._regions: dict[tuple[str, ...], Region] = {}

    def with_room(self, sites: Iterable[PlannerSite]) -> Planner:
        """Return a planner for the same sites, which have other room. What was
        worked out of their distances is not worked out again."""
        other = copy.copy(self)
        other._sites = {site.name: site for site in sites}
        return other

    def plan(self, image: PlannerImage) -> Plan:
        """Return the plan for one image."""
        return self._plan(image, self._run())

    def plan_all(
        self, images: Iterable[PlannerImage]
    ) -> Iterator[tuple[PlannerImage, Plan]]:
        """Yield each image and its plan, the largest first. They share the
        room that there is."""
        run = self._run()
        for image in sorted(images, key=lambda its: (-its.size, its.id)):
            plan = self._plan(image, run)
            for site in plan.sites:
                if site not in image.held and site not in image.decided:
                    run.room[site] -= plan.each
            yield image, plan

    def _run(self) -> _Run:
        return _Run({site.name: site.room for site in self._sites.values()})

    def _plan(self, image: PlannerImage, run: _Run) -> Plan:
        rule, region = image.rule, self._region(image.rule)
        if rule.wrong or rule.policy in ('local', 'on-demand'):
            return self._at_one(image, region, run)
        if rule.policy == 'replicas':
            why = f'geo_replicas={rule.copies}'
            return self._near(image, region, run, rule.copies, image.size, why)
        if rule.policy == 'spread':
            return self._spread(image, region, run)
        if rule.policy == 'everywhere':
            why = 'geo_policy=everywhere'
            return self._named(image, region, run, region.names, why)
        why = f'geo_sites={",".join(rule.sites) or "(none)"}'
        # The home has it in any case, if it may.
        home = {image.home or ''} & region.number.keys()
        names = dict.fromkeys([*rule.sites, *home])
        return self._named(image, region, run, names, why)

    def _region(self, rule: PlacementRule) -> Region:
        """Return the sites that may have the bits."""
        if not rule.zones:
            return self._all
        if rule.zones not in self._regions:
            if len(self._regions) >= _REGIONS:
                self._regions.clear()
            self._regions[rule.zones] = self._all.part(
                {
                    name
                    for name in self._all.names
                    if rule.allows(name, self._sites[name].zone)
                }
            )
        return self._regions[rule.zones]

    # -- policies ---------------------------------------------------------
    def _at_one(self, image: PlannerImage, region: Region, run: _Run) -> Plan:
        """One site has it: its home, if that can."""
        why = image.rule.wrong or f'geo_policy={image.rule.policy}'
        names = [image.home or '', *image.decided, *sorted(image.held)]
        able = [name for name in names if name in region.number]
        if able:
            site = next((each for each in able if each in image.held), able[0])
            return Plan(
                (site,), f'{why}: the bits are at {site}', 0, image.size, 1
            )
        if image.rule.wrong or image.rule.policy == 'local':
            # To copy them elsewhere is for an operator to decide.
            return Plan((), f'{why}: the bits stay at {image.home}', 1)
        return self._near(image, region, run, 1, image.size, why)

    def _named(
        self,
        image: PlannerImage,
        region: Region,
        run: _Run,
        names: Collection[str],
        why: str,
        size: int | None = None,
    ) -> Plan:
        """All of some sites have it, if they may, and it fits.

        :param size: bytes that it takes at each; None: its own
        """
        size = image.size if size is None else size
        barred = [name for name in names if name not in region.number]
        full = [
            name
            for name in names
            if name in region.number and not image.fits(name, size, run.room)
        ]
        if barred:
            why += f'; not at {_some(barred)}: no such site may have it'
        if full:
            why += f'; no room for {units.size(size)} at {_some(full)}'
        without = {*barred, *full}
        sites = tuple(sorted(name for name in names if name not in without))
        return Plan(sites, why, len(without), size, len(sites))

    def _spread(self, image: PlannerImage, region: Region, run: _Run) -> Plan:
        """Several sites have a part of it each: those that are named, or twice
        as many as there are copies of a chunk."""
        rule = image.rule
        count = len(rule.sites) or min(2 * rule.copies, len(region.names))
        copies = shards.copies_of_each(rule.copies, count)
        size = shards.share(image.size, copies, count)
        why = 'geo_policy=spread'
        if rule.sites:
            why += f' geo_sites={",".join(rule.sites)}'
            plan = self._named(image, region, run, rule.sites, why, size)
        else:
            plan = self._near(image, region, run, count, size, why)
        # Where some sites have no room, the others don't take more for them.
        copies = min(copies, len(plan.sites) * size // max(1, image.size))
        if not copies:
            return self._unspread(image, region, plan)
        first = [*rule.sites, image.home, *plan.sites]
        prime = next(name for name in first if name in plan.sites)
        return dataclasses.replace(plan, copies=copies, prime=prime)

    def _unspread(
        self, image: PlannerImage, region: Region, plan: Plan
    ) -> Plan:
        """There is no room for all parts: whoever has the whole keeps it."""
        names = [image.home, *sorted(image.held)]
        whole = [
            name
            for name in names
            if name in image.held and name in region.number
        ][:1]
        why = f'{plan.why}; so it is not spread'
        return Plan(tuple(whole), why, plan.lacking, image.size, len(whole))

    def _near(
        self,
        image: PlannerImage,
        region: Region,
        run: _Run,
        wanted: int,
        size: int,
        why: str,
    ) -> Plan:
        """So many sites have it that the farthest one is near to a copy.

        :param size: bytes that it takes at each
        """
        number, room = region.number, run.room
        free = list(map(room.__getitem__, region.names))
        keeper = image.keeper or ''
        fixed = (number[keeper],) if keeper in number else ()
        decided = fixed + tuple(
            number[name]
            for name in image.decided
            if name in number
            and name != keeper
            and image.fits(name, size, room)
        )
        held = (number[name] for name in image.held if name in number)
        there = bitsets.union([*decided, *held])
        unfit = bitsets.union(number[it] for it in image.unfit if it in number)
        fitting = bytes([48 + (has >= size) for has in free])
        found = SiteSelector(
            region,
            bitsets.of_digits(fitting) & ~unfit | there,
            there,
            decided,
            free,
            image.id,
            run.bases.setdefault((image.rule.zones, fixed), {}),
            fixed,
            image.stays,
        ).choose(wanted)
        lacking = wanted - len(found)
        if not found:
            why += ': refused, as no site that may have it has room for '
            return Plan((), f'{why}{units.size(size)}', lacking, size)
        far = 1000 * seconds(region.farthest(found))
        why += f': the farthest site is {far:.3g} ms from a copy'
        if lacking:
            why += (
                f'; {lacking} more would need other sites that may have it, '
                f'with room for {units.size(size)}'
            )
        sites = tuple(sorted(region.names[site] for site in found))
        return Plan(sites, why, lacking, size, len(sites))


def _some(names: Collection[str]) -> str:
    """Return the names of some sites, or of the first few."""
    named = ', '.join(sorted(names)[:_NAMED])
    more = len(names) - _NAMED
    return f'{named} and {more} more' if more > 0 else named
