# SPDX-License-Identifier: Apache-2.0
"""Encodes index terms as Riak secondary index entries.

Riak's HTTP interface sends index entries as headers, so OpenRiak supports only
printable ones. Index names and terms contain arbitrary bytes from users.

An entry in the field ``up_bin`` is therefore a hash of the index name, the
term, and ``!``. The hash and the term are in base 64, with an alphabet in
ASCII order, which preserves the order of the terms. Riak scans only in
ascending order, so terms that need descending scans are also stored in
``down_bin``, with the alphabet reversed and ``~`` at the end.
"""

import base64
import hashlib
import string
from collections.abc import Iterable

from glance_geo.core.interfaces.backend import Term

UP = 'up_bin'
"""The secondary index for scans in ascending order."""
DOWN = 'down_bin'
"""The secondary index for scans in descending order, which Riak lacks."""
LOWEST = '!'
"""This character sorts before the alphabet."""
HIGHEST = '~'
"""This character sorts after the alphabet."""
_END = {False: LOWEST, True: HIGHEST}
_STANDARD = (
    f'{string.ascii_uppercase}{string.ascii_lowercase}{string.digits}-_'
)
_SORTED = {down: ''.join(sorted(_STANDARD, reverse=down)) for down in _END}
_ENCODE = {down: str.maketrans(_STANDARD, _SORTED[down], '=') for down in _END}
_DECODE = {down: str.maketrans(_SORTED[down], _STANDARD) for down in _END}
# Long enough that a user cannot find a name with another index's hash.
_NAME_BYTES = 9
_NAME_LENGTH = _NAME_BYTES * 4 // 3


def _encode(data: bytes, down: bool = False) -> str:
    return base64.urlsafe_b64encode(data).decode().translate(_ENCODE[down])


def _prefix(index: str) -> str:
    return _encode(
        hashlib.blake2b(index.encode(), digest_size=_NAME_BYTES).digest()
    )


def position(index: str, term: bytes, down: bool = False) -> str:
    """Encode an index name and a sort key as a Riak secondary index value.

    :param term: the sort key within the index
    :param down: invert the sort order
    """
    return _prefix(index) + _encode(term, down) + _END[down]


def term_of(value: str, down: bool) -> bytes:
    """Extract the sort key (term) from a Riak secondary index value.

    :param down: ``value`` is in the inverted encoding for descending scans
    """
    text = value[_NAME_LENGTH:-1].translate(_DECODE[down])
    return base64.urlsafe_b64decode(text + '=' * (-len(text) % 4))


def bounds(
    index: str, start: bytes | None, stop: bytes | None, down: bool
) -> tuple[str, str]:
    """Return the inclusive bounds for a Riak secondary index range query.

    The query selects the sort keys of ``index`` from ``start`` (inclusive) to
    ``stop`` (exclusive). None means unbounded.

    :param down: use the inverted encoding for descending scans
    """
    prefix = _prefix(index)
    at_start = position(index, start or b'', down)
    if down:
        if stop is None:
            return prefix, at_start
        return position(index, stop, down) + HIGHEST, at_start
    return at_start, prefix + (HIGHEST if stop is None else _encode(stop))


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
