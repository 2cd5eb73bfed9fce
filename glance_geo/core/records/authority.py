# SPDX-License-Identifier: Apache-2.0
"""The changes that an edge site may make to a record (P10).

A core site may change everything. The functions here return the reason why an
edge site may not make a change, or None if it may. An edge site applies them
to its own writes, to give its users an error. Every receiver applies them
again (``core.records.versions``), so all sites must use the same rules.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.records import (
    access,
    collisions,
    image_fields,
    replica_index,
)
from glance_geo.core.records.families import LOCATIONS, SITE_PROPERTIES
from glance_geo.core.records.record import Record, Sibling
from glance_geo.core.records.resolution import resolve, resolved_values
from glance_geo.core.records.site_properties import site_of_field
from glance_geo.core.roles import Role
from glance_geo.core.topology import incarnation_site

PURGED = 'purged'
"""Field of a deleted image that a core site has removed from the trash."""
REQUESTED_BY = 'requested_by'
"""Field of an image: the site on whose request the home made the write that
set this field."""

_ADMINISTRATIVE_FIELDS = ('retired', 'invited', 'zone', 'role')
_HOME_FIELDS = ('data', 'home', PURGED, REQUESTED_BY)
_CONTENT_SCHEMES = ('geo', 'ipfs')
_SCHEME = re.compile(r'([a-z][a-z0-9+.-]*):')


def home_of(record: Record) -> str | None:
    """Return the site that may sign for the whole of a record.

    :returns: an image's home, a namespace's creator, or None for other kinds
    """
    if record.creation is None:
        return None
    homes = record.fields.get('home') if record.kind == 'image' else None
    return (resolve('home', homes) if homes else None) or record.creation.site


def is_protected(record: Record) -> bool:
    """Return True for an image that has Glance's ``protected`` flag."""
    flags = record.fields.get('protected') if record.kind == 'image' else None
    return bool(flags and resolve('protected', flags))


def record_denial(record: Record, site: str) -> str | None:
    """Check that an edge site may write to a record at all."""
    if record.kind == 'site':
        subject = record.id
    elif record.kind == 'holding':
        subject = replica_index.site_of(replica_index.owner_of(record.id))
    else:
        return None
    if subject == site:
        return None
    return 'only a core site can change the records of another site'


def field_denial(
    before: Record,
    site: str,
    name: str,
    added: Iterable[Sibling],
    is_locked: bool,
) -> str | None:
    """Check a change to one field by an edge site that is not the home.

    :param added: the new values; empty if the site only removes values
    :param is_locked: the image is protected, and its home is a core site
    """
    if before.kind == 'site':
        return _site_field_denial(name, added)
    if before.kind != 'image':
        return None
    if SITE_PROPERTIES.has(name):
        is_allowed = site_of_field(name) == site
    elif LOCATIONS.has(name):
        is_allowed = all(
            value.data['site'] == site
            and _scheme(value.data) not in (None, *image_fields.GLOBAL_SCHEMES)
            for value in (*before.fields.get(name, {}).values(), *added)
        )
    elif is_locked:
        return (
            'the image is protected and its home is the core site '
            f'{home_of(before)}, so only a core site can change it'
        )
    else:
        is_allowed = name not in _HOME_FIELDS
    if is_allowed:
        return None
    return (
        f'only the home site {home_of(before)} or a core site can change the '
        "image's data, locations or home"
    )


def _site_field_denial(name: str, added: Iterable[Sibling]) -> str | None:
    if name in _ADMINISTRATIVE_FIELDS:
        return 'only a core site can change the membership or zone of a site'
    if name == 'site' and any(
        value.data.get('zone') or value.data.get('role') == Role.CORE
        for value in added
        if value.data
    ):
        return 'an edge site cannot choose its own role or zone'
    return None


def widening_denial(before: Record, after: Record) -> str | None:
    """Check a change of placement by an edge site that is not the home."""
    if before.kind != 'image' or access.is_narrowing(
        resolved_values(before), resolved_values(after)
    ):
        return None
    return (
        f'only the home site {home_of(before)} or a core site can allow more '
        'sites to store the image'
    )


def home_denial(before: Record, after: Record) -> str | None:
    """Check a change by the edge site that is the record's home."""
    if after.fields.get(PURGED) != before.fields.get(PURGED):
        return 'only a core site can purge an image at other sites'
    if before.kind != 'image':
        return None
    if _removes_foreign_location(before, after):
        return 'only a site itself can remove its site-local locations'
    if not _replaces_data(resolved_values(before), resolved_values(after)):
        return None
    return (
        'the image is active, so only a core site can replace its data or '
        'remove its geo or IPFS location'
    )


def header_denial(before: Record, after: Record) -> str | None:
    """Check a change outside the fields of a record by any edge site."""
    if {*after.sealed} <= {*before.sealed} and after.extra == before.extra:
        return None
    return (
        'only a core site can revoke certificates, or change the identity or '
        'format of a record'
    )


def initial_entries(record: Record) -> dict[str, Any]:
    """Return the ``extra`` entries that an edge site may set at creation."""
    names = {collisions.MOVED_FROM, collisions.PLACE}
    if record.kind == 'namespace':  # Image IDs are never reused.
        names.add(collisions.REPLACES)
    return {name: record.extra[name] for name in names & record.extra.keys()}


def _removes_foreign_location(before: Record, after: Record) -> bool:
    """Return True if a site-local location is gone although its site has made
    no write.
    """
    writers = {home_of(before)} | {
        incarnation_site(name)
        for name, _ in after.context.items() - before.context.items()
    }
    return any(
        value.data['site'] not in (None, *writers)
        and not value.data['removed']
        and dot not in after.fields.get(LOCATIONS.field(name), ())
        for name, values in LOCATIONS.of(before.fields)
        for dot, value in values.items()
    )


def _scheme(location: Mapping[str, Any]) -> str | None:
    match = _SCHEME.match(location['url'])
    return match[1] if match else None


def _content(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values that identify an image's bytes."""
    data = values.get('data') or {}
    hash_value = data.get('os_hash_value')
    return {
        'is_active': data.get('status') == 'active',
        'size': data.get('size'),
        'checksum': data.get('checksum'),
        'hash': hash_value and (data.get('os_hash_algo'), hash_value),
        **{
            scheme: {
                (location['url'], location['status'], location['site'])
                for _, location in LOCATIONS.of(values)
                if not location['removed']
                and _scheme(location) in (scheme, None)
            }
            for scheme in _CONTENT_SCHEMES
        },
    }


def _replaces_data(
    before: Mapping[str, Any], after: Mapping[str, Any]
) -> bool:
    # Glance can add the hash, or a second store, after the activation.
    old, new = _content(before), _content(after)
    return bool(old['is_active']) and any(
        value and value != new[name] for name, value in old.items()
    )
