# SPDX-License-Identifier: Apache-2.0
"""Converts between the fields of an image record and Glance's database
columns.

Times are stored as integer microseconds since 1970 UTC. Glance uses naive UTC
datetimes.
"""

from __future__ import annotations

import datetime
import hashlib
import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from glance_geo.core.records.families import (
    LOCATIONS,
    MEMBER_STATUSES,
    MEMBERS,
    PROPERTIES,
    TAGS,
)
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.core.records.resolution import resolve
from glance_geo.core.records.site_properties import (
    property_field,
    property_fields,
)

_MAX_TOMBSTONE_VALUE_LENGTH = 256


_EPOCH = datetime.datetime(1970, 1, 1)


# Columns that are stored in a field of the same name. The other columns are
# derived from the fields ``data``, ``deactivated`` and ``deletion``.
PLAIN = (
    'name',
    'disk_format',
    'container_format',
    'virtual_size',
    'visibility',
    'min_disk',
    'min_ram',
    'owner',
    'protected',
    'os_hidden',
)


DATA = ('size', 'checksum', 'os_hash_algo', 'os_hash_value')


TIMES = ('created_at', 'updated_at', 'deleted_at')


COLUMNS = ('id', *PLAIN, *DATA, 'status', *TIMES, 'deleted')


# Locations with these URL schemes are valid at every site.
GLOBAL_SCHEMES = ('geo', 'ipfs', 'http', 'https')


class Row(dict[str, Any]):
    """A dictionary whose items can also be read as attributes, like Glance's
    database rows.
    """

    def __getattr__(self, name: str) -> Any:
        try:
            return self[name]
        except KeyError:
            raise AttributeError(name) from None


def to_us(value: datetime.datetime | None) -> int | None:
    """Convert a datetime to microseconds since 1970; a naive one is taken as
    UTC.
    """
    if value is None:
        return None
    if value.tzinfo is not None:
        value = value.astimezone(datetime.UTC).replace(tzinfo=None)
    return (value - _EPOCH) // datetime.timedelta(microseconds=1)


def from_us(value: int | None) -> datetime.datetime | None:
    """Convert microseconds since 1970 to a naive UTC datetime, or None to
    None.
    """
    return (
        None
        if value is None
        else _EPOCH + datetime.timedelta(microseconds=value)
    )


def stable_id(*parts: object) -> int:
    """Hash the arguments to a positive 63-bit ID that is the same at every
    site.
    """
    text = '\0'.join(map(str, parts))
    digest = hashlib.blake2b(text.encode(), digest_size=8).digest()
    return int.from_bytes(digest, 'big') >> 1 or 1


def image_columns(image_id: str, values: Mapping[str, Any]) -> dict[str, Any]:
    """Convert an image record to the columns of Glance's ``images`` table.

    Times are in microseconds since 1970.

    :param values: the fields of the image's metadata record, after conflicts
        between concurrent writes have been resolved
    """
    data = values.get('data') or {}
    deletion = values.get('deletion') or {}
    # Glance cannot delete an image that has no status or appears to be
    # deleted.
    status = data.get('status') or 'queued'
    if status in ('deleted', 'pending_delete'):
        status = 'killed'
    if deletion.get('status'):
        status = deletion['status']
    elif values.get('deactivated'):
        status = 'deactivated'
    columns = {name: values.get(name) for name in PLAIN}
    # Glance fails an entire listing if one image has no visibility or a
    # negative minimum.
    columns['visibility'] = columns['visibility'] or 'private'
    for name in ('min_disk', 'min_ram'):
        columns[name] = max(0, columns[name] or 0)
    columns.update((name, data.get(name)) for name in DATA)
    columns.update(
        id=image_id,
        status=status,
        created_at=values.get('created_at'),
        updated_at=values.get('updated_at'),
        deleted=bool(deletion.get('deleted')),
        deleted_at=deletion.get('deleted_at'),
    )
    return columns


