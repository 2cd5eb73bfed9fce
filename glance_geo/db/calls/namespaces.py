# SPDX-License-Identifier: Apache-2.0
"""Data API functions for metadata definition namespaces.

A namespace and all its contents are stored as one record, keyed by name. The
record has one field per column and one field per item: ``object:NAME``,
``property:NAME``, ``label:NAME`` (a tag) or ``type:NAME`` (an association with
a resource type). Each resource type is a separate record.
"""

from collections.abc import Callable
from typing import Any

from glance.common import exception

from glance_geo.core.records import image_fields
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.calls.base import DataAPICalls, check_4byte, now_us
from glance_geo.db.calls.namespace_access import NamespaceAccess
from glance_geo.db.calls.namespace_rows import (
    COLUMNS,
    content_rows,
    namespace_row,
    page,
    sort_rows,
)
from glance_geo.db.records import index_terms

_KINDS = ('object', 'property', 'label', 'type')


def _fields(values: dict[str, Any]) -> dict[str, Any]:
    """Return the namespace columns in ``values``, with ``protected`` converted
    to a boolean as in SQL.
    """
    fields = {name: values[name] for name in COLUMNS if name in values}
    if fields.get('protected') is not None:
        fields['protected'] = bool(fields['protected'])
    return fields


class NamespaceCalls(DataAPICalls):
    """Data API functions for metadata definition namespaces
    (``metadef_namespace_*``).
    """

    def __init__(self, *dependencies: Any):
        super().__init__(*dependencies)
        self._access = NamespaceAccess(self._records)

    def metadef_namespace_get(self, context, namespace_name):
        return namespace_row(self._access.find(context, namespace_name))

    def metadef_namespace_get_all(
        self,
        context,
        marker=None,
        limit=None,
        sort_key='created_at',
        sort_dir='desc',
        filters=None,
    ):
        filters = (filters or {}).copy()
        types = filters.get('resource_types')
        # The query may repeat this filter. Stock Glance pops the first value.
        visibility = filters.pop('visibility', None)
        type_names = None if types is None else set(types.split(','))
        namespaces, has_type_match = [], type_names is None
        for record in self._records.walk(index_terms.live_index('namespace')):
            if resolved_values(record).get('deleted'):
                continue
            if type_names is not None and not any(
                association['name'] in type_names
                for association in content_rows(record, 'type')
            ):
                continue
            has_type_match = True
            row = namespace_row(record)
            if not (
                context.is_admin
                or row['visibility'] == 'public'
                or (
                    context.owner is not None and row['owner'] == context.owner
                )
            ):
                continue
            if visibility is not None and row['visibility'] != visibility:
                continue
            namespaces.append(row)
        if not has_type_match:
            return []  # like Glance, skip the marker and sort checks
        if marker is not None and all(
            row['id'] != marker for row in namespaces
        ):
            # A marker is valid even if the filters exclude its row.
            namespaces.append(
                namespace_row(self._access.find_by_id(context, marker)[1])
            )
        sort_rows(namespaces, sort_key, sort_dir, ('namespace', *COLUMNS))
        return page(namespaces, marker, limit)

    def metadef_namespace_create(self, context, values):
        check_4byte(dict(values))
        return namespace_row(
            self._put_namespace(
                values['namespace'], dict.fromkeys(COLUMNS) | _fields(values)
            )
        )

    def _put_namespace(self, name: str, fields: dict[str, Any]) -> Record:
        now = now_us()

        def create(stored: Record | None) -> dict[str, Any]:
            if stored is not None and not resolved_values(stored).get(
                'deleted'
            ):
                raise exception.MetadefDuplicateNamespace(namespace_name=name)
            timestamp = self._records.clock.next()
            return {
                'id': image_fields.stable_id('namespace', name, timestamp),
                'created_at': now,
                'updated_at': now,
                'deleted': False,
                **fields,
            }

        return self._records.create('namespace', name, create)

    def metadef_namespace_update(self, context, namespace_id, namespace_dict):
        check_4byte(dict(namespace_dict))
        entry, record = self._access.find_by_id(context, namespace_id)
        fields = _fields(namespace_dict)
        name = namespace_dict.get('namespace', record.id)
        if name != record.id:
            return namespace_row(self._rename(record, name, fields))

        def change(stored: Any) -> dict[str, Any]:
            current = resolved_values(
                self._access.require_visible(context, name, stored)
            )
            return {
                'updated_at': now_us(),
                **{
                    field: value
                    for field, value in fields.items()
                    if current.get(field) != value
                },
            }

        return namespace_row(
            self._records.update('namespace', name, change, entry)
        )

    def _rename(self, record: Record, name: str, fields: dict) -> Record:
        # Create the new record before deleting the old one, so that a crash in
        # between leaves both namespaces instead of none.
        values = {**resolved_values(record), **fields, 'updated_at': now_us()}
        try:
            renamed = self._put_namespace(name, values)
        except exception.MetadefDuplicateNamespace:
            raise exception.MetadefDuplicateNamespace(
                'Invalid update. It would result in a duplicate metadata '
                f'definition namespace with the same name of {name}'
            ) from None
        self._mark_deleted(record.id)
        return renamed

    def _mark_deleted(
        self, name: str, check: Callable[[Any], Any] = lambda stored: None
    ) -> Record:
        def change(stored: Any) -> dict[str, Any]:
            check(stored)
            current = resolved_values(stored)
            return {
                'deleted': True,
                'updated_at': now_us(),
                **{
                    field: REMOVED
                    for field in current
                    if field.partition(':')[0] in _KINDS
                },
            }

        return self._records.update('namespace', name, change)

    def metadef_namespace_delete(self, context, namespace_name):
        return namespace_row(
            self._mark_deleted(
                namespace_name,
                lambda stored: self._access.require_visible(
                    context, namespace_name, stored
                ),
            )
        )
