# SPDX-License-Identifier: Apache-2.0
"""Validates records, and the messages that peers send about them.

Every record is validated before it is stored. ``check_record`` checks a
complete record from a peer, a file or another database.
``check_write`` applies the same rules for names and values to a local write.
Only ``check_record`` also checks which site wrote a field. Fields of newer
releases are accepted unchanged.
"""

import contextlib
import re
from collections.abc import Iterator, Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.records import codec, collisions, digests, fields, vectors
from glance_geo.core.records.limits import display_name
from glance_geo.core.records.record import (
    NO_SITE,
    PENDING,
    REMOVED,
    REVOKED,
    Context,
    Record,
    Siblings,
    Unreadable,
    ValueRemoval,
    covers,
)
from glance_geo.core.user_messages import describe_name, describe_record

KINDS = frozenset(
    (
        'image',
        'namespace',
        'resource_type',
        'task',
        'site',
        'holding',
        'placement',
    )
)
"""Record kinds that are replicated. Records of the kind ``local`` never leave
their site.
"""
_KINDS_WITH_MARKERS = frozenset(('image', 'namespace', 'task'))
"""Record kinds that may be deletion markers. A marker for a site would undo
its retirement.
"""

INCARNATIONS_MAXIMUM = 10_000
_KEY_BYTES = 1024
_POSITION_MAXIMUM = _KEY_BYTES
_REPLACED_MAXIMUM = 10_000
_BUCKET_MAXIMUM = 4096
_KIND = re.compile(r'[a-z][a-z_]{0,31}')
# Valid revocation times have 16 digits, so that comparing them as text, as
# merging does, compares them as numbers.
_REVOCATIONS = range(10**15, 10**16)
_AHEAD_US = 86_400_000_000
"""Accepted clock skew between sites, the same as for certificates."""


def check_record(incoming: Record) -> None:
    """Validate a complete record that was received from a peer or imported.

    This checks the key, the version vector, the field values, and that each
    value was written by a site that may write it.

    :raises RecordInvalid: the record is invalid; the message gives the reason
    """
    if (
        incoming.kind == 'local'
        or not _KIND.fullmatch(incoming.kind)
        or (incoming.kind not in KINDS and not incoming.sealed)
    ):
        raise errors.RecordInvalid(
            f'the record has the kind {incoming.kind[:40]!r}, which is not '
            'replicated between sites'
        )
    if not is_key(incoming.key):
        raise errors.RecordInvalid(
            f'the {describe_name(incoming.kind)} record has an invalid ID'
        )
    if incoming.sealed and incoming.kind in fields.SELF_WRITTEN_KINDS:
        # No release writes these kinds in a format that a member site cannot
        # read.
        raise errors.RecordInvalid(
            f'the {describe_name(incoming.kind)} record is rejected: it has '
            f'the format of a later release, so this site cannot verify which '
            f'site wrote it'
        )
    _check_header(incoming)
    for context in (
        incoming.context,
        *(part.context for part in incoming.sealed),
    ):
        if len(context) > INCARNATIONS_MAXIMUM:
            raise errors.RecordInvalid(
                "the record's version vector has too many entries "
                f'({len(context)}; the limit is {INCARNATIONS_MAXIMUM})'
            )
        if (
            not _is_vector(context)
            or PENDING in context.values()
            or any(map(vectors.is_sealed, context.values()))
        ):
            raise errors.RecordInvalid(
                "the record's version vector has an invalid name or counter"
            )
    for name, siblings in incoming.fields.items():
        _check_field(incoming, name, siblings)


def check_write(after: Record, changes: Mapping[str, Any]) -> None:
    """Check a local write.

    Only the changed fields are checked, so that a record which is invalid
    already can still be corrected or deleted.

    :param after: the record as it would be stored
    :param changes: field -> new value
    :raises RecordInvalid: the message names the field, and may be shown to
        the user
    """
    if not is_key(after.key):
        raise errors.RecordInvalid.public(
            f'the ID is not valid for this {describe_name(after.kind)}: it is '
            f'empty, too long, or contains a NUL character'
        )
    for name, value in changes.items():
        if value is REMOVED or isinstance(value, ValueRemoval):
            continue
        if not (
            fields.is_field(after.kind, name)
            and fields.is_value(after.kind, name, value)
        ):
            raise errors.RecordInvalid.public(
                f'{describe_name(after.kind)} {after.id}: the value of '
                f'{display_name(name)} has '
                f'the wrong type, is out of range, or is nested too deeply'
            )


def invalid_fields(incoming: Record) -> list[str]:
    """Return the names of the fields for which peers would reject a record."""
    names = []
    for name, siblings in incoming.fields.items():
        try:
            _check_field(incoming, name, siblings)
        except errors.RecordInvalid:
            names.append(name)
    return names


