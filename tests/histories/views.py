# SPDX-License-Identifier: Apache-2.0
"""The state that users see at a site, through the data API and ``conflicts
list``.
"""

import dataclasses
import json
from typing import Any

from glance_geo.core.records.site_properties import is_site_local
from glance_geo.operations import conflicts
from tests.histories.world import ADMIN, Site

BORN = 'born-'


@dataclasses.dataclass
class EntityView:
    """One site's view of one entity.

    :ivar id: id of an image, or name of a namespace
    :ivar fields: visible values, by the model's field names
    :ivar conflicts: field -> the values listed as conflicting
    :ivar all: everything visible, for comparing sites
    """

    number: int | None
    kind: str
    id: str
    owner: str | None
    fields: dict[str, Any]
    conflicts: dict[str, list[Any]]
    all: Any


def _number(text: Any) -> int | None:
    if isinstance(text, str) and text.startswith(BORN):
        return int(text[len(BORN) :])
    return None


def image(site: Site, row: Any) -> EntityView:
    # Glance's bookkeeping properties are site-local and not replicated.
    properties = {
        p['name']: p['value']
        for p in row['properties']
        if not p['deleted'] and not is_site_local(p['name'])
    }
    listed = json.loads(properties.pop('os_geo_conflicts', '{}'))
    members = {
        m['member']: m['status']
        for m in site.api.image_member_find(ADMIN, image_id=row['id'])
    }
    fields = {
        'name': row['name'],
        'min_ram': row['min_ram'],
        'visibility': row['visibility'],
        'status': row['status'],
        'checksum': row['checksum'],
    }
    fields.update(
        (f'prop:{name}', value) for name, value in properties.items()
    )
    fields.update((f'tag:{tag}', True) for tag in row['tags'])
    fields.update(
        (f'member:{member}', status) for member, status in members.items()
    )
    fields.update(
        (f'loc:{location["url"]}', True) for location in row['locations']
    )
    everywhere = {
        field: value
        for field, value in fields.items()
        if not field.startswith('loc:file:')
    }
    conflicting: dict[str, list[Any]] = {}
    for field, values in listed.items():
        if field == 'id':
            conflicting[field] = [values['moved_from']]
            continue
        if field in properties or field not in fields:
            field = field if field == 'data' else f'prop:{field}'
        conflicting[field] = [value['value'] for value in values]
    columns = {
        key: value
        for key, value in row.items()
        if key not in ('properties', 'locations', 'tags')
    }
    return EntityView(
        _number(properties.get('born')),
        'image',
        row['id'],
        row['owner'],
        fields,
        conflicting,
        [columns, everywhere, sorted(row['tags']), listed],
    )


def namespace(site: Site, row: Any) -> EntityView:
    name = row['namespace']
    fields: dict[str, Any] = {'description': row['description']}
    fields.update(
        (f'object:{item["name"]}', item['description'])
        for item in site.api.metadef_object_get_all(ADMIN, name)
    )
    fields.update(
        (f'property:{item["name"]}', item['json_schema'].get('title'))
        for item in site.api.metadef_property_get_all(ADMIN, name)
    )
    fields.update(
        (f'label:{item["name"]}', True)
        for item in site.api.metadef_tag_get_all(ADMIN, name)
    )
    conflicting: dict[str, list[Any]] = {}
    record = site.records.get('namespace', name)
    for item in conflicts.values_of(record):
        field, value = item.field, item.value
        if field.startswith('object:'):
            value = value['description']
        elif field.startswith('property:'):
            value = json.loads(value['json_schema']).get('title')
        elif field.startswith('label:'):
            value = True
        conflicting.setdefault(field, []).append(value)
    return EntityView(
        _number(row['display_name']),
        'namespace',
        name,
        row['owner'],
        fields,
        conflicting,
        [dict(row), fields, conflicting],
    )


def task(site: Site, row: Any) -> EntityView:
    shown = site.api.task_get(ADMIN, row['id'])
    return EntityView(
        _number(shown['request_id']),
        'task',
        row['id'],
        row['owner'],
        {'message': shown['message']},
        {},
        dict(shown),
    )


def images(site: Site) -> list[Any]:
    return site.api.image_get_all(
        ADMIN,
        filters={'deleted': False, 'visibility': 'all'},
        sort_key=['created_at'],
        sort_dir=['desc'],
        return_tag=True,
    )


def everything(site: Site) -> list[EntityView]:
    """Return the views of all entities at a site."""
    all_views = [image(site, row) for row in images(site)]
    all_views += [
        namespace(site, row)
        for row in site.api.metadef_namespace_get_all(ADMIN)
    ]
    all_views += [
        task(site, row)
        for row in site.api.task_get_all(ADMIN, filters={'deleted': False})
    ]
    return all_views


def _rows(site: Site, kind: str) -> list[tuple[int | None, Any]]:
    """Return (number, row) for each entity of one kind that a site lists."""
    if kind == 'image':
        return [
            (
                next(
                    (
                        _number(p['value'])
                        for p in row['properties']
                        if p['name'] == 'born'
                    ),
                    None,
                ),
                row,
            )
            for row in images(site)
        ]
    if kind == 'namespace':
        return [
            (_number(row['display_name']), row)
            for row in site.api.metadef_namespace_get_all(ADMIN)
        ]
    return [
        (_number(site.api.task_get(ADMIN, row['id'])['request_id']), row)
        for row in site.api.task_get_all(ADMIN, filters={'deleted': False})
    ]


def find(site: Site, kind: str, number: int) -> EntityView | None:
    """Return a site's current view of an entity, or None if absent."""
    make_view = {'image': image, 'namespace': namespace, 'task': task}[kind]
    return next(
        (
            make_view(site, row)
            for row_number, row in _rows(site, kind)
            if row_number == number
        ),
        None,
    )
