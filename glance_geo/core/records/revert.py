# SPDX-License-Identifier: Apache-2.0
"""Reverts the writes of a site that is no longer trusted.

Every value is stored under the dot of its write, which names the site. The
values are removed by an ordinary write that has seen them, so replication does
not bring them back. Values from other sites are not affected.

A field that Glance requires gets a safe value that grants no access. If there
is no safe value, as for an image's owner or data, the site's value stays and
an operator has to decide.
"""

import dataclasses
from collections.abc import Mapping
from typing import Any

from glance_geo.core import errors, units
from glance_geo.core.placement import defaults, quota, replica_set
from glance_geo.core.records import (
    clock,
    collisions,
    replica_index,
    validation,
)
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
    NO_SITE,
    REMOVED,
    Context,
    Dot,
    Record,
    Siblings,
    ValueRemoval,
    write,
)
from glance_geo.core.records.resolution import (
    resolve,
    resolved_values,
    visible_content,
)
from glance_geo.core.topology import incarnation_site

DELETED, FIELD_REMOVED, REPLACED, STAYS = (
    'deleted',
    'removed',
    'replaced',
    'stays',
)
"""Effects of a revert on a value: the entire record is deleted, the field is
removed, another value replaces it, or it stays.
"""

ALL = '(entire record)'
"""Pseudo field name for a record that only the reverted site wrote."""

_CREATED = ('image', 'namespace', 'resource_type', 'task')
# Fields that can be removed. The others are required, or describe the image
# data, which Glance treats as immutable.
_OPTIONAL = {
    'image': frozenset(
        (
            'name',
            'virtual_size',
            'deactivated',
            'accepted',
            quota.FIELD,
            defaults.FIELD,
            PROPERTIES.prefix,
            SITE_PROPERTIES.prefix,
            TAGS.prefix,
            MEMBERS.prefix,
            MEMBER_STATUSES.prefix,
        )
    ),
    'namespace': frozenset(
        (
            'display_name',
            'description',
            'accepted',
            'object:',
            'property:',
            'label:',
            'type:',
        )
    ),
    'site': frozenset(('site', 'location_keys')),
    'holding': frozenset(('holding', replica_index.FIELD)),
    'placement': frozenset((replica_set.FIELD, PREFETCHES.prefix)),
}
# Fields that accompany other writes. They are reported only if the site wrote
# nothing else.
_INCIDENTAL_FIELDS = (
    'created_at',
    'updated_at',
    SITE_PROPERTIES.prefix,
    MEMBER_STATUSES.prefix,
)
# Record kinds that a single process writes, or that every site would write
# identically.
_SINGLE_WRITER_KINDS = ('resource_type', 'task')
# Replacements for malformed values if no other value is known: unreadable
# image data, and no owner.
_REPAIR_VALUES = {'data': {'status': 'killed', 'bound': False}, 'owner': ''}
_SAFE_VALUES = {
    'visibility': 'private',
    'protected': False,
    'os_hidden': False,
    'min_disk': 0,
    'min_ram': 0,
}


@dataclasses.dataclass(frozen=True)
class SiteWrite:
    """A stored value that a site wrote, and the effect that reverting it would
    have.

    :ivar key: key of the record
    :ivar owner: project that owns the record, or None
    :ivar field: name of the field, or ``ALL`` for the entire record
    :ivar value: the value, formatted for display
    :ivar at: time of the write by that site's clock, in ms since 1970
    :ivar effect: ``DELETED``, ``FIELD_REMOVED``, ``REPLACED`` or ``STAYS``
    :ivar new_value: the field's value after the revert
    """

    key: str
    owner: str | None
    field: str
    value: Any
    at: int
    effect: str
    new_value: Any = None


def site_of(dot: Dot) -> str:
    """Return the name of the site that made a metadata write.

    :param dot: ID of the write, as (writer ID that contains the site name,
        sequence number)
    """
    return incarnation_site(dot[0])


def written_by(
    record: Record, site: str, since_ms: int = 0
) -> dict[str, Siblings]:
    """Return the values in a record that a site wrote, by field name.

    :param since_ms: ignore writes before this time, in ms since 1970
    """
    by_field = {}
    for field, siblings in record.fields.items():
        site_values = {
            dot: value
            for dot, value in siblings.items()
            if site_of(dot) == site
            and clock.milliseconds(value.hlc) >= since_ms
        }
        if site_values:
            by_field[field] = site_values
    return by_field


