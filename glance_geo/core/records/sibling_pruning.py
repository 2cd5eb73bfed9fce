# SPDX-License-Identifier: Apache-2.0
"""Shrinks a record that has grown too large through concurrent writes.

Each site enforces the size limit on its own writes, but the merge of many
concurrent writes can exceed it. One site then resolves the conflicts with a
write that has seen all values. The winning values stay, and that site
quarantines the others for an operator to inspect.
"""

from typing import Any

import msgpack

from glance_geo.core.records import codec
from glance_geo.core.records.families import (
    LOCATIONS,
    MEMBER_STATUSES,
    MEMBERS,
)
from glance_geo.core.records.record import REMOVED, Record, Siblings
from glance_geo.core.records.resolution import resolve

# Fields that Glance requires, or that users do not write.
_REQUIRED_FIELDS = (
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
    MEMBER_STATUSES.prefix,
)


def _size(siblings: Siblings) -> int:
    return sum(len(msgpack.packb(value.data)) for value in siblings.values())


def pruning_changes(
    record: Record, max_bytes: int, hard_limit: int
) -> dict[str, Any]:
    """Return the field changes that shrink an oversized record by dropping
    concurrent values.

    The result is empty if the record is within ``max_bytes``.

    :param max_bytes: maximum encoded size, including all concurrent values
    :param hard_limit: size in bytes above which the record cannot be
        replicated; if it is still exceeded, entire fields are removed too,
        largest first
    """
    size = len(codec.encode(record.content))
    if size <= max_bytes:
        return {}
    changes: dict[str, Any] = {}
    resolved_sizes: dict[str, int] = {}
    for name, siblings in record.fields.items():
        if not name.startswith(_REQUIRED_FIELDS):
            resolved_sizes[name] = len(msgpack.packb(resolve(name, siblings)))
    savings = {
        name: _size(record.fields[name]) - resolved_size
        for name, resolved_size in resolved_sizes.items()
    }
    for name in sorted(
        resolved_sizes, key=lambda name: (-savings[name], name)
    ):
        if not savings[name] or size <= max_bytes:
            break
        changes[name] = resolve(name, record.fields[name])
        size -= savings[name]
    if size <= hard_limit:
        return changes
    for name in sorted(
        resolved_sizes, key=lambda name: (-resolved_sizes[name], name)
    ):
        if size <= max_bytes:
            break
        changes[name] = REMOVED
        size -= resolved_sizes[name]
    return changes


def pruned_values(record: Record, changes: dict[str, Any]) -> Record:
    """Return the values to quarantine before shrinking an oversized record.

    :param changes: the write that will shrink the record, by field name
    :returns: a copy of the record with only the affected fields, including all
        their concurrent values, for an operator to inspect
    """
    return Record(
        record.kind,
        record.id,
        record.creation,
        dict(record.context),
        {name: record.fields[name] for name in sorted(changes)},
    )