def _check_header(incoming: Record) -> None:
    """Check the parts of a record other than its fields and its context."""
    if incoming.is_marker and (
        incoming.kind not in _KINDS_WITH_MARKERS
        or incoming.fields
        or incoming.context
        or incoming.sealed
    ):
        raise errors.RecordInvalid(
            f'the {describe_name(incoming.kind)} record is not a valid '
            f'deletion marker'
        )
    if incoming.extra.get(REVOKED, _REVOCATIONS[0]) not in _REVOCATIONS:
        raise errors.RecordInvalid(
            'the record has an invalid certificate revocation time'
        )
    if (
        not fields.is_plain(incoming.extra)
        or len(incoming.extra.get(collisions.REPLACES, ())) > _REPLACED_MAXIMUM
    ):
        raise errors.RecordInvalid(
            f'the received {describe_name(incoming.kind)} record has '
            f'malformed or oversized data in its header'
        )
    if incoming.kind in KINDS and (incoming.creation is None) == (
        incoming.kind in collisions.USER_KEYED_KINDS
    ):
        raise errors.RecordInvalid(
            f'the received {describe_name(incoming.kind)} record is rejected: '
            f'this kind of record is invalid '
            f'{"without" if incoming.creation is None else "with"} a '
            'creation stamp (the identifier of the write that created it)'
        )
    if incoming.creation is not None and not all(
        fields.is_name(creation.nonce)
        for creation in collisions.lineage_of(incoming)
    ):
        raise errors.RecordInvalid(
            f'the received {describe_name(incoming.kind)} record is rejected: '
            f'the random identifier (nonce) assigned at its creation is '
            f'invalid'
        )


def check_revocation(site_record: Record, now_us: int) -> None:
    """Reject a site record whose certificate revocation time is over a day in
    the future.

    A revocation is permanent, so it would also revoke certificates not yet
    issued, and the site could not rejoin.

    :param now_us: local time in microseconds since 1970
    :raises RecordInvalid: the revocation time is too far ahead
    """
    ahead = site_record.extra.get(REVOKED, 0) - now_us
    if ahead > _AHEAD_US:
        raise errors.RecordInvalid(
            'the site record revokes certificates up to '
            f'{ahead // _AHEAD_US} days in the future: check the clocks of '
            'this site and of the site that ran the retirement'
        )


def check_received(incoming: Record, now_us: int) -> None:
    """Check that a record from another site is valid.

    In particular, a site record must not revoke certificates more than a day
    into the future.

    :param now_us: current time in microseconds since 1970
    :raises RecordInvalid: the record fails validation
    """
    check_record(incoming)
    check_revocation(incoming, now_us)


@contextlib.contextmanager
def requested_record(
    encoded: bytes, key: str, now_us: int
) -> Iterator[Record]:
    """Decode and validate the single record that was requested from a peer.

    The caller merges the record inside the ``with`` block, so that the peer is
    also blamed if the record store rejects the record.

    :param key: the key that the record must have
    :param now_us: current time in microseconds since 1970
    :raises PeerMisbehaved: the record is unreadable, invalid or has another
        key
    """
    try:
        record = codec.decode(encoded)
        if record.key != key:
            raise errors.RecordInvalid(
                f"the received record's key is not the requested key "
                f'{describe_record(key)}'
            )
        check_received(record, now_us)
        yield record
    except (
        errors.RecordCorrupt,
        errors.RecordTooNew,
        errors.RecordInvalid,
    ) as error:
        raise errors.PeerMisbehaved(
            "the peer's response is not a valid copy of the requested "
            f'record: {error}'
        ) from error


def _check_field(incoming: Record, name: str, siblings: Siblings) -> None:
    if not fields.is_field(incoming.kind, name):
        raise errors.RecordInvalid(
            f'{name[:40]!r} is not a valid field name for a record of the '
            f'kind {describe_name(incoming.kind)}'
        )
    for dot, value in siblings.items():
        if not covers(incoming.context, dot):
            raise errors.RecordInvalid(
                f'field {name[:40]!r} has a value from a write that is '
                "missing from the record's version vector"
            )
        if not fields.is_value(incoming.kind, name, value.data):
            raise errors.RecordInvalid(
                f'field {name[:40]!r} has a value of the wrong type or out '
                'of range'
            )
        writer = fields.exclusive_writer(incoming, name, value.data)
        if writer is not None and not fields.is_written_by(dot, writer):
            raise errors.RecordInvalid(
                f'the received record is rejected: only site {writer} may '
                f'write field {name[:40]!r}, but {dot[0]!r} wrote it'
            )


def check_unreadable(notice: Unreadable) -> None:
    """Validate a peer's notice that it has a record which it cannot read or
    send.

    :raises RecordInvalid: the key or the write ID in the notice is malformed
    """
    if not is_key(notice.key) or (
        notice.dot is not None
        and not _is_vector({notice.dot[0]: notice.dot[1]})
    ):
        raise errors.RecordInvalid(
            "the peer's notice of an unreadable record has an invalid key "
            'or write ID'
        )


