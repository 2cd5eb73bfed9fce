# SPDX-License-Identifier: Apache-2.0
"""Data API functions for the resource types of metadata definitions."""

from typing import Any

from glance.common import exception

from glance_geo.core.interfaces.backend import Entry
from glance_geo.core.records import image_fields
from glance_geo.core.records.image_fields import Row
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.calls.base import DataAPICalls, now_us
from glance_geo.db.calls.namespace_access import NamespaceAccess
from glance_geo.db.calls.namespace_rows import content_rows
from glance_geo.db.records import index_terms


def _type_row(record: Record) -> Row:
    values = resolved_values(record)
    return Row(
        id=values.get('id'),
        name=record.id,
        protected=bool(values.get('protected')),
        created_at=image_fields.from_us(values.get('created_at')),
        updated_at=image_fields.from_us(values.get('updated_at')),
    )


class ResourceTypeCalls(DataAPICalls):
    """Data API functions for metadata definition resource types and their
    associations with namespaces (``metadef_resource_type_*``).
    """

    def __init__(self, *dependencies: Any):
        super().__init__(*dependencies)
        self._access = NamespaceAccess(self._records)

    def metadef_resource_type_get(self, context, resource_type_name):
        record = self._records.get('resource_type', resource_type_name)
        if record is None or resolved_values(record).get('deleted'):
            raise exception.MetadefResourceTypeNotFound(
                resource_type_name=resource_type_name
            )
        return _type_row(record)

    def metadef_resource_type_get_all(self, context):
        return [
            _type_row(record)
            for record in self._records.walk(
                index_terms.live_index('resource_type')
            )
            if not resolved_values(record).get('deleted')
        ]

    def metadef_resource_type_create(self, context, values):
        # Do not check for 4-byte characters. Stock Glance has no check here,
        # and its controller would turn the rejection into HTTP 500.
        name, now = values['name'], now_us()

        def create(stored: Record | None) -> dict[str, Any]:
            if stored is not None and not resolved_values(stored).get(
                'deleted'
            ):
                raise exception.MetadefDuplicateResourceType(
                    resource_type_name=name
                )
            # The ID depends only on the name, so that sites that create a
            # resource type concurrently create the same one.
            return {
                'id': image_fields.stable_id('resource_type', name),
                'protected': bool(values.get('protected')),
                'created_at': now,
                'updated_at': now,
                'deleted': False,
            }

        return _type_row(self._records.create('resource_type', name, create))

    def metadef_resource_type_delete(self, context, resource_type_name):
        row = self.metadef_resource_type_get(context, resource_type_name)
        if row['protected']:
            raise exception.ProtectedMetadefResourceTypeSystemDelete(
                resource_type_name=resource_type_name
            )
        for record in self._records.walk(index_terms.live_index('namespace')):
            if f'type:{resource_type_name}' in record.fields:
                raise exception.MetadefIntegrityError(
                    record_type='resource-type', record_name=resource_type_name
                )
        self._records.update(
            'resource_type',
            resource_type_name,
            lambda stored: {'deleted': True, 'updated_at': now_us()},
        )
        return row

    @staticmethod
    def _association(row: Row) -> Row:
        return Row(
            (name, row.get(name))
            for name in (
                'name',
                'properties_target',
                'prefix',
                'created_at',
                'updated_at',
            )
        )

    def _read_namespace_and_type(
        self, context: Any, namespace_name: str, type_name: str
    ) -> tuple[Entry | None, Record, bool]:
        """Read a namespace and a resource type in one round trip.

        :returns: the namespace's entry and record, and whether the resource
            type exists
        """
        keys = [f'namespace/{namespace_name}', f'resource_type/{type_name}']
        entries = self._records.backend.get_many(keys)
        record, type_record = (
            self._records.read(key, entries[key]) if key in entries else None
            for key in keys
        )
        namespace_record = self._access.require_visible(
            context, namespace_name, record
        )
        return (
            entries.get(keys[0]),
            namespace_record,
            type_record is not None
            and not resolved_values(type_record).get('deleted'),
        )

    def _association_in(self, record: Record, type_name: str) -> Row:
        for row in content_rows(record, 'type'):
            if row['name'] == type_name:
                return self._association(row)
        raise exception.MetadefResourceTypeAssociationNotFound(
            resource_type_name=type_name, namespace_name=record.id
        )

    def metadef_resource_type_association_get(
        self, context, namespace_name, resource_type_name
    ):
        _, record, type_exists = self._read_namespace_and_type(
            context, namespace_name, resource_type_name
        )
        if not type_exists:
            raise exception.MetadefResourceTypeNotFound(
                resource_type_name=resource_type_name
            )
        return self._association_in(record, resource_type_name)

    def metadef_resource_type_association_get_all_by_namespace(
        self, context, namespace_name
    ):
        return [
            self._association(row)
            for row in content_rows(
                self._access.find(context, namespace_name), 'type'
            )
        ]

    def metadef_resource_type_association_create(
        self, context, namespace_name, values
    ):
        name = values['name']
        entry, _, type_exists = self._read_namespace_and_type(
            context, namespace_name, name
        )
        if not type_exists:
            self.metadef_resource_type_create(
                context, {'name': name, 'protected': False}
            )
        now = now_us()

        def change(stored: Any) -> dict[str, Any]:
            current = resolved_values(
                self._access.require_visible(context, namespace_name, stored)
            )
            if f'type:{name}' in current:
                raise exception.MetadefDuplicateResourceTypeAssociation(
                    resource_type_name=name, namespace_name=namespace_name
                )
            return {
                f'type:{name}': {
                    'properties_target': values.get('properties_target'),
                    'prefix': values.get('prefix'),
                    'created_at': now,
                    'updated_at': now,
                    'order': [self._records.clock.next(), 0],
                }
            }

        return self._association_in(
            self._records.update('namespace', namespace_name, change, entry),
            name,
        )

    def metadef_resource_type_association_delete(
        self, context, namespace_name, resource_type_name
    ):
        entry, record, type_exists = self._read_namespace_and_type(
            context, namespace_name, resource_type_name
        )
        if not type_exists:
            raise exception.MetadefResourceTypeNotFound(
                resource_type_name=resource_type_name
            )
        row = self._association_in(record, resource_type_name)
        self._records.update(
            'namespace',
            namespace_name,
            lambda stored: {f'type:{resource_type_name}': REMOVED},
            entry,
        )
        return row