def revert_changes(
    record: Record, site: str, now_us: int, since_ms: int = 0
) -> dict[str, Any]:
    """Return the field changes that revert a site's writes to a record.

    A deletion is not reverted, because the image data is or will be gone.

    :param now_us: current time in microseconds since 1970
    :param since_ms: revert only writes from this time on, in ms since 1970
    :returns: an empty dictionary if nothing can be reverted
    """
    site_values = written_by(record, site, since_ms)
    if not site_values or record.sealed:
        return {}
    valid = _without_invalid_values(record)
    if _is_deleted(valid):
        return {}
    sole_writer_fields = {
        field
        for field, siblings in site_values.items()
        if len(siblings) == len(record.fields[field])
    }
    invalid_fields = sole_writer_fields - valid.fields.keys()
    if (
        invalid_fields
        and record.kind in _SINGLE_WRITER_KINDS
        or _is_sole_writer(record, site, site_values)
    ):
        if record.kind == 'resource_type' and not invalid_fields:
            return {}  # namespaces of other sites may refer to it
        return {
            **dict.fromkeys(invalid_fields, REMOVED),
            **_deletion(record, now_us),
        }
    changes: dict[str, Any] = {}
    for field, siblings in site_values.items():
        if field not in sole_writer_fields:
            changes[field] = ValueRemoval(frozenset(siblings))
            continue
        replacement = _replacement(record, site, field, now_us)
        if replacement is None and field in invalid_fields:
            replacement = _REPAIR_VALUES.get(field, REMOVED)
        if replacement is not None:
            changes[field] = replacement
    return _with_locations(valid, site_values, changes)


def describe_writes(
    record: Record, site: str, changes: Mapping[str, Any], since_ms: int = 0
) -> list[SiteWrite]:
    """Preview the effect of reverting a site's writes to a record.

    :param changes: the field changes that would revert the writes, by field
        name
    :param since_ms: ignore writes before this time, in ms since 1970
    :returns: the values that the site wrote, each with the effect of the
        revert
    """
    site_values = written_by(record, site, since_ms)
    if not site_values:
        return []
    valid = _without_invalid_values(record)
    values = resolved_values(valid)
    owner = values.get('owner')
    if _is_deleted(valid):
        field = _deletion_field(record)
        return (
            [
                SiteWrite(
                    record.key,
                    owner,
                    field,
                    'deleted',
                    _last_write_ms(site_values[field]),
                    STAYS,
                )
            ]
            if field in site_values
            else []
        )
    if _is_sole_writer(record, site, site_values) or 'deleted' in changes:
        return [
            SiteWrite(
                record.key,
                owner,
                ALL,
                values.get('name'),
                max(map(_last_write_ms, site_values.values())),
                DELETED if changes else STAYS,
            )
        ]
    values_after = _values_after(valid, changes)
    writes = [
        SiteWrite(
            record.key,
            owner,
            field,
            _display_value(
                field, max(siblings.values(), key=lambda value: value.hlc).data
            ),
            _last_write_ms(siblings),
            STAYS
            if field not in changes
            else REPLACED
            if field in values_after
            else FIELD_REMOVED,
            _display_value(field, values_after.get(field)),
        )
        for field, siblings in sorted(site_values.items())
    ]
    significant = [
        entry
        for entry in writes
        if not entry.field.startswith(_INCIDENTAL_FIELDS)
        and (entry.value != entry.new_value or entry.effect == STAYS)
        and entry.value is not None
    ]
    # Some writes leave nothing but a modification time.
    return significant or writes


def _without_invalid_values(record: Record) -> Record:
    """Return a record without its invalid values, which are unsafe to
    interpret.
    """
    if _is_valid(record, record.context, record.fields):
        return record
    fields = {
        field: {
            dot: value
            for dot, value in siblings.items()
            if _is_valid(record, dict([dot]), {field: {dot: value}})
        }
        for field, siblings in record.fields.items()
    }
    return dataclasses.replace(
        record.copy(),
        fields={
            field: siblings for field, siblings in fields.items() if siblings
        },
    )


