# SPDX-License-Identifier: Apache-2.0
"""Computes the field changes that add, update and remove image locations.

A geo location is valid at every site. A location in any other store is saved
with the name of the site that wrote it, and is visible only at that site.
"""

from collections.abc import Mapping
from typing import Any

import webob.exc
from glance.common import exception

from glance_geo.core.images.site_local_stores import is_superseded
from glance_geo.core.records import image_fields
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.calls import location_scope, new_locations, rows
from glance_geo.db.calls.base import now_us
from glance_geo.db.calls.new_locations import LocationVerifier
from glance_geo.db.records.record_store import RecordStore


class LocationChanges:
    """Computes the record changes that add, update or remove an image's
    locations.

    The methods return a mapping from field name to new value. The caller
    writes the changes.

    :param verify: verifies each geo location before it is stored
    """

    def __init__(self, records: RecordStore, verify: LocationVerifier):
        self._records = records
        self._verify = verify

    def for_add(
        self,
        image_id: str,
        location: Mapping[str, Any],
        position: int = 0,
        record: Record | None = None,
    ) -> dict[str, Any]:
        """Return the field changes that add a location to an image.

        :param position: orders the locations that are added in one write
        :param record: the image's record; None for a new image
        :raises BadStoreUri: the location is a geo location that was not issued
            for this image (HTTP 400)
        """
        self._check_issued(image_id, location['url'], record)
        timestamp = self._records.clock.next()
        field = image_fields.location_field(
            image_id, location['url'], timestamp
        )
        return {
            field: image_fields.new_location(
                location, [timestamp, position], self._records.site, now_us()
            )
        }

    def _check_issued(
        self, image_id: str, url: str, record: Record | None
    ) -> None:
        new_locations.check(
            image_id,
            url,
            self._verify,
            lambda: (
                {
                    location['url']
                    for location in rows.locations(
                        resolved_values(record),
                        self._records.site,
                        False,
                        False,
                    )
                }
                if record
                else ()
            ),
        )

    def for_update(
        self, record: Record, location: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Return the field changes that update an image's location; empty if
        nothing differs.

        :param location: Glance's location dictionary, whose ``id`` selects the
            location
        :raises NotFound: the image has no location with this ID
        :raises BadStoreUri: the new URL was not issued for this image (HTTP
            400)
        :raises HTTPConflict: ``store adopt`` has moved the image and deleted
            the data at this location
        """
        field = LOCATIONS.field(location['id'])
        current = resolved_values(record).get(field)
        if current is None:
            raise exception.NotFound(
                f'No location found with ID {location["id"]} from image '
                f'{record.id}'
            )
        if location['status'] == 'active' and is_superseded(current):
            # Glance saves the locations that it read. A slow request would
            # replace the new location with one whose data has been deleted.
            raise webob.exc.HTTPConflict(
                explanation=f'Image {record.id} was moved to another store '
                f'during this request. Try again.'
            )
        if location['url'] != current['url']:
            self._check_issued(record.id, location['url'], record)
        new = image_fields.new_location(
            location, current['order'], self._records.site, now_us()
        )
        # an import may turn a site-local location global
        if new['site'] is not None:
            new['site'] = current['site'] or self._records.site
        if {**new, 'deleted_at': None} == {**current, 'deleted_at': None}:
            return {}
        return {field: new}

    def for_replace(self, record: Record, locations: list) -> dict:
        """Return the field changes that replace the image's locations visible
        at this site.

        Locations that are not visible at this site are kept, because the
        caller never saw them.

        :param locations: Glance's location dictionaries; those without an
            ``id`` are added
        """
        changes: dict[str, Any] = {}
        kept_ids = {
            location['id'] for location in locations if location.get('id')
        }
        for location in rows.locations(
            resolved_values(record), self._records.site, False, False
        ):
            if kept_ids and location['id'] not in kept_ids or not kept_ids:
                changes.update(
                    self.for_remove(record, location['id'], 'deleted')
                )
        for position, location in enumerate(locations):
            if location.get('id') is None:
                changes.update(
                    self.for_add(record.id, location, position, record)
                )
            else:
                changes.update(self.for_update(record, location))
        return changes

    def for_remove(
        self, record: Record, location_id: int, status: str
    ) -> dict:
        """Return the field change that marks an image's location as removed.

        :param status: ``deleted`` or ``pending_delete``
        :raises NotFound: the image has no location with this ID
        """
        current = resolved_values(record).get(LOCATIONS.field(location_id))
        if current is None:
            raise exception.NotFound(
                f'No location found with ID {location_id} from image '
                f'{record.id}'
            )
        return {
            LOCATIONS.field(location_id): {
                **current,
                'status': status,
                'removed': True,
                'deleted_at': now_us(),
            }
        }

    def removal_error(
        self, record: Record, changes: Mapping[str, Any]
    ) -> str | None:
        """Return an error message if the changes remove an image location that
        other sites need, otherwise None.
        """
        return location_scope.removal_error(
            record,
            changes,
            self._records.site,
            lambda: self._records.list('site'),
        )

    def check_removal(
        self, record: Record, changes: Mapping[str, Any]
    ) -> None:
        """Check that the changes remove no image location that other sites
        need.

        :raises HTTPConflict: they do; the message gives the reason and the
            remedy
        """
        reason = self.removal_error(record, changes)
        if reason is not None:
            raise webob.exc.HTTPConflict(explanation=reason)
