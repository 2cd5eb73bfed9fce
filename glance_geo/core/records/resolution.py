# SPDX-License-Identifier: Apache-2.0
"""Choosing which of a field's concurrent values is shown; finding conflicts.

Field names say by their prefix how they resolve:

========================  ==================================================
``prop:NAME``             property; a value wins over a removal
``own:NAME@SITE``         property that Glance keeps at that site; the same
``tag:VALUE``             add-wins: a removal takes away what it saw
``member:PROJECT``        remove-wins; names a membership
``mstatus:ID``            the status of one membership, so that a status
                          never outlives the membership it answered
``loc:KEY``               one location
``data``                  what an upload bound: binds once, earliest wins
``deletion``              final wins over pending, pending over none
``deactivated``           true wins
``retired``               of a site: retired wins over taken back, and that
                          over that it may come back
``visibility``            the narrower wins
``updated_at``            the latest
anything else             the write with the highest clock reading
========================  ==================================================
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.records.families import (
    ANSWERS,
    LOCATIONS,
    MEMBERS,
    OWN,
    PROPERTIES,
    STAGED,
    TAGS,
)
from glance_geo.core.records.record import (
    NO_SITE,
    REMOVED,
    Context,
    Dot,
    Record,
    Sibling,
    Siblings,
    covers,
    join,
)

CONFLICTS = 'geo_conflicts'
COMPUTED = (CONFLICTS, 'geo_holdings', 'geo_home')
"""Properties that are made when an image is read, and never stored."""

FILLING = ('saving', 'uploading', 'importing')
"""States of an image whose bits are on their way, at its home."""

MADE = frozenset(('id', 'order', 'created_at', 'updated_at'))
"""Parts of a definition in a namespace that its site made for it."""
_COMPUTED = frozenset(PROPERTIES.field(name) for name in COMPUTED)
_NARROWNESS = {'private': 3, 'shared': 2, 'community': 1, 'public': 0}

# Fields whose concurrent values agree by rule, with nothing for a person to
# decide: they are never reported as conflicts.
_SETTLED = (
    'updated_at',
    'deletion',
    'deactivated',
    OWN.prefix,
    TAGS.prefix,
    MEMBERS.prefix,
    ANSWERS.prefix,
    LOCATIONS.prefix,
    'holding',
    'decision',
    'placement_',
    STAGED.prefix,
    'accepted',
)


def _order(item: tuple[Dot, Sibling]) -> tuple[Any, ...]:
    dot, value = item
    return (value.hlc, dot)


def _deletion_rank(data: Any) -> int:
    if not data:
        return 0
    if data.get('status') == 'pending_delete':
        return 1
    return 2 if data.get('deleted') or data.get('status') else 0


def _preference(field: str, item: tuple[Dot, Sibling]) -> tuple[Any, ...]:
    """A key whose maximum is the value to show."""
    data = item[1].data
    last = _order(item)
    if field == 'visibility':
        return (_NARROWNESS.get(str(data), -1), last)
    if field == 'data':
        bound = bool(data and data.get('bound'))
        # Among bound values the earliest; dots break ties the same way.
        return (1, -last[0], last[1]) if bound else (0, *last)
    if field == 'deletion':
        return (_deletion_rank(data), last)
    if field == 'deactivated':
        return (bool(data), last)
    if field == 'retired':
        return (0 if data and data.get('admitted') else 2 if data else 1, last)
    if field == 'updated_at':
        return (data or 0, last)
    if MEMBERS.has(field):
        return (bool(data.get('removed')), last)
    if isinstance(data, Mapping) and 'removed' in data:
        return (not data['removed'], last)
    return (0, last)


def _ranked(field: str, siblings: Siblings) -> list[tuple[Dot, Sibling]]:
    """Return a field's concurrent values, the one to show first."""
    return sorted(
        siblings.items(),
        reverse=True,
        key=lambda item: _preference(field, item),
    )


def resolve(field: str, siblings: Siblings) -> Any:
    """Return the value to show of a field's concurrent values (never none)."""
    return _ranked(field, siblings)[0][1].data


