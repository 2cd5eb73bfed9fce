# SPDX-License-Identifier: Apache-2.0
"""Relieving a record that merging made too large: pure functions.

Each site keeps to the bounds of a write, but many may write at once. One site
then ends the conflicts of such a record by a write that saw all their values:
what is shown stays, the others are kept there for people to look at.
"""

from typing import Any

import msgpack

from glance_geo.core.records import codec
from glance_geo.core.records.families import ANSWERS, LOCATIONS, MEMBERS
from glance_geo.core.records.record import REMOVED, Record, Siblings
from glance_geo.core.records.resolution import resolve

# Fields that Glance can't do without, or that no user writes.
_NEEDED = (
    'data',
    'deactivated',
    'deleted',
    'deleted_at',
    'deletion',
    'created_at',
    'updated_at',
    'status',
    'type',
    'home',
    'owner',
    'visibility',
    'id',
    'protected',
    'os_hidden',
    LOCATIONS.prefix,
    MEMBERS.prefix,
    ANSWERS.prefix,
)


def _size(siblings: Siblings) -> int:
    return sum(len(msgpack.packb(value.data)) for value in siblings.values())


def relieved(record: Record, most: int, longest: int) -> dict[str, Any]:
    """Return the changes that make a record smaller: none if it is no larger
    than it may be.

    :param most: bytes that it may have with all its conflicts
    :param longest: bytes beyond which it can't be sent; then values go that
        nobody disputes too, the largest first
    """
    size = len(codec.encode(record))
    if size <= most:
        return {}
    changes: dict[str, Any] = {}
    left: dict[str, int] = {}
    for name, siblings in record.fields.items():
        if not name.startswith(_NEEDED):
            left[name] = len(msgpack.packb(resolve(name, siblings)))
    saved = {
        name: _size(record.fields[name]) - kept for name, kept in left.items()
    }
    for name in sorted(left, key=lambda name: (-saved[name], name)):
        if not saved[name] or size <= most:
            break
        changes[name] = resolve(name, record.fields[name])
        size -= saved[name]
    if size <= longest:
        return changes
    for name in sorted(left, key=lambda name: (-left[name], name)):
        if size <= most:
            break
        changes[name] = REMOVED
        size -= left[name]
    return changes


def taken(record: Record, changes: dict[str, Any]) -> Record:
    """Return the values that such changes take out, as a record of their
    own."""
    return Record(
        record.kind,
        record.id,
        record.creation,
        dict(record.context),
        {name: record.fields[name] for name in sorted(changes)},
    )
