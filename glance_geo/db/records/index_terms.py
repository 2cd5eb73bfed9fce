# SPDX-License-Identifier: Apache-2.0
"""Pure functions that compute the index terms (sort keys) of a record.

Terms sort bytewise in the order of their values, with None first. They end in
the record's ID, so a page can resume after the last term of the previous page.
Image sort terms append ``created_at`` and ``id`` to the value, as Glance does
to break ties, so one index scan yields a list in its final order.
"""

import hashlib
import logging
from collections.abc import Collection, Iterator
from typing import Any

from glance_geo import logs
from glance_geo.core.interfaces.backend import Term
from glance_geo.core.placement import replica_set
from glance_geo.core.records import (
    clock,
    codec,
    deletion_markers,
    field_gc,
    image_fields,
    lifetimes,
    replica_index,
    trash,
)
from glance_geo.core.records.families import PREFETCHES, PROPERTIES, TAGS
from glance_geo.core.records.record import PENDING, Record
from glance_geo.core.records.resolution import resolve, resolved_values
from glance_geo.core.user_messages import describe_record

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

SEEN = 'seen/'
CHANGED = 'changed'
EQUAL = 'image.equal'
GONE = 'gone'
QUARANTINE = 'aside'
REMOVED = 'removed'
"""Index of the images that contain tombstones of removed fields."""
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
"""Sort keys of image lists. The most common is first, to speed up ``has``."""
UNSCOPED_SORT_KEYS = ('created_at', 'name')
"""Sort keys that also have an index of all images.

For the other keys, the indexes of the four visibilities together list every
image. These two serve the most frequent queries, which must take one scan.
"""
VISIBILITIES = ('public', 'community', 'shared', 'private')
_SIGN = 1 << 63


def ordered(*values: Any) -> bytes:
    """Encode values as bytes that sort in the same order as their tuple.

    None sorts first. Integers beyond 64 bits, which occur only in filters, are
    clamped.
    """
    parts = []
    for value in values:
        if value is None:
            parts.append(b'\0')
        elif isinstance(value, int):
            biased = min(max(value + _SIGN, 0), 2 * _SIGN - 1)
            parts.append(b'\1' + biased.to_bytes(8, 'big'))
        else:
            text = str(value).encode().replace(b'\0', b'\0\1')
            parts.append(b'\1' + text + b'\0\0')
    return b''.join(parts)


def after(prefix: bytes) -> bytes:
    """Return the upper bound for a prefix scan of a secondary index.

    The result sorts after the index's sort keys that start with ``prefix``.
    """
    return prefix + b'\xff' * 24


def kind_index(kind: str) -> str:
    """Return the name of the index that lists all records of a kind."""
    return f'kind/{kind}'


def quarantine_index(category: str, peer: str | None) -> str:
    """Return the name of the index that lists a group of quarantined records.

    :param category: why the records were quarantined, such as ``refused``
        (failed validation) or ``damaged`` (unreadable)
    :param peer: the site that sent the records; None for local records
    """
    return f'{QUARANTINE}/{category}/{peer or ""}'


def project_index(owner: str, is_deleted: bool = False) -> str:
    """Return the name of the index that lists a project's records.

    Each sort key ends with the record's size, so that the project's metadata
    usage can be summed without reading the records.

    :param owner: ID of the project
    :param is_deleted: select the index of the deleted records instead
    """
    return f'{"deleted" if is_deleted else "project"}/{owner}'


MARKERS = kind_index('marker')
MARKERS_UNTIL = kind_index('marker/until')
_LISTED = ('namespace', 'resource_type')
_OWNED = ('image', 'namespace', 'task')


def live_index(kind: str) -> str:
    """Return the name of the index that lists undeleted records of a kind.

    :param kind: the type of record, such as ``image``
    """
    return f'live/{kind}'


def until(at_us: int) -> bytes:
    """Encode an expiry time as the prefix of a sort key in an index.

    Garbage collection scans this index for expired deletion markers.

    :param at_us: microseconds since 1970
    """
    return at_us.to_bytes(8, 'big')


