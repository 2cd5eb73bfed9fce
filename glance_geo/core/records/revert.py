# SPDX-License-Identifier: Apache-2.0
"""Taking the writes of a site that is not to be trusted out of records. Pure
functions.

Each value stands under the dot of its write, which names the site. Taking a
site's values away is a write like any other: it has seen them, so that no sync
brings them back, and it leaves alone what other sites wrote.

A field that Glance can't do without gets a value that gives nobody anything.
Where there is none (whose an image is, what its bits are) the site's value
stays, and people decide.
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
    Siblings,
    ValueRemoval,
    write,
)
from glance_geo.core.records.resolution import outcome, resolve, shown
from glance_geo.core.topology import incarnation_site

DELETED, TAKEN, GIVES_WAY, STAYS = 'deleted', 'removed', 'replaced', 'stays'
"""Fates of a site's value: the whole record goes; the field goes; another
value takes its place; the value stays."""

ALL = '(all of it)'
"""Stands for all fields of a record that one site alone wrote."""

_CREATED = ('image', 'namespace', 'resource_type', 'task')
# Fields that a record can do without. The others are needed, or describe an
# image's bits, which Glance lets nobody change.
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
            OWN.prefix,
            TAGS.prefix,
            MEMBERS.prefix,
            ANSWERS.prefix,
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
    'placement': frozenset((replica_set.FIELD, STAGED.prefix)),
}
# Fields that come with each write: they are reported only if the site wrote
# nothing else.
_MADE = ('created_at', 'updated_at', OWN.prefix, ANSWERS.prefix)
# Records that one process of one site writes, or that any site would write
# alike.
_MADE_BY_ONE = ('resource_type', 'task')
# Replacements for malformed values where no other value is known: bits that
# nobody can read, an owner who is nobody.
_MENDED = {'data': {'status': 'killed', 'bound': False}, 'owner': ''}
_HARMLESS = {
    'visibility': 'private',
    'protected': False,
    'os_hidden': False,
    'min_disk': 0,
    'min_ram': 0,
}


@dataclasses.dataclass(frozen=True)
class SiteWrite:
    """Something that a site wrote, and that is there still.

    :ivar key: of the record
    :ivar owner: the project that has the record; None: nobody
    :ivar field: of the record, or ``ALL``
    :ivar value: as a person reads it
    :ivar at: when, as that site's clock said, in ms since 1970
    :ivar becomes: ``DELETED``, ``TAKEN``, ``GIVES_WAY`` or ``STAYS``
    :ivar then: the field's value then
    """

    key: str
    owner: str | None
    field: str
    value: Any
    at: int
    becomes: str
    then: Any = None


def site_of(dot: Dot) -> str:
    """Return the site whose write has a dot."""
    return incarnation_site(dot[0])


def written_by(
    record: Record, site: str, since_ms: int = 0
) -> dict[str, Siblings]:
    """Return field -> those of its values that a site wrote, since a time in
    ms since 1970."""
    found = {}
    for field, siblings in record.fields.items():
        its = {
            dot: value
            for dot, value in siblings.items()
            if site_of(dot) == site
            and clock.milliseconds(value.hlc) >= since_ms
        }
        if its:
            found[field] = its
    return found


def without(
    record: Record, site: str, now_us: int, since_ms: int = 0
) -> dict[str, Any]:
    """Return the changes by which what a site wrote leaves a record; none,
    if nothing of it can.

    What was deleted stays so: its bits are gone, or will be.

    :param now_us: the time, in microseconds since 1970
    :param since_ms: only what was written from this time on
    """
    its = written_by(record, site, since_ms)
    if not its or record.sealed:
        return {}
    sound = _sound(record)
    if _is_deleted(sound):
        return {}
    alone = {
        field
        for field, siblings in its.items()
        if len(siblings) == len(record.fields[field])
    }
    broken = alone - sound.fields.keys()
    if broken and record.kind in _MADE_BY_ONE or _is_alone(record, site, its):
        if record.kind == 'resource_type' and not broken:
            return {}  # namespaces of other sites may name it
        return {**dict.fromkeys(broken, REMOVED), **_deletion(record, now_us)}
    changes: dict[str, Any] = {}
    for field, siblings in its.items():
        if field not in alone:
            changes[field] = ValueRemoval(frozenset(siblings))
            continue
        instead = _instead(record, site, field, now_us)
        if instead is None and field in broken:
            instead = _MENDED.get(field, REMOVED)
        if instead is not None:
            changes[field] = instead
    return _with_locations(sound, its, changes)


def tell(
    record: Record, site: str, changes: Mapping[str, Any], since_ms: int = 0
) -> list[SiteWrite]:
    """Return a site's values in a record, each with its fate under some
    changes.

    :param changes: what ``without`` returned
    """
    its = written_by(record, site, since_ms)
    if not its:
        return []
    sound = _sound(record)
    values = shown(sound)
    owner = values.get('owner')
    if _is_deleted(sound):
        field = _deletion_field(record)
        return (
            [
                SiteWrite(
                    record.key,
                    owner,
                    field,
                    'deleted',
                    _last(its[field]),
                    STAYS,
                )
            ]
            if field in its
            else []
        )
    if _is_alone(record, site, its) or 'deleted' in changes:
        return [
            SiteWrite(
                record.key,
                owner,
                ALL,
                values.get('name'),
                max(map(_last, its.values())),
                DELETED if changes else STAYS,
            )
        ]
    then = _after(sound, changes)
    found = [
        SiteWrite(
            record.key,
            owner,
            field,
            _text(
                field, max(siblings.values(), key=lambda value: value.hlc).data
            ),
            _last(siblings),
            STAYS
            if field not in changes
            else GIVES_WAY
            if field in then
            else TAKEN,
            _text(field, then.get(field)),
        )
        for field, siblings in sorted(its.items())
    ]
    told = [
        each
        for each in found
        if not each.field.startswith(_MADE)
        and (each.value != each.then or each.becomes == STAYS)
        and each.value is not None
    ]
    # Of some writes nothing is left but the time of the change.
    return told or found


def _sound(record: Record) -> Record:
    """Return a record without the values that can't be meant, which an earlier
    release took in: nothing may be asked of them."""
    if _can_be_meant(record, record.context, record.fields):
        return record
    fields = {
        field: {
            dot: value
            for dot, value in siblings.items()
            if _can_be_meant(record, dict([dot]), {field: {dot: value}})
        }
        for field, siblings in record.fields.items()
    }
    return dataclasses.replace(
        record.copy(),
        fields={
            field: siblings for field, siblings in fields.items() if siblings
        },
    )


def _can_be_meant(
    record: Record, context: Context, fields: dict[str, Siblings]
) -> bool:
    """Say whether a record can have some of its values."""
    try:
        validation.record(
            Record(record.kind, record.id, record.creation, context, fields)
        )
    except errors.RecordInvalid:
        return False
    return True


def _last(siblings: Siblings) -> int:
    return max(clock.milliseconds(value.hlc) for value in siblings.values())


def _text(field: str, data: Any) -> Any:
    """Return a field's value in few words, also one that was taken away."""
    if field.startswith((TAGS.prefix, MEMBERS.prefix)) and data is not None:
        return field.partition(':')[2]
    if field in ('created_at', 'updated_at'):
        try:
            return units.moment(data)
        except (TypeError, ValueError, OverflowError):
            return data  # no time that there is
    if not isinstance(data, Mapping):
        return data
    if field == replica_index.FIELD:
        return 'a page of images'
    if data.get('removed'):
        return f'removed: {data.get("value") or data.get("url")}'
    return data.get('url') or data.get('checksum') or outcome(data)


