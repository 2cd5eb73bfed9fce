# SPDX-License-Identifier: Apache-2.0
"""The changes that an edge site may make to a record (P10).

A core site may change everything. An edge site has an owner's rights only over
the records that it created. Being an image's home site lets it make the upload
and nothing else.

An edge site applies these rules to its own writes, to give its users an error.
Every receiver applies them again (``core.records.versions``), so all sites
must use the same rules.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from glance_geo.core.records import (
    access,
    collisions,
    field_gc,
    fields,
    image_fields,
    replica_index,
    uploads,
)
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.record import Record, Siblings
from glance_geo.core.records.resolution import resolve, resolved_values
from glance_geo.core.roles import Role
from glance_geo.core.topology import site_of

PURGED = 'purged'
"""Field of a deleted image that a core site has removed from the trash."""
REQUESTED_BY = 'requested_by'
"""Field of an image: the site on whose request another site made the write
that set this field."""

SITE_LOCAL_DENIAL = 'only a site itself can change its site-local locations'

_ADMINISTRATIVE_FIELDS = ('retired', 'invited', 'zone', 'role')


def origin_of(record: Record) -> str | None:
    """Return the site that created an image or a namespace, otherwise None."""
    return record.creation.site if record.creation else None


def is_protected(record: Record) -> bool:
    """Return True for an image that has Glance's ``protected`` flag."""
    flags = record.fields.get('protected') if record.kind == 'image' else None
    return bool(flags and resolve('protected', flags))


def may_upload(base: Record, site: str) -> bool:
    """Return True if a site is the home of an image that has no data yet."""
    homes = base.fields.get('home', {})
    is_home = bool(homes) and resolve('home', homes) == site
    return is_home and not uploads.is_complete(base)


def widens(before: Record, after: Record) -> bool:
    """Return True if a change may allow more sites to store an image."""
    return (
        before.kind == 'image'
        and any(
            before.fields.get(n) != after.fields.get(n) for n in access.FIELDS
        )
        and not access.is_narrowing(
            resolved_values(before), resolved_values(after)
        )
    )


def restricts(before: Record, after: Record) -> bool:
    """Return True if a change takes a right away from some edge site."""
    return (
        is_protected(after) > is_protected(before)
        or widens(after, before)
        or after.fields.get('home') != before.fields.get('home')
    )


def record_denial(record: Record, site: str) -> str | None:
    """Return why an edge site may not write to a record at all, or None."""
    if record.kind == 'site':
        subject = record.id
    elif record.kind == 'holding':
        subject = site_of(replica_index.owner_of(record.id))
    else:
        return None
    if subject == site:
        return None
    return 'only a core site can change the records of another site'


def denials(
    base: Record,
    before: Record,
    after: Record,
    site: str,
    names: Collection[str],
) -> dict[str, str]:
    """Judge a change by an edge site.

    :param base: the state that determines the site's rights
    :param before, after: the record without and with the change
    :param names: the fields to judge
    :returns: by field name, why the site may not change that field
    """
    reasons = {
        name: reason
        for name in names
        if (reason := _field_denial(base, before, after, site, name))
    }
    if base.kind != 'image':
        return reasons
    # Fields that are harmless alone can do harm together.
    after = after.with_fields({n: before.fields.get(n, {}) for n in reasons})
    if uploads.replaces_data(before, after):
        reasons |= dict.fromkeys(
            filter(uploads.is_upload_field, names),
            'the image is active, so only a core site can replace its data or '
            'remove its geo or IPFS location',
        )
    if site != origin_of(base) and widens(base, after):
        reasons |= dict.fromkeys(
            access.FIELDS.intersection(names),
            f'{_owners(base)} can allow more sites to store the image',
        )
    return reasons


def _owners(record: Record) -> str:
    return f'only its origin {origin_of(record)} or a core site'


def _field_denial(
    base: Record, before: Record, after: Record, site: str, name: str
) -> str | None:
    old, new = (state.fields.get(name, {}) for state in (base, after))
    if base.kind == 'site':
        added = (value.data for dot, value in new.items() if dot not in old)
        return _site_field_denial(name, added)
    if base.kind != 'image':
        return None
    if name == PURGED:
        return 'only a core site can purge an image at other sites'
    old = old | before.fields.get(name, {})
    values = [value.data for value in (*old.values(), *new.values())]
    if any(fields.exclusive_writer(base, name, value) for value in values):
        is_allowed = may_change_site_local(base, site, name, old, new)
        return None if is_allowed else SITE_LOCAL_DENIAL
    if site == origin_of(base):
        return None
    is_uploading = may_upload(base, site)
    if is_uploading and (name == 'home' or uploads.is_upload_field(name)):
        return None
    if is_protected(base):
        return f'the image is protected, so {_owners(base)} can change it'
    if name in ('home', REQUESTED_BY) or (
        uploads.is_upload_field(name)
        and not _completes_upload(base, site, name, values)
    ):
        return f"{_owners(base)} can change the image's data or home site"
    return None


def may_change_site_local(
    image: Record, site: str, name: str, old: Siblings, new: Siblings
) -> bool:
    """Return True if an edge site may change a field with site-local values.

    :param old: all values that the change replaces, removes or competes with
    :param new: the values after the change
    """
    # The origin collects the tombstones of all fields.
    is_collected = not new and field_gc.is_tombstone(name, old)
    return (is_collected and site == origin_of(image)) or all(
        fields.exclusive_writer(image, name, value.data) == site
        and (
            not LOCATIONS.has(name)
            or uploads.scheme_of(value.data)
            not in (None, *image_fields.GLOBAL_SCHEMES)
        )
        for value in (*old.values(), *new.values())
    )


def _completes_upload(
    base: Record, site: str, name: str, values: Iterable[Mapping[str, Any]]
) -> bool:
    """Glance can add the hash, or a second store, after the activation."""
    return uploads.is_uploader(base, site) and (
        name == 'data'
        or all(uploads.scheme_of(v) in uploads.CONTENT_SCHEMES for v in values)
    )


def _site_field_denial(name: str, added: Iterable[Any]) -> str | None:
    if name in _ADMINISTRATIVE_FIELDS:
        return 'only a core site can change the membership or zone of a site'
    if name == 'site' and any(
        value.get('zone') or value.get('role') == Role.CORE
        for value in added
        if value
    ):
        return 'an edge site cannot choose its own role or zone'
    return None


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
