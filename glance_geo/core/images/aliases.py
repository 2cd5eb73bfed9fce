# SPDX-License-Identifier: Apache-2.0
"""Keeps an edge site from claiming another image's data for its own image.

Nodes store data under the image ID in its location. An *alias* is an image
that uses the data under another ID, which its ``moved_from`` entry names.
Aliases result from ID collisions and from restoring a deleted image. Every
site knows all locations, so a location proves no right to the data (P10).
"""

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.core.records.collisions import MOVED_FROM
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.image_fields import GLOBAL_SCHEMES
from glance_geo.core.records.record import Record


def _location_values(record: Record) -> Iterator[Mapping[str, Any]]:
    # A removed or conflicting value can take effect later.
    for _, siblings in LOCATIONS.of(record.fields):
        yield from (sibling.data for sibling in siblings.values())


def _locations(record: Record) -> Iterator[location.Location]:
    for value in _location_values(record):
        with contextlib.suppress(errors.LocationInvalid):
            yield location.parse(value['url'])


def contents(record: Record) -> set[bytes | str]:
    """Return the manifest hashes and CIDs in an image's locations, including
    the removed locations.
    """
    found: set[bytes | str] = set()
    for parsed in _locations(record):
        if isinstance(parsed, location.GeoLocation):
            found.add(parsed.manifest)
        elif isinstance(parsed, location.IPFSLocation):
            found.add(parsed.cid)
    return found


def foreign_urls(record: Record) -> set[str]:
    """Return the location URLs that an edge site must not add to an image.

    Such a URL belongs to an unrelated image, or would make every site read and
    delete a path in its own site-local store.
    """
    own_ids = record.id, record.extra.get(MOVED_FROM)
    return {
        parsed.uri
        for parsed in _locations(record)
        if parsed.image not in own_ids
    } | {
        value['url']
        for value in _location_values(record)
        if value['site'] is None
        and value['url'].partition(':')[0] not in GLOBAL_SCHEMES
    }
