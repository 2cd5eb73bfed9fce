# SPDX-License-Identifier: Apache-2.0
"""Computes which sites should store an image, with an explanation.

The planner is deterministic: given the same input, every site computes the
same plan. An existing replica set is kept until it violates a rule or another
one is 20% closer to the farthest site. Even then, as few replicas as possible
are moved.
"""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from glance_geo.core import units
from glance_geo.core.placement import bitsets, shards
from glance_geo.core.placement.centres import Region, Sites, step_to_seconds
from glance_geo.core.placement.rules import PlacementRule
from glance_geo.core.placement.site_selection import SiteSelector
from glance_geo.core.user_messages import shorten

# Maximum number of cached regions, and of sites that an explanation lists.
_MAX_CACHED_REGIONS = 32
_MAX_LISTED_SITES = 5


@dataclasses.dataclass(frozen=True)
class PlannerSite:
    """A member site, as input for the placement planner.

    :ivar free: bytes available for new replicas, after deducting the replicas
        that are already planned
    :ivar draining: the site accepts no new replicas, and its existing replicas
        are not counted
    """

    name: str
    zone: str = ''
    free: int = 0
    draining: bool = False


@dataclasses.dataclass(frozen=True)
class PlannerImage:
    """An image and its current replicas, as input for the placement planner.

    :ivar size: disk space of one replica, in bytes
    :ivar home: site that accepted the upload
    :ivar complete_at: sites that have a complete replica
    :ivar decided: sites of the previous plan
    :ivar full_sites: sites that reported too little space for the image
    :ivar pinned_site: site whose complete replica must stay, or None
    :ivar keep_in_place: do not move replicas merely to reduce distances
    """

    id: str
    size: int
    home: str | None
    rule: PlacementRule
    complete_at: frozenset[str] = frozenset()
    decided: tuple[str, ...] = ()
    full_sites: frozenset[str] = frozenset()
    pinned_site: str | None = None
    keep_in_place: bool = False

    def fits(
        self, site: str, size: int, free_space: Mapping[str, int]
    ) -> bool:
        """Return True if a site has this image already or has space for it.

        A site of the previous plan is assumed to have space, unless it has
        reported otherwise.

        :param size: bytes that the site would have to store
        :param free_space: available bytes for each site name
        """
        return site in self.complete_at or (
            site not in self.full_sites
            and (site in self.decided or free_space[site] >= size)
        )


@dataclasses.dataclass(frozen=True)
class Plan:
    """The sites that the placement planner selected for an image.

    :ivar reason: one-sentence explanation for the operator
    :ivar shortfall: number of requested replicas that could not be placed
    :ivar bytes_per_site: disk space that the image uses at each site
    :ivar replicas: number of sites that store each byte of the image
    :ivar primary: with ``geo_policy=spread``, the site that is responsible for
        the image as a whole
    """

    sites: tuple[str, ...]
    reason: str
    shortfall: int = 0
    bytes_per_site: int = 0
    replicas: int = 0
    primary: str | None = None


@dataclasses.dataclass
class _Run:
    """State that is shared by the plans of one planning run.

    :ivar free_space: bytes that each site can still accept
    :ivar centre_cache: maps (zones, pinned site) to the cache of that name in
        ``SiteSelector``
    """

    free_space: dict[str, int]
    centre_cache: dict[tuple[tuple[str, ...], Sites], dict[int, Sites]] = (
        dataclasses.field(default_factory=dict)
    )


