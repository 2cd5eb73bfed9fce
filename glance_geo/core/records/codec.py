# SPDX-License-Identifier: Apache-2.0
"""The versioned binary format in which records are stored and sent.

The format is one version byte followed by a MessagePack map. A dot refers to
its incarnation by an index into the context, because incarnation names are
long and few. Unknown entries are preserved unchanged.

Every format version, including future ones, has the entries ``k``, ``i``,
``b`` and ``c`` (kind, ID, creation and context). A record state in a newer
format is *sealed*: it is stored and forwarded as opaque bytes, next to the
state that this release can read.
"""

import hashlib
from typing import Any

import msgpack

from glance_geo.core import errors
from glance_geo.core.records import collisions
from glance_geo.core.records.record import (
    GONE,
    PENDING,
    REVOKED,
    UNTIL,
    Context,
    Creation,
    DeletionReceipt,
    Record,
    Sealed,
    Sibling,
    Siblings,
    SignedVersion,
    Unreadable,
    assign_counter,
    covers,
)
from glance_geo.core.roles import Credential, Role

VERSION = 1
MAX_RECORD_BYTES = 4 * 1024 * 1024
"""Maximum encoded size that a write may produce. Merging can exceed it, so
larger records are accepted from peers.
"""
_KNOWN = frozenset(('k', 'i', 'b', 'c', 'f', 'p', 's', 'v', 't', 'h'))
# Top-level entries that this release understands. Some are interpreted by
# other modules.
_UNDERSTOOD = frozenset(
    (
        *_KNOWN,
        collisions.MOVED_FROM,
        collisions.PLACE,
        collisions.REPLACES,
        GONE,
        UNTIL,
        REVOKED,
    )
)
_UNREADABLE = b'\0'
_CHECK_BYTES = 8
_RECEIPT_TYPES = [int, str, str, bool, bool, int]
NUMBER_END = 1 << 63
"""Exclusive upper bound for write counters and clock readings."""
MAX_VERSION_COST = 4_000_000
"""Upper bound for ``version_cost``."""
# Versions are compared in pairs, so each has a cost without any value.
_VERSION_BASE_COST = 2000


def _pack(document: Any) -> bytes:
    return bytes(msgpack.packb(document, use_bin_type=True))


def encode(record: Record | Unreadable) -> bytes:
    """Serialize a metadata record for storage or transmission.

    Equal records give equal bytes, because sites compare digests of the
    result. An encoded record ends with a checksum. A local write whose
    sequence number the database has not assigned yet is encoded with a
    placeholder number.

    :param record: the record, or a placeholder for a record that cannot be
        read
    """
    if isinstance(record, Unreadable):
        return _UNREADABLE + _pack(
            {'k': record.key, 'w': record.reason, 'd': record.dot}
        )
    incarnations = sorted(record.context)
    index_of = {name: index for index, name in enumerate(incarnations)}
    pending = next(
        (
            name
            for name, counter in record.context.items()
            if counter == PENDING
        ),
        None,
    )
    document: dict[str, Any] = dict(sorted(record.extra.items()))
    document.update(
        k=record.kind,
        i=record.id,
        b=(
            None
            if record.creation is None
            else [
                record.creation.hlc,
                record.creation.site,
                record.creation.nonce,
            ]
        ),
        c=[[name, record.context[name]] for name in incarnations],
        f={
            name: [
                [index_of[dot[0]], dot[1], value.hlc, value.data]
                for dot, value in sorted(
                    siblings.items(), key=lambda item: item[0]
                )
            ]
            for name, siblings in sorted(record.fields.items())
        },
    )
    if pending is not None:
        document['p'] = pending
    if record.sealed:
        document['s'] = [part.value for part in record.sealed]
    if record.versions:
        document['v'] = [
            _encode_version(version, record) for version in record.versions
        ]
    if record.receipt:
        at_us, site, *rest = record.receipt
        # Release 0.9.0 stored the sites that keep the data as the third item.
        document['t'] = [at_us, site, '', *rest]
    document['h'] = bytes(_CHECK_BYTES)
    body = _pack(document)[:-_CHECK_BYTES]
    return bytes([VERSION]) + body + _checksum(body)


def signed_text(state: Record, for_home: bool, endorsed: Context) -> bytes:
    """Return the bytes that the signature of a ``SignedVersion`` covers."""
    return _pack([encode(state), for_home, endorsed])


def version_cost(record: Record, count: int | None = None) -> int:
    """Estimate the work of decoding a record's versions, in field values.

    :param count: the number of versions, if they are not decoded yet
    """
    values = sum(map(len, record.fields.values()))
    count = len(record.versions) if count is None else count
    return (count - 1) * (values + _VERSION_BASE_COST)


