# SPDX-License-Identifier: Apache-2.0
"""Data API functions that read, create, update and delete images.

The functions behave like those of ``glance.db.sqlalchemy.api``. Comments
describe only the differences.
"""

import uuid
from typing import Any

from glance.common import exception
from glance.db import utils as db_utils

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_stored_image
from glance_geo.core.placement import policy
from glance_geo.core.records import image_fields, trash, validation
from glance_geo.core.records.families import (
    LOCATIONS,
    PROPERTIES,
    SITE_PROPERTIES,
)
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.core.records.resolution import (
    UPLOADING_STATUSES,
    conflicts,
    resolved_values,
)
from glance_geo.core.records.site_properties import property_fields
from glance_geo.core.replicas import lookup
from glance_geo.db.calls import baselines, rows
from glance_geo.db.calls.base import DataAPICalls, check_4byte, now_us
from glance_geo.db.calls.image_access import (
    ImageAccess,
    check_mutable,
    is_mutable,
)
from glance_geo.db.calls.image_home import BINDING_STATUSES
from glance_geo.db.calls.image_lookup import ImageLookup
from glance_geo.db.calls.image_values import (
    check_values,
    column_values,
    stored_locations,
    stored_properties,
)
from glance_geo.db.calls.location_changes import LocationChanges


def _checked_copy(values):
    """Return a copy of an image's values, in the form of Glance's v2 API.

    :raises Invalid: a text has a character that Glance's database cannot store
    """
    check_4byte(dict(values))
    for location in values.get('locations') or ():
        check_4byte(dict(location))
    return db_utils.ensure_image_dict_v2_compliant(dict(values))


class ImageCalls(DataAPICalls):
    """Data API functions that get, create, update, restore and delete one
    image.
    """

    def __init__(self, *dependencies: Any):
        super().__init__(*dependencies)
        self._access = ImageAccess(self._records, self._scheme)
        self._lookup = ImageLookup(
            self._records, self._access, self._node_agent
        )
        self._locations = LocationChanges(self._records, self._verify)

    # -- reading ----------------------------------------------------------
    def image_get(
        self, context, image_id, force_show_deleted=False, v1_mode=False
    ):
        record = self._lookup.find(context, image_id, force_show_deleted)
        image = self._access.to_row(
            context, record, show_deleted=force_show_deleted
        )
        baselines.attach(image)
        return db_utils.mutate_image_dict_to_v1(image) if v1_mode else image

    def is_image_mutable(self, context, image):
        return is_mutable(context, image)

    def is_image_visible(self, context, image, status=None):
        return self._access.is_visible(context, image, status)

    # -- creating and updating --------------------------------------------
    def image_create(self, context, values, v1_mode=False):
        values = _checked_copy(values)
        properties = values.pop('properties', {})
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
        columns: dict[str, Any] = dict.fromkeys(
            (*image_fields.PLAIN, *image_fields.DATA)
        )
        columns.update(column_values(values))
        for name in ('created_at', 'updated_at'):
            if columns.get(name) is None:
                columns[name] = now

        def create(stored: Record | None) -> dict[str, Any]:
            if stored is not None or self._records.is_displaced(values['id']):
                raise exception.Duplicate(
                    f'Image ID {values["id"]} already exists!'
                )
            changes = image_fields.image_changes({}, columns)
            changes['home'] = self._records.site
            changes = self._placement.fields_for_new_image(
                context, values['id'], changes, properties
            )
            for position, location in enumerate(locations):
                changes.update(
                    self._locations.for_add(values['id'], location, position)
                )
            return changes

        try:
            record = self._records.create('image', values['id'], create)
        except errors.IdTaken as error:
            raise exception.Duplicate(
                f'Image ID {values["id"]} already exists!'
            ) from error
        image = self._access.to_row(context, record)
        baselines.remember_creation(record.id)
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
        values = _checked_copy(values)
        properties = stored_properties(values.pop('properties', {}))
        locations = stored_locations(values.pop('locations', None))
        baseline = baselines.baseline_for_save(image_id, values)
        if 'owner' in values and not values['owner']:
            values['owner'] = None
        for name in ('created_at', 'updated_at', 'deleted_at', 'deleted'):
            values.pop(name, None)
        check_values(values, bool(values.get('status')))
        new_columns = column_values(values)
        new_columns['updated_at'] = now_us()
        # Glance passes no from_state when a user adds a location.
        previous_status = from_state or baseline.status
        binds_data = (
            previous_status == 'queued'
            and new_columns.get('status') in BINDING_STATUSES
        )
        site = self._records.site
        sets_deleted_status = new_columns.get('status') in (
            'deleted',
            'pending_delete',
        )
        # Glance deletes an image with this call followed by ``image_destroy``.
        # Write the complete deletion now, so that a crash between the two
        # calls leaves no image that is listed but cannot be deleted.
        destroys = (
            sets_deleted_status and purge_props and values.keys() == {'status'}
        )

        def change(stored: Any) -> dict[str, Any] | None:
            record = self._access.require_visible(context, image_id, stored)
            if binds_data:
                self._placement.check_upload(record)
                self._home.check(record)
            if binds_data and not from_state:
                self._home.check_no_remote_data(record)
            current = resolved_values(record)
            columns = image_fields.image_columns(image_id, current)
            check_mutable(context, columns)
            if from_state and columns['status'] != from_state:
                raise exception.Conflict(
                    f'cannot transition from {columns["status"]} to '
                    f'{new_columns.get("status")} in update '
                    f'(wanted from_state={from_state})'
                )
            changes = image_fields.image_changes(
                current, baseline.changed_columns(new_columns)
            )
            if new_columns.get('status') == 'active' and (
                columns['status'] in ('queued', *UPLOADING_STATUSES)
            ):
                # The uploader wins if a former home names itself concurrently.
                changes['home'] = site
            names = (name for _, name, _ in property_fields(current, site))
            preserved = {
                *(atomic_props or ()),
                *baseline.untouched_properties(properties, names),
                # The restrictions also apply to the data in the trash.
                *(policy.PROPERTIES if sets_deleted_status else ()),
            }
            changes.update(
                image_fields.property_changes(
                    current,
                    properties,
                    site,
                    purge_props,
                    preserved,
                    keep=sets_deleted_status,
                )
            )
            changes.update(_resolutions(record, new_columns, properties))
            if not sets_deleted_status:
                changes.update(
                    self._placement.derive_changes(
                        context, image_id, current, changes
                    )
                )
            if locations:
                stored_location_rows = rows.locations(
                    current, site, False, False
                )
                merged = baseline.merged_locations(
                    locations, stored_location_rows
                )
                changes.update(self._locations.for_replace(record, merged))
                self._locations.check_removal(record, changes)
            if destroys:
                return _with_deletion(record, changes)
            baseline.kept_updated_at = _is_site_local(changes, baseline)
            if baseline.kept_updated_at:
                changes.pop('updated_at', None)
            return changes or None

        try:
            record = self._home.update(image_id, change, full_save=True)
        except errors.BackendUnavailable:
            baseline.remember_attempt(new_columns, properties, locations)
            raise
        baseline.remember(new_columns, properties, locations)
        baseline.tombstone = record if destroys else None
        baselines.remember_save(baseline)
        image = self._access.to_row(context, record)
        return db_utils.mutate_image_dict_to_v1(image) if v1_mode else image

    def image_restore(self, context, image_id):
        def change(stored: Any) -> dict[str, Any]:
            record = self._access.require_visible(context, image_id, stored)
            status = image_fields.image_columns(
                image_id, resolved_values(record)
            )['status']
            if status != 'pending_delete':
                raise exception.Conflict(
                    f'cannot restore the image from {status} to active '
                    f'(wanted from_state=pending_delete)'
                )
            if trash.is_purged(record) or self._was_purged_early(record):
                raise exception.Conflict(
                    'cannot restore the image: it was purged from the trash'
                )
            return {
                'deletion': {
                    'status': None,
                    'deleted': False,
                    'deleted_at': None,
                }
            }

        self._update_image(image_id, change)

    def _was_purged_early(self, record: Record) -> bool:
        """Return True if the agents no longer report an image's chunks."""
        records = self._records
        image_info = read_stored_image(records, record)
        if not image_info.manifests or image_info.has_http_location:
            return False
        sites = list(records.list('site'))  # Empty without an agent.
        reports = lookup.reports_of_sites(records, image_info, sites)
        return bool(sites) and not lookup.is_complete(
            records, image_info, reports
        )

    def image_destroy(self, context, image_id):
        if (tombstone := baselines.pop_tombstone(image_id)) is not None:
            return self._access.to_row(context, tombstone)

        def change(stored: Any) -> dict[str, Any]:
            record = self._access.require_visible(context, image_id, stored)
            check_mutable(
                context,
                image_fields.image_columns(image_id, resolved_values(record)),
            )
            return _with_deletion(record, {})

        record = self._update_image(image_id, change)
        return self._access.to_row(context, record)


