# SPDX-License-Identifier: Apache-2.0
"""Resolves a field's concurrent values to one value, and finds conflicts.

The name of a field selects the rule:

 =======================  ==================================================
 ``prop:NAME``            property; a value wins over a removal
 ``own:NAME@SITE``        Glance's internal property at one site; as above
 ``tag:VALUE``            add-wins: a removal affects only additions it saw
 ``member:PROJECT``       membership; a removal wins
 ``mstatus:ID``           status of one membership; stored by its ID, so
                          that it never applies to a later membership
 ``loc:KEY``              location; a value wins over a removal
 ``data``                 size and hashes; the first completed upload wins
 ``deletion``             final wins over pending, and pending over none
 ``deactivated``          true wins
 ``retired``              retirement of a site wins over its cancellation,
                          which wins over readmission
 ``visibility``           the most restrictive value wins
 ``updated_at``           the latest time wins
 any other field          the write with the highest clock reading wins
 =======================  ==================================================
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.placement import lazy_boot
from glance_geo.core.records.families import (
    LOCATIONS,
    MEMBER_STATUSES,
    MEMBERS,
    PREFETCHES,
    PROPERTIES,
    SITE_PROPERTIES,
    TAGS,
)
from glance_geo.core.records.record import (
    REMOVED,
    Context,
    Dot,
    Record,
    Sibling,
    Siblings,
    covers,
    is_anonymous,
    join,
)

CONFLICTS = 'os_geo_conflicts'
FINGERPRINT = 'os_geo_fingerprint'
BOOT_IMAGE = 'os_geo_boot_image'
"""The ID of an image that has lazy boot properties. Nova and Cinder copy it
with those properties, which shows that a new image has only inherited them.
"""
HOME = 'os_geo_home'
AVAILABILITY = 'os_geo_availability'
COMPUTED = (CONFLICTS, FINGERPRINT, BOOT_IMAGE, HOME, AVAILABILITY)
"""Properties that are computed when an image is read, and never stored.

Their names begin with ``os_``, because Terraform plans to remove every other
property that its configuration does not list.
"""

UPLOADING_STATUSES = ('saving', 'uploading', 'importing')
"""Statuses of an image whose data is being uploaded or imported at its home
site.
"""

GENERATED_KEYS = frozenset(('id', 'order', 'created_at', 'updated_at'))
"""Attributes of a metadata definition that the site generates."""
_COMPUTED = frozenset(PROPERTIES.field(name) for name in COMPUTED)
# Compute hosts write this hint unattended, and any of its values will do.
_BOOT_PROFILE = PROPERTIES.field(lazy_boot.PROFILE)
NARROWNESS = {'private': 3, 'shared': 2, 'community': 1, 'public': 0}
"""Ranks the values of ``visibility``; the most restrictive is the highest."""

# Fields whose concurrent values are resolved by a rule that needs no human
# decision. They are never reported as conflicts.
_AUTO_RESOLVED = (
    'updated_at',
    'deletion',
    'deactivated',
    SITE_PROPERTIES.prefix,
    TAGS.prefix,
    MEMBERS.prefix,
    MEMBER_STATUSES.prefix,
    LOCATIONS.prefix,
    'holding',
    'decision',
    'placement_',
    PREFETCHES.prefix,
    'accepted',
    'requested_by',
    _BOOT_PROFILE,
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
    """Return a sort key that is greatest for the winning value."""
    data = item[1].data
    last = _order(item)
    # In another kind of record, a field of the same name can have any type.
    items = data if isinstance(data, Mapping) else {}
    if field == 'visibility':
        return (NARROWNESS.get(str(data), -1), last)
    if field == 'data':
        bound = bool(items.get('bound'))
        # The earliest completed upload wins, and the dot breaks ties.
        return (1, -last[0], last[1]) if bound else (0, *last)
    if field == 'deletion':
        return (_deletion_rank(items), last)
    if field == 'deactivated':
        return (bool(data), last)
    if field == 'retired':
        return (0 if items.get('admitted') else 2 if data else 1, last)
    if field == 'updated_at':
        return (data if isinstance(data, int) else 0, last)
    if MEMBERS.has(field):
        return (bool(items.get('removed')), last)
    if isinstance(data, Mapping) and 'removed' in data:
        return (not data['removed'], last)
    return (0, last)


def _ranked(field: str, siblings: Siblings) -> list[tuple[Dot, Sibling]]:
    """Return a field's concurrent values, with the winning value first."""
    return sorted(
        siblings.items(),
        reverse=True,
        key=lambda item: _preference(field, item),
    )


