# SPDX-License-Identifier: Apache-2.0
r"""Encodes index terms as Riak secondary index entries.

An index position is the value ``INDEX \\x01 TERM`` in the field ``up_bin``.
Riak scans indexes only in ascending order, so terms that need descending scans
are also stored, complemented, in ``down_bin``. Bytes are mapped to code points
from 2 upwards, whose UTF-8 encoding preserves their order.
"""

from collections.abc import Iterable

from glance_geo.core.interfaces.backend import Term

UP, DOWN = 'up_bin', 'down_bin'
_END = '\x01'  # terminates an ascending term
_END_DOWN, _PAST_DOWN = 'Ą', 'ą'  # terminate a descending term
_LAST = 'Ć'  # sorts after every position of an index
HIGHEST = '\U0010ffff'


def _upwards(term: bytes) -> str:
    return ''.join(chr(byte + 2) for byte in term)


def _downwards(term: bytes) -> str:
    return ''.join(chr(257 - byte) for byte in term)


def position(index: str, term: bytes, down: bool = False) -> str:
    """Encode an index name and a sort key as a Riak secondary index value.

    All of the backend's indexes share the same Riak index fields, so the value
    starts with the index name.

    :param term: the sort key within the index
    :param down: invert the sort order, because Riak scans only in ascending
        order
    """
    if down:
        return f'{index}\x01{_downwards(term)}{_END_DOWN}'
    return f'{index}\x01{_upwards(term)}{_END}'


def term_of(index: str, value: str, down: bool) -> bytes:
    """Extract the sort key (term) from a Riak secondary index value.

    :param index: the index name with which ``value`` starts
    :param down: ``value`` is in the inverted encoding for descending scans
    """
    text = value[len(index) + 1 : -1]
    return bytes((257 - ord(c)) if down else (ord(c) - 2) for c in text)


def bounds(
    index: str, start: bytes | None, stop: bytes | None, down: bool
) -> tuple[str, str]:
    """Return the inclusive bounds for a Riak secondary index range query.

    The query selects the sort keys of ``index`` from ``start`` (inclusive) to
    ``stop`` (exclusive). None means unbounded.

    :param down: use the inverted encoding for descending scans
    """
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
    """Return the Riak secondary index (field, value) pairs for an object.

    :param terms: the index names and sort keys under which to list the object
    :raises ValueError: a term needs a write sequence number, which Riak lacks
    """
    entries = set()
    for term in terms:
        if term.stamped:
            raise ValueError(
                'cannot store the record in Riak: the record is to be '
                'indexed by write sequence number, and Riak does not number '
                'writes'
            )
        entries.add((UP, position(term.index, term.value)))
        if term.descends:
            entries.add((DOWN, position(term.index, term.value, True)))
    return entries
