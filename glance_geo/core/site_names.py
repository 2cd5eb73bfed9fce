# SPDX-License-Identifier: Apache-2.0
"""Derives the name of a site from the name of its Keystone region.

Keystone accepts almost any text as a region. Site names appear in
certificates, records and messages, and keep one restricted spelling. The
client plugin has a copy of ``from_region``, so that it can name a site that is
down. Changing the function would rename existing sites.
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


def parse(text: str) -> str:
    """Convert an operator's site or region name to a site name.

    Text that looks like a mistake, such as a path, a list or an unexpanded
    template, is returned unchanged, so that validation rejects it.
    """
    return from_region(text) if re.fullmatch(r'\w[\w .-]*', text) else text


def advice(text: str) -> str:
    """Return the part of an error message that corrects a site name."""
    return (
        'use lower-case letters, digits and hyphens. For a Keystone region '
        f'with this name, use {from_region(text)}'
    )
