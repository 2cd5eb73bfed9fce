# SPDX-License-Identifier: Apache-2.0
"""Computes the metadata of an image that is restored under a new ID."""

from collections.abc import Mapping
from typing import Any

from glance_geo.core.placement import policy
from glance_geo.core.records import image_fields
from glance_geo.core.records.families import MEMBER_STATUSES, MEMBERS
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values


def drop_former_sites(
    properties: Mapping[str, str], zones: Mapping[str, str]
) -> dict[str, str]:
    """Remove from placement properties the names that match no member site.

    A new image may not have such names. The result never allows more sites.

    :param zones: zone of each member site, by site name
    """
    result = dict(properties)
    sites = policy.parse_list(properties.get('geo_sites') or '')
    # Without the property, the default of the restoring site could add sites.
    if sites or properties.get('geo_policy') == 'sites':
        result['geo_sites'] = ','.join(s for s in sites if s in zones)
    patterns = policy.parse_list(properties.get('geo_zones') or '')
    matching = [
        pattern
        for pattern in patterns
        if any(policy.is_in_zones([pattern], *site) for site in zones.items())
    ]
    # An empty value would allow all sites.
    if 0 < len(matching) < len(patterns):
        result['geo_zones'] = ','.join(matching)
    return result


def copy_fields(
    original: Record,
    new_id: str,
    properties: Mapping[str, str],
    home: str,
    now_us: int,
    hlc: int,
) -> dict[str, Any]:
    """Return the fields of a copy of an image, without any location.

    A deleted image has no members, so its copy has none.

    :param hlc: hybrid clock reading of the write, which orders the tags
    """
    values = resolved_values(original)
    values.pop('deletion', None)
    columns = image_fields.image_columns(original.id, values)
    fields = {
        **image_fields.image_changes(
            {}, {**columns, 'created_at': now_us, 'updated_at': now_us}
        ),
        **image_fields.property_changes({}, properties, home, False, ()),
        **image_fields.tag_changes({}, image_fields.tags(values), hlc),
        'home': home,
    }
    for row in image_fields.memberships(original):
        if not row.deleted:
            # Glance finds a membership by its ID, so the copy needs its own.
            id = image_fields.stable_id(new_id, row.member)
            fields[MEMBERS.field(row.member)] = {
                'id': id,
                'removed': False,
                'created_at': now_us,
                'can_share': row.can_share,
            }
            fields[MEMBER_STATUSES.field(id)] = {
                'status': row.status,
                'updated_at': now_us,
            }
    return fields
