# SPDX-License-Identifier: Apache-2.0
"""Metadata definitions. A namespace with all that it holds is one record,
keyed by its name; a resource type is one record too.

Fields of a namespace: its columns, and for each thing that it holds
``object:NAME``, ``property:NAME``, ``label:NAME`` (a tag), ``type:NAME`` (an
association with a resource type).
"""

from collections.abc import Callable
from typing import Any

from glance.common import exception

from glance_geo.core.records import image_fields
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.core.records.resolution import shown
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
    """Return the given columns; SQL would convert 0 and 1 to a boolean."""
    fields = {name: values[name] for name in COLUMNS if name in values}
    if fields.get('protected') is not None:
        fields['protected'] = bool(fields['protected'])
    return fields


class NamespaceCalls(DataAPICalls):
    """``metadef_namespace_*``."""

    def __init__(self, *given: Any):
        super().__init__(*given)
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
        # The query may name it several times: a stock Glance pops the first.
        visibility = filters.pop('visibility', None)
        wanted = None if types is None else set(types.split(','))
        found, linked = [], wanted is None
        for record in self._records.walk(index_terms.live_index('namespace')):
            if shown(record).get('deleted'):
                continue
            if wanted is not None and not any(
                link['name'] in wanted for link in content_rows(record, 'type')
            ):
                continue
            linked = True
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
            found.append(row)
        if not linked:
            return []  # as Glance, before it looks at the rest
        if marker is not None and all(row['id'] != marker for row in found):
            # One that the filters leave out marks a place all the same.
            found.append(
                namespace_row(self._access.find_by_id(context, marker)[1])
            )
        sort_rows(found, sort_key, sort_dir, ('namespace', *COLUMNS))
        return page(found, marker, limit)

    def metadef_namespace_create(self, context, values):
        check_4byte(dict(values))
        return namespace_row(
            self._put_namespace(
                values['namespace'], dict.fromkeys(COLUMNS) | _fields(values)
            )
        )

    def _put_namespace(self, name: str, fields: dict[str, Any]) -> Record:
        now = now_us()

        def create(present: Record | None) -> dict[str, Any]:
            if present is not None and not shown(present).get('deleted'):
                raise exception.MetadefDuplicateNamespace(namespace_name=name)
            reading = self._records.clock.next()
            return {
                'id': image_fields.stable_id('namespace', name, reading),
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

        def change(present: Any) -> dict[str, Any]:
            current = shown(self._access.checked(context, name, present))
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
        # The new record is there before the old one goes: a crash in between
        # leaves both, never none.
        values = {**shown(record), **fields, 'updated_at': now_us()}
        try:
            renamed = self._put_namespace(name, values)
        except exception.MetadefDuplicateNamespace:
            raise exception.MetadefDuplicateNamespace(
                'Invalid update. It would result in a duplicate metadata '
                f'definition namespace with the same name of {name}'
            ) from None
        self._bury(record.id)
        return renamed

    def _bury(
        self, name: str, check: Callable[[Any], Any] = lambda present: None
    ) -> Record:
        def change(present: Any) -> dict[str, Any]:
            check(present)
            current = shown(present)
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
            self._bury(
                namespace_name,
                lambda present: self._access.checked(
                    context, namespace_name, present
                ),
            )
        )
