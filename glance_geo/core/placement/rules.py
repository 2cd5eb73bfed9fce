# SPDX-License-Identifier: Apache-2.0
"""Parses an image's placement properties into a rule for the planner."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from glance_geo.core.placement.policy import (
    DEFAULT_POLICY,
    DEFAULT_REPLICAS,
    MAX_REPLICAS,
    POLICIES,
    is_in_zones,
    parse_list,
    parse_replica_count,
    zone_patterns,
)


@dataclasses.dataclass(frozen=True)
class PlacementRule:
    """The parsed placement properties of an image.

    :ivar replicas: number of replicas of the image (``geo_policy=replicas``)
        or of each chunk (``geo_policy=spread``)
    :ivar sites: site names from ``geo_sites``
    :ivar zones: patterns for the zones or sites that may store the image;
        empty to allow all sites
    :ivar error: why the properties are invalid, or None; the data of an image
        with invalid properties is not replicated
    """

    policy: str = DEFAULT_POLICY
    replicas: int = DEFAULT_REPLICAS
    sites: tuple[str, ...] = ()
    zones: tuple[str, ...] = ()
    error: str | None = None

    def allows(self, site: str, zone: str) -> bool:
        """Return True if the rule's zone patterns allow a site to store the
        image.

        :param zone: the site's zone, or '' if it has none
        """
        return is_in_zones(self.zones, site, zone)


def parse_rule(properties: Mapping[str, str]) -> PlacementRule:
    """Parse the ``geo_*`` placement properties of an image into a rule.

    Invalid values raise no exception; they set the rule's ``error``.
    """
    policy = properties.get('geo_policy') or DEFAULT_POLICY
    replicas = parse_replica_count(properties.get('geo_replicas'))
    error = None
    if policy not in POLICIES:
        error = f'geo_policy={policy} is unknown'
    elif replicas is None:
        # The value is omitted, because other sites reject a long reason.
        error = f'geo_replicas is not a number from 1 to {MAX_REPLICAS}'
    return PlacementRule(
        policy,
        DEFAULT_REPLICAS if error or replicas is None else replicas,
        tuple(dict.fromkeys(parse_list(properties.get('geo_sites')))),
        tuple(zone_patterns(properties)),
        error,
    )
