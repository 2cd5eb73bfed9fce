# SPDX-License-Identifier: Apache-2.0
"""The fields of records, made of the rows of Glance's tables.

They are the same in every run, so that a copy can be repeated and compared.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.records import image_fields
from glance_geo.core.records.families import ANSWERS, MEMBERS, TAGS
from glance_geo.core.records.resolution import COMPUTED
from glance_geo.core.records.site_properties import property_field


def image(
    row: Mapping[str, Any],
    site: str,
    properties: Any,
    tags: Any,
    locations: Any,
    members: Any,
) -> dict[str, Any]:
    """Return an image's fields, of its row and those that belong to it.

    :param site: whose image it is to be
    """
    wanted = {
        name: row[name]
        for name in (*image_fields.PLAIN, *image_fields.DATA, 'status')
    }
    for name in ('created_at', 'updated_at'):
        wanted[name] = image_fields.to_us(row[name])
    fields = {**image_fields.image_changes({}, wanted), 'home': site}
    for prop in properties:
        if prop['name'] in COMPUTED:
            continue
        fields[property_field(prop['name'], site)] = {
            'value': prop['value'],
            'removed': False,
        }
    for place, tag in enumerate(tags):
        fields[TAGS.field(tag['value'])] = [0, place]
    for place, found in enumerate(locations):
        field = image_fields.location_field(
            row['id'], found['value'], found['id']
        )
        fields[field] = image_fields.new_location(
            {
                'url': found['value'],
                'metadata': found['meta_data'],
                'status': found['status'],
            },
            [0, place],
            site,
            wanted['updated_at'],
        )
    for member in members:
        identity = image_fields.stable_id(
            row['id'], member['member'], member['id']
        )
        fields[MEMBERS.field(member['member'])] = {
            'id': identity,
            'removed': False,
            'created_at': image_fields.to_us(member['created_at']),
            'can_share': bool(member['can_share']),
        }
        fields[ANSWERS.field(identity)] = {
            'status': member['status'],
            'updated_at': image_fields.to_us(member['updated_at']),
        }
    return fields


def deleted_image(site: str, owner: str | None, now_us: int) -> dict[str, Any]:
    """Return the fields of a tombstone, which keeps an image's id taken."""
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
    """Return a task's fields.

    :param infos: its row of ``task_info``, if it has one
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
    return {
        'id': image_fields.stable_id('resource_type', row['name']),
        'protected': bool(row['protected']),
        'deleted': False,
        **_times(row),
    }


def namespace(row: Mapping[str, Any]) -> dict[str, Any]:
    """Return a namespace's fields without what it holds."""
    return {
        'id': image_fields.stable_id('namespace', row['namespace'], row['id']),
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
    kind: str, namespace: str, name: str, row: Mapping[str, Any], place: int
) -> dict[str, Any]:
    """Return what a namespace's record says of a thing that it holds.

    :param kind: ``object``, ``property``, ``label`` (a tag) or ``type``
    :param place: among the namespace's things of the kind
    """
    found = {'order': [0, place], **_times(row)}
    if kind == 'type':
        found.update(
            properties_target=row['properties_target'], prefix=row['prefix']
        )
        return found
    found['id'] = image_fields.stable_id(kind, namespace, name, row['id'])
    if kind == 'object':
        found.update(description=row['description'], required=row['required'])
    if kind != 'label':
        found['json_schema'] = json.dumps(row['json_schema'] or {})
    return found
