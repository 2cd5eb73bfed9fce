# SPDX-License-Identifier: Apache-2.0
"""Rules for the fields of records: their values, and the sites that may write
them. Pure functions.

What this release knows must have its type and its range, or nobody could list
what is beside it. What it does not know must be plain: it is passed on.
"""

import functools
import json
import math
import re
from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core.placement import defaults, quota, replica_set
from glance_geo.core.records import replica_index
from glance_geo.core.records.families import (
    ANSWERS,
    LOCATIONS,
    MEMBERS,
    OWN,
    PROPERTIES,
    STAGED,
    TAGS,
)
from glance_geo.core.records.record import Dot, Record
from glance_geo.core.records.site_properties import noted_by
from glance_geo.core.topology import incarnation_site

SITES_MAXIMUM = 4096
NAME = re.compile(r'[^\x00-\x1f\x7f]{1,255}')
_DEEPEST = 32
_UUID_BYTES = 16
_LINE_MAXIMUM = 1024
# Index terms can order integers below this. Glance can show times in the
# years 1 to 9999, here in microseconds since 1970.
_INTEGER = 1 << 63
_TIMES = range(-62_135_596_800_000_000, 253_402_300_800_000_000)

Check = Callable[[Any], bool]


def is_name(value: object) -> bool:
    """Say whether this is a short text that can be shown as it is."""
    return type(value) is str and len(value) <= 255 and _is_shown(value)


@functools.lru_cache(4 * SITES_MAXIMUM)
def _is_shown(text: str) -> bool:
    # Those of sites come again and again, hundreds in each vector.
    return bool(NAME.fullmatch(text))


def is_count(value: object) -> bool:
    """Say whether this can count something."""
    return type(value) is int and 0 <= value < _INTEGER


def is_plain(value: object, deepest: int = _DEEPEST) -> bool:
    """Say whether a value of unknown meaning can be kept and passed on: it
    can be written again, equals itself, and has texts for names."""
    if isinstance(value, Mapping):
        return deepest > 0 and all(
            type(name) is str and is_plain(its, deepest - 1)
            for name, its in value.items()
        )
    if isinstance(value, list | tuple):
        return deepest > 0 and all(is_plain(its, deepest - 1) for its in value)
    if isinstance(value, float):
        return math.isfinite(value)
    return value is None or isinstance(value, str | bytes | int)


def _integer(value: Any) -> bool:
    return type(value) is int and abs(value) < _INTEGER


def _minimum(value: Any) -> bool:
    """Return True for a ``min_disk`` or ``min_ram`` that Glance accepts."""
    return type(value) is int and 0 <= value < 1 << 31


def _time(value: Any) -> bool:
    return value is None or (type(value) is int and value in _TIMES)


def _moment(value: Any) -> bool:
    return value is not None and _time(value)


def _text(value: Any) -> bool:
    return type(value) is str


def _line(value: Any) -> bool:
    """Say whether this is a text as lists show it of each image."""
    return type(value) is str and len(value) <= _LINE_MAXIMUM


def _flag(value: Any) -> bool:
    return value is None or type(value) is bool


def _optional(check: Check) -> Check:
    return lambda value: value is None or check(value)


def _one_of(*values: str | None) -> Check:
    return lambda value: (
        (value is None or type(value) is str) and value in values
    )


def _integers(value: Any) -> bool:
    return type(value) in (list, tuple) and all(map(_integer, value))


def _names(value: Any) -> bool:
    return (
        type(value) in (list, tuple)
        and len(value) <= SITES_MAXIMUM
        and all(map(is_name, value))
    )


def _bytes(value: Any) -> bool:
    return type(value) is bytes


def _images(value: Any) -> bool:
    return type(value) in (list, tuple) and all(
        is_name(each) or (type(each) is bytes and len(each) == _UUID_BYTES)
        for each in value
    )


def _json(value: Any) -> bool:
    try:
        return is_plain(json.loads(value))
    except (TypeError, ValueError, RecursionError):
        return False


def _location_metadata(value: Any) -> bool:
    # Glance joins the store names of every image in a list into one string.
    metadata = json.loads(value) if _json(value) else None
    return isinstance(metadata, dict) and isinstance(
        metadata.get('store'), str | None
    )


