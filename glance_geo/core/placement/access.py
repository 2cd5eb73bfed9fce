# SPDX-License-Identifier: Apache-2.0
"""Compares the sets of sites that two placements allow to store an image.

The comparison uses no list of sites, so every site gets the same result, and
the result also holds for sites that join later.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple, Self

from glance_geo.core.placement import defaults, policy
from glance_geo.core.records.families import PROPERTIES
from glance_geo.core.records.image_fields import present_properties

FIELDS = frozenset(
    (
        defaults.FIELD,
        *map(PROPERTIES.field, ('geo_policy', 'geo_sites', 'geo_zones')),
    )
)
"""The fields of an image record that decide which sites may store its data."""
_OPEN_POLICIES = frozenset(policy.POLICIES) - {'local', 'sites'}
_WILDCARDS = frozenset('*?[')


class DataAccess(NamedTuple):
    """The restrictions on the sites that may store an image's data.

    :ivar sites: the allowed sites other than the home, or None for all
    :ivar zones: patterns of the allowed zones; empty for all
    """

    sites: frozenset[str] | None
    zones: frozenset[str]

    @classmethod
    def from_values(cls, values: Mapping[str, Any]) -> Self:
        """Read the restrictions from an image's resolved field values."""
        properties = defaults.apply_default(
            values.get(defaults.FIELD), present_properties(values)
        )
        name = properties.get('geo_policy') or policy.DEFAULT_POLICY
        listed = properties.get('geo_sites') if name == 'sites' else None
        return cls(
            None
            if name in _OPEN_POLICIES
            else frozenset(policy.parse_list(listed)) - {values.get('home')},
            frozenset(policy.zone_patterns(properties)),
        )

    def is_within(self, other: 'DataAccess') -> bool:
        """Return True if ``other`` certainly allows every allowed site."""
        if other.sites is not None and (
            self.sites is None or not self.sites <= other.sites
        ):
            return False
        if not (other.zones and self.zones):
            return not other.zones
        return all(
            any(_implies(pattern, wider) for wider in other.zones)
            for pattern in self.zones - other.zones
        )


def _implies(pattern: str, wider: str) -> bool:
    """Return True if ``wider`` matches every name that ``pattern`` matches.

    This is decided for plain names and for prefixes such as ``eu-west-*``.
    """
    prefix = pattern.removesuffix('*') if wider.endswith('*') else pattern
    return _WILDCARDS.isdisjoint(prefix) and policy.is_in_zones(
        [wider], prefix
    )
