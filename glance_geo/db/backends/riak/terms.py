# SPDX-License-Identifier: Apache-2.0
"""Index terms as Riak's secondary index entries.

An index position is an entry ``INDEX \\x01 TERM`` of the field ``up_bin``;
Riak only walks indexes upwards, so that terms which are walked down too have a
complemented twin in ``down_bin``. Bytes are mapped to code points from 2 on,
whose UTF-8 orders as the bytes do.
"""

from collections.abc import Iterable

from glance_geo.core.interfaces.backend import Term

UP, DOWN = 'up_bin', 'down_bin'
_END = '\x01'  # ends a term that is walked up …
_END_DOWN, _PAST_DOWN = 'Ą', 'ą'  # … and one that is walked down
_LAST = 'Ć'  # sorts after every position of an index
HIGHEST = '\U0010ffff'


def _upwards(term: bytes) -> str:
    return ''.join(chr(byte + 2) for byte in term)


def _downwards(term: bytes) -> str:
    return ''.join(chr(257 - byte) for byte in term)


def position(index: str, term: bytes, down: bool = False) -> str:
    """Return the secondary index value of a term."""
    if down:
        return f'{index}\x01{_downwards(term)}{_END_DOWN}'
    return f'{index}\x01{_upwards(term)}{_END}'


def term_of(index: str, value: str, down: bool) -> bytes:
    """Return the term of a secondary index value."""
    text = value[len(index) + 1 : -1]
    return bytes((257 - ord(c)) if down else (ord(c) - 2) for c in text)


def bounds(
    index: str, start: bytes | None, stop: bytes | None, down: bool
) -> tuple[str, str]:
    """Return the first and the last value of a range, both inclusive."""
    prefix = f'{index}\x01'
    if down:
        return (
            prefix + ('' if stop is None else _downwards(stop) + _PAST_DOWN),
            prefix
            + (_LAST if start is None else _downwards(start) + _END_DOWN),
        )
    return (
        prefix + ('' if start is None else _upwards(start)),
        prefix + (_LAST if stop is None else _upwards(stop)),
    )


def fields(terms: Iterable[Term]) -> set[tuple[str, str]]:
    """Return the secondary index entries of some terms."""
    found = set()
    for term in terms:
        if term.stamped:
            raise ValueError('Riak numbers no puts')
        found.add((UP, position(term.index, term.value)))
        if term.descends:
            found.add((DOWN, position(term.index, term.value, True)))
    return found