def _is_site_local(
    changes: dict[str, Any], baseline: baselines.ImageBaseline
) -> bool:
    """Return True if a save of a complete image is invisible at other sites.

    Such a save must keep ``updated_at``, because Cinder and Ironic at every
    site discard their cached copy when that time changes.
    """
    return (
        baseline.status in ('active', 'deactivated')
        and baselines.assigned_names() <= {'locations'}
        and all(
            field == 'updated_at'
            or SITE_PROPERTIES.has(field)
            or (LOCATIONS.has(field) and value['site'] is not None)
            for field, value in changes.items()
        )
    )


def _resolutions(
    record: Record, columns: dict[str, Any], properties: dict[str, Any]
) -> dict[str, Any]:
    """Return the writes for the conflicting fields that the user assigned.

    Such a field is written even if its shown value stays the same, because
    only a new write replaces the concurrent values.
    """
    writes = {}
    for name in baselines.assigned_names():
        if name in image_fields.PLAIN:
            writes[name] = columns[name]
        elif name in properties:
            value = {'value': properties[name], 'removed': False}
            writes[PROPERTIES.field(name)] = value
    return {name: writes[name] for name in conflicts(record).keys() & writes}


def _with_deletion(record: Record, changes: dict[str, Any]) -> dict[str, Any]:
    """Return ``changes`` plus the field changes that delete the image."""
    now = now_us()
    deletion = (
        changes.get('deletion')
        or resolved_values(record).get('deletion')
        or {}
    )
    return {
        **changes,
        # Peers must accept the deletion even if they rejected the image.
        **dict.fromkeys(validation.invalid_fields(record), REMOVED),
        'updated_at': now,
        'deletion': {
            **deletion,
            'deleted': True,
            'deleted_at': now,
            # A change that is not in this context was concurrent.
            'seen': dict(record.context),
        },
    }