def is_key(key: object) -> bool:
    """Return True if a value is a well-formed key (``kind/id``) of a
    replicated record.
    """
    if not isinstance(key, str):
        return False
    kind, slash, id = key.partition('/')
    return bool(
        slash
        and id
        and kind != 'local'
        and _KIND.fullmatch(kind)
        and len(key.encode(errors='replace')) <= _KEY_BYTES
        and '\0' not in id
    )


def _is_vector(value: object) -> bool:
    return fields.is_context(value, codec.NUMBER_END)


def _check_length(vector: Mapping[str, int]) -> None:
    if len(vector) > INCARNATIONS_MAXIMUM:
        raise errors.PeerMisbehaved(
            'the peer sent a version vector with too many entries '
            f'({len(vector)}; the limit is {INCARNATIONS_MAXIMUM})'
        )


def parse_vector(value: object) -> Context:
    """Validate and return a version vector that a peer sent.

    :raises PeerMisbehaved: the vector is malformed or too long
    """
    if not _is_vector(value):
        raise errors.PeerMisbehaved("the peer's version vector is malformed")
    assert isinstance(value, Mapping)
    _check_length(value)
    return vectors.Vector(
        {
            name: number
            for name, number in value.items()
            if not name.startswith(NO_SITE)
        }
    )


def parse_keys(value: object, maximum: int) -> list[str]:
    """Validate and return the list of record keys that a peer requests.

    :raises PeerMisbehaved: a key is malformed, or there are more than
        ``maximum``
    """
    if (
        not isinstance(value, list)
        or len(value) > maximum
        or not all(map(is_key, value))
    ):
        raise errors.PeerMisbehaved(
            "the peer's list of record keys is malformed or too long"
        )
    return value


def parse_bucket(value: object) -> dict[str, bytes]:
    """Validate and return a peer's mapping from record keys to record digests.

    :raises PeerMisbehaved: the mapping is malformed or too large
    """
    if (
        not isinstance(value, Mapping)
        or len(value) > _BUCKET_MAXIMUM
        or not all(
            is_key(key)
            and isinstance(digest, bytes)
            and len(digest) in (len(digests.UNREADABLE), digests.BYTES)
            for key, digest in value.items()
        )
    ):
        raise errors.PeerMisbehaved(
            'the peer sent a list of record checksums that is malformed or '
            'too large'
        )
    return dict(value)


def parse_position(value: object) -> bytes:
    """Validate and return a pagination cursor that a peer sent.

    The cursor (position) is an opaque sort key in a database index of metadata
    records.

    :raises PeerMisbehaved: the cursor is not a byte string, or is too long
    """
    if not isinstance(value, bytes) or len(value) > _POSITION_MAXIMUM:
        raise errors.PeerMisbehaved(
            'the peer sent a malformed paging cursor for a list of metadata '
            f'records: expected at most {_POSITION_MAXIMUM} bytes of binary '
            'data'
        )
    return value


def parse_cursor(through: object, after: bytes) -> bytes | None:
    """Validate the position at which a peer ended a batch of an index.

    :param through: the sort key that the peer reported, or None at the end of
        the index
    :param after: the sort key after which the batch began
    :raises PeerMisbehaved: the sort key is malformed or does not advance
    """
    if through is None:
        return None
    position = parse_position(through)
    if position <= after:
        raise errors.PeerMisbehaved(
            'the peer answered a request for metadata records with a paging '
            'cursor outside the requested range'
        )
    return position


def parse_page_trailer(
    trailer: object, request_vector: Context
) -> tuple[Context, Context | None, bytes | None]:
    """Validate and decode the message that ends a peer's page of records.

    :param request_vector: version vector that was sent in the request
    :returns: the peer's version vector; the vector up to which the page is
        complete, or None for the last page; and the cursor at which to
        continue the peer's list of deletion markers, or None
    :raises PeerMisbehaved: the message is malformed
    """
    if not isinstance(trailer, list | tuple) or len(trailer) != 4:
        raise errors.PeerMisbehaved(
            'the peer sent a page of metadata records with a malformed '
            'trailer: it is not a list of 4 items'
        )
    delta, through, marker_cursor, _ = trailer
    return (
        parse_vector_delta(request_vector, delta),
        None
        if through is None
        else parse_vector_delta(request_vector, through),
        None if marker_cursor is None else parse_position(marker_cursor),
    )


def parse_vector_delta(base: Mapping[str, int], difference: object) -> Context:
    """Validate and decode a version vector that a peer sent as a difference
    from ``base``.

    :param base: a vector that has already been validated
    :raises PeerMisbehaved: the difference is malformed, or the result is too
        long
    """
    decoded = vectors.apply_difference(base, parse_vector(difference))
    _check_length(decoded)
    return decoded