def shown(record: Record) -> dict[str, Any]:
    """Return field -> value to show.

    A value that a peer stored under the name of a computed property is
    replicated, but never shown.
    """
    return {
        name: (
            next(iter(siblings.values())).data
            if len(siblings) == 1
            else resolve(name, siblings)
        )
        for name, siblings in record.fields.items()
        if name not in _COMPUTED
    }


def overtaken(record: Record) -> int | None:
    """Say whether a deletion met changes that no deletion had seen.

    What an upload or an import writes while it goes on is none: it has made
    no image yet. Nor is what Glance notes of its work: who deletes an image as
    soon as it is imported need not know that the lock is gone too.

    :returns: when it was deleted, in microseconds since 1970; None if it is
        not deleted, or the deletion had seen everything
    """
    siblings = record.fields.get('deletion')
    if not siblings:
        return None
    deletion = resolve('deletion', siblings)
    if not deletion.get('deleted') or 'seen' not in deletion:
        return None
    data = record.fields.get('data')
    if data and (resolve('data', data) or {}).get('status') in FILLING:
        return None
    seen: Context = {}
    for value in siblings.values():
        seen = join(seen, value.data.get('seen') or {})
    for name, values in record.fields.items():
        for dot in () if OWN.has(name) else values:
            if dot not in siblings and not covers(seen, dot):
                at: int | None = deletion.get('deleted_at')
                return at
    return None


def acknowledged(
    record: Record, changes: Mapping[str, Any]
) -> Mapping[str, Any]:
    """Return a write's changes to a record, deleted or not.

    Who writes to a deleted record knows of the deletion, as a scrubber does
    that notes what it freed: that is no change which the deletion met. So
    the write renews what the deletion has seen, unless such a change is
    there.
    """
    siblings = record.fields.get('deletion')
    if not siblings or changes.get('deletion') is REMOVED:
        return changes
    deletion = changes.get('deletion') or resolve('deletion', siblings)
    if (
        not deletion.get('deleted')
        or 'seen' not in deletion
        or overtaken(record) is not None
    ):
        return changes
    return {
        **changes,
        'deletion': {
            **deletion,
            'seen': join(deletion['seen'], record.context),
        },
    }


def outcome(data: Any) -> Any:
    """Return what a field's value comes to, as a person reads it: of a
    property its value, and None once it was taken away, whatever it was; of a
    definition what it says, not what was made for it."""
    if not isinstance(data, Mapping):
        return data
    if 'removed' in data and 'value' in data:
        return None if data['removed'] else data['value']
    if 'order' in data:
        return {
            name: value for name, value in data.items() if name not in MADE
        }
    return data


def _differ(values: Iterable[Any]) -> bool:
    """Say whether some values come to more than one thing.

    By their text, since a map's items may have come in another order, and
    since True is not 1 to a person.
    """
    return (
        len(
            {
                json.dumps(outcome(value), sort_keys=True, default=repr)
                for value in values
            }
        )
        > 1
    )


def conflicts(record: Record) -> dict[str, list[dict[str, Any]]]:
    """Return the fields whose concurrent values a person should look at.

    Concurrent values that come to the same are no conflict: there is nothing
    to decide. Merging keeps each under its own dot nevertheless: a write that
    saw one of them has not replaced the other.

    :returns: field -> list of ``{'value', 'incarnation', 'hlc', 'shown'}``,
        the shown value first
    """
    found = {}
    for name, siblings in record.fields.items():
        if len(siblings) < 2 or name in _COMPUTED or name.startswith(_SETTLED):
            continue
        # Values that were added when the record moved aside are reported
        # with its id.
        if not _differ(
            value.data
            for dot, value in siblings.items()
            if not dot[0].startswith(NO_SITE)
        ):
            continue
        ranked = _ranked(name, siblings)
        found[name] = [
            {
                'value': value.data,
                'incarnation': dot[0],
                'hlc': value.hlc,
                'shown': index == 0,
            }
            for index, (dot, value) in enumerate(ranked)
        ]
    return found
