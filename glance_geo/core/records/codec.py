# SPDX-License-Identifier: Apache-2.0
"""Record <-> bytes, with a version marker.

Layout: one byte of format version, then a MessagePack map. Dots name their
incarnation by its place in the context's list, since incarnations are long
and few. Entries that this release does not know are kept as they came.

Every version, also of later releases, has ``k``, ``i``, ``b`` and ``c`` (kind,
id, creation, context) in such a map: a state of a newer version is *sealed*,
kept and passed on whole, beside what this release reads.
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
    Creation,
    Record,
    Sealed,
    Sibling,
    Unreadable,
    number,
)

VERSION = 1
MAX_RECORD_BYTES = 4 * 1024 * 1024
"""A write may not make a record's stored form larger. Merging may: who
receives records accepts larger ones."""
_KNOWN = frozenset(('k', 'i', 'b', 'c', 'f', 'p', 's', 'h'))
# Entries of a record that this release understands; other modules read some
# of them.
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
NUMBER_END = 1 << 63
"""Numbers of writes, and clock readings, are below."""


def _packed(document: Any) -> bytes:
    return bytes(msgpack.packb(document, use_bin_type=True))


def encode(record: Record | Unreadable) -> bytes:
    """Return the record's stored form; a pending write stays pending.

    Equal records give equal bytes: sites compare digests of them. The last
    entry is a checksum of all that is before it.
    """
    if isinstance(record, Unreadable):
        return _UNREADABLE + _packed(
            {'k': record.key, 'w': record.why, 'd': record.dot}
        )
    incarnations = sorted(record.context)
    place = {name: index for index, name in enumerate(incarnations)}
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
                [place[dot[0]], dot[1], value.hlc, value.data]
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
    document['h'] = bytes(_CHECK_BYTES)
    body = _packed(document)[:-_CHECK_BYTES]
    return bytes([VERSION]) + body + _check(body)


def _check(body: bytes) -> bytes:
    return hashlib.blake2b(body, digest_size=_CHECK_BYTES).digest()


def decode(value: bytes, stamp: int = 0) -> Record:
    """Return the record of a stored form.

    :param stamp: the number that the engine gave the last local write
    :raises RecordCorrupt: not a record at all, or damaged
    :raises RecordTooNew: of a newer version, and not to be passed on either
    """
    if not value:
        raise errors.RecordCorrupt('empty record')
    if value[0] > VERSION:
        return _sealed(value)
    if value[0] < 1:
        raise errors.RecordCorrupt(f'no record has version {value[0]}')
    try:
        return _decoded(value, stamp)
    except Exception as error:  # any malformed input, whatever it trips over
        raise errors.RecordCorrupt(
            f'record does not parse: {type(error).__name__}: {error}'
        ) from error


def _decoded(value: bytes, stamp: int) -> Record:
    document = msgpack.unpackb(value[1:], raw=False, strict_map_key=False)
    _verify(document, value[1:])
    incarnations = [name for name, _ in document['c']]
    record = Record(
        document['k'],
        document['i'],
        None if document['b'] is None else Creation(*document['b']),
        {name: counter for name, counter in document['c']},
        {
            name: {
                (incarnations[_place(site)], counter): Sibling(hlc, data)
                for site, counter, hlc, data in siblings
            }
            for name, siblings in document['f'].items()
        },
        {
            name: entry
            for name, entry in document.items()
            if name not in _KNOWN
        },
        tuple(
            _sealed(bytes(part)).sealed[0] for part in document.get('s', ())
        ),
    )
    pending = document.get('p')
    _check_shape(record)
    if pending is not None:
        number(record, pending, stamp)
    return record


def _verify(document: dict[str, Any], body: bytes) -> None:
    """Check the checksum. Early records have none.

    :raises ValueError: it is wrong
    """
    last, check = next(reversed(document.items()))
    if not (
        isinstance(check, bytes)
        and len(check) == _CHECK_BYTES
        and len(str(last)) == 1
    ):
        return  # nothing that could be a checksum
    if last != 'h' or _check(body[:-_CHECK_BYTES]) != check:
        raise ValueError('its checksum is wrong')


def _place(value: Any) -> int:
    if type(value) is not int or value < 0:
        raise ValueError(f'{value!r} is no place of an incarnation')
    return value


def _check_shape(record: Record) -> None:
    """Check what everything else relies on: the types of all but the data.

    :raises TypeError: one is wrong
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
        collisions.line(record) if record.creation is not None else ()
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
            raise TypeError('a field without a value')
    for text in texts:
        if type(text) is not str:
            raise TypeError(f'{text!r} is no text')
    for count in numbers:
        if type(count) is not int or not 0 <= count < NUMBER_END:
            raise TypeError(f'{count!r} is no number of a write or a time')


def received(frame: bytes) -> Record | Unreadable:
    """Return the record that a peer sent, or an ``Unreadable`` for one that it
    can't send.

    :raises RecordCorrupt, RecordTooNew: neither
    """
    if frame[:1] != _UNREADABLE:
        return decode(frame)
    try:
        document = msgpack.unpackb(frame[1:], raw=False)
        key, why, dot = (document[name] for name in 'kwd')
        if type(key) is not str or type(why) is not str:
            raise TypeError('no text')
        if dot is not None:
            name, counter = dot
            if type(name) is not str or type(counter) is not int:
                raise TypeError('no dot')
            dot = (name, counter)
    except Exception as error:  # whatever the bytes make it raise
        raise errors.RecordCorrupt(
            f'word of a record does not parse: {error!r}'
        ) from error
    return Unreadable(key, why, dot)


def _sealed(value: bytes) -> Record:
    """Return a record of what can be known of a newer version's state.

    :raises RecordTooNew: not even that
    """
    version = value[0]
    try:
        document = msgpack.unpackb(value[1:], raw=False, strict_map_key=False)
        _verify(document, value[1:])
        seen = tuple(
            sorted((name, counter) for name, counter in document['c'])
        )
        if 'p' in document:
            raise ValueError('it has a write without a number')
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
    except Exception as error:  # any input, whatever it trips over
        raise errors.RecordTooNew(
            f'record version {version} does not parse; this release reads '
            f'{VERSION}: {error}'
        ) from error


def not_understood(record: Record) -> list[str]:
    """Return the names of what this release can't read of a record."""
    return [
        *(f'record version {part.version}' for part in record.sealed),
        *sorted(name for name in record.extra if name not in _UNDERSTOOD),
    ]
