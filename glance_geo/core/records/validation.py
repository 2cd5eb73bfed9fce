# SPDX-License-Identifier: Apache-2.0
"""The validator for records, and for the answers of peers: pure functions.

Every record passes it before it is stored. ``record`` checks a complete record
from a peer, a bundle, a file or another database. ``write`` applies the same
rules for names and values to a local write. Only ``record`` also checks which
site wrote a field. Fields of newer releases are accepted unchanged.
"""

import re
from collections.abc import Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.records import codec, collisions, digests, fields, vectors
from glance_geo.core.records.limits import called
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
"""Kinds of records that sites exchange. A site keeps those of the kind
``local`` for itself."""
_MARKED = frozenset(('image', 'namespace', 'task'))
"""Kinds of which a marker may be left. A marker of a site would undo its
retirement."""

INCARNATIONS_MAXIMUM = 10_000
_KEY_BYTES = 1024
_POSITION_MAXIMUM = _KEY_BYTES
_INDEX_MAXIMUM = 64
_INDEXES_MAXIMUM = 256
_REPLACED_MAXIMUM = 10_000
_BUCKET_MAXIMUM = 4096
_KIND = re.compile(r'[a-z][a-z_]{0,31}')
# All have 16 digits, so that merging by text is merging by size.
_REVOCATIONS = range(10**15, 10**16)
_AHEAD_US = 86_400_000_000
"""Difference between the clocks of sites that is accepted, as for
certificates."""


def record(found: Record) -> None:
    """Check a record that came from a peer.

    :raises RecordInvalid: it can't be meant; the text says why
    """
    if (
        found.kind == 'local'
        or not _KIND.fullmatch(found.kind)
        or (found.kind not in KINDS and not found.sealed)
    ):
        raise errors.RecordInvalid(
            f'no site sends records of the kind {found.kind[:40]!r}'
        )
    if not is_key(found.key):
        raise errors.RecordInvalid(f'no {found.kind} has such an id')
    if found.sealed and found.kind in fields.OF_ONE_SITE:
        # No release writes these kinds in a form that a site which takes part
        # can't read.
        raise errors.RecordInvalid(
            f'a later release wrote it: who did is not known, and a '
            f'{found.kind} speaks for itself'
        )
    _check_beside(found)
    for context in (found.context, *(part.context for part in found.sealed)):
        if len(context) > INCARNATIONS_MAXIMUM:
            raise errors.RecordInvalid(
                f'a context of {len(context)} incarnations'
            )
        if (
            not _counts(context)
            or PENDING in context.values()
            or any(map(vectors.is_closed, context.values()))
        ):
            raise errors.RecordInvalid('a context that no site makes')
    for name, siblings in found.fields.items():
        _check_field(found, name, siblings)


def write(after: Record, changes: Mapping[str, Any]) -> None:
    """Check a local write.

    Only the changed fields are checked, so that a record which is invalid
    already can still be corrected or deleted.

    :param after: the record as it would be stored
    :param changes: field -> new value
    :raises RecordInvalid: the message names the field, and may be shown to
        the user
    """
    if not is_key(after.key):
        raise errors.RecordInvalid.public(f'no {after.kind} can have this id')
    for name, value in changes.items():
        if value is REMOVED or isinstance(value, ValueRemoval):
            continue
        if not (
            fields.is_field(after.kind, name)
            and fields.is_value(after.kind, name, value)
        ):
            raise errors.RecordInvalid.public(
                f'{after.kind} {after.id}: the value of {called(name)} has '
                f'the wrong type, is out of range, or is nested too deeply'
            )


def invalid_fields(found: Record) -> list[str]:
    """Return the names of the fields for which peers would reject a record."""
    names = []
    for name, siblings in found.fields.items():
        try:
            _check_field(found, name, siblings)
        except errors.RecordInvalid:
            names.append(name)
    return names