def resolve(field: str, siblings: Siblings) -> Any:
    """Return the winning value among the concurrent values of a record field.

    :param field: name of the field, which selects the resolution rule
    :param siblings: the concurrent values; must not be empty
    """
    return _ranked(field, siblings)[0][1].data


def resolved_values(record: Record) -> dict[str, Any]:
    """Return the winning value of each field of a record, by field name.

    Concurrent values are resolved by the same rules at every site. A value
    that a peer stored under the name of a computed property is omitted.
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


def conflicting_deletion_time(record: Record) -> int | None:
    """Return an image's deletion time if it was modified concurrently with the
    deletion.

    Writes by an unfinished upload or import do not count, because they have
    not produced an image yet. Nor do Glance's internal properties: a user who
    deletes an image right after its import may not have seen the import lock
    released. A boot profile does not count either.

    :returns: microseconds since 1970, or None if the image is not deleted or
        the deletion had seen all changes
    """
    siblings = record.fields.get('deletion') if record.kind == 'image' else {}
    if not siblings:
        return None
    deletion = resolve('deletion', siblings)
    if not deletion.get('deleted') or 'seen' not in deletion:
        return None
    data = record.fields.get('data')
    if (
        data
        and (resolve('data', data) or {}).get('status') in UPLOADING_STATUSES
    ):
        return None
    seen: Context = {}
    for value in siblings.values():
        seen = join(seen, value.data.get('seen') or {})
    for name, values in record.fields.items():
        is_ignored = SITE_PROPERTIES.has(name) or name == _BOOT_PROFILE
        for dot in () if is_ignored else values:
            if dot not in siblings and not covers(seen, dot):
                at: int | None = deletion.get('deleted_at')
                return at
    return None


def acknowledge_deletion(
    record: Record, changes: Mapping[str, Any]
) -> Mapping[str, Any]:
    """Extend a write to a deleted image so that it is not seen as a conflict.

    A change that the deletion's stored version vector does not cover is
    reported as concurrent with the deletion. A writer that changes an already
    deleted record, such as Glance's scrubber, knows of the deletion, so its
    write also advances that vector.

    :param changes: new values, by field name
    :returns: the changes to write; unmodified if the record is not deleted or
        already has a change that conflicts with the deletion
    """
    siblings = record.fields.get('deletion') if record.kind == 'image' else {}
    if not siblings or changes.get('deletion') is REMOVED:
        return changes
    deletion = changes.get('deletion') or resolve('deletion', siblings)
    if (
        not deletion.get('deleted')
        or 'seen' not in deletion
        or conflicting_deletion_time(record) is not None
    ):
        return changes
    return {
        **changes,
        'deletion': {
            **deletion,
            'seen': join(deletion['seen'], record.context),
        },
    }


def visible_content(data: Any) -> Any:
    """Reduce a stored field value to the content that a user sees.

    A property yields its value, or None if it was removed. A metadata
    definition loses its generated attributes, such as IDs and timestamps.
    Other values are returned unchanged.
    """
    if not isinstance(data, Mapping):
        return data
    if 'removed' in data and 'value' in data:
        return None if data['removed'] else data['value']
    if 'order' in data:
        return {
            name: value
            for name, value in data.items()
            if name not in GENERATED_KEYS
        }
    return data


def _differ(values: Iterable[Any]) -> bool:
    """Return True if the values differ in their user-visible content.

    They are compared as JSON text, so that the order of map items is
    irrelevant and True differs from 1.
    """
    return (
        len(
            {
                json.dumps(
                    visible_content(value), sort_keys=True, default=repr
                )
                for value in values
            }
        )
        > 1
    )


def conflicts(record: Record) -> dict[str, list[dict[str, Any]]]:
    """Return the fields of a record whose concurrent values a user should
    review.

    Concurrent values with the same content are not a conflict, although
    merging keeps each of them.

    :returns: for each field name, a list of dictionaries with the keys
        ``value``, ``incarnation`` (the writer), ``hlc`` (the clock reading)
        and ``shown``, which is True for the winning value, listed first
    """
    by_field = {}
    for name, siblings in record.fields.items():
        if (
            len(siblings) < 2
            or name in _COMPUTED
            or name.startswith(_AUTO_RESOLVED)
        ):
            continue
        # Values that a key collision added are reported with the record's ID
        # instead.
        if not _differ(
            value.data
            for dot, value in siblings.items()
            if not is_anonymous(dot)
        ):
            continue
        ranked = _ranked(name, siblings)
        by_field[name] = [
            {
                'value': value.data,
                'incarnation': dot[0],
                'hlc': value.hlc,
                'shown': index == 0,
            }
            for index, (dot, value) in enumerate(ranked)
        ]
    return by_field