def _is_alone(record: Record, site: str, its: Mapping[str, Siblings]) -> bool:
    """Say whether a site created a record, and no other one wrote in it."""
    return (
        record.kind in _CREATED
        and (record.creation is None or record.creation.site == site)
        and all(
            dot in its.get(field, ()) or dot[0].startswith(NO_SITE)
            for field, siblings in record.fields.items()
            for dot in siblings
        )
    )


def _deletion_field(record: Record) -> str:
    return 'deletion' if record.kind == 'image' else 'deleted'


def _is_deleted(record: Record) -> bool:
    """Say whether a record is deleted, or waits for its scrubber."""
    values = shown(record)
    if record.kind == 'holding':
        return 'holding' in values and not (values['holding'] or {}).get(
            'total'
        )
    said = values.get(_deletion_field(record))
    if record.kind != 'image':
        return bool(said)
    return bool(said and (said.get('deleted') or said.get('status')))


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


def _instead(record: Record, site: str, field: str, now_us: int) -> Any:
    """Return the replacement in a field that only one site has written: a
    value, or ``REMOVED``; None: the field stays as it is."""
    prefix, colon, _ = field.partition(':')
    if prefix + colon in _OPTIONAL.get(record.kind, ()):
        return REMOVED
    if record.creation is None:
        return None
    if field == 'updated_at':
        return now_us
    if field == 'created_at':
        return 1000 * clock.milliseconds(collisions.reading(record.creation))
    if field == 'id':
        return collisions.reading(record.creation)
    if field == 'home':
        return None if record.creation.site == site else record.creation.site
    return _HARMLESS.get(field)


def _with_locations(
    record: Record, its: Mapping[str, Siblings], changes: Mapping[str, Any]
) -> dict[str, Any]:
    """Add to changes the site's locations, unless an image that has bits
    would be left without any: then they would be lost."""
    mine = {
        field: resolve(field, siblings)['removed']
        for field, siblings in its.items()
        if LOCATIONS.has(field) and field not in changes
    }
    after = _after(record, changes)
    needed = (after.get('data') or {}).get('bound') and not any(
        LOCATIONS.has(field) and field not in mine and not data['removed']
        for field, data in after.items()
    )
    return {
        **changes,
        **{
            field: REMOVED
            for field, removed in mine.items()
            if removed or not needed
        },
    }


def _after(record: Record, changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the shown values of a record after some changes."""
    return shown(write(record, '', 0, changes))
