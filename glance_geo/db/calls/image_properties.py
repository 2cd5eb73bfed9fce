# SPDX-License-Identifier: Apache-2.0
"""Data API functions that set or delete a single image property."""

from typing import Any

from glance.common import exception

from glance_geo.core.records import image_fields
from glance_geo.core.records.image_fields import Row
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import COMPUTED, resolved_values
from glance_geo.core.records.site_properties import IMPORT_LOCK, property_field
from glance_geo.db.calls import rows
from glance_geo.db.calls.base import DataAPICalls, not_found


def _check_settable(name: str) -> None:
    if name in COMPUTED:
        raise exception.ReservedProperty(property=name)


class ImagePropertyCalls(DataAPICalls):
    """Data API functions that create or delete one image property, including
    the atomic variants that Glance uses for its import lock.
    """

    def image_set_property_atomic(self, image_id, name, value):
        _check_settable(name)

        def change(stored: Any) -> dict[str, Any]:
            if stored is None:
                raise not_found(image_id)
            if name == IMPORT_LOCK:
                self._placement.check_upload(stored)
            self._home.check_lock(stored)
            field = self._field(name)
            current = resolved_values(stored).get(field)
            if current is not None and not current['removed']:
                raise exception.Duplicate()
            return {field: {'value': value, 'removed': False}}

        self._home.update(image_id, change)

    def image_delete_property_atomic(self, image_id, name, value):
        field = self._field(name)

        def change(stored: Any) -> dict[str, Any]:
            current = (
                resolved_values(stored).get(field)
                if stored is not None
                else None
            )
            if current != {'value': value, 'removed': False}:
                raise exception.NotFound()
            return {field: image_fields.property_tombstone(value)}

        self._update_image(image_id, change)

    def image_property_create(self, context, values):
        image_id, name = values['image_id'], values['name']
        _check_settable(name)
        new = {'value': values.get('value'), 'removed': False}

        def change(stored: Any) -> dict[str, Any]:
            if stored is None:
                raise not_found(image_id)
            return {self._field(name): new}

        record = self._update_image(image_id, change)
        return self._property(record, name)

    def image_property_delete(self, context, prop_ref, image_ref):
        field = self._field(prop_ref)

        def change(stored: Any) -> dict[str, Any]:
            current = (
                resolved_values(stored).get(field)
                if stored is not None
                else None
            )
            if current is None:
                raise exception.NotFound()
            return {field: image_fields.property_tombstone(current['value'])}

        record = self._update_image(image_ref, change)
        return self._property(record, prop_ref)

    def _field(self, name: str) -> str:
        return property_field(name, self._records.site)

    def _property(self, record: Record, name: str) -> Row:
        return next(
            row
            for row in rows.properties(
                record.id, resolved_values(record), self._records.site, False
            )
            if row['name'] == name
        )