def _check_beside(found: Record) -> None:
    """Check what a record has beside its fields and its context."""
    if found.is_marker and (
        found.kind not in _MARKED
        or found.fields
        or found.context
        or found.sealed
    ):
        raise errors.RecordInvalid(f'no {found.kind} is deleted so for good')
    if found.extra.get(REVOKED, _REVOCATIONS[0]) not in _REVOCATIONS:
        raise errors.RecordInvalid('certificates revoked until no time')
    if (
        not fields.is_plain(found.extra)
        or len(found.extra.get(collisions.REPLACES, ())) > _REPLACED_MAXIMUM
    ):
        raise errors.RecordInvalid('it has entries that no site makes')
    if found.kind in KINDS and (found.creation is None) == (
        found.kind in collisions.CLAIMED
    ):
        raise errors.RecordInvalid(
            f'a record of the kind {found.kind} '
            f'{"without" if found.creation is None else "with"} a creation'
        )
    if found.creation is not None and not all(
        fields.is_name(each.nonce) for each in collisions.line(found)
    ):
        raise errors.RecordInvalid('a creation that no site makes')


def revocation(found: Record, now_us: int) -> None:
    """Check that a site's record revokes no certificate that is yet to be
    issued: what is revoked stays so, and the site could never come back.

    :param now_us: the time here, in microseconds since 1970
    :raises RecordInvalid: it does
    """
    ahead = found.extra.get(REVOKED, 0) - now_us
    if ahead > _AHEAD_US:
        raise errors.RecordInvalid(
            f'it revokes certificates for {ahead // _AHEAD_US} days to come: '
            f'the clock is wrong here, or where the site was retired'
        )


def _check_field(found: Record, name: str, siblings: Siblings) -> None:
    if not fields.is_field(found.kind, name):
        raise errors.RecordInvalid(f'no {found.kind} has field {name[:40]!r}')
    for dot, value in siblings.items():
        if not covers(found.context, dot):
            raise errors.RecordInvalid(
                f'field {name[:40]!r} has a value that its context lacks'
            )
        if not fields.is_value(found.kind, name, value.data):
            raise errors.RecordInvalid(
                f'field {name[:40]!r} has a value of the wrong shape'
            )
        writer = fields.writer(found, name, value.data)
        if writer is not None and not fields.is_of(dot, writer):
            raise errors.RecordInvalid(
                f'only site {writer} says what is in field {name[:40]!r}, '
                f'and {dot[0]!r} wrote it'
            )


def word(found: Unreadable) -> None:
    """Check what a peer says of a record that it can't send.

    :raises RecordInvalid: it can't be meant
    """
    if not is_key(found.key) or (
        found.dot is not None and not _counts({found.dot[0]: found.dot[1]})
    ):
        raise errors.RecordInvalid('word of a record that no site can have')


def is_key(key: object) -> bool:
    """Say whether this is a key of a record that sites exchange."""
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


def _counts(value: object) -> bool:
    return fields.is_context(value, codec.NUMBER_END)


def _check_length(vector: Mapping[str, int]) -> None:
    if len(vector) > INCARNATIONS_MAXIMUM:
        raise errors.PeerMisbehaved(f'vector of {len(vector)} entries')


def vector(found: object) -> Context:
    """Return a vector that a peer sent.

    :raises PeerMisbehaved: it is none
    """
    if not _counts(found):
        raise errors.PeerMisbehaved('vector is malformed')
    assert isinstance(found, Mapping)
    _check_length(found)
    return vectors.Vector(
        {
            name: number
            for name, number in found.items()
            if not name.startswith(NO_SITE)
        }
    )


def keys(found: object, maximum: int) -> list[str]:
    """Return the keys of records that a peer asks for.

    :raises PeerMisbehaved: they are malformed, or too many
    """
    if (
        not isinstance(found, list)
        or len(found) > maximum
        or not all(map(is_key, found))
    ):
        raise errors.PeerMisbehaved('keys is malformed')
    return found


