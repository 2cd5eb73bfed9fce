# SPDX-License-Identifier: Apache-2.0
"""The field changes by which an image gets, keeps and loses locations.

Geo locations mean the same at every site; those of other stores are kept with
the name of the site that wrote them, and shown only there.
"""

from collections.abc import Mapping
from typing import Any

import webob.exc
from glance.common import exception

from glance_geo.core.images.site_local_stores import is_superseded
from glance_geo.core.records import image_fields
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import shown
from glance_geo.db.calls import location_scope, new_locations, rows
from glance_geo.db.calls.base import now_us
from glance_geo.db.calls.new_locations import Verify
from glance_geo.db.records.record_store import RecordStore


class LocationChanges:
    """Changes of image records; who asks for them writes them.

    :param verify: looks at each location of ours that is set
    """

    def __init__(self, records: RecordStore, verify: Verify):
        self._records = records
        self._verify = verify

    def added(
        self,
        image_id: str,
        location: Mapping[str, Any],
        place: int = 0,
        record: Record | None = None,
    ) -> dict[str, Any]:
        """Return the changes that add a location.

        :param record: of the image, if there is one
        :raises BadStoreUri: (400) it was not issued for the image
        """
        self._check_issued(image_id, location['url'], record)
        reading = self._records.clock.next()
        field = image_fields.location_field(image_id, location['url'], reading)
        return {
            field: image_fields.new_location(
                location, [reading, place], self._records.site, now_us()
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
                    each['url']
                    for each in rows.locations(
                        shown(record), self._records.site, False, False
                    )
                }
                if record
                else ()
            ),
        )

    def updated(
        self, record: Record, location: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Return the changes that give a location other values.

        :raises NotFound: the image has no location of that id
        :raises BadStoreUri: (400) the new URL was not issued for the image
        :raises HTTPConflict: ``store adopt`` has deleted its bits
        """
        field = LOCATIONS.field(location['id'])
        current = shown(record).get(field)
        if current is None:
            raise exception.NotFound(
                f'No location found with ID {location["id"]} from image '
                f'{record.id}'
            )
        if location['status'] == 'active' and is_superseded(current):
            # Glance saves the locations that it read. A slow request would
            # trade the new location for one whose bits are gone.
            raise webob.exc.HTTPConflict(
                explanation=f'Image {record.id} was moved to another store '
                f'during this request. Try again.'
            )
        if location['url'] != current['url']:
            self._check_issued(record.id, location['url'], record)
        new = image_fields.new_location(
            location, current['order'], self._records.site, now_us()
        )
        if new['site'] is not None:  # a row of an import may become global
            new['site'] = current['site'] or self._records.site
        if {**new, 'deleted_at': None} == {**current, 'deleted_at': None}:
            return {}
        return {field: new}

    def replacing(self, record: Record, wanted: list) -> dict:
        """Return the changes that make these its locations at this site.

        Locations that mean nothing here are not the caller's to remove: it
        never saw them.
        """
        changes: dict[str, Any] = {}
        keep = {location['id'] for location in wanted if location.get('id')}
        for location in rows.locations(
            shown(record), self._records.site, False, False
        ):
            if keep and location['id'] not in keep or not keep:
                changes.update(self.gone(record, location['id'], 'deleted'))
        for place, location in enumerate(wanted):
            if location.get('id') is None:
                changes.update(self.added(record.id, location, place, record))
            else:
                changes.update(self.updated(record, location))
        return changes

    def gone(self, record: Record, location_id: int, status: str) -> dict:
        """Return the change that removes a location.

        :raises NotFound: the image has no location of that id
        """
        current = shown(record).get(LOCATIONS.field(location_id))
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

    def needed(self, record: Record, changes: Mapping[str, Any]) -> str | None:
        """Say why other sites need a location that changes take away."""
        return location_scope.needed(
            record,
            changes,
            self._records.site,
            lambda: self._records.list('site'),
        )

    def check_reach(self, record: Record, changes: Mapping[str, Any]) -> None:
        """Refuse to take away what other sites need.

        :raises HTTPConflict: saying why, and what to do
        """
        why = self.needed(record, changes)
        if why is not None:
            raise webob.exc.HTTPConflict(explanation=why)
