# SPDX-License-Identifier: Apache-2.0
"""Encodes entries and index positions as Redis keys and values.

With ``{P}`` as the prefix, the keys are:

- ``{P}:e:KEY``: an entry. It is a hash with the fields ``v`` (value), ``s``
  (stamp), ``t`` (token), ``x`` (index terms) and ``c`` (checksum of key, stamp
  and value; absent in old entries).
- ``{P}:i:INDEX``: an index. It is a sorted set with all scores 0, so members
  sort bytewise.
- ``{P}:indexes``: the index names, as a sorted set of the same kind.
- ``{P}:n``: the counters.
"""

import hashlib
from typing import Any

from glance_geo.core.interfaces.backend import UNREADABLE, Entry, Range

_CHECK_DIGITS = 16


def member_of(term: bytes, key: str, stamped: bool = False) -> list[Any]:
    """Encode a secondary index entry as a member of a Redis sorted set.

    Members sort by (term, key): a single zero byte ends the term, and a zero
    byte inside the term is followed by 0xff, which no key contains.

    :param term: the indexed value
    :param key: the key of the metadata entry that is indexed
    :param stamped: the server appends the write's sequence number to the term
    :returns: [head, tail]. If ``stamped``, the server inserts the number
        between them; otherwise head is the entire member.
    """
    head = term.replace(b'\0', b'\0\xff')
    tail = b'\0' + key.encode(errors='surrogateescape')
    return [head, tail] if stamped else [head + tail, b'']


def split(member: bytes) -> tuple[bytes, str]:
    """Decode an index's sorted-set member into (indexed value, entry key).

    A corrupt member raises no error; its result matches no metadata entry.
    """
    head, _, key = member.rpartition(b'\0')
    return (
        head.replace(b'\0\xff', b'\0'),
        key.decode(errors='surrogateescape'),
    )


def _check(key: str, stamp: bytes, value: bytes) -> bytes:
    summed = b' '.join((key.encode(errors='surrogateescape'), stamp, value))
    return (
        hashlib.sha1(summed, usedforsecurity=False)
        .hexdigest()[:_CHECK_DIGITS]
        .encode()
    )


def entry_of(key: str, fields: list[Any]) -> Entry:
    """Build a metadata entry from the Redis hash that stores ``key``.

    If a field is missing or the checksum is wrong, the entry gets the
    placeholder value ``UNREADABLE``.

    :param fields: the hash's value, write sequence number, compare-and-set
        token and checksum, in that order; a missing field is None, or False in
        a MessagePack reply
    """
    value, stamp, token, check = [
        None if field is False else field for field in fields
    ]
    if (
        value is None
        or stamp is None
        or not stamp.isdigit()
        or (check not in (None, _check(key, stamp, value)))
    ):
        value, stamp = UNREADABLE, 0
    return Entry((value,), int(stamp), token)


def range_arguments(base: str, range: Range) -> list[Any]:
    """Return the five Lua script arguments for a secondary index scan.

    They are the index's Redis key, the lower bound, the upper bound, a reverse
    flag and a limit (-1 for none).

    :param base: the prefix of all Redis keys, as a hash tag in braces
    :param range: the index to scan, with the bounds, direction and limit
    """
    low = (
        b'-'
        if range.start is None
        else b'[' + range.start.replace(b'\0', b'\0\xff')
    )
    high = (
        b'+'
        if range.stop is None
        else b'(' + range.stop.replace(b'\0', b'\0\xff')
    )
    return [
        f'{base}:i:{range.index}',
        low,
        high,
        int(range.reverse),
        -1 if range.limit is None else range.limit,
    ]
