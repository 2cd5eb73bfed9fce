# SPDX-License-Identifier: Apache-2.0
"""Lists and resolves conflicts: fields that sites changed concurrently."""

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.interfaces.records import (
    RecordReader,
    RecordWriter,
    SiteRecords,
)
from glance_geo.core.placement import policy
from glance_geo.core.records import (
    clock,
    codec,
    collisions,
    fields,
    image_fields,
)
from glance_geo.core.records.families import PROPERTIES
from glance_geo.core.records.quarantine import UNDONE
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import conflicts, visible_content
from glance_geo.core.topology import incarnation_site
from glance_geo.db.records import index_terms

KINDS = collisions.USER_KEYED_KINDS
"""The kinds of records that may have conflicts."""


@dataclasses.dataclass(frozen=True)
class ConflictValue:
    """One of the concurrently written values of a field that is in conflict.

    :ivar kind: record kind, such as ``image``
    :ivar field: field name as users see it
    :ivar site: the site that wrote the value
    :ivar written: time of the write, in milliseconds since 1970
    :ivar state: ``current`` for the value that Glance returns, ``alternative``
        for the others, or ``displaced`` if the record got a new ID after an ID
        collision, or ``undone`` if a concurrent change forbids the value
    """

    kind: str
    id: str
    field: str
    site: str
    value: Any
    written: int
    state: str


def values_of(record: Record) -> Iterator[ConflictValue]:
    """Yield the conflicting values of a record; each field's current value
    first.
    """
    if image_fields.is_displaced(record):
        assert record.creation is not None
        yield ConflictValue(
            record.kind,
            record.id,
            'id',
            record.creation.site,
            record.extra['moved_from'],
            clock.milliseconds(collisions.creation_hlc(record.creation)),
            'displaced',
        )
    for field, values in conflicts(record).items():
        for value in values:
            yield ConflictValue(
                record.kind,
                record.id,
                PROPERTIES.name(field),
                incarnation_site(value['incarnation']),
                visible_content(value['value']),
                clock.milliseconds(value['hlc']),
                'current' if value['shown'] else 'alternative',
            )


def open_conflicts(records: RecordReader) -> Iterator[ConflictValue]:
    """Yield the conflicting values of all records that are not deleted."""
    for kind in KINDS:
        for record in records.list(kind):
            if index_terms.deletion_time(record) is None:
                yield from values_of(record)


def undone_changes(records: SiteRecords) -> Iterator[ConflictValue]:
    """Yield the changes of this edge site that concurrent changes forbid."""
    for entry in records.quarantine.pending():
        if entry.kind != UNDONE or entry.value is None:
            continue
        undone = codec.decode(entry.value)
        for field, siblings in undone.fields.items():
            for dot, value in siblings.items():
                yield ConflictValue(
                    undone.kind,
                    undone.id,
                    PROPERTIES.name(field),
                    incarnation_site(dot[0]),
                    visible_content(value.data),
                    clock.milliseconds(value.hlc),
                    'undone',
                )


def find(records: RecordReader, kind: str, id: str) -> Record:
    """Return the record with the given kind (such as ``image``) and ID.

    :raises ConfigurationInvalid: the record does not exist or is deleted
    """
    record = records.get(kind, id)
    if record is None or index_terms.deletion_time(record) is not None:
        raise errors.ConfigurationInvalid(
            f'no {kind} {id} exists at this site'
        )
    return record


@dataclasses.dataclass(frozen=True)
class KeepValue:
    """A conflict resolution that keeps one of the conflicting values.

    :ivar site: keep the value that this site wrote; None keeps the current
        value
    """

    site: str | None = None


@dataclasses.dataclass(frozen=True)
class SetValue:
    """A conflict resolution that sets a new value; None removes a property."""

    value: Any


def resolve(
    records: RecordWriter,
    kind: str,
    id: str,
    field: str,
    resolution: KeepValue | SetValue,
) -> None:
    """Choose the value of a field that several sites wrote concurrently.

    The choice is a new write that replicates to every site.

    :param kind: type of the record, such as ``image``
    :param id: ID of the record
    :param field: field name as users see it
    :param resolution: the value to keep or to set
    :raises ConfigurationInvalid: the record, the conflict or the chosen value
        does not exist (also if the conflict is already resolved), or the new
        value is invalid
    """
    record = find(records, kind, id)
    change: Mapping[str, Any]
    if field == 'id' and image_fields.is_displaced(record):
        change = {'accepted': True}  # the record keeps its new ID
    else:
        change = _make_change(
            record,
            field,
            resolution,
            decisions.member_zones(records.list('site')),
        )
    records.update(kind, id, lambda present: change)


def _make_change(
    record: Record,
    name: str,
    resolution: KeepValue | SetValue,
    zones: Mapping[str, str],
) -> Mapping[str, Any]:
    conflicts_by_name = {
        PROPERTIES.name(field): (field, values)
        for field, values in conflicts(record).items()
    }
    if name not in conflicts_by_name:
        raise errors.ConfigurationInvalid(
            f'{record.kind} {record.id} has no conflict on {name!r}; fields '
            'in conflict: ' + (', '.join(sorted(conflicts_by_name)) or 'none')
        )
    field, values = conflicts_by_name[name]
    if isinstance(resolution, SetValue):
        return {
            field: _validate_value(
                record, name, field, resolution.value, zones
            )
        }
    if resolution.site is None:
        return {field: values[0]['value']}
    written = {
        incarnation_site(value['incarnation']): value['value']
        for value in reversed(values)
    }
    if resolution.site not in written:
        raise errors.ConfigurationInvalid(
            f'cannot resolve the conflict: no value of {name} was written at '
            f'site {resolution.site}; choose one of these sites: '
            + ', '.join(sorted(written))
        )
    return {field: written[resolution.site]}


def _validate_value(
    record: Record, name: str, field: str, value: Any, zones: Mapping[str, str]
) -> Any:
    """Return the stored form of a value that an operator has typed.

    The value must pass the checks that Glance applies to its own users.

    :param name: of the field, as users know it
    :param zones: site -> zone for all member sites
    :raises ConfigurationInvalid: the field cannot have the value
    """
    reason = None
    if PROPERTIES.has(field):
        text = None if value is None else policy.normalize(name, str(value))
        reason = policy.validate_properties(
            {name: text} if text else {}, zones
        )
        stored = {'value': text, 'removed': text is None}
    else:
        stored = value
        if record.kind == 'image':
            reason = _violates_schema(name, value)
    if reason is None and not fields.is_value(record.kind, field, stored):
        reason = 'the value must have the same type as the conflicting values'
    if reason is not None:
        raise errors.ConfigurationInvalid(
            f'{name} cannot have the value {value!r}: {reason}'
        )
    return stored


def _violates_schema(name: str, value: Any) -> str | None:
    """Return why Glance's image schema rejects a value; None if valid."""
    from glance.api.v2 import images
    from glance.common import exception
    from glance.schema import Schema

    if name not in image_fields.PLAIN:
        return 'this field only accepts one of the conflicting values'
    try:
        Schema('image', images.get_base_properties()).validate({name: value})
    except exception.InvalidObject:
        return "the value does not match Glance's image schema"
    return None
