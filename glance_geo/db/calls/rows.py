# SPDX-License-Identifier: Apache-2.0
"""Records as Glance sees them, and Glance's values as record fields.

Pure functions. Times are stored as integers, microseconds since 1970 UTC;
Glance gets naive UTC datetimes.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from glance_geo.core.images.location import RemoteLocation
from glance_geo.core.images.site_local_stores import own_locations
from glance_geo.core.records.families import LOCATIONS, PROPERTIES
from glance_geo.core.records.image_fields import (
    TIMES,
    Row,
    from_us,
    image_columns,
    is_aside,
    stable_id,
    tags,
)
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import (
    CONFLICTS,
    FILLING,
    conflicts,
    outcome,
    shown,
)
from glance_geo.core.records.site_properties import property_fields
from glance_geo.core.topology import incarnation_site

_CONFLICT_SHOWN = 256
# Cinder copies image properties into a column of 64 KiB.
_CONFLICTS_BYTES = 16 * 1024
_OMITTED = 'geo_omitted'


def properties(
    image_id: str, values: Mapping[str, Any], site: str, deleted: bool
) -> list[Row]:
    """Return an image's properties at a site, deleted ones marked."""
    found = []
    changed = from_us(values.get('updated_at'))
    for field, name, data in property_fields(values, site):
        gone = deleted or data['removed']
        found.append(
            Row(
                id=stable_id(image_id, field),
                image_id=image_id,
                name=name,
                value=data['value'],
                deleted=gone,
                deleted_at=changed if gone else None,
            )
        )
    return sorted(found, key=lambda row: row['name'])


def _status(values: Mapping[str, Any]) -> str | None:
    return (values.get('data') or {}).get('status')


def locations(
    values: Mapping[str, Any],
    site: str,
    show_deleted: bool,
    image_deleted: bool,
) -> list[dict[str, Any]]:
    """Return the locations that mean something at a site, oldest first.

    While an image gets its bits, only the site where it does sees them: they
    may be taken back.
    """
    found = []
    shared = (
        image_deleted
        or _status(values) not in FILLING
        or values.get('home') in (None, site)
    )
    for field, data in values.items():
        if not LOCATIONS.has(field):
            continue
        if not (shared if data['site'] is None else data['site'] == site):
            continue
        gone = data['removed'] or image_deleted
        if gone and not show_deleted:
            continue
        status = data['status']
        if image_deleted and not data['removed']:
            # A scrubber frees what waits for it, whoever deleted the image.
            status = (
                'pending_delete'
                if (values.get('deletion') or {}).get('status')
                == 'pending_delete'
                else 'deleted'
            )
        found.append(
            (
                tuple(data['order']),
                {
                    'id': int(LOCATIONS.name(field)),
                    'url': data['url'],
                    'metadata': json.loads(data['metadata']),
                    'status': status,
                },
            )
        )
    return [location for _, location in sorted(found, key=lambda i: i[0])]


def elsewhere(
    image_id: str, values: Mapping[str, Any], site: str, scheme: str
) -> list[dict[str, Any]]:
    """Return what stands for an image's bits where only other sites can read
    them: a location that names those sites, or nothing.

    Without a location Glance would answer 204 and no data.
    """
    own = own_locations(values)
    if not own or _status(values) != 'active':
        return []
    places = dict.fromkeys(f'{each.site}/{each.store or ""}' for each in own)
    # No store of this site: nobody takes it for one that has the bits.
    return [
        {
            'id': int(LOCATIONS.name(own[0].field)),
            'metadata': {'store': None},
            'status': 'active',
            'url': RemoteLocation(scheme, image_id, tuple(places)).uri,
        }
    ]


def _short(value: Any) -> dict[str, Any]:
    """Return a value of a conflict as it is shown with an image: of a long
    one its beginning, since every list would carry it."""
    text = (
        value
        if isinstance(value, str)
        else json.dumps(value, sort_keys=True, default=repr)
    )
    if len(text) <= _CONFLICT_SHOWN:
        return {'value': value}
    return {'value': f'{text[:_CONFLICT_SHOWN]}…', 'length': len(text)}


def conflicts_text(record: Record) -> str | None:
    """Return an image's open conflicts as JSON; None if there is none.

    The text has at most 16 KiB. ``geo_omitted`` counts the fields left out.
    """
    found: dict[str, Any] = {
        PROPERTIES.name(field): [
            {
                'site': incarnation_site(value['incarnation']),
                **_short(outcome(value['value'])),
                'shown': value['shown'],
            }
            for value in values
        ]
        for field, values in conflicts(record).items()
    }
    if is_aside(record):
        found = {'id': {'moved_from': record.extra['moved_from']}, **found}
    kept: dict[str, Any] = {}
    free = _CONFLICTS_BYTES - len(json.dumps({_OMITTED: len(found)}))
    for name, values in found.items():
        size = len(json.dumps({name: values}, default=repr))
        if size <= free:
            kept[name] = values
            free -= size
    if len(kept) < len(found):
        kept[_OMITTED] = len(found) - len(kept)
    return json.dumps(kept, sort_keys=True, default=repr) if kept else None


def image_row(
    record: Record,
    site: str,
    is_admin: bool,
    show_deleted: bool = False,
    with_tags: bool = False,
    viewer: str | None = None,
    scheme: str | None = None,
) -> Row:
    """Return an image as Glance's data API returns it.

    :param scheme: of the driver that answers for bits which only other sites
        can read; None: nothing stands for them
    :param viewer: the project that looks: its owner is shown what an
        administrator is shown of conflicts
    """
    values = shown(record)
    row = Row(image_columns(record.id, values))
    for name in TIMES:
        row[name] = from_us(row[name])
    deleted = row['deleted']
    row['properties'] = properties(record.id, values, site, deleted)
    if is_admin or (viewer is not None and viewer == row['owner']):
        text = conflicts_text(record)
        if text is not None:
            row['properties'].append(
                Row(
                    id=stable_id(record.id, CONFLICTS),
                    image_id=record.id,
                    name=CONFLICTS,
                    value=text,
                    deleted=deleted,
                    deleted_at=row['deleted_at'],
                )
            )
    hidden = row['status'] == 'deactivated' and not is_admin
    row['locations'] = (
        [] if hidden else locations(values, site, show_deleted, deleted)
    )
    if scheme is not None and not (
        hidden
        or deleted
        or any(location['status'] == 'active' for location in row['locations'])
    ):
        row['locations'] += elsewhere(record.id, values, site, scheme)
    if with_tags:
        row['tags'] = [] if deleted else tags(values)
    return row
