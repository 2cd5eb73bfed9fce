# SPDX-License-Identifier: Apache-2.0
"""Locations in stores that are one site's own (``file``, ``rbd``, …).

They mean nothing elsewhere: that site uses them, and frees them. Pure.
"""

import dataclasses
import json
from collections.abc import Collection, Mapping
from typing import Any

from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import shown

_SUPERSEDED = 'geo_superseded'


@dataclasses.dataclass(frozen=True, order=True)
class SiteLocalLocation:
    """One of an image's locations in a store that is a site's own.

    :ivar field: of the image's record
    :ivar store: as ``enabled_backends`` of that site names it, if it does
    """

    site: str
    store: str | None
    field: str
    url: str

    @property
    def place(self) -> str:
        return f'site {self.site} (store {self.store or "unknown"})'


def own_locations(values: Mapping[str, Any]) -> list[SiteLocalLocation]:
    """Return an image's locations in sites' own stores that are not freed.

    Of a deleted image: those that their sites still have to free.

    :param values: the record's shown values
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
        key=lambda own: (own.site, own.store or '', own.field),
    )


def owing(record: Record, sites: Collection[str]) -> list[SiteLocalLocation]:
    """Return the locations of a deleted image that some sites have still to
    free."""
    if record.kind != 'image':
        return []
    return [own for own in own_locations(shown(record)) if own.site in sites]


def superseded(
    data: Mapping[str, Any], status: str, now: int
) -> dict[str, Any]:
    """Return a location's value once the geo store has taken its place.

    :param status: ``pending_delete`` until its bits are gone, then ``deleted``
    :param now: in microseconds since 1970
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
    """Say whether a location's value is one that ``superseded`` returned."""
    return bool(data['removed']) and _SUPERSEDED in json.loads(
        data['metadata']
    )
