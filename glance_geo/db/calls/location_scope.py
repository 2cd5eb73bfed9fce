# SPDX-License-Identifier: Apache-2.0
"""Which locations of an image other sites need.

A site sees the locations that mean the same everywhere, and those in its own
stores. What it sees can't decide for the others: the last location that they
can read stays while the image does, and of several only the image's home
takes one away, or two sites would each leave the one that the other removes.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from glance_geo.core.placement import defaults, policy
from glance_geo.core.records import fields, site_properties
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.image_fields import present_properties
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import shown

_UNKNOWN = '*'
"""Stands for a site that this one has not heard of; no site has the name."""


def shared(values: Mapping[str, Any]) -> set[str]:
    """Return the fields of the locations that all sites can use.

    :param values: the record's shown values
    """
    return {
        field
        for field, data in values.items()
        if LOCATIONS.has(field)
        and data['site'] is None
        and not data['removed']
        and data['status'] == 'active'
    }


def _bound(values: Mapping[str, Any]) -> bool:
    """Say whether an image's data is bound, and stays."""
    deletion = values.get('deletion') or {}
    return (values.get('data') or {}).get('status') == 'active' and not (
        deletion.get('deleted') or deletion.get('status')
    )


def _just_added(
    record: Record, values: Mapping[str, Any], site: str
) -> set[str]:
    """Return the locations that the import which is under way at a site added:
    it takes back what it added if it fails."""
    if not site_properties.is_locked(values, site):
        return set()
    lock = site_properties.property_field(site_properties.IMPORT_LOCK, site)
    since = max(sibling.hlc for sibling in record.fields[lock].values())
    return {
        field
        for field in shared(values)
        if values[field]['order'][0] > since
        and all(fields.is_of(dot, site) for dot in record.fields[field])
    }


def _members(found: Iterable[Record]) -> tuple[set[str], set[str]]:
    """Return the sites that take part, and those that were retired."""
    sites = {record.id: bool(shown(record).get('retired')) for record in found}
    gone = {site for site, retired in sites.items() if retired}
    return sites.keys() - gone, gone


def _readers(values: Mapping[str, Any], site: str, members: set[str]) -> bool:
    """Say whether a site other than this may read an image."""
    if members == {site}:
        return False  # this site has announced itself, and is alone
    # A site that can read it may come to the zones that may have it.
    properties = {
        name: value
        for name, value in defaults.apply_default(
            values.get(defaults.FIELD), present_properties(values)
        ).items()
        if name != 'geo_zones'
    }
    named = policy.parse_list(properties.get('geo_sites'))
    home = values.get('home')
    return any(
        policy.decide(properties, home, other, members).allowed
        for other in {*members, *named, home or site, _UNKNOWN} - {site}
    )


def removes_last(
    record: Record, changes: Mapping[str, Any], site: str
) -> bool:
    """Return True if changes remove the last location of an active image.

    Only locations that all sites can use count, because Glance has already
    deleted the data of a site-local one. Reverting an import does not count.
    """
    before = shown(record)
    after = {**before, **changes}
    return (
        _bound(before)
        and all(each['removed'] for _, each in LOCATIONS.of(after))
        and bool(shared(before) - _just_added(record, before, site))
    )


def needed(
    record: Record,
    changes: Mapping[str, Any],
    site: str,
    sites: Callable[[], Iterable[Record]],
) -> str | None:
    """Say why other sites need a location that changes take away.

    :param site: the site that makes the changes
    :param sites: the records of all sites
    :returns: what to tell the user; None if nobody needs it
    """
    before = shown(record)
    after = {**before, **changes}
    left = shared(after)
    gone = shared(before) - left
    if not gone or not (_bound(before) and _bound(after)):
        return None
    if not gone - _just_added(record, before, site):
        return None
    members, retired = _members(sites())
    if not _readers(after, site, members):
        return None
    if not left:
        own = sorted(
            {
                data['site']
                for _, data in LOCATIONS.of(after)
                if data['site'] and not data['removed']
            }
        )
        return (
            f'Image {record.id} would be left without data at other '
            f'sites: no location would remain that they can read'
            + (
                f', only what is in stores of site {", ".join(own)} alone'
                if own
                else ''
            )
            + '. Delete the image instead; or, to have it at its home '
            'alone, set its property geo_policy to local first'
        )
    home = before.get('home')
    if home in retired:
        home = min(members, default=site)
    if home not in (None, site):
        return (
            f'Image {record.id} may lose a location that all sites use '
            f'only at its home, site {home}, or two sites could each '
            f'remove what the other leaves. Remove it at {home}'
        )
    return None
