# SPDX-License-Identifier: Apache-2.0
"""Index terms of records: pure functions from a record to its positions.

Terms order bytewise as their values do, with None first, and no two records
share one (they end in the record's id), so that a page can go on behind the
last term of the one before. Image sort terms
carry ``created_at`` and ``id`` behind the value, which is how Glance breaks
ties, so that one walk of an index yields a list in its final order.
"""

import hashlib
import logging
from collections.abc import Collection, Iterator
from typing import Any

from glance_geo import logs
from glance_geo.core import decisions
from glance_geo.core.interfaces.backend import Term
from glance_geo.core.placement import quota, replica_set
from glance_geo.core.records import (
    clock,
    codec,
    deletion_markers,
    field_gc,
    image_fields,
    lifetimes,
    replica_index,
)
from glance_geo.core.records.families import PREFETCHES, PROPERTIES, TAGS
from glance_geo.core.records.record import PENDING, Record
from glance_geo.core.records.resolution import resolve, resolved_values

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

SEEN = 'seen/'
CHANGED = 'changed'
EQUAL = 'image.equal'
GONE = 'gone'
ASIDE = 'aside'
REMOVED = 'removed'
"""Index of the images that hold markers of what was removed from them."""
IMAGE_SORT_KEYS = (
    'created_at',
    'name',
    'status',
    'container_format',
    'disk_format',
    'size',
    'id',
    'updated_at',
)
"""By what lists are sorted; that of most lists is first, for ``has``."""
_SIGN = 1 << 63


def ordered(*values: Any) -> bytes:
    """Return bytes that order as the values do, compared left to right.

    Integers beyond 64 bits, which only a filter can name, are at the ends.
    """
    parts = []
    for value in values:
        if value is None:
            parts.append(b'\0')
        elif isinstance(value, int):
            place = min(max(value + _SIGN, 0), 2 * _SIGN - 1)
            parts.append(b'\1' + place.to_bytes(8, 'big'))
        else:
            text = str(value).encode().replace(b'\0', b'\0\1')
            parts.append(b'\1' + text + b'\0\0')
    return b''.join(parts)


def after(prefix: bytes) -> bytes:
    """Return the first term past all those that begin with a prefix."""
    return prefix + b'\xff' * 24


def kind_index(kind: str) -> str:
    return f'kind/{kind}'


def aside_index(what: str, peer: str | None) -> str:
    """Return the index of what is set aside for one reason, of one peer."""
    return f'{ASIDE}/{what}/{peer or ""}'


def project_index(owner: str) -> str:
    """Return the index of what a project has, deleted records too; its terms
    say how large each is."""
    return f'project/{owner}'


def copies_index(owner: str) -> str:
    """Return the index of a project's images that ask for copies at other
    sites; see ``allowance.of_term``."""
    return f'copies/{owner}'


MARKERS = kind_index('marker')
MARKERS_UNTIL = kind_index('marker/until')
_LISTED = ('namespace', 'resource_type')
_OWNED = ('image', 'namespace', 'task')


def live_index(kind: str) -> str:
    """Return the index of those records of a kind that are not deleted."""
    return f'live/{kind}'


def until(at_us: int) -> bytes:
    """Return how the term of a marker begins that goes at a time."""
    return at_us.to_bytes(8, 'big')


def of(record: Record, numbered: bool = True) -> Iterator[Term]:
    """Yield every term under which a record is indexed.

    :param numbered: by the writes that it has seen, for the sync between
        sites; otherwise by the clock reading of its last change
    """
    yield from least(record, numbered)
    if record.is_marker:
        return
    gone = gone_since(record) or lifetimes.expiry(record)
    if gone is not None:
        if record.kind not in deletion_markers.KINDS_WITHOUT_MARKERS:
            yield Term(GONE, b'%016x/%s' % (gone, record.key.encode()))
    elif record.kind in _LISTED and not record.sealed:
        yield Term(live_index(record.kind), record.id.encode())
    by_kind = _BY_KIND.get(record.kind)
    if by_kind is not None:
        yield from by_kind(record)
    yield from _of_project(record)


def _of_project(record: Record) -> Iterator[Term]:
    owner = record.fields.get('owner')
    if record.kind in _OWNED and owner:
        name = resolve('owner', owner)
        if name:
            yield Term(
                project_index(name),
                b'%s/%08x' % (record.key.encode(), len(codec.encode(record))),
            )


def possible(record: Record, numbered: bool = True) -> list[Term]:
    """Return a record's terms; of one with fields that can't be meant, which
    was stored all the same, those by which it is passed on: it can be
    written, and so be mended."""
    try:
        return list(of(record, numbered))
    except Exception as error:  # whatever a malformed field trips
        INCIDENTS.failed(
            f'{record.key} is kept, but shown nowhere',
            repr(error),
            logging.ERROR,
        )
        return list(least(record, numbered))


def size_in(term: bytes) -> int:
    """Return the size of a record, in bytes, that a project's term says."""
    return int(term[-8:], 16)


