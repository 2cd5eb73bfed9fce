# SPDX-License-Identifier: Apache-2.0
"""Finds replica sites that are close to all other sites.

This is the k-centre problem: choose k sites so that the largest distance from
any site to its nearest replica is minimal. A binary search over the distance
reduces it to finding k sites that cover all others. One of the k sites must be
close to the most remote uncovered site, so few candidates have to be tried.
The result is optimal for some dozens of sites. For hundreds of sites the
search is cut short, and the result is an approximation.

Distances and coverage are the same for all images, so they are cached.
"""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Callable, Collection, Mapping, Sequence
from random import Random
from typing import NamedTuple

from glance_geo.core.placement import bitsets
from glance_geo.core.placement.zones import EligibleSites, Zones

# Distances are quantized in steps of 3.5%, from 0.5 ms to 3 s. Measurements
# are no more precise than that, and a step fits into one byte.
_RATIO = 1.035
_STEPS = tuple(0.0005 * _RATIO**step for step in range(255))
_FARTHEST = len(_STEPS)

GAIN = 7
"""Minimum improvement, in distance steps, that justifies moving a replica. It
corresponds to at least 20%.
"""

# A site may replace a centre if the result is at most this many steps worse.
_SLACK = 2
# Search limit for one distance: candidates tried, times the number of sites.
_EFFORT = 60_000
# Size of the cache of Region.farthest. Many images have the same replica set.
_CACHE_SIZE = 10_000
# Maximum number of groups of outlying sites, such as those on satellite links.
_MAX_OUTLIER_GROUPS = 3

Sites = tuple[int, ...]


def step_to_seconds(step: int) -> float:
    """Convert a quantized distance between sites to seconds.

    Replica placement rounds each round-trip time up to a step on a logarithmic
    scale. The result is the longest round-trip time in the given step.
    """
    return _STEPS[min(step, _FARTHEST - 1)]


class _Coverage(NamedTuple):
    """The pairs of sites that are within a given distance of each other.

    :ivar covered: for each site, the bitset of sites that a replica there
        covers
    :ivar covering: for each site, the bitset of sites whose replica would
        cover it
    """

    covered: list[int]
    covering: list[int]

    def common(self, missing: int, eligible: int) -> int:
        """Return the bitset of eligible sites that each cover all missing
        sites.
        """
        for near in itertools.compress(
            self.covering, bitsets.to_flags(missing)
        ):
            eligible &= near
            if not eligible:
                break
        return eligible


def _transpose(rows: Sequence[bytes]) -> list[bytes]:
    """Return the columns of a matrix of bytes."""
    return list(map(bytes, zip(*rows, strict=True)))


