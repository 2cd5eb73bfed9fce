# SPDX-License-Identifier: Apache-2.0
"""Converts namespace records to the rows that Glance expects, and sorts and
pages these rows.
"""

import json
from collections.abc import Iterable
from typing import Any

import webob.exc

from glance_geo.core.records import image_fields
from glance_geo.core.records.image_fields import Row
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values

COLUMNS = ('display_name', 'description', 'visibility', 'protected', 'owner')


def sort_rows(
    rows: list[Row], sort_key: str, sort_dir: str, columns: Iterable[str]
) -> None:
    """Sort rows in place, breaking ties by creation time and ID.

    :param sort_dir: ``asc`` or ``desc``
    :param columns: the valid sort keys besides ``id``, ``created_at`` and
        ``updated_at``
    :raises HTTPBadRequest: the sort key is invalid; Glance handles no
        exception of its own for this case
    """
    if sort_key not in ('id', 'created_at', 'updated_at', *columns):
        raise webob.exc.HTTPBadRequest(
            explanation=f'Invalid sort key: {sort_key}.'
        )
    keys = ['created_at', 'id']
    if sort_key not in keys:
        keys.insert(0, sort_key)
    for key in reversed(keys):
        rows.sort(
            key=lambda row, key=key: (  # type: ignore[misc]
                row.get(key) is not None,
                row.get(key),
            ),
            reverse=sort_dir == 'desc',
        )


def page(rows: list[Row], marker: Any, limit: int | None) -> list[Row]:
    """Return up to ``limit`` rows that follow the row whose ID is ``marker``.

    :param marker: ID of one of the rows, or None to start at the first row
    :param limit: None returns all remaining rows
    """
    if marker is not None:
        marker_index = next(
            index for index, row in enumerate(rows) if row['id'] == marker
        )
        rows = rows[marker_index + 1 :]
    return rows[:limit]


def namespace_row(record: Record) -> Row:
    """Convert a namespace's record to a Glance row, without its objects,
    properties, tags and associations.
    """
    values = resolved_values(record)
    row = Row((name, values.get(name)) for name in COLUMNS)
    row.update(
        id=values.get('id'),
        namespace=record.id,
        created_at=image_fields.from_us(values.get('created_at')),
        updated_at=image_fields.from_us(values.get('updated_at')),
    )
    return row


def content_rows(record: Record, kind: str) -> list[Row]:
    """Return a namespace's items of one kind as Glance rows, oldest first.

    :param kind: ``object``, ``property``, ``label`` (a tag) or ``type`` (a
        resource type association)
    """
    values = resolved_values(record)
    ordered_rows = []
    for field, data in values.items():
        if not field.startswith(f'{kind}:'):
            continue
        row = Row(
            data, name=field.partition(':')[2], namespace_id=values.get('id')
        )
        if 'json_schema' in row:
            row['json_schema'] = json.loads(row['json_schema'])
        order = row.pop('order')
        for name in ('created_at', 'updated_at'):
            row[name] = image_fields.from_us(row[name])
        ordered_rows.append((order, row))
    return [row for _, row in sorted(ordered_rows, key=lambda item: item[0])]