def is_same_data(first: Mapping[str, Any], second: Mapping[str, Any]) -> bool:
    """Return True if two images are both active and have the same size and
    hash.

    MD5 is used only if the images have no stronger hash in common.

    :param first, second: the resolved field values of the two image records
    """
    a, b = first.get('data') or {}, second.get('data') or {}
    names = ['size', 'checksum']
    if a.get('os_hash_value') and (
        a.get('os_hash_algo') == b.get('os_hash_algo')
    ):
        names = ['size', 'os_hash_value']
    return a.get('status') == b.get('status') == 'active' and all(
        a.get(name) is not None and a[name] == b.get(name) for name in names
    )


def image_changes(
    current: Mapping[str, Any], columns: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the record field changes that set an image's Glance columns.

    Unchanged values are omitted, because writing them could conflict with a
    concurrent change at another site.

    :param current: the record's resolved values; empty for a new image
    :param columns: new column values, with times in microseconds since 1970
    """
    changes: dict[str, Any] = {}
    for name in (*PLAIN, 'created_at', 'updated_at'):
        if name in columns and (
            not current or current.get(name) != columns[name]
        ):
            changes[name] = columns[name]
    data = dict(current.get('data') or {})
    data.update((name, columns[name]) for name in DATA if name in columns)
    status = columns.get('status')
    if status is not None:
        _status_changes(current, status, data, changes)
    if data != current.get('data'):
        changes['data'] = data
    if 'deleted' in columns and (
        bool(columns['deleted'])
        != bool((current.get('deletion') or {}).get('deleted'))
    ):
        changes['deletion'] = {
            **(changes.get('deletion') or current.get('deletion') or {}),
            'deleted': bool(columns['deleted']),
            'deleted_at': columns.get('deleted_at'),
        }
    return changes


def _status_changes(
    current: Mapping[str, Any],
    status: str,
    data: dict[str, Any],
    changes: dict[str, Any],
) -> None:
    deletion = current.get('deletion') or {}
    if status in ('deleted', 'pending_delete'):
        if deletion.get('status') != status:
            changes['deletion'] = {**deletion, 'status': status}
        return
    if deletion.get('status'):
        changes['deletion'] = {**deletion, 'status': None}
    deactivated = status == 'deactivated'
    if deactivated != bool(current.get('deactivated')):
        changes['deactivated'] = deactivated
    state = 'active' if deactivated else status
    data['status'] = state
    data['bound'] = state == 'active'


def property_tombstone(value: str | None) -> dict[str, Any]:
    """Return the tombstone that is stored in the field of a removed image
    property.

    As in Glance, the tombstone keeps the last value, unless that is longer
    than 256 characters.
    """
    return {
        'removed': True,
        'value': value
        if value is not None and len(value) <= _MAX_TOMBSTONE_VALUE_LENGTH
        else None,
    }


def present_properties(values: Mapping[str, Any]) -> dict[str, str]:
    """Return an image's Glance properties by name, except removed ones.

    :param values: the fields of the image's metadata record, after conflicts
        between concurrent writes have been resolved
    """
    return {
        name: data['value']
        for name, data in PROPERTIES.of(values)
        if not data['removed']
    }


def property_changes(
    current: Mapping[str, Any],
    properties: Mapping[str, Any],
    site: str,
    purge: bool,
    atomic: Iterable[str],
    keep: bool = False,
) -> dict[str, Any]:
    """Return the record field changes that set an image's properties.

    :param current: the record's resolved values
    :param properties: new property values, by name
    :param site: site of the write, to which ``os_glance_*`` properties are
        local
    :param purge: also remove the properties that are not in ``properties``
    :param atomic: names of properties that must be left untouched
    :param keep: keep even long values in the tombstones of removed properties,
        so that the image can be restored from the trash
    """
    atomic = frozenset(atomic)
    changes = {}
    for name, value in properties.items():
        new = {'value': value, 'removed': False}
        field = property_field(name, site)
        if name not in atomic and current.get(field) != new:
            changes[field] = new
    if purge:
        for field, name, data in property_fields(current, site):
            if not (data['removed'] or name in properties or name in atomic):
                changes[field] = (
                    property_tombstone(data['value'])
                    if not keep
                    else {**data, 'removed': True}
                )
    return changes


def tags(values: Mapping[str, Any]) -> list[str]:
    """Return an image's tags, oldest first.

    :param values: the fields of the image's metadata record, after conflicts
        between concurrent writes have been resolved
    """
    ordered = [(tuple(order), tag) for tag, order in TAGS.of(values)]
    return [tag for _, tag in sorted(ordered)]


def tag_changes(
    current: Mapping[str, Any], new_tags: Iterable[str], hlc: int
) -> dict[str, Any]:
    """Return the record field changes that replace an image's tags with
    ``new_tags``.

    :param current: the record's resolved values
    :param hlc: hybrid clock reading of the write, which orders the added tags
    """
    new_tags = list(dict.fromkeys(new_tags))
    changes: dict[str, Any] = {
        TAGS.field(tag): [hlc, index]
        for index, tag in enumerate(new_tags)
        if TAGS.field(tag) not in current
    }
    keep = {TAGS.field(tag) for tag in new_tags}
    changes.update(
        (field, REMOVED)
        for field in current
        if TAGS.has(field) and field not in keep
    )
    return changes


def location_field(image_id: str, url: str, nonce: object) -> str:
    """Return the name of the record field that stores one location of an
    image.

    :param nonce: distinguishes separate additions of the same URL
    """
    return LOCATIONS.field(stable_id(image_id, url, nonce))


def new_location(
    location: Mapping[str, Any], order: list[int], site: str, now: int
) -> dict[str, Any]:
    """Convert a Glance image location to the value that its record field
    stores.

    :param location: Glance's dictionary with ``url``, ``status`` and
        ``metadata``
    :param order: sort key among the image's locations
    :param site: site that adds the location; stored unless the URL is valid at
        every site
    :param now: current time in microseconds since 1970
    """
    scheme = location['url'].partition(':')[0]
    is_removed = location['status'] in ('deleted', 'pending_delete')
    return {
        'url': location['url'],
        'metadata': json.dumps(location.get('metadata') or {}, sort_keys=True),
        'status': location['status'],
        'removed': is_removed,
        'deleted_at': now if is_removed else None,
        'order': order,
        'site': None if scheme in GLOBAL_SCHEMES else site,
    }


def memberships(record: Record) -> Iterator[Row]:
    """Yield a Glance member row for each project with which an image is or was
    shared.

    Removed memberships, and all memberships of a deleted image, have
    ``deleted`` set to True.
    """
    deletion = record.fields.get('deletion')
    is_deleted = bool(
        deletion and (resolve('deletion', deletion) or {}).get('deleted')
    )
    for member, siblings in MEMBERS.of(record.fields):
        data = resolve(MEMBERS.field(member), siblings)
        status = {'status': 'pending', 'updated_at': data['created_at']}
        status_siblings = record.fields.get(MEMBER_STATUSES.field(data['id']))
        if status_siblings:
            status = resolve(
                MEMBER_STATUSES.field(data['id']), status_siblings
            )
        yield Row(
            id=data['id'],
            image_id=record.id,
            member=member,
            can_share=data['can_share'],
            status=status['status'],
            created_at=from_us(data['created_at']),
            updated_at=from_us(status['updated_at']),
            deleted=is_deleted or data['removed'],
        )


def is_displaced(record: Record) -> bool:
    """Return True if a record was renamed and the rename is not accepted yet.

    A record is renamed automatically when another site has independently
    created one with the same image ID or namespace name.
    """
    return 'moved_from' in record.extra and 'accepted' not in record.fields
