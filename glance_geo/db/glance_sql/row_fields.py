# SPDX-License-Identifier: Apache-2.0
"""Converts rows of Glance's SQL tables to record fields.

The conversion is deterministic, so that a migration can be repeated and
verified.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.records import image_fields
from glance_geo.core.records.families import MEMBER_STATUSES, MEMBERS, TAGS
from glance_geo.core.records.resolution import COMPUTED
from glance_geo.core.records.site_properties import property_field
from glance_geo.db.glance_sql import extra_fields


def image(
    row: Mapping[str, Any],
    site: str,
    properties: Any,
    tags: Any,
    locations: Any,
    members: Any,
) -> dict[str, Any]:
    """Convert an image's SQL row and its child rows to the fields of an image
    record.

    :param site: becomes the image's home site and the owner of its site-local
        locations
    :param properties: the image's rows in ``image_properties``; likewise
        ``tags``, ``locations`` and ``members``
    """
    columns = {
        name: row[name]
        for name in (*image_fields.PLAIN, *image_fields.DATA, 'status')
    }
    for name in ('created_at', 'updated_at'):
        columns[name] = image_fields.to_us(row[name])
    fields = {
        **image_fields.image_changes({}, columns),
        **extra_fields.from_properties(properties),
        'home': site,
    }
    for prop in properties:
        if prop['name'] in COMPUTED or extra_fields.is_reserved(prop['name']):
            continue
        fields[property_field(prop['name'], site)] = {
            'value': prop['value'],
            'removed': False,
        }
    for position, tag in enumerate(tags):
        fields[TAGS.field(tag['value'])] = [0, position]
    for position, location in enumerate(locations):
        field = image_fields.location_field(
            row['id'], location['value'], location['id']
        )
        fields[field] = image_fields.new_location(
            {
                'url': location['value'],
                'metadata': location['meta_data'],
                'status': location['status'],
            },
            [0, position],
            site,
            columns['updated_at'],
        )
    for member in members:
        membership_id = image_fields.stable_id(
            row['id'], member['member'], member['id']
        )
        fields[MEMBERS.field(member['member'])] = {
            'id': membership_id,
            'removed': False,
            'created_at': image_fields.to_us(member['created_at']),
            'can_share': bool(member['can_share']),
        }
        fields[MEMBER_STATUSES.field(membership_id)] = {
            'status': member['status'],
            'updated_at': image_fields.to_us(member['updated_at']),
        }
    return fields


def deleted_image(site: str, owner: str | None, now_us: int) -> dict[str, Any]:
    """Return the record fields of a deleted image (a tombstone), which prevent
    reuse of the image's ID.

    :param site: becomes the image's home site
    :param now_us: the value of all timestamps, in microseconds since the Unix
        epoch
    """
    columns: dict[str, Any] = {
        'owner': owner,
        'visibility': 'private',
        'status': 'deleted',
        'deleted': True,
    }
    columns |= dict.fromkeys(image_fields.TIMES, now_us)
    return {**image_fields.image_changes({}, columns), 'home': site}


def task(
    row: Mapping[str, Any], infos: Iterable[Mapping[str, Any]]
) -> dict[str, Any]:
    """Convert a row of Glance's ``tasks`` table to the fields of a task
    record.

    :param infos: the task's rows in ``task_info``; zero or one
    """
    fields: dict[str, Any] = {
        name: row[name]
        for name in (
            'type',
            'status',
            'owner',
            'image_id',
            'request_id',
            'user_id',
        )
    }
    for name in ('expires_at', 'created_at', 'updated_at'):
        fields[name] = image_fields.to_us(row[name])
    fields['deleted'] = False
    for info in infos:
        for name in ('input', 'result'):
            fields[name] = (
                None if info[name] is None else json.dumps(info[name])
            )
        fields['message'] = info['message']
    return fields


def _times(row: Mapping[str, Any]) -> dict[str, Any]:
    created = image_fields.to_us(row['created_at'])
    return {
        'created_at': created,
        'updated_at': image_fields.to_us(row['updated_at']) or created,
    }


def resource_type(row: Mapping[str, Any]) -> dict[str, Any]:
    """Convert the SQL row of a metadata definition resource type to record
    fields.
    """
    return {
        'id': image_fields.stable_id('resource_type', row['name']),
        'protected': bool(row['protected']),
        'deleted': False,
        **_times(row),
    }


def namespace(row: Mapping[str, Any], site: str) -> dict[str, Any]:
    """Convert the SQL row of a metadata definition namespace to record fields,
    excluding the namespace's contents.

    :param site: the site that migrates the row. The databases of two sites
        can have the same row, and pagination needs unique namespace IDs.
    """
    return {
        'id': image_fields.stable_id(
            'namespace', row['namespace'], row['id'], site
        ),
        'deleted': False,
        **_times(row),
        **{
            name: row[name]
            for name in (
                'display_name',
                'description',
                'visibility',
                'protected',
                'owner',
            )
        },
    }


def content(
    kind: str, namespace: str, name: str, row: Mapping[str, Any], position: int
) -> dict[str, Any]:
    """Convert the SQL row of an item in a metadata definition namespace to the
    value of its record field.

    :param kind: ``object``, ``property``, ``label`` (a tag) or ``type`` (a
        resource type association)
    :param position: index of the item among the namespace's items of this kind
    """
    value = {'order': [0, position], **_times(row)}
    if kind == 'type':
        value.update(
            properties_target=row['properties_target'], prefix=row['prefix']
        )
        return value
    value['id'] = image_fields.stable_id(kind, namespace, name, row['id'])
    if kind == 'object':
        value.update(description=row['description'], required=row['required'])
    if kind != 'label':
        value['json_schema'] = json.dumps(row['json_schema'] or {})
    return value
