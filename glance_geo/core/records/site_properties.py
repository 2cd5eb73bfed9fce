# SPDX-License-Identifier: Apache-2.0
"""An image's properties as one site has them. Pure functions.

In ``os_glance_…`` Glance notes which of its hosts has an image staged, which
import has locked it, and which stores are being filled. All of it means
something at that site only: elsewhere the same names are other hosts and
stores. So each site has its own, and sees no other's.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from glance_geo.core.records.families import OWN, PROPERTIES

IMPORT_LOCK = 'os_glance_import_task'
"""By this property an import locks an image at its site."""
_OF_GLANCE = 'os_glance_'
# Such a field names no site, so it is ignored: otherwise a peer could set
# Glance's internal properties at every site.
_SHARED = PROPERTIES.field(_OF_GLANCE)


def is_own(name: str) -> bool:
    """Say whether each site has a property of that name of its own."""
    return name.startswith(_OF_GLANCE)


def property_field(name: str, site: str) -> str:
    """Return the field of a property as a site has it."""
    if is_own(name):
        return OWN.field(f'{name}@{site}')
    return PROPERTIES.field(name)


def noted_by(field: str) -> str:
    """Return the site whose Glance has a property in a field of ``OWN``."""
    return OWN.name(field).partition('@')[2]


def property_fields(
    values: Mapping[str, Any], site: str
) -> Iterator[tuple[str, str, Any]]:
    """Yield (field, name, data) of the properties that a site has.

    :param values: the record's shown values
    """
    for field, data in values.items():
        if PROPERTIES.has(field):
            if not field.startswith(_SHARED):
                yield field, PROPERTIES.name(field), data
        elif OWN.has(field) and noted_by(field) == site:
            yield field, OWN.name(field).partition('@')[0], data


def is_locked(values: Mapping[str, Any], site: str) -> bool:
    """Say whether an import at a site has locked an image."""
    lock = values.get(property_field(IMPORT_LOCK, site))
    return lock is not None and not lock['removed']