def of(
    record: Record, numbered: bool = True, size: int | None = None
) -> Iterator[Term]:
    """Yield every secondary index entry (index and sort key) of a record.

    :param numbered: if True, index the record by the sequence numbers of its
        writes, for replication; if False, by the time of its last change
    :param size: the record's encoded size in bytes, if the caller knows it
    """
    yield from minimal_terms(record, numbered)
    if record.is_marker:
        return
    gone = deletion_time(record) or lifetimes.expiry(record)
    if gone is not None:
        if record.kind not in deletion_markers.KINDS_WITHOUT_MARKERS:
            yield Term(GONE, b'%016x/%s' % (gone, record.key.encode()))
    elif record.kind in _LISTED and not record.sealed:
        yield Term(live_index(record.kind), record.id.encode())
    by_kind = _BY_KIND.get(record.kind)
    if by_kind is not None:
        yield from by_kind(record)
    yield from _of_project(record, size)


def _of_project(record: Record, size: int | None) -> Iterator[Term]:
    owner = record.fields.get('owner')
    if record.kind in _OWNED and owner:
        name = resolve('owner', owner)
        if name:
            if size is None:
                size = len(codec.encode(record))
            yield Term(
                project_index(name, is_deleted(record)),
                b'%s/%08x' % (record.key.encode(), size),
            )


def best_effort_terms(
    record: Record, numbered: bool = True, size: int | None = None
) -> list[Term]:
    """Return a record's secondary index entries, even if it is malformed.

    For a malformed record, log an error and return only the entries that
    replication needs, so that the record can still be written and repaired.

    :param numbered: if True, index the record by the sequence numbers of its
        writes; if False, by the time of its last change
    :param size: the record's encoded size in bytes, if the caller knows it
    """
    try:
        return list(of(record, numbered, size))
    except Exception as error:  # malformed fields can raise anything
        INCIDENTS.failed(
            f'Indexing {describe_record(record.key)} (the record is stored '
            f'but not listed)',
            repr(error),
            logging.ERROR,
        )
        return list(minimal_terms(record, numbered))


def size_in(term: bytes) -> int:
    """Return a record's size in bytes from its per-project index entry.

    :param term: the record's sort key in that index, which ends with the size
        as eight hexadecimal digits
    """
    return int(term[-8:], 16)


def is_deleted(record: Record) -> bool:
    """Return True if a record is deleted, or awaits Glance's scrubber."""
    return trash.is_deleted(record) or (
        record.kind != 'image' and deletion_time(record) is not None
    )


def deletion_time(record: Record) -> int | None:
    """Return the deletion time of a record in microseconds since 1970.

    :returns: None for a live record, and 0 for a deletion marker, which does
        not store the time
    """
    if record.is_marker:
        return 0
    if record.sealed or record.kind == 'site':
        return None  # site records are never deleted
    values = resolved_values(record)
    if record.kind == 'image':
        deletion = values.get('deletion') or {}
        final = (
            deletion.get('deleted')
            and deletion.get('status') != 'pending_delete'
        )
        return deletion.get('deleted_at') if final else None
    if record.kind in deletion_markers.IMAGE_DEPENDENT_KINDS:
        report = values.get('holding') or {}
        if (
            report.get('total')
            or values.get(replica_index.FIELD)
            or values.get(replica_set.FIELD)
            or any(map(PREFETCHES.has, values))
        ):
            return None
        # A record without fields gets the oldest time, so that it is collected
        # too.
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


