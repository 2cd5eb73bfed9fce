# SPDX-License-Identifier: Apache-2.0
"""Garbage collection of field tombstones in image records.

A removed property, member or location leaves a tombstone in its field, so that
a concurrent change can be resolved against the removal. Once all sites have
applied the tombstone, and their earlier writes have arrived, no concurrent
change is possible any more. An ordinary write then removes the field.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from glance_geo.core.records import clock
from glance_geo.core.records.families import (
    LOCATIONS,
    MEMBER_STATUSES,
    MEMBERS,
    PROPERTIES,
    SITE_PROPERTIES,
)
from glance_geo.core.records.record import (
    REMOVED,
    Context,
    Record,
    Siblings,
    covers,
)

_TOMBSTONED_PREFIXES = (
    PROPERTIES.prefix,
    SITE_PROPERTIES.prefix,
    MEMBERS.prefix,
    LOCATIONS.prefix,
)
_STATUS_PREFIX = MEMBER_STATUSES.prefix


def is_tombstone(field: str, siblings: Siblings) -> bool:
    """Return True if a field only records that an item was removed."""
    return field.startswith(_TOMBSTONED_PREFIXES) and all(
        value.data['removed'] and value.data.get('status') != 'pending_delete'
        for value in siblings.values()
    )


def membership_statuses(record: Record) -> set[str]:
    """Return the names of the status fields of a record's memberships."""
    return {
        f'{_STATUS_PREFIX}{value.data["id"]}'
        for field, siblings in record.fields.items()
        if MEMBERS.has(field)
        for value in siblings.values()
    }


def has_field_tombstones(record: Record) -> bool:
    """Return True if an image record contains tombstones of removed fields.

    Removed properties, members and locations leave such tombstones.
    """
    return next(_field_tombstones(record), None) is not None


def _field_tombstones(record: Record) -> Iterator[str]:
    """Yield the names of the field tombstones and orphaned membership
    statuses.
    """
    status_fields = None
    for field, siblings in record.fields.items():
        if is_tombstone(field, siblings):
            yield field
        elif field.startswith(_STATUS_PREFIX):
            if status_fields is None:
                status_fields = membership_statuses(record)
            if field not in status_fields:
                yield field


def writes_before(record: Record, before_us: int) -> Context:
    """Return a version vector of the record's values that precede a time.

    :param before_us: microseconds since 1970
    """
    vector: Context = {}
    for siblings in record.fields.values():
        for (name, counter), value in siblings.items():
            if 1000 * clock.milliseconds(value.hlc) < before_us:
                vector[name] = max(counter, vector.get(name, 0))
    return vector


def gc_changes(record: Record, stable: Mapping[str, int]) -> dict[str, Any]:
    """Return the field changes that remove obsolete field tombstones from an
    image.

    The status of a membership is removed together with its tombstone.

    :param stable: version vector of the writes that every site has applied;
        only tombstones that it covers are removed
    """
    obsolete = {
        field
        for field in _field_tombstones(record)
        if all(covers(stable, dot) for dot in record.fields[field])
    }
    remaining = Record(
        record.kind,
        record.id,
        fields={
            field: siblings
            for field, siblings in record.fields.items()
            if field not in obsolete
        },
    )
    status_fields = membership_statuses(remaining)
    obsolete.update(
        field
        for field, siblings in remaining.fields.items()
        if field.startswith(_STATUS_PREFIX)
        and field not in status_fields
        and all(covers(stable, dot) for dot in siblings)
    )
    return dict.fromkeys(obsolete, REMOVED)
