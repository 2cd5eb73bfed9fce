# SPDX-License-Identifier: Apache-2.0
"""Validates the image attributes that Glance passes in, and converts them for
storage.
"""

from collections.abc import Mapping
from typing import Any

from glance.common import exception

from glance_geo.core.images import location as geo_location
from glance_geo.core.records import image_fields
from glance_geo.core.records.resolution import COMPUTED

_STATUSES = (
    'active',
    'saving',
    'queued',
    'killed',
    'pending_delete',
    'deleted',
    'deactivated',
    'importing',
    'uploading',
)
_MAX_DB_INT = 2**31 - 1


def check_values(values: Mapping[str, Any], status_required: bool) -> None:
    """Validate an image's status, ``min_disk`` and ``min_ram``.

    :param status_required: if False, the status is not checked
    :raises Invalid: the status is missing or unknown, or a number exceeds the
        range of a 32-bit SQL integer
    """
    if status_required:
        status = values.get('status')
        if not status:
            raise exception.Invalid('Image status is required.')
        if status not in _STATUSES:
            raise exception.Invalid(
                f"Invalid image status '{status}' for image."
            )
    for name in ('min_disk', 'min_ram'):
        if values.get(name) and values[name] > _MAX_DB_INT:
            raise exception.Invalid(
                f"'{name}' value out of range, must not exceed {_MAX_DB_INT}."
            )


def stored_properties(properties: Mapping[str, Any]) -> dict[str, Any]:
    """Return the image properties to store, omitting computed properties that
    a client read and sent back.
    """
    return {
        name: value
        for name, value in properties.items()
        if name not in COMPUTED
    }


def stored_locations(locations: list | None) -> list | None:
    """Return the image locations to store, omitting placeholder locations.

    A placeholder represents image data that only other sites can read, and is
    generated on each read. Returns None if ``locations`` is None.
    """
    return locations and [
        location
        for location in locations
        if not geo_location.is_remote(location['url'])
    ]


def column_values(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the entries of ``values`` that are image columns, with times
    converted to microseconds since the Unix epoch.
    """
    columns = {
        name: values[name] for name in image_fields.COLUMNS if name in values
    }
    for name in image_fields.TIMES:
        if name in columns:
            columns[name] = image_fields.to_us(columns[name])
    return columns
