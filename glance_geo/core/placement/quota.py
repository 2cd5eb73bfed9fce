# SPDX-License-Identifier: Apache-2.0
"""Replica quotas, which limit the disk space that a project uses at other
sites.

An image is charged its size for every site that must store it, except its home
site. Replicas that were cached by a read are not charged, because they are
evicted when the space is needed.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import NamedTuple

from glance_geo.core import units
from glance_geo.core.placement.policy import is_in_zones
from glance_geo.core.placement.rules import parse_rule

FIELD = 'placement_refused'
"""Field of an image record that explains why the quota denies it replicas."""
EVERYWHERE = 0xFFFF
# Limits on the length of geo_zones and on the number of cached values. Beyond
# them all sites are counted, which is fast and can only overestimate.
_ZONES_LENGTH = 128
_MAX_CACHED_ZONES = 64


@dataclasses.dataclass(frozen=True)
class ReplicaQuotas:
    """Per-project limits on the bytes of replicas outside an image's home
    site.

    A limit of 0 means unlimited.

    :ivar default: limit for projects without an override
    :ivar overrides: limits of individual projects, by project ID
    """

    default: int = 0
    overrides: Mapping[str, int] = dataclasses.field(default_factory=dict)

    def for_project(self, project: str | None) -> int:
        """Return a project's replica quota in bytes, or 0 if it is unlimited.

        Images without an owner (``project`` is None) are not limited.
        """
        return self.overrides.get(project, self.default) if project else 0

    @property
    def is_enabled(self) -> bool:
        """Whether a replica quota is configured for any project."""
        return bool(self.default or any(self.overrides.values()))


class ReplicaDemand(NamedTuple):
    """The replicas that an image's placement policy requests, for quota
    accounting.

    :ivar size: image size in bytes
    :ivar sites: number of sites that must store the image, including its home
        site; ``EVERYWHERE`` for all sites
    :ivar zones: the image's ``geo_zones``, or '' if all sites are allowed
    """

    size: int
    sites: int
    zones: str = ''


def replica_demand(
    properties: Mapping[str, str], home: str | None, size: int | None
) -> ReplicaDemand | None:
    """Return the size and number of replicas that an image's policy requests.

    :param properties: the image's properties, including placement defaults
    :param home: site that accepted the image's upload
    :param size: image size in bytes, or None if unknown
    :returns: None if the size is unknown or 0, or if the policy is ``local``,
        ``on-demand`` or invalid
    """
    rule = parse_rule(properties)
    if not size or rule.error or rule.policy in ('local', 'on-demand'):
        return None
    if rule.policy == 'everywhere':
        sites = EVERYWHERE
    elif rule.policy == 'sites':
        sites = len({home, *rule.sites})
    else:
        sites = rule.replicas
    zones = ','.join(rule.zones)
    return ReplicaDemand(
        size,
        min(sites, EVERYWHERE),
        zones if len(zones.encode()) <= _ZONES_LENGTH else '',
    )


class DemandCounter:
    """Calculates the bytes that images are charged against the replica quota.

    :param sites: zone of each member site
    """

    def __init__(self, sites: Mapping[str, str]):
        self._sites = sites
        self._within: dict[str, int] = {'': len(sites)}

    def bytes(self, demand: ReplicaDemand | None) -> int:
        """Return the bytes that an image's replicas need outside its home
        site.

        The number of replicas is capped at the number of sites that the
        image's zones allow. The result is 0 if ``demand`` is None.
        """
        if demand is None:
            return 0
        sites = min(demand.sites, self._count(demand.zones))
        return demand.size * max(0, sites - 1)

    def _count(self, zones: str) -> int:
        if zones not in self._within and len(self._within) < _MAX_CACHED_ZONES:
            patterns = zones.split(',')
            self._within[zones] = sum(
                is_in_zones(patterns, site, zone)
                for site, zone in self._sites.items()
            )
        return self._within.get(zones, len(self._sites))


def quota_exceeded_message(limit: int, used: int, requested: int) -> str:
    """Return the message for an image that exceeds its project's replica
    quota.

    :param limit: the project's quota, in bytes
    :param used: bytes charged for the project's other images
    :param requested: bytes that this image's replicas need
    """
    return (
        f"the project's replica quota of {units.size(limit)} is exceeded: "
        f'its other images use {units.size(used)}, and this image needs '
        f'{units.size(requested)} more'
    )


def to_term(demand: ReplicaDemand, image: str) -> bytes:
    """Encode an image's quota usage as a key for the quota index.

    The index allows a project's usage to be summed without reading its images.

    :param demand: the image's size, requested number of sites and allowed
        zones
    :param image: image ID, which makes the key unique
    """
    zones = demand.zones.encode()
    return b'%016x%04x%02x%s/%s' % (
        demand.size,
        demand.sites,
        len(zones),
        zones,
        image.encode(),
    )


def from_term(term: bytes) -> ReplicaDemand:
    """Decode a key of the index that tracks replica quota usage.

    :param term: the index key of one image
    :returns: the image's size, requested number of sites and allowed zones
    """
    length = int(term[20:22], 16)
    return ReplicaDemand(
        int(term[:16], 16),
        int(term[16:20], 16),
        term[22 : 22 + length].decode(),
    )