def _texts(value: Any) -> bool:
    return isinstance(value, Mapping) and all(
        _text(key) and _text(its) for key, its in value.items()
    )


def is_context(value: object, end: int = _INTEGER) -> bool:
    """Say whether this maps incarnations to numbers of writes."""
    return isinstance(value, Mapping) and all(
        is_name(name) and type(number) is int and 0 <= number < end
        for name, number in value.items()
    )


def _map(needed: Mapping[str, Check] | None = None, **known: Check) -> Check:
    """Return a check of a map: what it must have, and what it may have."""
    needed = needed or {}
    checks = {**known, **needed}

    def check(value: Any) -> bool:
        return (
            isinstance(value, Mapping)
            and all(name in value for name in needed)
            and all(
                checks[name](its)
                if name in checks
                # Whoever orders them, or writes JSON, can't have others.
                else type(name) is str and is_plain(its)
                for name, its in value.items()
            )
        )

    return check


_PAGE = _map(
    {
        'images': _bytes,
        'told': _bytes,
        'sources': _names,
        'seen': is_context,
        'apart': _bytes,
        'taken': _images,
    }
)
_STATUSES = _one_of(
    'queued',
    'saving',
    'uploading',
    'importing',
    'active',
    'deactivated',
    'killed',
    'pending_delete',
    'deleted',
    None,
)
_DATES: dict[str, Check] = dict.fromkeys(
    ('deleted_at', 'created_at', 'updated_at'), _time
)
_MAYBE_TEXT, _MAYBE_LINE = _optional(_text), _optional(_line)
_FIELDS: dict[str, dict[str, Check]] = {
    'image': {
        **dict.fromkeys(
            ('name', 'owner', 'disk_format', 'container_format', 'home'),
            _MAYBE_LINE,
        ),
        'virtual_size': _optional(is_count),
        'min_disk': _optional(_minimum),
        'min_ram': _optional(_minimum),
        'visibility': _one_of(
            'public', 'community', 'shared', 'private', None
        ),
        'protected': _flag,
        'os_hidden': _flag,
        'deactivated': _flag,
        'accepted': _flag,
        **_DATES,
        'data': _map(
            size=_optional(is_count),
            checksum=_MAYBE_LINE,
            os_hash_algo=_MAYBE_LINE,
            os_hash_value=_MAYBE_LINE,
            status=_STATUSES,
            bound=_flag,
        ),
        'deletion': _map(
            status=_STATUSES, deleted=_flag, deleted_at=_time, seen=is_context
        ),
        defaults.FIELD: _optional(
            _map({'sets': _texts}, site=is_name, asks=is_name)
        ),
        quota.FIELD: _optional(is_name),
    },
    'namespace': {
        'id': _integer,
        'deleted': _flag,
        'protected': _flag,
        **dict.fromkeys(('owner', 'display_name', 'visibility'), _MAYBE_LINE),
        'description': _MAYBE_TEXT,
        **_DATES,
    },
    'resource_type': {
        'id': _integer,
        'deleted': _flag,
        'protected': _flag,
        **_DATES,
    },
    'task': {
        'deleted': _flag,
        'expires_at': _time,
        'input': _optional(_json),
        'result': _optional(_json),
        **dict.fromkeys(
            ('type', 'status', 'owner', 'image_id', 'request_id', 'user_id'),
            _MAYBE_LINE,
        ),
        'message': _MAYBE_TEXT,
        **_DATES,
    },
    'site': {
        'site': _optional(
            _map(
                name=_text,
                node=_text,
                reads=is_count,
                pages=_flag,
                peers=_names,
                address=_optional(is_name),
                release=_optional(is_name),
                zone=_optional(is_name),
                free=_optional(is_count),
                nodes=_optional(_texts),
            )
        ),
        'retired': _optional(
            _map(
                {'by': is_name},
                at=is_count,
                admitted=_optional(_map({'by': is_name}, at=is_count)),
            )
        ),
        'location_keys': _texts,
        'invited': _names,
        'leaving': _flag,
    },
    'holding': {
        'holding': _optional(
            _map(
                dict.fromkeys(('image', 'site', 'node', 'manifest'), _text)
                | dict.fromkeys(('here', 'total', 'stored'), is_count),
                source=_optional(is_name),
                kept=_optional(is_name),
                data=_optional(is_count),
                cid=_MAYBE_TEXT,
                store=_MAYBE_TEXT,
                pull=_optional(
                    _map(
                        state=is_name,
                        since=_time,
                        error=_optional(is_name),
                        next=_time,
                        pause=_optional(is_count),
                        fill=_optional(is_name),
                    )
                ),
            )
        ),
        replica_index.FIELD: _optional(
            lambda value: _PAGE(value) and replica_index.is_sound(value)
        ),
    },
    'placement': {
        replica_set.FIELD: _optional(
            _map(
                {'sites': _names, 'why': is_name},
                copies=is_count,
                lacking=is_count,
                each=is_count,
            )
        )
    },
}
_PROPERTY = _map({'value': _MAYBE_TEXT, 'removed': _flag})
_CONTENT = {'order': _integers, 'created_at': _time, 'updated_at': _time}
_PREFIXED: dict[str, dict[str, Check]] = {
    'image': {
        PROPERTIES.prefix: _PROPERTY,
        OWN.prefix: _PROPERTY,
        TAGS.prefix: _integers,
        MEMBERS.prefix: _map(
            {
                'id': _integer,
                'removed': _flag,
                'can_share': _flag,
                'created_at': _time,
            }
        ),
        ANSWERS.prefix: _map(
            {
                'status': _one_of('pending', 'accepted', 'rejected'),
                'updated_at': _time,
            }
        ),
        LOCATIONS.prefix: _map(
            {
                'url': _text,
                'metadata': _location_metadata,
                'status': _text,
                'removed': _flag,
                'order': _integers,
                'site': _optional(is_name),
            },
            deleted_at=_time,
        ),
    },
    'namespace': {
        'object:': _map(
            {**_CONTENT, 'json_schema': _json},
            id=_integer,
            description=_MAYBE_TEXT,
            required=_MAYBE_TEXT,
        ),
        'property:': _map({**_CONTENT, 'json_schema': _json}, id=_integer),
        'label:': _map(_CONTENT, id=_integer),
        'type:': _map(
            _CONTENT, prefix=_MAYBE_TEXT, properties_target=_MAYBE_TEXT
        ),
    },
    'placement': {STAGED.prefix: _map({'until': _moment}, by=_time)},
}


