# SPDX-License-Identifier: Apache-2.0
"""The fields of an image's record, and the columns that they are to Glance.

Pure functions. Times are stored as integers, microseconds since 1970 UTC;
Glance gets naive UTC datetimes.
"""

from __future__ import annotations

import datetime
import hashlib
import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from glance_geo.core.records.families import (
    ANSWERS,
    LOCATIONS,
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

_MARKER_SHOWN = 256


_EPOCH = datetime.datetime(1970, 1, 1)


# Columns that are fields of their own; the other image columns derive from
# the fields ``data``, ``deactivated`` and ``deletion``.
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


# Locations of these schemes mean the same at every site.
GLOBAL_SCHEMES = ('geo', 'ipfs', 'http', 'https')


class Row(dict[str, Any]):
    """A dictionary whose items are attributes too, as Glance expects."""

    def __getattr__(self, name: str) -> Any:
        try:
            return self[name]
        except KeyError:
            raise AttributeError(name) from None


def to_us(value: datetime.datetime | None) -> int | None:
    """Return a datetime (naive: UTC) as microseconds since 1970."""
    if value is None:
        return None
    if value.tzinfo is not None:
        value = value.astimezone(datetime.UTC).replace(tzinfo=None)
    return (value - _EPOCH) // datetime.timedelta(microseconds=1)


def from_us(value: int | None) -> datetime.datetime | None:
    """Return microseconds since 1970 as a naive UTC datetime."""
    return (
        None
        if value is None
        else _EPOCH + datetime.timedelta(microseconds=value)
    )


def stable_id(*parts: object) -> int:
    """Return the 63-bit integer id that every site gives the same thing."""
    text = '\0'.join(map(str, parts))
    digest = hashlib.blake2b(text.encode(), digest_size=8).digest()
    return int.from_bytes(digest, 'big') >> 1 or 1


def image_columns(image_id: str, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return an image's columns; times as integers.

    :param values: the record's shown values
    """
    data = values.get('data') or {}
    deletion = values.get('deletion') or {}
    # Glance cannot delete an image that has no status, or seems deleted.
    status = data.get('status') or 'queued'
    if status in ('deleted', 'pending_delete'):
        status = 'killed'
    if deletion.get('status'):
        status = deletion['status']
    elif values.get('deactivated'):
        status = 'deactivated'
    columns = {name: values.get(name) for name in PLAIN}
    # Glance fails a whole list if one image has no visibility or a negative
    # minimum.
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


def is_same_data(one: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    """Return True if two active images have the same size and hash.

    MD5 is used only if the images have no stronger hash in common.

    :param one, other: the resolved values of their records
    """
    a, b = one.get('data') or {}, other.get('data') or {}
    names = ['size', 'checksum']
    if a.get('os_hash_value') and (
        a.get('os_hash_algo') == b.get('os_hash_algo')
    ):
        names = ['size', 'os_hash_value']
    return a.get('status') == b.get('status') == 'active' and all(
        a.get(name) is not None and a[name] == b.get(name) for name in names
    )


def image_changes(
    current: Mapping[str, Any], wanted: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the field changes that turn an image's columns into others.

    Only what differs is written: a field that the caller did not touch must
    not look like a concurrent write of it.

    :param current: the record's shown values; empty for a new image
    :param wanted: columns; times as integers
    """
    changes: dict[str, Any] = {}
    for name in (*PLAIN, 'created_at', 'updated_at'):
        if name in wanted and (
            not current or current.get(name) != wanted[name]
        ):
            changes[name] = wanted[name]
    data = dict(current.get('data') or {})
    data.update((name, wanted[name]) for name in DATA if name in wanted)
    status = wanted.get('status')
    if status is not None:
        _status_changes(current, status, data, changes)
    if data != current.get('data'):
        changes['data'] = data
    if 'deleted' in wanted and (
        bool(wanted['deleted'])
        != bool((current.get('deletion') or {}).get('deleted'))
    ):
        changes['deletion'] = {
            **(changes.get('deletion') or current.get('deletion') or {}),
            'deleted': bool(wanted['deleted']),
            'deleted_at': wanted.get('deleted_at'),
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


def removed(value: str | None) -> dict[str, Any]:
    """Return the marker of a property that is taken away: with its value, as
    Glance's has it, if that is short."""
    return {
        'removed': True,
        'value': value
        if value is not None and len(value) <= _MARKER_SHOWN
        else None,
    }


def present_properties(values: Mapping[str, Any]) -> dict[str, str]:
    """Return an image's properties, without those that were taken away."""
    return {
        name: data['value']
        for name, data in PROPERTIES.of(values)
        if not data['removed']
    }


def property_changes(
    current: Mapping[str, Any],
    wanted: Mapping[str, Any],
    site: str,
    purge: bool,
    atomic: Iterable[str],
    keep: bool = False,
) -> dict[str, Any]:
    """Return the field changes that set an image's properties.

    :param site: at which they are set
    :param purge: those that are not named go
    :param keep: the markers of those say whatever they were, for the trash
    """
    atomic = frozenset(atomic)
    changes = {}
    for name, value in wanted.items():
        new = {'value': value, 'removed': False}
        field = property_field(name, site)
        if name not in atomic and current.get(field) != new:
            changes[field] = new
    if purge:
        for field, name, data in property_fields(current, site):
            if not (data['removed'] or name in wanted or name in atomic):
                changes[field] = (
                    removed(data['value'])
                    if not keep
                    else {**data, 'removed': True}
                )
    return changes


def tags(values: Mapping[str, Any]) -> list[str]:
    """Return an image's tags in the order in which they were added."""
    found = [(tuple(place), tag) for tag, place in TAGS.of(values)]
    return [tag for _, tag in sorted(found)]


def tag_changes(
    current: Mapping[str, Any], wanted: Iterable[str], hlc: int
) -> dict[str, Any]:
    """Return the field changes that make these the image's tags."""
    wanted = list(dict.fromkeys(wanted))
    changes: dict[str, Any] = {
        TAGS.field(tag): [hlc, place]
        for place, tag in enumerate(wanted)
        if TAGS.field(tag) not in current
    }
    keep = {TAGS.field(tag) for tag in wanted}
    changes.update(
        (field, REMOVED)
        for field in current
        if TAGS.has(field) and field not in keep
    )
    return changes


def location_field(image_id: str, url: str, nonce: object) -> str:
    return LOCATIONS.field(stable_id(image_id, url, nonce))


def new_location(
    location: Mapping[str, Any], order: list[int], site: str, now: int
) -> dict[str, Any]:
    """Return the value of a location's field."""
    scheme = location['url'].partition(':')[0]
    gone = location['status'] in ('deleted', 'pending_delete')
    return {
        'url': location['url'],
        'metadata': json.dumps(location.get('metadata') or {}, sort_keys=True),
        'status': location['status'],
        'removed': gone,
        'deleted_at': now if gone else None,
        'order': order,
        'site': None if scheme in GLOBAL_SCHEMES else site,
    }


def memberships(record: Record) -> Iterator[Row]:
    """Yield an image's memberships, removed ones marked: with a deleted
    image all are."""
    deletion = record.fields.get('deletion')
    gone = bool(
        deletion and (resolve('deletion', deletion) or {}).get('deleted')
    )
    for member, siblings in MEMBERS.of(record.fields):
        data = resolve(MEMBERS.field(member), siblings)
        status = {'status': 'pending', 'updated_at': data['created_at']}
        answer = record.fields.get(ANSWERS.field(data['id']))
        if answer:
            status = resolve(ANSWERS.field(data['id']), answer)
        yield Row(
            id=data['id'],
            image_id=record.id,
            member=member,
            can_share=data['can_share'],
            status=status['status'],
            created_at=from_us(data['created_at']),
            updated_at=from_us(status['updated_at']),
            deleted=gone or data['removed'],
        )


def is_aside(record: Record) -> bool:
    """Say whether a record lost its key, and nobody has seen to it yet."""
    return 'moved_from' in record.extra and 'accepted' not in record.fields
