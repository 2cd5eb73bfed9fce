# SPDX-License-Identifier: Apache-2.0
"""Mutations of a valid message: each part in turn is dropped or replaced by an
invalid value.
"""

import functools
import hashlib

import msgpack

from glance_geo.core.records import codec

_DEEP = 'b50c1b6f-nested'
WRONG = {
    'nothing': None,
    'true': True,
    'a fraction': 0.5,
    'nan': float('nan'),
    'inf': float('inf'),
    'minus one': -1,
    'zero': 0,
    '2^60': 1 << 60,
    '2^62': 1 << 62,
    '2^63-1': (1 << 63) - 1,
    '2^64-1': (1 << 64) - 1,
    'no text': '',
    'text': 'x',
    'long text': 'x' * 70_000,
    'digits': '9' * 5000,
    'controls': 'a\r\nb\x1b[2Jc\0d',
    'brackets': '[' * 20_000,
    'a URL that is none': 'http://[',
    'bytes': b'x' * 16,
    'a list': [],
    'a list of one': [7],
    'a map': {},
    'a map of one': {'x': {'a': 1}},
    'a map with other keys': {1: 2, 'a': b'b'},
    'a moment': msgpack.Timestamp(7),
    'nested': [_DEEP],
    'half nested': [_DEEP + '2'],
}
"""Invalid values by name. Values nested too deeply for msgpack are
placeholders that ``packed`` expands.
"""
_DROPPED = object()


def packed(document):
    """Encode a document as MessagePack and expand the nesting placeholders."""
    data = msgpack.packb(document, use_bin_type=True)
    for name, depth in ((_DEEP + '2', 600), (_DEEP, 10_000)):
        data = data.replace(msgpack.packb(name), b'\x91' * depth + b'\x90')
    return data


def paths(document, prefix=()):
    """Yield the path of each part of a document, starting with the root."""
    yield prefix
    items = (
        document.items()
        if isinstance(document, dict)
        else enumerate(document)
        if isinstance(document, list)
        else ()
    )
    for name, part in items:
        yield from paths(part, (*prefix, name))


def changed(document, path, value):
    """Return a copy of a document with the part at ``path`` replaced."""
    if not path:
        return value
    first, *rest = path
    result = document.copy()
    if rest:
        result[first] = changed(document[first], rest, value)
    elif value is _DROPPED:
        del result[first]
    else:
        result[first] = value
    return result


def mutations(document, skipped=lambda path: False):
    """Yield (description, document factory) for each part and invalid
    value.
    """
    for path in paths(document):
        if skipped(path):
            continue
        where = '/'.join(map(str, path))[:80]
        for name, value in {**WRONG, 'dropped': _DROPPED}.items():
            if path or value is not _DROPPED:
                yield (
                    f'{where}: {name}',
                    functools.partial(changed, document, path, value),
                )


def of_record(frame):
    """Yield the mutations of an encoded record.

    All fields share one structure, so it is mutated only in the first field.
    Values are mutated in every field.
    """
    document = opened(frame)
    first = next(iter(document['f']))
    for description, make in mutations(
        document,
        lambda path: (
            path[:1] == ('f',)
            and len(path) > 2
            and path[1] != first
            and path[2:4] != (0, 3)
        ),
    ):
        yield f'{document["k"]} {description}', make


def opened(frame):
    """Return the document of an encoded record."""
    return msgpack.unpackb(frame[1:], strict_map_key=False)


def sealed(document, version=codec.VERSION):
    """Encode a document as a record with a valid checksum."""
    if isinstance(document, dict):
        document = {
            **{name: part for name, part in document.items() if name != 'h'},
            'h': bytes(8),
        }
    body = packed(document)[:-8]
    return (
        bytes([version]) + body + hashlib.blake2b(body, digest_size=8).digest()
    )
