# SPDX-License-Identifier: Apache-2.0
"""Derives the name of a site from the name of its Keystone region.

This is a copy of the server's rule in ``glance_geo.core.site_names``, because
the plugin is installed without the server. A test compares the two.
"""

import hashlib
import re
import unicodedata

_MAX_LENGTH = 32
_DIGEST_LENGTH = 8


def from_region(region: str) -> str:
    """Return the site name for a region, such as ``regionone``.

    A valid site name is returned unchanged. If the region is too long or has
    characters without an ASCII form, a digest keeps its name distinct.
    """
    plain = ''.join(
        character
        for character in unicodedata.normalize('NFKD', region).lower()
        if not unicodedata.combining(character)
    )
    name = re.sub('[^a-z0-9-]+', '-', plain).strip('-')
    if plain.isascii() and 0 < len(name) <= _MAX_LENGTH:
        return name
    digest = hashlib.sha256(region.encode(errors='replace')).hexdigest()
    prefix = name[: _MAX_LENGTH - _DIGEST_LENGTH - 1]
    return f'{prefix}-{digest[:_DIGEST_LENGTH]}'.lstrip('-')
