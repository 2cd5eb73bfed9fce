# SPDX-License-Identifier: Apache-2.0
"""Image locations in site-local stores, such as ``file`` and ``rbd``.

Only one site can access such a store. That site alone reads the data, and must
delete it when the image is deleted.
"""

import dataclasses
import json
from collections.abc import Collection, Mapping
from typing import Any

from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values

_SUPERSEDED = 'geo_superseded'


@dataclasses.dataclass(frozen=True, order=True)
class SiteLocalLocation:
    """An image location in a store that only one site can access, such as
    ``file`` or ``rbd``.

    :ivar store: the store's name in that site's ``enabled_backends``, or None
        if unknown
    :ivar field: the field of the image's record that contains the location
    """

    site: str
    store: str | None
    field: str
    url: str


def site_local_locations(values: Mapping[str, Any]) -> list[SiteLocalLocation]:
    """Return an image's locations in stores that only one site can access.

    Examples are ``file`` and ``rbd`` stores. Locations whose data has been
    deleted are omitted, so for a deleted image the result is the data that the
    sites must still delete.

    :param values: the fields of the image's metadata record, after conflicts
        between concurrent writes have been resolved
    """
    return sorted(
        (
            SiteLocalLocation(
                data['site'],
                json.loads(data['metadata']).get('store'),
                field,
                data['url'],
            )
            for field, data in values.items()
            if LOCATIONS.has(field)
            and data['site']
            and not data['removed']
            and data['status'] == 'active'
        ),
        key=lambda location: (
            location.site,
            location.store or '',
            location.field,
        ),
    )


def pending_deletions(
    record: Record, sites: Collection[str]
) -> list[SiteLocalLocation]:
    """Return the locations of a deleted image that still need cleanup.

    Data in a store that only one site can access, such as ``file`` or ``rbd``,
    must be deleted by that site.

    :param record: the deleted image's metadata record
    :param sites: only locations at these sites are returned
    """
    if record.kind != 'image':
        return []
    return [
        location
        for location in site_local_locations(resolved_values(record))
        if location.site in sites
    ]


def mark_superseded(
    data: Mapping[str, Any], status: str, now: int
) -> dict[str, Any]:
    """Mark an image location as replaced by a copy in the ``geo`` store.

    :param data: the location as stored in the image's record; it refers to a
        store that only one site can access, such as ``file`` or ``rbd``
    :param status: ``pending_delete`` until the old data has been deleted, and
        then ``deleted``
    :param now: current time in microseconds since the Unix epoch
    :returns: a marked copy of ``data``
    """
    metadata = {**json.loads(data['metadata']), _SUPERSEDED: True}
    return {
        **data,
        'metadata': json.dumps(metadata, sort_keys=True),
        'status': status,
        'removed': True,
        'deleted_at': now,
    }


def is_superseded(data: Mapping[str, Any]) -> bool:
    """Return True if a copy in the ``geo`` store has replaced a location.

    :param data: the location as stored in the image's record; it refers to a
        store that only one site can access, such as ``file`` or ``rbd``
    """
    return bool(data['removed']) and _SUPERSEDED in json.loads(
        data['metadata']
    )