class Region:
    """A group of sites and their distances, in which replica sites are
    selected.

    All sites of a region may store and read the same images. Sites are
    identified by numbers, starting with 0 for the most remote site. Sets of
    sites are bitsets, and distances are quantized round-trip times (steps of
    3.5%).

    :param zones: zone of each site name, in the order of the site numbers
    :param rows: for each site, the distance from a replica there to every site
    :ivar names: site names, indexed by site number
    :ivar number: site number of each site name
    :ivar all_sites: bitset of all sites
    """

    def __init__(self, zones: Mapping[str, str], rows: Sequence[bytes]):
        self.names = list(zones)
        self.number = {name: site for site, name in enumerate(self.names)}
        self.all_sites = (1 << len(self.names)) - 1
        self.zones = Zones(zones.values())
        self._zones, self._rows = zones, rows
        self._coverages: dict[int, _Coverage] = {}
        self._farthest: dict[tuple[Sites, int], int] = {}
        self._best: dict[tuple[int, Sites], Sites] = {}
        self._unbiased: dict[tuple[int, Sites], Region] = {}

    @classmethod
    def from_distances(
        cls, zones: Mapping[str, str], distance: Callable[[str, str], float]
    ) -> Region:
        """Build a region from the round-trip times between its sites.

        :param zones: zone of each site name
        :param distance: returns the round-trip time in seconds between two
            sites; must be symmetric
        """
        names = sorted(zones)
        rows = [bytearray(len(names)) for _ in names]
        for site, name in enumerate(names):
            for other in range(site):
                rtt = distance(names[other], name)
                steps = bisect.bisect_left(_STEPS, rtt)
                rows[site][other] = rows[other][site] = steps
        order = sorted(range(len(names)), key=lambda site: -sum(rows[site]))
        return cls(
            {names[site]: zones[names[site]] for site in order},
            [bytes(map(rows[site].__getitem__, order)) for site in order],
        )

    def subregion(self, names: Collection[str]) -> Region:
        """Return a new region that contains only the named sites of this
        region.
        """
        selected = [n for n, name in enumerate(self.names) if name in names]
        return Region(
            {self.names[n]: self._zones[self.names[n]] for n in selected},
            [
                bytes(map(self._rows[n].__getitem__, selected))
                for n in selected
            ],
        )

    # -- distances --------------------------------------------------------
    def farthest(self, chosen: Sites, outliers: int = 0) -> int:
        """Return the largest distance from any site to its nearest replica.

        :param chosen: numbers of the sites that have a replica
        :param outliers: bitset of sites whose distance is ignored
        :returns: the round-trip time as a step on a logarithmic scale, which
            :func:`step_to_seconds` converts to seconds
        """
        if (chosen, outliers) not in self._farthest:
            if len(self._farthest) >= _CACHE_SIZE:
                self._farthest.clear()
            rows = [self._rows[site] for site in chosen]
            steps = map(min, *rows) if len(rows) > 1 else iter(rows[0])
            if outliers:
                counted = bitsets.to_flags(self.all_sites & ~outliers)
                steps = itertools.compress(steps, counted)
            self._farthest[chosen, outliers] = max(steps, default=0)
        return self._farthest[chosen, outliers]

    def _within(
        self, step: int, outliers: int = 0, limit: int = 0
    ) -> _Coverage:
        """Return the pairs of sites that are at most ``step`` steps apart.

        :param outliers: bitset of sites to which ``limit`` applies instead of
            ``step``
        """
        if step not in self._coverages:
            digits = b'1' * (step + 1) + b'0' * (255 - step)
            self._coverages[step] = _Coverage(
                *(
                    [
                        bitsets.from_digits(row.translate(digits))
                        for row in rows
                    ]
                    for rows in (self._rows, _transpose(self._rows))
                )
            )
        near = self._coverages[step]
        if not outliers:
            return near
        far, all_sites = self._within(limit), range(len(self.names))
        return _Coverage(
            [
                near.covered[site] & ~outliers | far.covered[site] & outliers
                for site in all_sites
            ],
            [
                (far if outliers >> site & 1 else near).covering[site]
                for site in all_sites
            ],
        )

    # -- optimal selection ------------------------------------------------
    def best(self, count: int, fixed: Sites = ()) -> Sites:
        """Select the best sites for ``count`` replicas, ignoring free space.

        The sites minimize the largest round-trip time from any site to a
        replica. The result is cached.

        :param fixed: sites that must be part of the result, as indexes into
            this region's list of sites
        :returns: the indexes of the selected sites
        """
        if (count, fixed) not in self._best:
            self._best[count, fixed] = self.centres(
                count, self.all_sites, fixed
            )
        return self._best[count, fixed]

    def centres(
        self,
        count: int,
        eligible: int,
        fixed: Sites = (),
        outliers: int = 0,
        limit: int = _FARTHEST,
    ) -> Sites:
        """Select sites that minimize the largest distance to the nearest
        replica.

        The selected sites are in as many different zones as possible.

        :param count: number of sites to select, including the fixed sites; at
            most the number of eligible sites
        :param eligible: bitset of the sites that may be selected
        :param fixed: eligible sites that must be part of the result
        :param outliers: bitset of sites that only need a replica within
            ``limit``
        :param limit: distance in steps within which a solution is known to
            exist
        :returns: the numbers of the selected sites
        """
        candidates = self.zones.eligible_sites(count, eligible, fixed)
        effort = max(1, _EFFORT // len(self.names))
        low, high, best = 0, limit, fixed
        while low <= high:
            step = (low + high) // 2
            coverage, missing = (
                self._within(step, outliers, limit),
                self.all_sites,
            )
            for site in fixed:
                missing &= ~coverage.covered[site]
            cover = self._cover(
                coverage, missing, candidates, count - len(fixed), effort
            )
            if cover is None:
                low = step + 1
            else:
                best = self._filled((*fixed, *cover), count, eligible)
                high = min(step, self.farthest(best, outliers)) - 1
        return best

    def _cover(
        self,
        coverage: _Coverage,
        missing: int,
        candidates: EligibleSites,
        max_sites: int,
        effort: int,
    ) -> Sites | None:
        """Return sites that cover all missing sites, or None if the search
        fails.

        :param max_sites: maximum number of sites in the result
        :param effort: maximum number of candidates to try
        """
        if not missing:
            return ()
        if max_sites < 2:
            last = max_sites and coverage.common(missing, candidates.sites)
            return (bitsets.first(last),) if last else None
        near = coverage.covering[bitsets.first(missing)] & candidates.sites
        ranked = sorted(
            (-(missing & coverage.covered[site]).bit_count(), site)
            for site in bitsets.iter_sites(near)
        )[:effort]
        for _, site in ranked:
            rest = self._cover(
                coverage,
                missing & ~coverage.covered[site],
                self.zones.after(candidates, site),
                max_sites - 1,
                effort // len(ranked),
            )
            if rest is not None:
                return (site, *rest)
        return None

    def _filled(self, chosen: Sites, count: int, eligible: int) -> Sites:
        """Extend a selection to ``count`` sites, always adding the site that
        is farthest from those already selected.
        """
        while len(chosen) < count:
            free = self.zones.eligible_sites(count, eligible, chosen).sites
            rows = [self._rows[site] for site in chosen]
            far = bytes(map(min, *rows)) if len(rows) > 1 else rows[0]
            chosen = (
                *chosen,
                max(bitsets.iter_sites(free), key=far.__getitem__),
            )
        return chosen

    # -- outlying sites ---------------------------------------------------
    def without_outlier_bias(self, count: int, fixed: Sites = ()) -> Region:
        """Return a copy of the region in which remote sites do not dominate.

        Replica sites are selected to minimize the largest distance from any
        site to a replica. An outlier, such as a site on a satellite link, is
        the farthest wherever the replicas are, so all other sites would be
        ignored. The copy shortens the distances to outliers by the amount that
        the other sites can gain without making the outliers worse off.

        :param count: number of replicas to be placed
        :param fixed: numbers of the sites that must have a replica
        """
        if (count, fixed) not in self._unbiased:
            self._unbiased[count, fixed] = self._remove_outlier_bias(
                count, fixed
            )
        return self._unbiased[count, fixed]

    def _remove_outlier_bias(self, count: int, fixed: Sites) -> Region:
        region, done = self, 0
        for _ in range(_MAX_OUTLIER_GROUPS):
            far = region.farthest(region.best(count, fixed))
            outliers = bitsets.union(
                site
                for site, column in enumerate(_transpose(region._rows))
                # The smallest distance is that of the site to itself.
                if sorted(column)[1:2] > [far - GAIN]
            )
            if not outliers & ~done:
                break
            done |= outliers
            centres = region.centres(
                count, self.all_sites, fixed, outliers, far
            )
            gain = far - region.farthest(centres, outliers)
            columns = [
                bytes(max(0, steps - gain) for steps in column)
                if outliers >> site & 1
                else column
                for site, column in enumerate(_transpose(region._rows))
            ]
            region = Region(self._zones, _transpose(columns))
        return region

    # -- alternatives that are nearly optimal -----------------------------
    def diversify(
        self,
        centres: Sites,
        eligible: int,
        fixed: Sites,
        present: int,
        free_space: Sequence[int],
        rng: Random,
    ) -> Sites:
        """Replace optimal replica sites with nearly as good ones, to spread
        load.

        Otherwise all images would be stored at the same few sites. Sites that
        already have the image are preferred. Other sites are drawn at random,
        weighted by their free space.

        :param centres: numbers of the optimal sites, which must all be
            eligible
        :param eligible: bitset of the sites that may be selected
        :param fixed: centres that must not be replaced
        :param present: bitset of the sites that already have the image
        :param free_space: available bytes, indexed by site number
        :param rng: random number generator for the draw
        :returns: as many site numbers as there are centres
        """
        zones_needed = min(len(centres), self.zones.count(eligible))
        coverage = self._within(
            min(self.farthest(centres) + _SLACK, _FARTHEST)
        )
        selected = centres
        for index, centre in enumerate(centres):
            if centre in fixed:
                continue
            others = (*selected[:index], *selected[index + 1 :])
            missing, taken = self.all_sites, bitsets.union(others)
            for other in others:
                missing &= ~coverage.covered[other]
            if self.zones.count(taken) < zones_needed:
                taken = self.zones.sites_in_same_zones(others)
            # The result is never empty, because the centre itself qualifies.
            suitable = coverage.common(missing, eligible & ~taken)
            if suitable & present:
                site = bitsets.first(suitable & present)
            else:
                candidates = list(bitsets.iter_sites(suitable))
                (site,) = rng.choices(
                    candidates, [free_space[n] + 1 for n in candidates]
                )
            selected = (*selected[:index], site, *selected[index + 1 :])
        return selected
