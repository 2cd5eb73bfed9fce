# SPDX-License-Identifier: Apache-2.0
"""Compares the access that two states of an image allow.

Placements are compared without a list of sites, so every site gets the same
result, and the result also holds for sites that join later.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple, Self

from glance_geo.core.placement import defaults, policy
from glance_geo.core.records.families import (
    MEMBER_STATUSES,
    MEMBERS,
    PROPERTIES,
)
from glance_geo.core.records.image_fields import present_properties
from glance_geo.core.records.resolution import NARROWNESS

FIELDS = frozenset(
    (
        defaults.FIELD,
        *map(PROPERTIES.field, ('geo_policy', 'geo_sites', 'geo_zones')),
    )
)
"""The fields of an image record that decide which sites may store its data."""
FLAGS = ('deactivated', 'os_hidden', 'protected')
"""The fields that limit the use of an image if they are true."""
_OPEN_POLICIES = frozenset(policy.POLICIES) - {'local', 'sites'}


def restrict(
    saved: Mapping[str, Any], latest: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the saved values of an image with its latest access limits.

    A restore must not lift a limit that was set in the meantime. The result
    takes no right from ``latest``, which an attacker may have written.

    :param saved, latest: the image's resolved field values
    """
    values = {**saved, **{flag: True for flag in FLAGS if latest.get(flag)}}
    if saved.get('owner') != latest.get('owner'):
        # Only an administrator can tell a transfer from a theft.
        values['deactivated'] = True
    values['visibility'] = max(
        (state.get('visibility') or 'private' for state in (saved, latest)),
        key=NARROWNESS.__getitem__,
    )
    newer = {
        name
        for name, value in saved.items()
        if MEMBER_STATUSES.has(name)
        or (MEMBERS.has(name) and not value['removed'])
    }
    if not is_narrowing(latest, saved):
        newer |= FIELDS
    kept = {name: values[name] for name in values.keys() - newer}
    return kept | {name: latest[name] for name in newer & latest.keys()}


def is_narrowing(before: Mapping[str, Any], after: Mapping[str, Any]) -> bool:
    """Return True if a change certainly allows no additional site.

    Each field must also pass alone, and no restriction may be moved from one
    field to another. A merge can combine the fields of different changes, and
    the combination must not widen access either.

    :param before, after: an image's resolved field values
    """
    old, new = (
        {name: values[name] for name in FIELDS if name in values}
        for values in (before, after)
    )
    steps = [
        {
            name: source[name]
            for name in FIELDS
            if name in (source := new if name == changed else old)
        }
        for changed in FIELDS
        if old.get(changed) != new.get(changed)
    ]
    restrictions = _Restrictions.from_values(old)
    return all(
        restrictions.keeps_sites(step) and restrictions.keeps_zones(step)
        for step in map(_Restrictions.from_values, (new, *steps))
    )


class _Restrictions(NamedTuple):
    """The effective placement properties that restrict access.

    :ivar explicit: the names of the properties that are not from a default
    """

    policy: str
    sites: frozenset[str]
    default_sites: frozenset[str]
    zones: frozenset[str]
    explicit: frozenset[str]

    @classmethod
    def from_values(cls, values: Mapping[str, Any]) -> Self:
        own = present_properties(values)
        default = defaults.apply_default(values.get(defaults.FIELD), {})
        properties = {**default, **own}
        return cls(
            properties.get('geo_policy') or policy.DEFAULT_POLICY,
            frozenset(policy.parse_list(properties.get('geo_sites'))),
            frozenset(policy.parse_list(default.get('geo_sites'))),
            frozenset(policy.zone_patterns(properties)),
            frozenset(own),
        )

    def keeps_sites(self, new: '_Restrictions') -> bool:
        return self.policy in _OPEN_POLICIES or (
            new.policy in (self.policy, 'local')
            and new.sites <= self.sites
            and new.default_sites <= self.default_sites | self.sites
            and 'geo_policy' not in self.explicit - new.explicit
        )

    def keeps_zones(self, new: '_Restrictions') -> bool:
        return not self.zones or (
            bool(new.zones)
            and 'geo_zones' not in self.explicit - new.explicit
            and all(
                any(
                    policy.pattern_implies(pattern, wider)
                    for wider in self.zones
                )
                for pattern in new.zones - self.zones
            )
        )
