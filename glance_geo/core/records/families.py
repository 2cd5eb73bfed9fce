# SPDX-License-Identifier: Apache-2.0
"""Field families: collections that a record stores as one field per item.

Each property, tag, location or member has its own field, so that concurrent
changes to different items merge without a conflict. The field name is the
family's prefix followed by the item's name.
"""

import dataclasses
from collections.abc import Iterator, Mapping
from typing import TypeVar

Data = TypeVar('Data')


@dataclasses.dataclass(frozen=True)
class Family:
    """A group of record fields with a common name prefix, such as an image's
    tags.

    :ivar prefix: the common prefix, for example ``tag:``
    """

    prefix: str

    def field(self, name: object) -> str:
        """Return the name of the record field that stores one item of a group.

        The fields of a group (family), such as an image's tags, share a name
        prefix. For example, the tag ``x`` is stored in the field ``tag:x``.
        """
        return f'{self.prefix}{name}'

    def has(self, field: str) -> bool:
        """Return True if a record field belongs to this group of fields.

        The fields of a group (family) share a name prefix, such as ``tag:``
        for an image's tags.
        """
        return field.startswith(self.prefix)

    def name(self, field: str) -> str:
        """Return the name of the item that a record field stores.

        The name prefix that this group (family) of fields shares is removed:
        for tags, ``tag:x`` yields ``x``. A name without the prefix is returned
        unchanged.
        """
        return field.removeprefix(self.prefix)

    def of(self, fields: Mapping[str, Data]) -> Iterator[tuple[str, Data]]:
        """Yield the items of this group, such as tags, from a record's fields.

        The fields of a group (family) share a name prefix, such as ``tag:``.

        :returns: (field name without the prefix, value) pairs
        """
        for field, data in fields.items():
            if field.startswith(self.prefix):
                yield field[len(self.prefix) :], data


PROPERTIES = Family('prop:')
SITE_PROPERTIES = Family('own:')
"""Glance's internal properties (``os_glance_*``), which are local to one site.
"""
TAGS = Family('tag:')
LOCATIONS = Family('loc:')
MEMBERS = Family('member:')
MEMBER_STATUSES = Family('mstatus:')
"""Statuses of image memberships, by membership ID."""
PREFETCHES = Family('staged:')
"""Prefetch requests, by site name."""
