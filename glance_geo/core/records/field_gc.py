# SPDX-License-Identifier: Apache-2.0
"""Folding: removed fields leave a record once every site has heard of it.

Of a property, a member or a location that is taken away a marker stays, so
that whoever changed it meanwhile meets the removal. Once all sites have passed
the marker, and what they wrote before they had it is here, nobody can meet it
any more: the marker is folded, by one write like any other. Pure functions.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from glance_geo.core.records.families import (
    ANSWERS,
    LOCATIONS,
    MEMBERS,
    OWN,
    PROPERTIES,
)
from glance_geo.core.records.record import REMOVED, Record, Siblings, covers

_MARKED = (PROPERTIES.prefix, OWN.prefix, MEMBERS.prefix, LOCATIONS.prefix)
_ANSWER = ANSWERS.prefix


def _is_marker(field: str, siblings: Siblings) -> bool:
    """Say whether a field says no more than that something was removed."""
    return field.startswith(_MARKED) and all(
        value.data['removed'] and value.data.get('status') != 'pending_delete'
        for value in siblings.values()
    )


def _answered(record: Record) -> set[str]:
    """Return the fields of the answers to memberships that are there."""
    return {
        f'{_ANSWER}{value.data["id"]}'
        for field, siblings in record.fields.items()
        if MEMBERS.has(field)
        for value in siblings.values()
    }


def leaves_markers(record: Record) -> bool:
    """Say whether an image's record has something to be folded."""
    return next(_markers(record), None) is not None


def _markers(record: Record) -> Iterator[str]:
    """Yield the fields that only tell what was removed."""
    answered = None
    for field, siblings in record.fields.items():
        if _is_marker(field, siblings):
            yield field
        elif field.startswith(_ANSWER):
            if answered is None:
                answered = _answered(record)
            if field not in answered:
                yield field


def folded(record: Record, passed: Mapping[str, int]) -> dict[str, Any]:
    """Return the changes by which markers leave an image's record.

    With the marker of a membership goes the answer to it.

    :param passed: the writes that every site has
    """
    gone = {
        field
        for field in _markers(record)
        if all(covers(passed, dot) for dot in record.fields[field])
    }
    left = Record(
        record.kind,
        record.id,
        fields={
            field: siblings
            for field, siblings in record.fields.items()
            if field not in gone
        },
    )
    answered = _answered(left)
    gone.update(
        field
        for field, siblings in left.fields.items()
        if field.startswith(_ANSWER)
        and field not in answered
        and all(covers(passed, dot) for dot in siblings)
    )
    return dict.fromkeys(gone, REMOVED)
