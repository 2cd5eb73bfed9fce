# SPDX-License-Identifier: Apache-2.0
"""Images: read, created, changed, deleted.

Semantics are those of ``glance.db.sqlalchemy.api``; docstrings say only what
is not to be read there.
"""

import uuid
from typing import Any

from glance.common import exception
from glance.db import utils as db_utils

from glance_geo.core import errors
from glance_geo.core.records import image_fields, validation
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.core.records.resolution import shown
from glance_geo.core.records.site_properties import property_fields
from glance_geo.db.calls import read_snapshots, rows
from glance_geo.db.calls.base import Calls, check_4byte, now_us
from glance_geo.db.calls.image_access import (
    ImageAccess,
    check_mutable,
    is_mutable,
)
from glance_geo.db.calls.image_home import BINDING, HomeClaims
from glance_geo.db.calls.image_values import (
    check_values,
    column_values,
    stored_locations,
    stored_properties,
)
from glance_geo.db.calls.location_changes import LocationChanges


class ImageCalls(Calls):
    """``image_*`` but for lists, locations, members, properties and tags."""

    def __init__(self, *given: Any):
        super().__init__(*given)
        self._access = ImageAccess(self._records, self._scheme)
        self._locations = LocationChanges(self._records, self._verify)
        self._home = HomeClaims(
            self._records.site, self._node_agent, self._update_image
        )

    # -- reading ----------------------------------------------------------
    def image_get(
        self, context, image_id, force_show_deleted=False, v1_mode=False
    ):
        record = self._access.checked(
            context, image_id, self._access.find(image_id), force_show_deleted
        )
        image = self._access.row(
            context, record, show_deleted=force_show_deleted
        )
        read_snapshots.attach(image)
        return db_utils.mutate_image_dict_to_v1(image) if v1_mode else image

    def is_image_mutable(self, context, image):
        return is_mutable(context, image)

    def is_image_visible(self, context, image, status=None):
        return self._access.is_visible(context, image, status)

    # -- creating and updating --------------------------------------------
    def image_create(self, context, values, v1_mode=False):
        check_4byte(dict(values))
        for location in values.get('locations') or ():
            check_4byte(dict(location))
        values = db_utils.ensure_image_dict_v2_compliant(dict(values))
        properties = stored_properties(values.pop('properties', {}))
        locations = stored_locations(values.pop('locations', None)) or []
        values['id'] = values.get('id') or str(uuid.uuid4())
        if len(values['id']) > 36:
            raise exception.Invalid('Image id is too long')
        if values.get('size') is not None:
            values['size'] = int(values['size'])
        for name in ('min_ram', 'min_disk'):
            values[name] = int(values.get(name) or 0)
        for name in ('protected', 'os_hidden'):
            values[name] = bool(values.get(name, False))
        values['owner'] = values.get('owner') or None
        values.setdefault('visibility', 'shared')
        check_values(values, True)
        now = now_us()
        wanted: dict[str, Any] = dict.fromkeys(
            (*image_fields.PLAIN, *image_fields.DATA)
        )
        wanted.update(column_values(values))
        for name in ('created_at', 'updated_at'):
            if wanted.get(name) is None:
                wanted[name] = now

        def create(present: Record | None) -> dict[str, Any]:
            if present is not None or self._records.is_displaced(values['id']):
                raise exception.Duplicate(
                    f'Image ID {values["id"]} already exists!'
                )
            changes = image_fields.image_changes({}, wanted)
            changes['home'] = self._records.site
            changes.update(
                image_fields.property_changes(
                    {}, properties, self._records.site, False, ()
                )
            )
            changes.update(
                self._placement.follows(context, values['id'], {}, changes)
            )
            for place, location in enumerate(locations):
                changes.update(
                    self._locations.added(values['id'], location, place)
                )
            return changes

        try:
            record = self._records.create('image', values['id'], create)
        except errors.IdTaken as error:
            raise exception.Duplicate(
                f'Image ID {values["id"]} already exists!'
            ) from error
        image = self._access.row(context, record)
        reading = read_snapshots.Reading(record.id)
        reading.tags = set()
        read_snapshots.saved(reading)
        return db_utils.mutate_image_dict_to_v1(image) if v1_mode else image

    def image_update(
        self,
        context,
        image_id,
        values,
        purge_props=False,
        from_state=None,
        v1_mode=False,
        atomic_props=None,
    ):
        check_4byte(dict(values))
        for location in values.get('locations') or ():
            check_4byte(dict(location))
        values = db_utils.ensure_image_dict_v2_compliant(dict(values))
        properties = stored_properties(values.pop('properties', {}))
        locations = stored_locations(values.pop('locations', None))
        reading = read_snapshots.behind(image_id, values)
        if 'owner' in values and not values['owner']:
            values['owner'] = None
        for name in ('created_at', 'updated_at', 'deleted_at', 'deleted'):
            values.pop(name, None)
        check_values(values, bool(values.get('status')))
        wanted = column_values(values)
        wanted['updated_at'] = now_us()
        # Glance names no state to come from when a user adds a location.
        was = from_state or reading.status
        binds = was == 'queued' and wanted.get('status') in BINDING
        site = self._records.site
        ends = wanted.get('status') in ('deleted', 'pending_delete')
        # Glance deletes an image with this call and then ``image_destroy``.
        # The whole deletion is written now, so that a crash between the two
        # calls leaves no image that is listed and cannot be deleted.
        destroys = ends and purge_props and values.keys() == {'status'}

        def change(present: Any) -> dict[str, Any]:
            record = self._access.checked(context, image_id, present)
            if binds:
                self._placement.check_upload(record)
                self._home.check(record)
            if binds and not from_state:
                self._home.check_unfilled(record)
            current = shown(record)
            columns = image_fields.image_columns(image_id, current)
            check_mutable(context, columns)
            if from_state and columns['status'] != from_state:
                raise exception.Conflict(
                    f'cannot transition from {columns["status"]} to '
                    f'{wanted.get("status")} in update '
                    f'(wanted from_state={from_state})'
                )
            changes = image_fields.image_changes(
                current, reading.changed(wanted)
            )
            names = (name for _, name, _ in property_fields(current, site))
            left = {
                *(atomic_props or ()),
                *reading.untouched(properties, names),
            }
            changes.update(
                image_fields.property_changes(
                    current, properties, site, purge_props, left, keep=ends
                )
            )
            if not ends:
                changes.update(
                    self._placement.follows(
                        context, image_id, current, changes
                    )
                )
            if locations:
                there = rows.locations(current, site, False, False)
                merged = reading.locations(locations, there)
                changes.update(self._locations.replacing(record, merged))
                self._locations.check_reach(record, changes)
            return _with_deletion(record, changes) if destroys else changes

        try:
            record = self._home.update(image_id, change, whole=True)
        except errors.BackendUnavailable:
            reading.forget()
            raise
        reading.knows(wanted, properties, locations)
        reading.is_destroyed = destroys
        read_snapshots.saved(reading)
        image = self._access.row(context, record)
        return db_utils.mutate_image_dict_to_v1(image) if v1_mode else image

    def image_restore(self, context, image_id):
        def change(present: Any) -> dict[str, Any]:
            record = self._access.checked(context, image_id, present)
            status = image_fields.image_columns(image_id, shown(record))[
                'status'
            ]
            if status != 'pending_delete':
                raise exception.Conflict(
                    f'cannot restore the image from {status} to active '
                    f'(wanted from_state=pending_delete)'
                )
            return {
                'deletion': {
                    'status': None,
                    'deleted': False,
                    'deleted_at': None,
                }
            }

        self._update_image(image_id, change)

    def image_destroy(self, context, image_id):
        if read_snapshots.just_destroyed(image_id):
            return self._access.row(context, self._access.find(image_id))

        def change(present: Any) -> dict[str, Any]:
            record = self._access.checked(context, image_id, present)
            check_mutable(
                context, image_fields.image_columns(image_id, shown(record))
            )
            return _with_deletion(record, {})

        record = self._update_image(image_id, change)
        return self._access.row(context, record)


def _with_deletion(record: Record, changes: dict[str, Any]) -> dict[str, Any]:
    """Return field changes together with those that delete the image."""
    now = now_us()
    deletion = changes.get('deletion') or shown(record).get('deletion') or {}
    return {
        **changes,
        # Peers must accept the deletion even if they rejected the image.
        **dict.fromkeys(validation.invalid_fields(record), REMOVED),
        'updated_at': now,
        'deletion': {
            **deletion,
            'deleted': True,
            'deleted_at': now,
            # A change that is not in this context was concurrent, and moves
            # the image to the trash.
            'seen': dict(record.context),
        },
    }
