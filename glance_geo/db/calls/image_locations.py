# SPDX-License-Identifier: Apache-2.0
"""Image locations, one at a time."""

from typing import Any

from glance.common import exception

from glance_geo.db.calls import location_scope
from glance_geo.db.calls.base import Calls, check_4byte, not_found
from glance_geo.db.calls.location_changes import LocationChanges


class LocationCalls(Calls):
    """``image_location_*``."""

    def __init__(self, *given: Any):
        super().__init__(*given)
        self._changes = LocationChanges(self._records, self._verify)

    def image_location_add(self, context, image_id, location):
        check_4byte(dict(location))

        def change(present: Any) -> dict[str, Any]:
            if present is None:
                raise not_found(image_id)
            return self._changes.added(image_id, location, record=present)

        self._update_image(image_id, change)

    def image_location_update(self, context, image_id, location):
        check_4byte(dict(location))
        if location.get('id') is None:
            raise exception.Invalid(
                'The location data has an invalid ID: None'
            )

        def change(present: Any) -> dict[str, Any] | None:
            if present is None:
                raise exception.NotFound(
                    f'No location found with ID {location["id"]} from image '
                    f'{image_id}'
                )
            changes = self._changes.updated(present, location)
            self._changes.check_reach(present, changes)
            return changes or None

        self._update_image(image_id, change)

    def image_location_delete(
        self, context, image_id, location_id, status, delete_time=None
    ):
        """Remove a location, unless it is for others to remove.

        Glance calls this before it deletes the image, and before it saves it
        without the location: that is where a location goes by which other
        sites have the image, or where its removal is refused.
        """
        if status not in ('deleted', 'pending_delete'):
            raise exception.Invalid(
                'The status of deleted image location can only be set to '
                "'pending_delete' or 'deleted'"
            )

        def change(present: Any) -> dict[str, Any] | None:
            if present is None:
                raise exception.NotFound(
                    f'No location found with ID {location_id} from image '
                    f'{image_id}'
                )
            changes = self._changes.gone(present, location_id, status)
            ((_, gone),) = changes.items()
            if gone['site'] not in (None, self._records.site):
                return None  # that site frees it
            if location_scope.removes_last(
                present, changes, self._records.site
            ):
                # If Glance dies before it deletes the image, the image must
                # still have its data.
                return None
            return None if self._changes.needed(present, changes) else changes

        self._update_image(image_id, change)