def _is_valid(
    record: Record, context: Context, fields: dict[str, Siblings]
) -> bool:
    """Return True if a record with only the given values passes validation."""
    try:
        validation.check_record(
            Record(record.kind, record.id, record.creation, context, fields)
        )
    except errors.RecordInvalid:
        return False
    return True


def _last_write_ms(siblings: Siblings) -> int:
    return max(clock.milliseconds(value.hlc) for value in siblings.values())


def _display_value(field: str, data: Any) -> Any:
    """Return a short form of a field value for display, also for a removed
    value.
    """
    if field.startswith((TAGS.prefix, MEMBERS.prefix)) and data is not None:
        return field.partition(':')[2]
    if field in ('created_at', 'updated_at'):
        try:
            return units.moment(data)
        except (TypeError, ValueError, OverflowError):
            return data  # not a valid time
    if not isinstance(data, Mapping):
        return data
    if field == replica_index.FIELD:
        return 'replica index page'
    if data.get('removed'):
        return f'removed: {data.get("value") or data.get("url")}'
    return data.get('url') or data.get('checksum') or visible_content(data)


def _is_sole_writer(
    record: Record, site: str, site_values: Mapping[str, Siblings]
) -> bool:
    """Return True if a site created a record and is its only writer."""
    return (
        record.kind in _CREATED
        and (record.creation is None or record.creation.site == site)
        and all(
            dot in site_values.get(field, ()) or dot[0].startswith(NO_SITE)
            for field, siblings in record.fields.items()
            for dot in siblings
        )
    )


def _deletion_field(record: Record) -> str:
    return 'deletion' if record.kind == 'image' else 'deleted'


def _is_deleted(record: Record) -> bool:
    """Return True if a record is deleted or waits for Glance's scrubber."""
    values = resolved_values(record)
    if record.kind == 'holding':
        return 'holding' in values and not (values['holding'] or {}).get(
            'total'
        )
    deletion = values.get(_deletion_field(record))
    if record.kind != 'image':
        return bool(deletion)
    return bool(
        deletion and (deletion.get('deleted') or deletion.get('status'))
    )


def _deletion(record: Record, now_us: int) -> dict[str, Any]:
    if record.kind == 'image':
        return {
            'updated_at': now_us,
            'deletion': {
                'status': 'deleted',
                'deleted': True,
                'deleted_at': now_us,
                'seen': dict(record.context),
            },
        }
    return {
        'deleted': True,
        'deleted_at': now_us,
        'updated_at': now_us,
        **{field: REMOVED for field in record.fields if ':' in field},
    }


def _replacement(record: Record, site: str, field: str, now_us: int) -> Any:
    """Return the replacement for a field that only the reverted site wrote.

    :returns: a value, ``REMOVED``, or None to leave the field unchanged
    """
    prefix, colon, _ = field.partition(':')
    if prefix + colon in _OPTIONAL.get(record.kind, ()):
        return REMOVED
    if record.creation is None:
        return None
    if field == 'updated_at':
        return now_us
    if field == 'created_at':
        return 1000 * clock.milliseconds(
            collisions.creation_hlc(record.creation)
        )
    if field == 'id':
        return collisions.creation_hlc(record.creation)
    if field == 'home':
        return None if record.creation.site == site else record.creation.site
    return _SAFE_VALUES.get(field)


def _with_locations(
    record: Record,
    site_values: Mapping[str, Siblings],
    changes: Mapping[str, Any],
) -> dict[str, Any]:
    """Add the removal of the site's locations to the changes.

    The locations are kept if an image with data would otherwise have none,
    because its data would be lost.
    """
    site_locations = {
        field: resolve(field, siblings)['removed']
        for field, siblings in site_values.items()
        if LOCATIONS.has(field) and field not in changes
    }
    after = _values_after(record, changes)
    needed = (after.get('data') or {}).get('bound') and not any(
        LOCATIONS.has(field)
        and field not in site_locations
        and not data['removed']
        for field, data in after.items()
    )
    return {
        **changes,
        **{
            field: REMOVED
            for field, removed in site_locations.items()
            if removed or not needed
        },
    }


def _values_after(
    record: Record, changes: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the resolved values of a record with the changes applied."""
    return resolved_values(write(record, '', 0, changes))
