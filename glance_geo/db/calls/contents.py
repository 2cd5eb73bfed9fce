# SPDX-License-Identifier: Apache-2.0
"""Shared storage code for the objects, properties and tags of a metadata
definition namespace.

Each item is the field ``KIND:NAME`` of its namespace's record.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any

from glance.common import exception

from glance_geo.core.records import image_fields
from glance_geo.core.records.image_fields import Row
from glance_geo.core.records.record import REMOVED
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.calls.base import check_4byte, now_us
from glance_geo.db.calls.namespace_access import NamespaceAccess
from glance_geo.db.calls.namespace_rows import content_rows
from glance_geo.db.records.record_store import RecordStore

_DUPLICATE: dict[str, Any] = {
    'object': lambda ns, name: exception.MetadefDuplicateObject(
        object_name=name, namespace_name=ns
    ),
    'property': lambda ns, name: exception.MetadefDuplicateProperty(
        property_name=name, namespace_name=ns
    ),
    'label': lambda ns, name: exception.MetadefDuplicateTag(
        name=name, namespace_name=ns
    ),
}
_MISSING: dict[str, Any] = {
    'object': lambda ns, name: exception.MetadefObjectNotFound(
        object_name=name, namespace_name=ns
    ),
    'property': lambda ns, name: exception.MetadefPropertyNotFound(
        property_name=name, namespace_name=ns
    ),
    'label': lambda ns, name: exception.MetadefTagNotFound(
        name=name, namespace_name=ns
    ),
}
_COLUMNS: dict[str, tuple[str, ...]] = {
    'object': ('description', 'required', 'json_schema'),
    'property': ('json_schema',),
    'label': (),
}


class NamespaceContents:
    """Reads and writes one kind of item in metadata definition namespaces.

    Every method raises ``MetadefNamespaceNotFound`` if the namespace does not
    exist, and ``MetadefForbidden`` if the caller may not see it.

    :param kind: ``object``, ``property`` or ``label`` (a tag)
    """

    def __init__(self, records: RecordStore, kind: str):
        self._records = records
        self._access = NamespaceAccess(records)
        self._kind = kind

    def get(self, context: Any, namespace: str, name: str) -> Row:
        """Return the namespace's item (object, property or tag) with this
        name.

        :raises NotFound: no such item exists; the subclass depends on the kind
            of item
        """
        record = self._access.find(context, namespace)
        for row in content_rows(record, self._kind):
            if row['name'] == name:
                return row
        raise _MISSING[self._kind](namespace, name)

    def get_all(self, context: Any, namespace: str) -> list[Row]:
        """Return the namespace's items of this kind (objects, properties or
        tags), oldest first.
        """
        return content_rows(self._access.find(context, namespace), self._kind)

    def _stored_columns(self, values: Mapping[str, Any]) -> dict:
        columns = {
            name: values.get(name)
            for name in _COLUMNS[self._kind]
            if name in values
        }
        if 'json_schema' in _COLUMNS[self._kind] and (
            'json_schema' in values or not values
        ):
            columns['json_schema'] = json.dumps(
                values.get('json_schema') or {}
            )
        return columns

    def _new_item_field(
        self, namespace: str, values: Mapping[str, Any], position: int = 0
    ) -> dict[str, Any]:
        timestamp = self._records.clock.next()
        now = now_us()
        data: dict[str, Any] = dict.fromkeys(_COLUMNS[self._kind])
        if 'json_schema' in data:
            data['json_schema'] = '{}'
        data.update(self._stored_columns(values))
        data.update(
            id=image_fields.stable_id(
                self._kind, namespace, values['name'], timestamp
            ),
            order=[timestamp, position],
            created_at=now,
            updated_at=now,
        )
        return {f'{self._kind}:{values["name"]}': data}

    def add_one(
        self, context: Any, namespace_name: str, values: Mapping[str, Any]
    ) -> Row:
        """Add one item to a namespace, and return its row.

        Like stock Glance, this rejects 4-byte characters, and ``add`` does
        not. The controller that adds a list of tags would turn the rejection
        into HTTP 500.
        """
        check_4byte(dict(values))
        return self.add(context, namespace_name, [values])[0]

    def add(
        self,
        context: Any,
        namespace: str,
        values: Iterable[Mapping[str, Any]],
        replace: bool = False,
    ) -> list[Row]:
        """Atomically add items (objects, properties or tags) to a namespace,
        and return their rows.

        :param values: the attributes of each new item, including ``name``
        :param replace: remove all existing items of this kind in the same
            write
        :raises Duplicate: a name is already in use; the subclass depends on
            the kind of item
        """
        values = list(values)

        def change(stored: Any) -> dict[str, Any]:
            current = resolved_values(
                self._access.require_visible(context, namespace, stored)
            )
            changes: dict[str, Any] = {}
            if replace:
                changes.update(
                    (field, REMOVED)
                    for field in current
                    if field.startswith(f'{self._kind}:')
                )
            added: set[str] = set()
            for position, value in enumerate(values):
                field = f'{self._kind}:{value["name"]}'
                if field in added or (not replace and field in current):
                    raise _DUPLICATE[self._kind](namespace, value['name'])
                added.add(field)
                changes.update(
                    self._new_item_field(namespace, value, position)
                )
            return changes

        record = self._records.update('namespace', namespace, change)
        names = [value['name'] for value in values]
        rows_by_name = {
            row['name']: row for row in content_rows(record, self._kind)
        }
        return [rows_by_name[name] for name in names]

    def update(
        self,
        context: Any,
        namespace: str,
        content_id: int,
        values: Mapping[str, Any],
    ) -> Row:
        """Update or rename a namespace's item (object, property or tag), and
        return its new row.

        :param content_id: ID of the item
        :param values: the attributes to set; a different ``name`` renames the
            item
        :raises NotFound: the namespace has no item with this ID
        :raises Duplicate: the new name is already in use
        """
        check_4byte(dict(values))
        name = ''

        def change(stored: Any) -> dict[str, Any]:
            nonlocal name
            record = self._access.require_visible(context, namespace, stored)
            current = resolved_values(record)
            old_name = next(
                (
                    row['name']
                    for row in content_rows(record, self._kind)
                    if row['id'] == content_id
                ),
                None,
            )
            if old_name is None:
                raise _MISSING[self._kind](namespace, content_id)
            name = values.get('name', old_name)
            changes: dict[str, Any] = {}
            if name != old_name:
                if f'{self._kind}:{name}' in current:
                    raise _DUPLICATE[self._kind](namespace, name)
                changes[f'{self._kind}:{old_name}'] = REMOVED
            changes[f'{self._kind}:{name}'] = {
                **current[f'{self._kind}:{old_name}'],
                **(self._stored_columns(values) if values else {}),
                'updated_at': now_us(),
            }
            return changes

        record = self._records.update('namespace', namespace, change)
        return next(
            row
            for row in content_rows(record, self._kind)
            if row['name'] == name
        )

    def remove(
        self, context: Any, namespace: str, names: Iterable[str] | None
    ) -> list[Row]:
        """Remove items (objects, properties or tags) from a namespace, and
        return their former rows.

        :param names: the items to remove, or None for all items of this kind;
            unknown names are ignored
        """
        removed: list[Row] = []

        def change(stored: Any) -> dict[str, Any] | None:
            record = self._access.require_visible(context, namespace, stored)
            name_set = None if names is None else set(names)
            removed[:] = [
                row
                for row in content_rows(record, self._kind)
                if name_set is None or row['name'] in name_set
            ]
            return {
                f'{self._kind}:{row["name"]}': REMOVED for row in removed
            } or None

        self._records.update('namespace', namespace, change)
        return removed

    def remove_one(self, context: Any, namespace: str, name: str) -> Row:
        """Remove one item (object, property or tag) from a namespace, and
        return its former row.

        :raises NotFound: no such item exists; the subclass depends on the kind
            of item
        """
        removed = self.remove(context, namespace, [name])
        if not removed:
            raise _MISSING[self._kind](namespace, name)
        return removed[0]
