# SPDX-License-Identifier: Apache-2.0
"""What an image's properties ask of the planner: pure functions."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from glance_geo.core.placement.policy import (
    DEFAULT_COPIES,
    DEFAULT_POLICY,
    MOST_COPIES,
    POLICIES,
    copies_of,
    is_within,
    parse_list,
    zones_of,
)


@dataclasses.dataclass(frozen=True)
class PlacementRule:
    """Where the bits of an image should be, as its properties say.

    :ivar copies: how many, with ``replicas``; of each chunk, with ``spread``
    :ivar sites: those that are named
    :ivar zones: patterns of the zones, or sites, that may have the bits; none:
        all may
    :ivar wrong: why the properties can't be followed; the bits then stay where
        they are
    """

    policy: str = DEFAULT_POLICY
    copies: int = DEFAULT_COPIES
    sites: tuple[str, ...] = ()
    zones: tuple[str, ...] = ()
    wrong: str | None = None

    def allows(self, site: str, zone: str) -> bool:
        """Say whether the bits may be at a site, which is in a zone."""
        return is_within(self.zones, site, zone)


def rule_of(properties: Mapping[str, str]) -> PlacementRule:
    """Return what some properties ask for."""
    policy = properties.get('geo_policy') or DEFAULT_POLICY
    copies = copies_of(properties.get('geo_replicas'))
    wrong = None
    if policy not in POLICIES:
        wrong = f'geo_policy={policy} is unknown'
    elif copies is None:
        # The reason goes to all sites, and they refuse what is long.
        wrong = f'geo_replicas is no number from 1 to {MOST_COPIES}'
    return PlacementRule(
        policy,
        DEFAULT_COPIES if wrong or copies is None else copies,
        tuple(dict.fromkeys(parse_list(properties.get('geo_sites')))),
        tuple(zones_of(properties)),
        wrong,
    )