def is_field(kind: str, name: str) -> bool:
    """Say whether a record of a kind can have a field of that name."""
    if kind == 'placement' and STAGED.has(name):
        return is_name(STAGED.name(name))
    if kind != 'image' or not LOCATIONS.has(name):
        return True
    number = LOCATIONS.name(name)
    return (
        number.isdecimal()
        and number.isascii()
        and len(number) < 20
        and int(number) < _INTEGER
    )


def is_value(kind: str, name: str, value: object) -> bool:
    """Say whether a field can hold a value."""
    check = _FIELDS.get(kind, {}).get(name)
    if check is None:
        check = next(
            (
                its
                for prefix, its in _PREFIXED.get(kind, {}).items()
                if name.startswith(prefix)
            ),
            is_plain,
        )
    return check(value)


_OF_SITES = ('site', 'location_keys', 'invited', 'leaving', 'position')

OF_ONE_SITE = ('site', 'holding')
"""Kinds of records in which a site describes itself."""


def writer(found: Record, name: str, value: Any) -> str | None:
    """Return the site that alone may write a value; None: every site may.

    What a site says of itself, of what it holds, of files in its own stores,
    which it reads and frees, and what its Glance notes: to a host named there
    it would send users' tokens. That a site which was retired holds nothing is
    for others to say.
    """
    if found.kind == 'site' and name in _OF_SITES:
        return found.id
    if found.kind == 'holding' and name == 'holding' and value:
        own: str | None = value['site']
        return own if value['total'] or value['here'] else None
    if found.kind == 'holding' and name == replica_index.FIELD and value:
        return replica_index.site_of(replica_index.owner_of(found.id))
    if found.kind == 'image' and LOCATIONS.has(name):
        named: str | None = value['site']
        return named
    if found.kind == 'image' and OWN.has(name):
        return noted_by(name)
    return None


def is_of(dot: Dot, site: str) -> bool:
    """Say whether a write has a number of a site."""
    return (incarnation_site(dot[0]) or dot[0]) == site