def bucket(found: object) -> dict[str, bytes]:
    """Return the digests of some records, as a peer has them.

    :raises PeerMisbehaved: they are malformed
    """
    if (
        not isinstance(found, Mapping)
        or len(found) > _BUCKET_MAXIMUM
        or not all(
            is_key(key)
            and isinstance(digest, bytes)
            and len(digest) in (len(digests.UNREADABLE), digests.BYTES)
            for key, digest in found.items()
        )
    ):
        raise errors.PeerMisbehaved('bucket is malformed')
    return dict(found)


def _is_index(value: object) -> bool:
    return (
        isinstance(value, str)
        and value.isascii()
        and 0 < len(value) <= _INDEX_MAXIMUM
    )


def indexes(found: object) -> list[str]:
    """Return the names of a peer's indexes.

    :raises PeerMisbehaved: they are malformed
    """
    if (
        not isinstance(found, list)
        or len(found) > _INDEXES_MAXIMUM
        or not all(map(_is_index, found))
    ):
        raise errors.PeerMisbehaved('indexes is malformed')
    return found


def position(found: object) -> bytes:
    """Return a position in an index.

    :raises PeerMisbehaved: it is malformed
    """
    if not isinstance(found, bytes) or len(found) > _POSITION_MAXIMUM:
        raise errors.PeerMisbehaved('position is malformed')
    return found


def stretch(found: Mapping[str, object]) -> tuple[str, bytes, bytes | None]:
    """Return what a request names: an index, the position after which it
    begins, and the last one; None: to the end.

    :raises PeerMisbehaved: it is malformed
    """
    index, until = found.get('index'), found.get('until')
    if not _is_index(index):
        raise errors.PeerMisbehaved('index is malformed')
    return (
        str(index),
        position(found.get('after')),
        None if until is None else position(until),
    )


def reached(
    found: Mapping[str, object], after: bytes, until: bytes | None
) -> bytes | None:
    """Return the end of an answer that may stop early: after its begin, and
    not past the end that was asked for.

    :raises PeerMisbehaved: it is malformed
    """
    through = found.get('through')
    if through is None:
        return until
    if not after < position(through) <= (until or position(through)):
        raise errors.PeerMisbehaved('through is malformed')
    return position(through)


def count(found: object) -> int:
    """Return a count of records.

    :raises PeerMisbehaved: it is none
    """
    if not fields.is_count(found):
        raise errors.PeerMisbehaved('count is malformed')
    assert isinstance(found, int)
    return found


def folded(found: Mapping[str, object]) -> tuple[bytes, int]:
    """Return a digest over some records, and how many they are.

    :raises PeerMisbehaved: they are malformed
    """
    digest = found.get('digest')
    if not isinstance(digest, bytes) or len(digest) != digests.BYTES:
        raise errors.PeerMisbehaved('digest is malformed')
    return digest, count(found.get('count'))


def page_end(
    found: object, asked: Context
) -> tuple[Context, Context | None, bytes | None, bool]:
    """Return the end of a page of records; see ``pages.Page.end``.

    :param asked: the vector that it was asked with
    :returns: also whether the peer understands differences
    :raises PeerMisbehaved: it is malformed
    """
    if isinstance(found, list | tuple) and len(found) == 4:
        theirs, through, marked, _ = found
        return (
            changed(asked, theirs),
            None if through is None else changed(asked, through),
            None if marked is None else position(marked),
            True,
        )
    if not isinstance(found, list | tuple):
        return vector(found), None, None, False
    if len(found) != 3:
        raise errors.PeerMisbehaved('the end of a page is malformed')
    mine, through, marked = found
    return (
        vector(mine),
        vector(through),
        (None if marked is None else position(marked)),
        False,
    )


def changed(base: Mapping[str, int], difference: object) -> Context:
    """Return the vector that a peer tells by its difference from another.

    :param base: a vector that was checked before
    :raises PeerMisbehaved: it is malformed
    """
    found = vectors.applied(base, vector(difference))
    _check_length(found)
    return found
