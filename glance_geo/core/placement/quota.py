# SPDX-License-Identifier: Apache-2.0
"""How much of other sites' disks a project's images may ask for: pure
functions.

An image asks for its size at each site that is to hold it, but its home. What
came to a site because somebody read it there was not asked for: it goes when
its room is needed.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import NamedTuple

from glance_geo.core import units
from glance_geo.core.placement.policy import is_within
from glance_geo.core.placement.rules import rule_of

FIELD = 'placement_refused'
"""The field of an image's record that says why it gets no copies."""
EVERYWHERE = 0xFFFF
# Of longer lists of zones, and once there are so many, all sites count: that
# is more, and takes no time.
_ZONES_LENGTH = 128
_ZONES = 64


@dataclasses.dataclass(frozen=True)
class ReplicaQuotas:
    """Bytes that a project's images may ask for at sites that are not their
    homes; 0: any.

    :ivar usual: of each project
    :ivar own: project -> its own, instead
    """

    usual: int = 0
    own: Mapping[str, int] = dataclasses.field(default_factory=dict)

    def of(self, project: str | None) -> int:
        """Return a project's."""
        return self.own.get(project, self.usual) if project else 0

    @property
    def bind(self) -> bool:
        """Whether any project has a limit."""
        return bool(self.usual or any(self.own.values()))


class ReplicaDemand(NamedTuple):
    """What an image asks for.

    :ivar size: its bytes
    :ivar sites: how many are to hold it, its home too; ``EVERYWHERE``: all
    :ivar zones: ``geo_zones``; '': all sites may have it
    """

    size: int
    sites: int
    zones: str = ''


def asked(
    properties: Mapping[str, str], home: str | None, size: int | None
) -> ReplicaDemand | None:
    """Return what an image asks for; None: nothing, or its size is not known.

    :param properties: also those that it has by default
    """
    rule = rule_of(properties)
    if not size or rule.wrong or rule.policy in ('local', 'on-demand'):
        return None
    if rule.policy == 'everywhere':
        sites = EVERYWHERE
    elif rule.policy == 'sites':
        sites = len({home, *rule.sites})
    else:
        sites = rule.copies
    zones = ','.join(rule.zones)
    return ReplicaDemand(
        size,
        min(sites, EVERYWHERE),
        zones if len(zones.encode()) <= _ZONES_LENGTH else '',
    )


class DemandCounter:
    """Counts what images ask for, by the sites that there are.

    :param sites: those that take part -> their zones
    """

    def __init__(self, sites: Mapping[str, str]):
        self._sites = sites
        self._within: dict[str, int] = {'': len(sites)}

    def bytes(self, found: ReplicaDemand | None) -> int:
        """Return the bytes that an image asks for at other sites."""
        if found is None:
            return 0
        sites = min(found.sites, self._count(found.zones))
        return found.size * max(0, sites - 1)

    def _count(self, zones: str) -> int:
        if zones not in self._within and len(self._within) < _ZONES:
            patterns = zones.split(',')
            self._within[zones] = sum(
                is_within(patterns, site, zone)
                for site, zone in self._sites.items()
            )
        return self._within.get(zones, len(self._sites))


def refusal(limit: int, used: int, more: int) -> str:
    """Return why an image gets no copies, in one sentence.

    :param used: what its project's other images ask for
    :param more: what it asks for
    """
    return (
        f'its project may have {units.size(limit)} of copies at other sites, '
        f'and its images ask for {units.size(used)}: {units.size(more)} more '
        f'are too much'
    )


def to_term(found: ReplicaDemand, image: str) -> bytes:
    """Return what an index has of an image that asks for copies."""
    zones = found.zones.encode()
    return b'%016x%04x%02x%s/%s' % (
        found.size,
        found.sites,
        len(zones),
        zones,
        image.encode(),
    )


def of_term(term: bytes) -> ReplicaDemand:
    """Return what an image asks for, by its term in an index."""
    length = int(term[20:22], 16)
    return ReplicaDemand(
        int(term[:16], 16),
        int(term[16:20], 16),
        term[22 : 22 + length].decode(),
    )