def minimal_terms(record: Record, numbered: bool) -> Iterator[Term]:
    """Yield the secondary index entries needed to replicate a record.

    They do not depend on field values, so they can be computed even for a
    malformed record.

    :param numbered: if True, index the record by the sequence numbers of its
        writes; if False, by the time of its last change
    """
    if record.is_marker:
        # Markers are numerous, so their terms are short. The index of their
        # kind omits them.
        name = hashlib.blake2b(record.key.encode(), digest_size=8).digest()
        end = lifetimes.final_expiry(record)
        yield (
            Term(MARKERS, name)
            if end is None
            else Term(MARKERS_UNTIL, until(end) + name)
        )
        return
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
        # Include the key, because many records can change in one millisecond.
        # The last part reveals a write whose clock was behind an earlier one.
        yield Term(
            CHANGED,
            b'%016x/%s/%x'
            % (
                clock.milliseconds(last),
                record.key.encode(),
                sum(record.context.values()),
            ),
        )


def has(record: Record, indexes: Collection[str], term: bytes) -> bool:
    """Return True if one of ``indexes`` should list a record at ``term``.

    The answer is computed from the record's content, so it reveals outdated
    index entries.

    :param indexes: names of secondary indexes
    :param term: a sort key in those indexes
    """
    return any(
        candidate.value == term and candidate.index in indexes
        for candidate in of(record, numbered=False)
    )


def _seen(record: Record) -> Iterator[Term]:
    for incarnation, counter in record.seen.items():
        if counter == PENDING:
            yield Term(SEEN + incarnation, b'', stamped=True)
        else:
            yield Term(SEEN + incarnation, b'%016x' % counter)


def digest(field: str, value: Any) -> bytes:
    """Return a 12-byte hash of a field and its value, for equality lookups."""
    return hashlib.blake2b(
        f'{field}\0{value}'.encode(), digest_size=12
    ).digest()


def visibility_scope(visibility: str) -> str:
    """Return the suffix that names the indexes of one image visibility.

    These secondary indexes contain only the images with that visibility, such
    as ``public``, so an image list need not scan other images.
    """
    return f'visibility={visibility}'


def owner_scope(owner: str) -> str:
    """Return the suffix that names the indexes of one project's images.

    These secondary indexes contain only the images that the project owns, so
    an image list need not scan other images.

    :param owner: ID of the project
    """
    return f'owner={owner}'


def member_scope(member: str | None, status: str) -> str:
    """Return the suffix that names the indexes of a member's shared images.

    These secondary indexes contain only the images that are shared with one
    project, so an image list need not scan other images.

    :param member: ID of the project
    :param status: the project's membership status, such as ``accepted``
    """
    return f'member={member}={status}'


def _image(record: Record) -> Iterator[Term]:
    if record.sealed:
        return  # not listed until this release can read it
    resolved = resolved_values(record)
    values = image_fields.image_columns(record.id, resolved)
    members = list(image_fields.memberships(record))
    if values['deleted']:
        yield Term('image.deleted', record.id.encode())
    else:
        if field_gc.has_field_tombstones(record):
            yield Term(REMOVED, record.id.encode())
        yield from _listed(record.id, values, members)
        for field, value in _equal(values, resolved):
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
    """Yield an image's list terms: one for each sort key and scope."""
    scopes = ['/' + visibility_scope(values['visibility'])]
    if values['owner'] is not None:
        scopes.append('/' + owner_scope(values['owner']))
    if values['visibility'] == 'shared':
        scopes += [
            '/' + member_scope(member['member'], member['status'])
            for member in members
            if not member['deleted']
        ]
    suffix = ordered(values['created_at'], id)
    for key in IMAGE_SORT_KEYS:
        term = ordered(values[key]) + suffix
        for scope in ['', *scopes] if key in UNSCOPED_SORT_KEYS else scopes:
            yield Term(f'image.{key}{scope}', term, descends=True)


def _equal(
    values: dict[str, Any], resolved: dict[str, Any]
) -> Iterator[tuple[str, Any]]:
    """Yield the (field, value) pairs that equality filters can look up."""
    for name in ('checksum', 'os_hash_value'):
        if values[name] is not None:
            yield name, values[name]
    if values['os_hidden']:
        yield 'os_hidden', True
    for field, data in resolved.items():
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


def position_after(position: bytes) -> bytes:
    """Return the first position after ``position``; b'' precedes all
    others.
    """
    return position + b'\0' if position else b''
