# SPDX-License-Identifier: Apache-2.0
"""How entries and positions of indexes lie in Redis.

Keys, with ``{P}`` the prefix: ``{P}:e:KEY`` an entry (hash: ``v`` value,
``s`` stamp, ``t`` token, ``x`` its terms, ``c`` a checksum of key, stamp and
value, which early ones lack); ``{P}:i:INDEX`` an index (sorted
set, all scores 0, so that members order bytewise); ``{P}:indexes`` their
names (the same way); ``{P}:n`` the counters.
"""

import hashlib
from typing import Any

from glance_geo.core.interfaces.backend import UNREADABLE, Entry, Range

_CHECK_DIGITS = 16


def member_of(term: bytes, key: str, stamped: bool = False) -> list[Any]:
    """Return a position of an index: a prefix, and what follows a stamp.

    Members order as (term, key): a zero byte within a term is followed by
    0xff, which no key holds, and one alone ends the term.
    """
    head = term.replace(b'\0', b'\0\xff')
    tail = b'\0' + key.encode(errors='surrogateescape')
    return [head, tail] if stamped else [head + tail, b'']


def split(member: bytes) -> tuple[bytes, str]:
    """Return a position; of a damaged member, one that nothing is at."""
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
    """Return an entry of its hash's fields: v, s, t and c."""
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
    """Return what a script is told of a range: the index, from, to, whether
    it is walked down, and how many at most (-1: all)."""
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