def _values_seen(record: Record, context: Context) -> dict[str, Siblings]:
    """Return the values of a record that a version vector covers."""
    return {
        name: {
            dot: value
            for dot, value in siblings.items()
            if covers(context, dot)
        }
        for name, siblings in record.fields.items()
    }


def _is_identical(first: Siblings, second: Siblings) -> bool:
    # Equal values, such as 1 and True, can differ in the bytes that are
    # signed.
    return first == second and all(
        value is second[dot] or _pack(value.data) == _pack(second[dot].data)
        for dot, value in first.items()
    )


def _encode_version(version: SignedVersion, record: Record) -> list[Any]:
    """Encode a signed version as its difference from the record."""
    state = version.state
    header = [
        *version.signer,
        version.signature,
        version.for_home,
        version.endorsed,
    ]
    is_same_context = state.context == record.context
    seen = (
        record.fields
        if is_same_context
        else _values_seen(record, state.context)
    )
    differing = {
        name: siblings
        for name, siblings in state.fields.items()
        if not _is_identical(siblings, seen.get(name, {}))
    }
    absent = sorted(n for n in seen.keys() - state.fields.keys() if seen[n])
    if (
        is_same_context
        and not (differing or absent)
        and state.sealed == record.sealed
        and _pack(state.extra) == _pack(record.extra)
    ):
        return header
    patch = Record(
        '', '', None, state.context, differing, state.extra, state.sealed
    )
    return [*header, encode(patch), absent]


def _decode_version(items: list[Any], record: Record) -> SignedVersion:
    """Decode the result of ``_encode_version``; raise if it is malformed."""
    types = [str, str, int, bytes, bytes, bytes, bool, dict, bytes, list]
    if [*map(type, items)] not in (types[:-2], types):
        raise TypeError('a signed version is malformed')
    site, role, issued, key, ca_signature, signature, *rest = items
    for_home, endorsed, *difference = rest
    if not all(type(counter) is int for counter in endorsed.values()):
        raise TypeError('a signed version has a malformed version vector')
    state = record.content
    if difference:
        state = _decode_current_version(difference[0], PENDING, is_patch=True)
        absent = set(difference[1])
        state.kind, state.id = record.kind, record.id
        state.creation = record.creation
        _check_shape(state)
        state.fields = {
            name: siblings
            for name, siblings in _values_seen(record, state.context).items()
            if siblings and name not in absent
        } | state.fields
    signer = Credential(site, Role(role), issued, key, ca_signature)
    return SignedVersion(state, for_home, endorsed, signer, signature)


def _checksum(body: bytes) -> bytes:
    return hashlib.blake2b(body, digest_size=_CHECK_BYTES).digest()


def decode(value: bytes, stamp: int = 0) -> Record:
    """Deserialize a metadata record from its stored or transmitted form.

    :param stamp: sequence number for the record's last local write, used if
        the record was encoded before the metadata backend assigned that number
    :raises RecordCorrupt: the bytes are not a record, or are damaged
    :raises RecordTooNew: the record has a newer format and cannot even be
        forwarded as opaque bytes
    """
    if not value:
        raise errors.RecordCorrupt('cannot decode record: the data is empty')
    if value[0] > VERSION:
        return _decode_sealed(value)
    if value[0] < 1:
        raise errors.RecordCorrupt(
            f'cannot decode record: {value[0]} is not a valid format version'
        )
    try:
        return _decode_current_version(value, stamp)
    except Exception as error:  # malformed input can raise anything
        raise errors.RecordCorrupt(
            f'cannot decode record: {type(error).__name__}: {error}'
        ) from error


def _decode_current_version(
    value: bytes, stamp: int, is_patch: bool = False
) -> Record:
    document = msgpack.unpackb(value[1:], raw=False, strict_map_key=False)
    _verify(document, value[1:])
    incarnations = [name for name, _ in document['c']]
    record = Record(
        document['k'],
        document['i'],
        None if document['b'] is None else Creation(*document['b']),
        {name: counter for name, counter in document['c']},
        _decode_fields(document['f'], incarnations),
        {
            name: entry
            for name, entry in document.items()
            if name not in _KNOWN
        },
        tuple(
            _decode_sealed(bytes(part)).sealed[0]
            for part in document.get('s', ())
        ),
    )
    pending = document.get('p')
    _check_shape(record)
    if signed := document.get('v'):
        if is_patch or version_cost(record, len(signed)) > MAX_VERSION_COST:
            raise ValueError('the record has too many signed versions')
        record.versions = tuple(
            _decode_version(items, record) for items in signed
        )
    if 't' in document and not is_patch:
        record.receipt = _decode_receipt(document['t'])
    if pending is not None:
        assign_counter(record, pending, stamp)
    return record


def _decode_receipt(items: list[Any]) -> DeletionReceipt:
    # Release 0.9.0 did not write the last item.
    if [*map(type, items)] not in (_RECEIPT_TYPES, _RECEIPT_TYPES[:-1]):
        raise TypeError('the deletion receipt is malformed')
    at_us, site, _, *flags = items
    return DeletionReceipt(at_us, site, *flags)


