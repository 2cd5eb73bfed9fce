# SPDX-License-Identifier: Apache-2.0
"""Image properties that are local to one site.

In the ``os_glance_*`` properties, Glance records which host has staged an
image, which import has locked it, and which stores are being written. These
values are meaningful only at one site, because the same names denote other
hosts and stores elsewhere. Each site therefore has its own values and does not
see those of other sites.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from glance_geo.core.records.families import PROPERTIES, SITE_PROPERTIES

IMPORT_LOCK = 'os_glance_import_task'
"""Property with which an import locks an image at its site."""
_GLANCE_PREFIX = 'os_glance_'
# Such a field names no site, so it is ignored: otherwise a peer could set
# Glance's internal properties at every site.
_SHARED = PROPERTIES.field(_GLANCE_PREFIX)
_PREFIXES = (PROPERTIES.prefix, SITE_PROPERTIES.prefix)


def is_site_local(name: str) -> bool:
    """Return True if an image property has a separate value at each site.

    This applies to Glance's internal ``os_glance_*`` properties.
    """
    return name.startswith(_GLANCE_PREFIX)


def property_field(name: str, site: str) -> str:
    """Return the name of the record field in which a site stores an image
    property.

    The name includes the site only for Glance's internal ``os_glance_*``
    properties.
    """
    if is_site_local(name):
        return SITE_PROPERTIES.field(f'{name}@{site}')
    return PROPERTIES.field(name)


def site_of_field(field: str) -> str:
    """Return the site to which a per-site image property belongs.

    Glance's internal ``os_glance_*`` properties have a separate value at each
    site.

    :param field: name of the record field that stores the value, of the form
        ``own:NAME@SITE``
    """
    return SITE_PROPERTIES.name(field).partition('@')[2]


def property_fields(
    values: Mapping[str, Any], site: str
) -> Iterator[tuple[str, str, Any]]:
    """Yield (field name, property name, stored value) for the image properties
    visible at a site.

    Removed properties are included. The site-local properties of other sites
    are not.

    :param values: the image record's resolved values
    """
    for field, data in values.items():
        if not field.startswith(_PREFIXES):
            continue
        if PROPERTIES.has(field):
            if not field.startswith(_SHARED):
                yield field, PROPERTIES.name(field), data
        elif site_of_field(field) == site:
            yield field, SITE_PROPERTIES.name(field).partition('@')[0], data


def is_locked(values: Mapping[str, Any], site: str) -> bool:
    """Return True if a Glance import task at the given site has locked an
    image.

    :param values: the image record's resolved values
    """
    lock = values.get(property_field(IMPORT_LOCK, site))
    return lock is not None and not lock['removed']
