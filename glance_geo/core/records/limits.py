# SPDX-License-Identifier: Apache-2.0
"""Size limits for the metadata that users store.

Limits are checked only at the site that makes a write, so any stored record
can be replicated to all other sites. A write that shrinks a record, deletes it
or changes its state is never rejected.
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
from glance_geo.core.user_messages import describe_name

KIB = 1024
"""Bytes in a kibibyte."""
MIB = 1024 * 1024
"""Bytes in a mebibyte."""
# Small fields that delete a record or change its state. They are exempt, so
# that no limit prevents deleting an image or failing a task.
_STATE = frozenset(
    (
        'data',
        'home',
        'deactivated',
        'deleted',
        'deleted_at',
        'deletion',
        'message',
        'status',
        'updated_at',
    )
)
# User-facing names of the field prefixes.
_DISPLAY_NAMES = {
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
class MetadataLimits:
    """Maximum sizes of user metadata, in bytes of the stored form.

    :ivar value: one value and its name, such as a property, tag or metadata
        definition
    :ivar record: one image, namespace or task with all its values
    :ivar project: all records of a project, except deleted ones; 0 means
        unlimited, also for ``tombstones``
    :ivar tombstones: the deleted records of a project that are not yet
        garbage-collected; without it, repeated creation and deletion could
        fill the disk
    """

    value: int = 64 * KIB
    record: int = MIB
    project: int = 256 * MIB
    tombstones: int = 256 * MIB


WIDEST = MetadataLimits(codec.MAX_RECORD_BYTES, codec.MAX_RECORD_BYTES, 0)
"""Limits for records that users do not write: those that an operator imports
or an agent writes.
"""


def _is_removal(data: Any) -> bool:
    """Return True if a field change removes values instead of setting one."""
    return data is REMOVED or isinstance(data, ValueRemoval)


def is_exempt(changes: Mapping[str, Any]) -> bool:
    """Return True if a metadata write is exempt from the size limits.

    A write is exempt if it only removes data or changes the state of a record,
    for example by deleting an image.

    :param changes: the new values, by field name
    """
    return all(
        name in _STATE
        or _is_removal(data)
        or (isinstance(data, Mapping) and data.get('removed') is True)
        for name, data in changes.items()
    )


def check_values(
    description: str,
    current: Mapping[str, Any],
    changes: Mapping[str, Any],
    limit: int,
) -> None:
    """Reject a write that sets a value above the size limit, unless it does
    not grow.

    :param description: names the record in the error message
    :param current: the record's resolved values before the write
    :param limit: maximum size of one value and its name, in bytes
    :raises RecordTooLarge: a value is too large; the message names the field
    """
    for name, data in changes.items():
        if _is_removal(data) or name in _STATE:
            continue
        size = _size(name, data)
        if size > limit and size > _size(name, current.get(name)):
            raise errors.RecordTooLarge.public(
                f'{description}: {display_name(name)} is too large: it would '
                f'take {size} bytes, but a value and its name may take at '
                f'most {limit} bytes'
            )


def _size(name: str, data: Any) -> int:
    return len(name.encode()) + len(msgpack.packb(data))


def display_name(field: str) -> str:
    """Return the name of a record field for messages, such as ``property
    os_type``.

    Names longer than 100 characters are truncated.
    """
    prefix, colon, name = field.partition(':')
    text = (
        f'{_DISPLAY_NAMES.get(prefix + colon, prefix)} {name}'
        if colon
        else describe_name(field)
    )
    return text if len(text) <= 100 else f'{text[:100]}…'