def _verify(document: dict[str, Any], body: bytes) -> None:
    """Verify a record's checksum.

    :raises ValueError: the checksum is missing or does not match
    """
    if document.get('h') != _checksum(body[:-_CHECK_BYTES]):
        raise ValueError("the record's checksum is wrong")


def _decode_fields(
    encoded: dict[str, Any], incarnations: list[str]
) -> dict[str, Siblings]:
    # Plain loops avoid two function calls for each field of each listed image.
    fields = {}
    for name, values in encoded.items():
        siblings = {}
        for index, counter, hlc, data in values:
            if type(index) is not int or index < 0:
                raise ValueError(
                    f"{index!r} is not a valid index into the record's "
                    'version vector'
                )
            siblings[incarnations[index], counter] = Sibling(hlc, data)
        fields[name] = siblings
    return fields


def _check_shape(record: Record) -> None:
    """Check the types of everything in a record except the field values.

    :raises TypeError: a type is wrong, or a number is out of range
    """
    texts = [
        record.kind,
        record.id,
        *record.context,
        *record.fields,
        *record.extra,
    ]
    numbers = list(record.context.values())
    for creation in (
        collisions.lineage_of(record) if record.creation is not None else ()
    ):
        texts += [creation.site, creation.nonce]
        numbers.append(creation.hlc)
    if collisions.MOVED_FROM in record.extra:
        texts.append(record.extra[collisions.MOVED_FROM])
    if collisions.PLACE in record.extra:
        nonce, turn = record.extra[collisions.PLACE]
        texts.append(nonce)
        numbers.append(turn)
    numbers += [
        record.extra[name] for name in (UNTIL, REVOKED) if name in record.extra
    ]
    for siblings in record.fields.values():
        for dot, value in siblings.items():
            numbers += [dot[1], value.hlc]
        if not siblings:
            raise TypeError('the record has a field without a value')
    for text in texts:
        if type(text) is not str:
            raise TypeError(
                f'the record contains {text!r} where a string is required'
            )
    for count in numbers:
        if type(count) is not int or not 0 <= count < NUMBER_END:
            raise TypeError(
                f'the record contains {count!r} where a write counter or '
                'timestamp is required'
            )


def decode_frame(frame: bytes) -> Record | Unreadable:
    """Decode one frame from a peer into a record.

    :returns: the record, or an ``Unreadable`` placeholder if the peer has the
        record but cannot read or send it
    :raises RecordCorrupt: the frame is malformed
    :raises RecordTooNew: the record has a newer format that cannot be handled
    """
    if frame[:1] != _UNREADABLE:
        return decode(frame)
    try:
        document = msgpack.unpackb(frame[1:], raw=False)
        key, reason, dot = (document[name] for name in 'kwd')
        if type(key) is not str or type(reason) is not str:
            raise TypeError(
                "the record key or the reason in the peer's notice is not "
                'a string'
            )
        if dot is not None:
            name, counter = dot
            if type(name) is not str or type(counter) is not int:
                raise TypeError(
                    "the write ID in the peer's notice is not a pair of a "
                    'writer name and a counter'
                )
            dot = (name, counter)
    except Exception as error:  # malformed input can raise anything
        raise errors.RecordCorrupt(
            f"cannot decode a peer's notice of an unreadable record: {error!r}"
        ) from error
    return Unreadable(key, reason, dot)


def _decode_sealed(value: bytes) -> Record:
    """Wrap a state in a newer format in a record, reading only its header.

    :raises RecordTooNew: the header cannot be read either
    """
    version = value[0]
    try:
        document = msgpack.unpackb(value[1:], raw=False, strict_map_key=False)
        _verify(document, value[1:])
        seen = tuple(
            sorted((name, counter) for name, counter in document['c'])
        )
        if 'p' in document:
            raise ValueError('the record contains a write that has no counter')
        record = Record(
            document['k'],
            document['i'],
            None if document['b'] is None else Creation(*document['b']),
            dict(seen),
            sealed=(Sealed(value, version, seen),),
        )
        _check_shape(record)
        record.context = {}
        return record
    except Exception as error:  # malformed input can raise anything
        raise errors.RecordTooNew(
            f'cannot decode record version {version}; this release reads '
            f'version {VERSION}, so upgrade this node: {error}'
        ) from error


def unknown_parts(record: Record) -> list[str]:
    """List the parts of a record that only a newer release can interpret.

    :returns: the newer format versions and the names of unknown entries; empty
        if the record is fully understood
    """
    return [
        *(f'record version {part.version}' for part in record.sealed),
        *sorted(name for name in record.extra if name not in _UNDERSTOOD),
    ]
