# SPDX-License-Identifier: Apache-2.0
"""Stores the fields of an image record for which Glance has no column.

Each field is an image property with a JSON value, so Glance writes it in the
same transaction as the image. The names begin with ``os_glance``, which Glance
forbids users to set and does not count against their property quota.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.placement import defaults
from glance_geo.core.records.record import REMOVED

HOME = 'home'
"""Stored only after a drain has moved the image's home to another site."""
_PREFIX = 'os_glance_geo_'
PROPERTY_NAMES = {field: _PREFIX + field for field in (defaults.FIELD, HOME)}
"""The name of the image property that stores each field."""
_FIELDS = {name: field for field, name in PROPERTY_NAMES.items()}
_TYPES = {defaults.FIELD: dict, HOME: str}


def is_reserved(name: str) -> bool:
    """Return True if the image property of this name stores a field.

    This includes the fields of other releases, which must stay hidden too.
    """
    return name.startswith(_PREFIX)


def to_properties(fields: Mapping[str, Any]) -> dict[str, str]:
    """Encode fields as image properties. A removed field becomes ``null``.

    :raises KeyError: a field is not in ``PROPERTY_NAMES``
    """
    return {
        PROPERTY_NAMES[field]: json.dumps(
            None if value is REMOVED else value, sort_keys=True
        )
        for field, value in fields.items()
    }


def from_properties(rows: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    """Decode the fields that an image's properties store.

    Other properties, removed fields and malformed values are ignored.

    :param rows: the image's rows in ``image_properties`` that are not deleted
    """
    fields: dict[str, Any] = {}
    for row in rows:
        if (field := _FIELDS.get(row['name'])) is None:
            continue
        try:
            value = json.loads(row['value'] or 'null')
        except ValueError:
            continue
        if isinstance(value, _TYPES[field]):
            fields[field] = value
    return fields
