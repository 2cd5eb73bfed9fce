# SPDX-License-Identifier: Apache-2.0
"""The schema of record fields: their valid values, and which site may write
them.

A known field must have the right type and range, because one bad value could
break every listing that includes its record. An unknown field, which a newer
release may have written, must be plain data so that it can be forwarded.
"""

import functools
import json
import math
import re
from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core.placement import defaults, lazy_boot, replica_set
from glance_geo.core.records import replica_index
from glance_geo.core.records.families import (
    LOCATIONS,
    MEMBER_STATUSES,
    MEMBERS,
    PREFETCHES,
    PROPERTIES,
    SITE_PROPERTIES,
    TAGS,
)
from glance_geo.core.records.record import Dot, Record
from glance_geo.core.records.site_properties import site_of_field
from glance_geo.core.topology import site_of

SITES_MAXIMUM = 4096
NAME = re.compile(r'[^\x00-\x1f\x7f]{1,255}')
_MAX_DEPTH = 32
_UUID_BYTES = 16
_LINE_MAXIMUM = 1024
# Integers must be below this bound to be sortable in an index. Times, in
# microseconds since 1970, must be in the years 1 to 9999 for Glance to show
# them.
_INTEGER = 1 << 63
_TIMES = range(-62_135_596_800_000_000, 253_402_300_800_000_000)

Check = Callable[[Any], bool]


def is_name(value: object) -> bool:
    """Return True for a string of 1 to 255 characters without control
    characters.
    """
    return type(value) is str and len(value) <= 255 and _is_printable(value)


@functools.lru_cache(4 * SITES_MAXIMUM)
def _is_printable(text: str) -> bool:
    # Cached, because each version vector repeats hundreds of the same names.
    return bool(NAME.fullmatch(text))


def is_count(value: object) -> bool:
    """Return True for a non-negative integer below 2 ** 63."""
    return type(value) is int and 0 <= value < _INTEGER


def is_plain(value: object, max_depth: int = _MAX_DEPTH) -> bool:
    """Return True if a value of unknown meaning is safe to store and forward.

    Such a value consists only of None, strings, bytes, integers, finite
    floats, lists, and maps with string keys.

    :param max_depth: maximum nesting depth of lists and maps
    """
    if isinstance(value, Mapping):
        return max_depth > 0 and all(
            type(name) is str and is_plain(item, max_depth - 1)
            for name, item in value.items()
        )
    if isinstance(value, list | tuple):
        return max_depth > 0 and all(
            is_plain(item, max_depth - 1) for item in value
        )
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
    """Return True for a string that is short enough to appear in listings."""
    return type(value) is str and len(value) <= _LINE_MAXIMUM


def _boot_profile(value: Any) -> bool:
    return _text(value) and lazy_boot.is_profile(value)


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
        is_name(image) or (type(image) is bytes and len(image) == _UUID_BYTES)
        for image in value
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
        _text(key) and _text(item) for key, item in value.items()
    )


def is_context(value: object, end: int = _INTEGER) -> bool:
    """Return True if a value is a well-formed version vector.

    A version vector maps writer names (incarnations) to non-negative write
    counters.

    :param end: exclusive upper bound for the counters
    """
    return isinstance(value, Mapping) and all(
        is_name(name) and type(number) is int and 0 <= number < end
        for name, number in value.items()
    )


def _map(
    mandatory: Mapping[str, Check] | None = None, **optional: Check
) -> Check:
    """Return a validator for a map with required and optional keys."""
    mandatory = mandatory or {}
    checks = {**optional, **mandatory}

    def check(value: Any) -> bool:
        return (
            isinstance(value, Mapping)
            and all(name in value for name in mandatory)
            and all(
                checks[name](item)
                if name in checks
                # Keys must be strings, so that they can be sorted and written
                # as JSON.
                else type(name) is str and is_plain(item)
                for name, item in value.items()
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
# Accepts None or a text.
_MAYBE_TEXT = _optional(_text)
# Accepts None or a short text, such as a name.
_MAYBE_LINE = _optional(_line)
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
        'requested_by': is_name,
        PROPERTIES.field(lazy_boot.PROFILE): _map(
            {'value': _optional(_boot_profile), 'removed': _flag}
        ),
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
            status=_STATUSES,
            deleted=_flag,
            deleted_at=_time,
            seen=is_context,
            by=is_name,
        ),
        defaults.FIELD: _optional(
            _map({'sets': _texts}, site=is_name, asks=is_name)
        ),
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
                address=_MAYBE_LINE,
                release=_optional(is_name),
                role=_optional(is_name),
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
        'role': is_name,
        'zone': _optional(is_name),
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
            lambda value: _PAGE(value) and replica_index.is_valid_page(value)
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
        SITE_PROPERTIES.prefix: _PROPERTY,
        TAGS.prefix: _integers,
        MEMBERS.prefix: _map(
            {
                'id': _integer,
                'removed': _flag,
                'can_share': _flag,
                'created_at': _time,
            }
        ),
        MEMBER_STATUSES.prefix: _map(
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
    'placement': {
        PREFETCHES.prefix: _map({'until': _moment}, by=_time, drained=is_name)
    },
}


def is_field(kind: str, name: str) -> bool:
    """Return True if ``name`` is a well-formed name for a record field.

    Only two groups of fields have restricted names: an image's locations, and
    the requests to prefetch an image to a site.

    :param kind: type of the metadata record, such as ``image``
    """
    if kind == 'placement' and PREFETCHES.has(name):
        return is_name(PREFETCHES.name(name))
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
    """Return True if a value has the type and range that a record field
    requires.

    Unknown fields accept any plain data.

    :param kind: kind of the record, such as ``image``
    :param name: name of the field
    """
    check = _FIELDS.get(kind, {}).get(name)
    if check is None:
        check = next(
            (
                candidate
                for prefix, candidate in _PREFIXED.get(kind, {}).items()
                if name.startswith(prefix)
            ),
            is_plain,
        )
    return check(value)


_SELF_WRITTEN_SITE_FIELDS = (
    'site',
    'location_keys',
    'invited',
    'leaving',
    'position',
)

SELF_WRITTEN_KINDS = ('site', 'holding')
"""Record kinds in which a site describes itself."""


def exclusive_writer(record: Record, name: str, value: Any) -> str | None:
    """Return the only site that may write a field value, or None for any.

    This prevents a peer from forging another site's data. Only a site itself
    may write:

    - its description and the reports of the replicas that it stores
    - image locations in its site-local stores, which it reads and deletes
    - Glance's internal properties at that site, which name hosts that receive
      users' tokens

    Any site may report that a site has no replica, because a retired site
    cannot.

    :param name: name of the field in ``record``
    """
    if record.kind == 'site' and name in _SELF_WRITTEN_SITE_FIELDS:
        return record.id
    if record.kind == 'holding' and name == 'holding' and value:
        reporting_site: str | None = value['site']
        return reporting_site if value['total'] or value['here'] else None
    if record.kind == 'holding' and name == replica_index.FIELD and value:
        return site_of(replica_index.owner_of(record.id))
    if record.kind == 'image' and LOCATIONS.has(name):
        location_site: str | None = value['site']
        return location_site
    if record.kind == 'image' and SITE_PROPERTIES.has(name):
        return site_of_field(name)
    return None


def is_written_by(dot: Dot, site: str) -> bool:
    """Return True if the write that ``dot`` identifies was made by the given
    site.

    A reissued dot gives its site no rights, so it does not count.
    """
    return (dot[0].rpartition('.')[0] or dot[0]) == site
