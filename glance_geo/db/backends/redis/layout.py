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
    """Encode (term, key) as a sorted-set member, returned as [head, tail].

    If ``stamped``, the server inserts the write's sequence number between head
    and tail. Otherwise head is the entire member.

    Members sort by (term, key): a single zero byte ends the term, and a zero
    byte inside the term is followed by 0xff, which no key contains.
    """
    head = term.replace(b'\0', b'\0\xff')
    tail = b'\0' + key.encode(errors='surrogateescape')
    return [head, tail] if stamped else [head + tail, b'']


def split(member: bytes) -> tuple[bytes, str]:
    """Decode a sorted-set member into (term, key).

    A corrupt member yields a position that matches no entry.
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
    """Build an entry from the Redis hash fields (value, stamp, token,
    checksum).

    A corrupt entry gets the value ``UNREADABLE``.
    """
    value, stamp, token, check = fields
    if (
        value is None
        or stamp is None
        or not stamp.isdigit()
        or (check not in (None, _check(key, stamp, value)))
    ):
        value, stamp = UNREADABLE, 0
    return Entry((value,), int(stamp), token)


def range_arguments(base: str, range: Range) -> list[Any]:
    """Return the five Lua script arguments that describe an index range.

    They are the index key, the lower bound, the upper bound, a reverse flag
    and a limit (-1 for none).

    :param base: the key prefix, in braces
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