class Planner:
    """Selects replica sites for images, by distance, zone and free space.

    A planner can be reused for as long as the set of sites stays the same.

    :param distance: returns the round-trip time in seconds between two sites;
        must be symmetric
    """

    def __init__(
        self,
        sites: Iterable[PlannerSite],
        distance: Callable[[str, str], float],
    ):
        self._sites = {site.name: site for site in sites}
        self._all = Region.from_distances(
            {
                site.name: site.zone
                for site in self._sites.values()
                if not site.draining
            },
            distance,
        )
        self._regions: dict[tuple[str, ...], Region] = {}

    def with_free_space(self, sites: Iterable[PlannerSite]) -> Planner:
        """Return a planner for the same sites with updated free space.

        The new planner shares this planner's cached distance calculations.
        """
        other = copy.copy(self)
        other._sites = {site.name: site for site in sites}
        return other

    def plan(self, image: PlannerImage) -> Plan:
        """Select the sites that should store one image under its placement
        rule.
        """
        return self._plan(image, self._run())

    def plan_all(
        self, images: Iterable[PlannerImage]
    ) -> Iterator[tuple[PlannerImage, Plan]]:
        """Plan several images, largest first, and yield each image with its
        plan.

        The space that one plan uses is not available to the following plans.
        """
        run = self._run()
        for image in sorted(
            images, key=lambda candidate: (-candidate.size, candidate.id)
        ):
            plan = self._plan(image, run)
            for site in plan.sites:
                if site not in image.complete_at and site not in image.decided:
                    run.free_space[site] -= plan.bytes_per_site
            yield image, plan

    def _run(self) -> _Run:
        return _Run({site.name: site.free for site in self._sites.values()})

    def _plan(self, image: PlannerImage, run: _Run) -> Plan:
        rule, region = image.rule, self._region(image.rule)
        if rule.error or rule.policy in ('local', 'on-demand'):
            return self._plan_single(image, region, run)
        if rule.policy == 'replicas':
            reason = f'geo_replicas={rule.replicas}'
            return self._plan_nearest(
                image, region, run, rule.replicas, image.size, reason
            )
        if rule.policy == 'spread':
            return self._plan_shards(image, region, run)
        if rule.policy == 'everywhere':
            reason = 'geo_policy=everywhere'
            return self._plan_named(image, region, run, region.names, reason)
        reason = f'geo_sites={",".join(rule.sites) or "(none)"}'
        # The home site keeps a replica, unless geo_zones excludes it.
        home = {image.home or ''} & region.number.keys()
        names = dict.fromkeys([*rule.sites, *home])
        return self._plan_named(image, region, run, names, reason)

    def _region(self, rule: PlacementRule) -> Region:
        """Return the region of the sites that may store the image data."""
        if not rule.zones:
            return self._all
        if rule.zones not in self._regions:
            if len(self._regions) >= _MAX_CACHED_REGIONS:
                self._regions.clear()
            self._regions[rule.zones] = self._all.subregion(
                {
                    name
                    for name in self._all.names
                    if rule.allows(name, self._sites[name].zone)
                }
            )
        return self._regions[rule.zones]

    # -- policies ---------------------------------------------------------
    def _plan_single(
        self, image: PlannerImage, region: Region, run: _Run
    ) -> Plan:
        """Plan a single replica, at the home site if possible."""
        reason = image.rule.error or f'geo_policy={image.rule.policy}'
        names = [image.home or '', *image.decided, *sorted(image.complete_at)]
        eligible = [name for name in names if name in region.number]
        if eligible:
            site = next(
                (name for name in eligible if name in image.complete_at),
                eligible[0],
            )
            return Plan(
                (site,),
                f'{reason}: the image data is at {site}',
                0,
                image.size,
                1,
            )
        if image.rule.error or image.rule.policy == 'local':
            # Only an operator may decide to replicate the data elsewhere.
            return Plan(
                (), f'{reason}: the image data stays at {image.home}', 1
            )
        return self._plan_nearest(image, region, run, 1, image.size, reason)

    def _plan_named(
        self,
        image: PlannerImage,
        region: Region,
        run: _Run,
        names: Collection[str],
        reason: str,
        size: int | None = None,
    ) -> Plan:
        """Plan a replica at each named site that is eligible and has space.

        :param size: bytes to store at each site; defaults to the image's size
        """
        size = image.size if size is None else size
        excluded = [name for name in names if name not in region.number]
        full = [
            name
            for name in names
            if name in region.number
            and not image.fits(name, size, run.free_space)
        ]
        if excluded:
            reason += (
                f'; not at {_format_sites(excluded)}: unknown or excluded site'
            )
        if full:
            reason += (
                f'; no space for {units.size(size)} at {_format_sites(full)}'
            )
        omitted = {*excluded, *full}
        sites = tuple(sorted(name for name in names if name not in omitted))
        return Plan(sites, reason, len(omitted), size, len(sites))

    def _plan_shards(
        self, image: PlannerImage, region: Region, run: _Run
    ) -> Plan:
        """Plan shards at the named sites or, if none are named, at twice as
        many sites as each chunk has replicas.
        """
        rule = image.rule
        count = len(rule.sites) or min(2 * rule.replicas, len(region.names))
        replicas = shards.replicas_per_chunk(rule.replicas, count)
        size = shards.shard_size(image.size, replicas, count)
        reason = 'geo_policy=spread'
        if rule.sites:
            reason += ' ' + shorten(f'geo_sites={",".join(rule.sites)}', 100)
            plan = self._plan_named(
                image, region, run, rule.sites, reason, size
            )
        else:
            plan = self._plan_nearest(image, region, run, count, size, reason)
        # If some sites lack space, the shards of the other sites do not grow.
        replicas = min(replicas, len(plan.sites) * size // max(1, image.size))
        if not replicas:
            return self._plan_without_shards(image, region, plan)
        first = [*rule.sites, image.home, *plan.sites]
        prime = next(name for name in first if name in plan.sites)
        return dataclasses.replace(plan, replicas=replicas, primary=prime)

    def _plan_without_shards(
        self, image: PlannerImage, region: Region, plan: Plan
    ) -> Plan:
        """Plan to keep one complete replica, because the shards do not fit."""
        names = [image.home, *sorted(image.complete_at)]
        complete = [
            name
            for name in names
            if name in image.complete_at and name in region.number
        ][:1]
        reason = f'{plan.reason}; the image is not spread'
        return Plan(
            tuple(complete), reason, plan.shortfall, image.size, len(complete)
        )

    def _plan_nearest(
        self,
        image: PlannerImage,
        region: Region,
        run: _Run,
        replicas: int,
        size: int,
        reason: str,
    ) -> Plan:
        """Plan ``replicas`` sites that minimize the largest distance to a
        replica.

        :param size: bytes to store at each site
        """
        number, free_space = region.number, run.free_space
        free = list(map(free_space.__getitem__, region.names))
        pinned_site = image.pinned_site or ''
        fixed = (number[pinned_site],) if pinned_site in number else ()
        decided = fixed + tuple(
            number[name]
            for name in image.decided
            if name in number
            and name != pinned_site
            and image.fits(name, size, free_space)
        )
        complete = (
            number[name] for name in image.complete_at if name in number
        )
        present = bitsets.union([*decided, *complete])
        full_sites = bitsets.union(
            number[name] for name in image.full_sites if name in number
        )
        space_digits = bytes([48 + (available >= size) for available in free])
        selected = SiteSelector(
            region,
            bitsets.from_digits(space_digits) & ~full_sites | present,
            present,
            decided,
            free,
            image.id,
            run.centre_cache.setdefault((image.rule.zones, fixed), {}),
            fixed,
            image.keep_in_place,
        ).choose(replicas)
        shortfall = replicas - len(selected)
        # Name both causes, because the stored explanation is not rewritten
        # when one cause replaces the other.
        unplaced = (
            'not placed: no eligible site is left, or none has space for '
        )
        if not selected:
            reason += f': {unplaced}{units.size(size)}'
            return Plan((), reason, shortfall, size)
        rtt_ms = 1000 * step_to_seconds(region.farthest(selected))
        reason += f': the farthest site is {rtt_ms:.3g} ms from a replica'
        if shortfall:
            reason += f'; {shortfall} more {unplaced}{units.size(size)}'
        sites = tuple(sorted(region.names[site] for site in selected))
        return Plan(sites, reason, shortfall, size, len(sites))


def _format_sites(names: Collection[str]) -> str:
    """Format a list of site names, abbreviating a long list."""
    named = ', '.join(sorted(names)[:_MAX_LISTED_SITES])
    more = len(names) - _MAX_LISTED_SITES
    return f'{named} and {more} more' if more > 0 else named
