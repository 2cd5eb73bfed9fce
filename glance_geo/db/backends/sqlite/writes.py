# SPDX-License-Identifier: Apache-2.0
"""Writes an entry and its index rows, within the caller's transaction."""

import sqlite3
from collections.abc import Iterable
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import PutResult, Term
from glance_geo.db.backends.sqlite import rows


def put(
    connection: sqlite3.Connection,
    key: str,
    value: bytes,
    token: int | None,
    terms: Iterable[Term],
    numbered: bool,
    generation: str | None,
) -> PutResult:
    """Write an entry conditionally; see ``MetadataBackend.put``.

    :raises StaleToken: the key was modified or the database was restored after
        the write was prepared; nothing was changed
    """
    row = connection.execute(
        'SELECT revision, terms FROM entries WHERE key = ?', (key,)
    ).fetchone()
    if (row[0] if row else None) != token:
        raise errors.StaleToken(key)
    if generation is not None and connection.execute(
        'SELECT life FROM numbers'
    ).fetchone() != (generation,):
        raise errors.StaleToken(key)
    revision, number = connection.execute(
        'UPDATE numbers SET revision = revision + 1, put = put + ? '
        'RETURNING revision, put',
        (int(numbered),),
    ).fetchone()
    if not numbered:
        number = 0
    new_terms = {
        (term.index, term.value + (b'%016x' % number if term.stamped else b''))
        for term in terms
    }
    packed_terms = rows.encode_terms(key, value, number, new_terms)
    connection.execute(
        'REPLACE INTO entries VALUES (?, ?, ?, ?, ?)',
        (key, value, number, revision, packed_terms),
    )
    if row:
        unindex(connection, key, row[1], new_terms)
    # Insert unchanged terms too, which restores any that were lost.
    connection.executemany(
        'INSERT OR IGNORE INTO terms VALUES (?, ?, ?)',
        [(index, term, key) for index, term in new_terms],
    )
    return PutResult(number)


def unindex(
    connection: sqlite3.Connection,
    key: str,
    packed: Any,
    retained: set[tuple[str, bytes]],
) -> None:
    """Delete the obsolete secondary index rows of a metadata entry.

    :param packed: the ``terms`` column of the entry's SQLite row, which lists
        the entry's current index rows
    :param retained: the (index name, indexed value) pairs to keep
    """
    try:
        obsolete = rows.terms(packed) - retained
    except ValueError:  # the list is corrupt, so scan the index
        obsolete = {
            (i, t)
            for i, t in connection.execute(
                'SELECT idx, term FROM terms WHERE key = ?', (key,)
            )
        } - retained
    connection.executemany(
        'DELETE FROM terms WHERE idx = ? AND term = ? AND key = ?',
        [(i, t, key) for i, t in obsolete],
    )
