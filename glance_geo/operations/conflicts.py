# SPDX-License-Identifier: Apache-2.0
"""Conflicts: fields that several sites changed at the same time."""

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.interfaces.records import RecordReader, RecordWriter
from glance_geo.core.placement import policy
from glance_geo.core.records import clock, collisions, fields, image_fields
from glance_geo.core.records.families import PROPERTIES
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import conflicts, visible_content
from glance_geo.core.topology import incarnation_site
from glance_geo.db.records import index_terms

KINDS = collisions.USER_KEYED_KINDS
"""The kinds of records that may have conflicts."""


@dataclasses.dataclass(frozen=True)
class Value:
    """One of the values that a field has.

    :ivar field: as users know it
    :ivar site: that wrote it
    :ivar written: when, in ms since 1970
    :ivar state: ``current``, ``alternative``, or ``displaced`` of a whole record
    """

    kind: str
    id: str
    field: str
    site: str
    value: Any
    written: int
    state: str


def values_of(record: Record) -> Iterator[Value]:
    """Yield the values of a record's conflicts, the shown one of each field
    first."""
    if image_fields.is_displaced(record):
        assert record.creation is not None
        yield Value(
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
            yield Value(
                record.kind,
                record.id,
                PROPERTIES.name(field),
                incarnation_site(value['incarnation']),
                visible_content(value['value']),
                clock.milliseconds(value['hlc']),
                'current' if value['shown'] else 'alternative',
            )


def open_conflicts(records: RecordReader) -> Iterator[Value]:
    """Yield the values of all conflicts of this site's records."""
    for kind in KINDS:
        for record in records.list(kind):
            if index_terms.deletion_time(record) is None:
                yield from values_of(record)


def find(records: RecordReader, kind: str, id: str) -> Record:
    """Return a record that is not deleted.

    :raises ConfigurationInvalid: there is none
    """
    record = records.get(kind, id)
    if record is None or index_terms.deletion_time(record) is not None:
        raise errors.ConfigurationInvalid(f'no {kind} {id}')
    return record


@dataclasses.dataclass(frozen=True)
class Choice:
    """One of the values in conflict, to be kept.

    :ivar site: the one written there; None: the one that is shown
    """

    site: str | None = None


@dataclasses.dataclass(frozen=True)
class Other:
    """Another value than those in conflict; None takes a property away."""

    value: Any


def resolve(
    records: RecordWriter, kind: str, id: str, field: str, by: Choice | Other
) -> None:
    """End a conflict, at every site. Repeating it says that there is none.

    :param field: as ``Value`` names it
    :raises ConfigurationInvalid: there is no such record, conflict or value
    """
    record = find(records, kind, id)
    change: Mapping[str, Any]
    if field == 'id' and image_fields.is_displaced(record):
        change = {'accepted': True}  # it stays under its new id
    else:
        change = _change(
            record, field, by, decisions.member_zones(records.list('site'))
        )
    records.update(kind, id, lambda present: change)


def _change(
    record: Record, name: str, by: Choice | Other, zones: Mapping[str, str]
) -> Mapping[str, Any]:
    found = {
        PROPERTIES.name(field): (field, values)
        for field, values in conflicts(record).items()
    }
    if name not in found:
        raise errors.ConfigurationInvalid(
            f'{record.kind} {record.id} has no conflict on {name!r}; it has: '
            + (', '.join(sorted(found)) or 'none')
        )
    field, values = found[name]
    if isinstance(by, Other):
        return {field: _checked(record, name, field, by.value, zones)}
    if by.site is None:
        return {field: values[0]['value']}
    written = {
        incarnation_site(value['incarnation']): value['value']
        for value in reversed(values)
    }
    if by.site not in written:
        raise errors.ConfigurationInvalid(
            f'no value of {name} was written at site {by.site}; sites: '
            + ', '.join(sorted(written))
        )
    return {field: written[by.site]}


def _checked(
    record: Record, name: str, field: str, value: Any, zones: Mapping[str, str]
) -> Any:
    """Return the stored form of a value that an operator has typed.

    The value must pass the checks that Glance applies to its own users.

    :param name: of the field, as users know it
    :param zones: site -> zone for all member sites
    :raises ConfigurationInvalid: the field cannot have the value
    """
    why = None
    if PROPERTIES.has(field):
        text = None if value is None else str(value)
        why = policy.validate_properties({name: text} if text else {}, zones)
        stored = {'value': text, 'removed': text is None}
    else:
        stored = value
        if record.kind == 'image':
            why = _violates_schema(name, value)
    if why is None and not fields.is_value(record.kind, field, stored):
        why = 'give one of the same type as those in conflict'
    if why is not None:
        raise errors.ConfigurationInvalid(
            f'{name} can not have the value {value!r}: {why}'
        )
    return stored


def _violates_schema(name: str, value: Any) -> str | None:
    """Return why Glance's image schema rejects a value; None if valid."""
    from glance.api.v2 import images
    from glance.common import exception
    from glance.schema import Schema

    if name not in image_fields.PLAIN:
        return 'keep one of the values in conflict'
    try:
        Schema('image', images.get_base_properties()).validate({name: value})
    except exception.InvalidObject:
        return "the value does not match Glance's image schema"
    return None
