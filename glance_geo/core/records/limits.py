# SPDX-License-Identifier: Apache-2.0
"""Limits on the metadata that users store at a site: pure functions.

Bounds are checked where something is written, and only there: what can be
stored can be sent to every other site. What makes a record smaller, ends it or
moves its state on is never refused.
"""

import dataclasses
from collections.abc import Mapping
from typing import Any

import msgpack

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.families import (
    LOCATIONS,
    MEMBERS,
    PROPERTIES,
    TAGS,
)
from glance_geo.core.records.record import REMOVED, ValueRemoval

KIB, MIB = 1024, 1024 * 1024
# Fields that end a record or move its state on, and take next to no room: no
# limit may keep an image from being deleted, or a task from failing.
_STATE = frozenset(
    (
        'data',
        'deactivated',
        'deleted',
        'deleted_at',
        'deletion',
        'message',
        'status',
        'updated_at',
    )
)
# Users' words for the fields whose names have such a prefix.
_CALLED = {
    PROPERTIES.prefix: 'property',
    TAGS.prefix: 'tag',
    MEMBERS.prefix: 'member',
    LOCATIONS.prefix: 'location',
    'object:': 'object',
    'property:': 'property',
    'label:': 'tag',
    'type:': 'resource type',
}


@dataclasses.dataclass(frozen=True)
class Limits:
    """Sizes that are accepted from users, in bytes of the stored form.

    :ivar value: of one value with its name: a property, a tag, a definition
    :ivar record: of an image, a namespace or a task with all that it holds
    :ivar project: of all that a project has, deleted records too; 0: any
    """

    value: int = 64 * KIB
    record: int = MIB
    project: int = 256 * MIB


WIDEST = Limits(codec.MAX_RECORD_BYTES, codec.MAX_RECORD_BYTES, 0)
"""Limits for records that no user writes: those that an operator imports, or
that agents write."""


def _takes(data: Any) -> bool:
    """Say whether a change to a field gives it no value."""
    return data is REMOVED or isinstance(data, ValueRemoval)


def frees(changes: Mapping[str, Any]) -> bool:
    """Say whether a write only takes away, ends or moves on."""
    return all(
        name in _STATE
        or _takes(data)
        or (isinstance(data, Mapping) and data.get('removed') is True)
        for name, data in changes.items()
    )


def check_values(
    what: str, shows: Mapping[str, Any], changes: Mapping[str, Any], limit: int
) -> None:
    """Refuse a value that is too large, unless it gets smaller.

    :param what: the record, as a user calls it
    :param shows: field -> value before the write
    :raises RecordTooLarge: naming it
    """
    for name, data in changes.items():
        if _takes(data) or name in _STATE:
            continue
        size = _size(name, data)
        if size > limit and size > _size(name, shows.get(name)):
            raise errors.RecordTooLarge.public(
                f'{what}: {called(name)} would take {size} bytes; one value '
                f'may have at most {limit} with its name'
            )


def _size(name: str, data: Any) -> int:
    return len(name.encode()) + len(msgpack.packb(data))


def called(field: str) -> str:
    """Return the user's name of a field; long names are cut."""
    prefix, colon, name = field.partition(':')
    text = f'{_CALLED.get(prefix + colon, prefix)} {name}' if colon else field
    return text if len(text) <= 100 else f'{text[:100]}…'
