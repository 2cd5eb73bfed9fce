# SPDX-License-Identifier: Apache-2.0
"""What users see at a site, through the data API and ``conflicts list``."""

import dataclasses
import json
from typing import Any

from glance_geo.core.records.site_properties import is_site_local
from glance_geo.operations import conflicts
from tests.histories.world import ADMIN, Site

BORN = 'born-'


@dataclasses.dataclass
class Seen:
    """One thing as one site shows it.

    :ivar id: an image's id, a namespace's name
    :ivar fields: what is shown, by the model's names of fields
    :ivar conflicts: field -> the values that are listed as in conflict
    :ivar all: everything that is shown, for the comparison of sites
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


def image(site: Site, row: Any) -> Seen:
    # What Glance notes of its work is each site's own, and told to nobody.
    properties = {
        p['name']: p['value']
        for p in row['properties']
        if not p['deleted'] and not is_site_local(p['name'])
    }
    listed = json.loads(properties.pop('geo_conflicts', '{}'))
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
    found: dict[str, list[Any]] = {}
    for field, values in listed.items():
        if field == 'id':
            found[field] = [values['moved_from']]
            continue
        if field in properties or field not in fields:
            field = field if field == 'data' else f'prop:{field}'
        found[field] = [value['value'] for value in values]
    columns = {
        key: value
        for key, value in row.items()
        if key not in ('properties', 'locations', 'tags')
    }
    return Seen(
        _number(properties.get('born')),
        'image',
        row['id'],
        row['owner'],
        fields,
        found,
        [columns, everywhere, sorted(row['tags']), listed],
    )


def namespace(site: Site, row: Any) -> Seen:
    name = row['namespace']
    fields: dict[str, Any] = {'description': row['description']}
    fields.update(
        (f'object:{each["name"]}', each['description'])
        for each in site.api.metadef_object_get_all(ADMIN, name)
    )
    fields.update(
        (f'property:{each["name"]}', each['json_schema'].get('title'))
        for each in site.api.metadef_property_get_all(ADMIN, name)
    )
    fields.update(
        (f'label:{each["name"]}', True)
        for each in site.api.metadef_tag_get_all(ADMIN, name)
    )
    found: dict[str, list[Any]] = {}
    record = site.records.get('namespace', name)
    for each in conflicts.values_of(record):
        field, value = each.field, each.value
        if field.startswith('object:'):
            value = value['description']
        elif field.startswith('property:'):
            value = json.loads(value['json_schema']).get('title')
        elif field.startswith('label:'):
            value = True
        found.setdefault(field, []).append(value)
    return Seen(
        _number(row['display_name']),
        'namespace',
        name,
        row['owner'],
        fields,
        found,
        [dict(row), fields, found],
    )


def task(site: Site, row: Any) -> Seen:
    shown = site.api.task_get(ADMIN, row['id'])
    return Seen(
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


def everything(site: Site) -> list[Seen]:
    """Return all that a site shows."""
    found = [image(site, row) for row in images(site)]
    found += [
        namespace(site, row)
        for row in site.api.metadef_namespace_get_all(ADMIN)
    ]
    found += [
        task(site, row)
        for row in site.api.task_get_all(ADMIN, filters={'deleted': False})
    ]
    return found


def _rows(site: Site, kind: str) -> list[tuple[int | None, Any]]:
    """Return the things of one kind that a site lists, with their numbers."""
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


def find(site: Site, kind: str, number: int) -> Seen | None:
    """Return a thing as a site shows it now; None: it does not."""
    look = {'image': image, 'namespace': namespace, 'task': task}[kind]
    return next(
        (
            look(site, row)
            for found, row in _rows(site, kind)
            if found == number
        ),
        None,
    )