def gone_since(record: Record) -> int | None:
    """Return when a record was deleted, in microseconds since 1970; None if
    it lives. Of a marker nobody knows any more: 0."""
    if record.is_marker:
        return 0
    if record.sealed or record.kind == 'site':
        return None  # nobody deletes a site, whatever its fields say
    values = resolved_values(record)
    if record.kind == 'image':
        deletion = values.get('deletion') or {}
        final = (
            deletion.get('deleted')
            and deletion.get('status') != 'pending_delete'
        )
        return deletion.get('deleted_at') if final else None
    if record.kind in deletion_markers.IMAGE_DEPENDENT_KINDS:
        holding = values.get('holding') or {}
        if (
            holding.get('total')
            or values.get(replica_index.FIELD)
            or values.get(replica_set.FIELD)
            or any(map(PREFETCHES.has, values))
        ):
            return None
        # One without any field is as old as can be: it is found, too.
        return 1000 * max(
            (
                clock.milliseconds(value.hlc)
                for name in ('holding', replica_index.FIELD, replica_set.FIELD)
                for value in record.fields.get(name, {}).values()
            ),
            default=1,
        )
    if values.get('deleted'):
        return values.get('deleted_at') or values.get('updated_at')
    return None


def least(record: Record, numbered: bool) -> Iterator[Term]:
    """Yield the terms that do not depend on what the fields say."""
    if record.is_marker and numbered:
        # Short, there are many. Lists of a kind don't meet them.
        name = hashlib.blake2b(record.key.encode(), digest_size=8).digest()
        end = lifetimes.final_expiry(record)
        yield (
            Term(MARKERS, name)
            if end is None
            else Term(MARKERS_UNTIL, until(end) + name)
        )
        return
    if not record.is_marker:
        yield Term(kind_index(record.kind), record.id.encode())
    if numbered:
        yield from _seen(record)
    else:
        last = max(
            (
                value.hlc
                for siblings in record.fields.values()
                for value in siblings.values()
            ),
            default=0,
        )
        # With the key: many records may change within a millisecond.
        yield Term(
            CHANGED,
            b'%016x/%s' % (clock.milliseconds(last), record.key.encode()),
        )


def has(record: Record, indexes: Collection[str], term: bytes) -> bool:
    """Say whether a record is to be found at a position of some index."""
    return any(
        found.value == term and found.index in indexes
        for found in of(record, numbered=False)
    )


def _seen(record: Record) -> Iterator[Term]:
    for incarnation, counter in record.seen.items():
        if counter == PENDING:
            yield Term(SEEN + incarnation, b'', stamped=True)
        else:
            yield Term(SEEN + incarnation, b'%016x' % counter)


def digest(field: str, value: Any) -> bytes:
    """Return what stands for a field's value where only equality matters."""
    return hashlib.blake2b(
        f'{field}\0{value}'.encode(), digest_size=12
    ).digest()


def visibility_scope(visibility: str) -> str:
    return f'visibility={visibility}'


def owner_scope(owner: str) -> str:
    return f'owner={owner}'


def member_scope(member: str | None, status: str) -> str:
    return f'member={member}={status}'


def _image(record: Record) -> Iterator[Term]:
    if record.sealed:
        return  # not shown before it can be read
    shows = resolved_values(record)
    values = image_fields.image_columns(record.id, shows)
    members = list(image_fields.memberships(record))
    if values['deleted']:
        yield Term('image.deleted', record.id.encode())
    else:
        if field_gc.has_field_tombstones(record):
            yield Term(REMOVED, record.id.encode())
        yield from _listed(record.id, values, members)
        asked = decisions.replica_demand(shows) if values['owner'] else None
        if asked is not None:
            yield Term(
                copies_index(values['owner']), quota.to_term(asked, record.id)
            )
        for field, value in _equal(values, shows):
            yield Term(
                EQUAL,
                digest(field, value)
                + ordered(values['created_at'], record.id),
                descends=True,
            )
    if 'moved_from' in record.extra:
        yield Term(
            'image.moved_from', ordered(record.extra['moved_from'], record.id)
        )
    for member in members:
        yield Term('image.member', ordered(member['member'], record.id))
        yield Term('image.member_id', ordered(member['id']))


def _listed(
    id: str, values: dict[str, Any], members: list[Any]
) -> Iterator[Term]:
    """Yield the positions of an image in lists: per sort key, one among all
    images and one in each scope."""
    scopes = ['', '/' + visibility_scope(values['visibility'])]
    if values['owner'] is not None:
        scopes.append('/' + owner_scope(values['owner']))
    if values['visibility'] == 'shared':
        scopes += [
            '/' + member_scope(member['member'], member['status'])
            for member in members
            if not member['deleted']
        ]
    for key in IMAGE_SORT_KEYS:
        term = ordered(values[key], values['created_at'], id)
        for scope in scopes:
            yield Term(f'image.{key}{scope}', term, descends=True)


def _equal(
    values: dict[str, Any], shows: dict[str, Any]
) -> Iterator[tuple[str, Any]]:
    """Yield what an image is found by, beside the columns that sort."""
    for name in ('checksum', 'os_hash_value'):
        yield name, values[name]
    if values['os_hidden']:
        yield 'os_hidden', True
    for field, data in shows.items():
        if TAGS.has(field):
            yield 'tag', TAGS.name(field)
        elif PROPERTIES.has(field) and not data['removed']:
            yield field, data['value']


def _task(record: Record) -> Iterator[Term]:
    values = resolved_values(record)
    if values.get('image_id'):
        yield Term('task.image', ordered(values['image_id'], record.id))


def _namespace(record: Record) -> Iterator[Term]:
    values = resolved_values(record)
    if 'id' in values:
        yield Term('namespace.id', ordered(values['id']))


_BY_KIND = {'image': _image, 'task': _task, 'namespace': _namespace}
