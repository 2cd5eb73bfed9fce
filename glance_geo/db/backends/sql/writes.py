# SPDX-License-Identifier: Apache-2.0
"""The SQL statements of each write, run in the caller's transaction.

The statements are built once, because building one costs more than running it.
They are correct at READ COMMITTED, and on Galera, where a lock covers one node
only, because two writes that conflict always change the same row.
"""

import uuid
from typing import Any

import msgpack
import sqlalchemy as sa
from sqlalchemy.dialects import postgresql

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import (
    MetadataBackend,
    Posting,
    PutResult,
    Repair,
    Term,
)
from glance_geo.core.user_messages import describe_record
from glance_geo.db.backends.sql import generations, tables
from glance_geo.db.backends.sql.tables import ENTRIES, NUMBERS, TERMS

# PostgreSQL limits a row of an index to 2704 bytes, including its headers.
_MAX_POSTING_BYTES = 2660

_IS_KEY = ENTRIES.c.key == sa.bindparam('entry')
_LOCK = (
    sa.select(ENTRIES.c['revision', 'terms']).where(_IS_KEY).with_for_update()
)
_INSERT = ENTRIES.insert()
_UPDATE = ENTRIES.update().where(_IS_KEY)
_REMOVE_TERMS = TERMS.delete().where(
    TERMS.c.key == sa.bindparam('entry'),
    sa.tuple_(TERMS.c.idx, TERMS.c.term).in_(sa.bindparam('postings')),
)
_ADD_TERMS = postgresql.insert(TERMS).on_conflict_do_nothing()
_MYSQL_ADD_TERMS = TERMS.insert().prefix_with('IGNORE')
_NEXT = NUMBERS.c.put + sa.bindparam('step')
_COUNTER = NUMBERS.update().where(
    NUMBERS.c.only == 1,
    NUMBERS.c.life
    == sa.func.coalesce(sa.bindparam('generation'), NUMBERS.c.life),
)
_COUNT = _COUNTER.values(put=_NEXT).returning(NUMBERS.c.put)
# MariaDB has no UPDATE ... RETURNING, but reports this function's argument.
_MYSQL_COUNT = _COUNTER.values(put=sa.func.last_insert_id(_NEXT))


def _unpacked(terms: bytes) -> set[Posting]:
    return {(index, term) for index, term in msgpack.unpackb(terms)}


def replace_if_outdated(connection: sa.Connection, generation: str) -> bool:
    """Begin a new generation if the server may lack writes of ``generation``.

    :returns: True if the caller must not write under ``generation``
    """
    latest = generations.create(connection)
    if generations.is_valid(generation, latest):
        return False
    connection.execute(
        _COUNTER.values(life=latest), {'generation': generation}
    )
    return True


def put(
    connection: sa.Connection,
    key: str,
    value: bytes,
    token: Any,
    terms: list[Term],
    numbered: bool,
    generation: str | None,
) -> PutResult:
    """Store a value and update its indexes, in the caller's transaction.

    :param token: the revision that the key had when it was read; None if the
        key must not exist
    :param terms: the secondary index values under which to list the key
    :param numbered: assign the database's next sequence number to the write
    :param generation: the expected database generation, an ID that changes
        after a restore; None skips this check
    :returns: a result with the sequence number, which is 0 unless ``numbered``
    :raises StaleToken: the revision or the generation does not match
    :raises RecordInvalid: the key or a term is too long for the database
    """
    row = connection.execute(_LOCK, {'entry': key}).first()
    if (row and row.revision) != token:
        raise errors.StaleToken(key)
    number = 0
    if numbered or generation is not None:
        last = _count(connection, int(numbered), generation)
        if last is None:
            raise errors.StaleToken(key)
        number = last if numbered else 0
    postings = MetadataBackend.postings_of(terms, number)
    if connection.dialect.name != 'cockroachdb':
        _check_lengths(key, postings)
    connection.execute(
        _UPDATE if row else _INSERT,
        {
            'entry' if row else 'key': key,
            'value': value,
            'stamp': number,
            'revision': uuid.uuid4(),
            'terms': msgpack.packb(sorted(postings)),
        },
    )
    present = _unpacked(row.terms) if row else set()
    _change_terms(connection, key, present - postings, postings - present)
    return PutResult(number)


def _count(
    connection: sa.Connection, step: int, generation: str | None
) -> int | None:
    """Advance the write counter; return None if the generation differs."""
    parameters = {'step': step, 'generation': generation}
    if connection.dialect.name != 'mysql':
        return connection.scalar(_COUNT, parameters)
    result = connection.execute(_MYSQL_COUNT, parameters)
    return result.lastrowid if result.rowcount else None


def _check_lengths(key: str, postings: frozenset[Posting]) -> None:
    """Reject what a server would truncate, or report as its own failure."""
    for index, term in (('', b''), *postings):
        if (
            len(index.encode()) > tables.MAX_INDEX_BYTES
            or len(term) > tables.MAX_TERM_BYTES
            or len(f'{index}{key}'.encode()) + len(term) > _MAX_POSTING_BYTES
        ):
            raise errors.RecordInvalid.public(
                f'the ID, name or owner of {describe_record(key)[:80]} is too '
                f'long for an index of the SQL database'
            )


def _change_terms(
    connection: sa.Connection, key: str, removed: Any, added: Any
) -> None:
    if removed:
        connection.execute(
            _REMOVE_TERMS, {'entry': key, 'postings': sorted(removed)}
        )
    if added:
        is_mysql = connection.dialect.name == 'mysql'
        connection.execute(
            _MYSQL_ADD_TERMS if is_mysql else _ADD_TERMS,
            [
                {'idx': index, 'term': term, 'key': key}
                for index, term in sorted(added)
            ],
        )


def delete(connection: sa.Connection, key: str, token: Any) -> None:
    """Delete a metadata entry and its secondary index rows.

    The deletion is part of the caller's transaction.

    :param token: the revision that the entry must have; None for any
    :raises StaleToken: the entry does not have that revision
    """
    row = connection.execute(_LOCK, {'entry': key}).first()
    if token is not None and (row is None or row.revision != token):
        raise errors.StaleToken(key)
    if row is not None:
        connection.execute(ENTRIES.delete().where(_IS_KEY), {'entry': key})
        _change_terms(connection, key, _unpacked(row.terms), ())


def repair_terms(connection: sa.Connection, repair: Repair) -> bool:
    """Repair the secondary index rows of one metadata entry.

    :param repair: the entry as it was read, with the missing index rows to add
        and the orphaned rows to remove
    :returns: False, without changes, if the entry was modified after it was
        read
    """
    key = repair.key
    row = connection.execute(_LOCK, {'entry': key}).first()
    if (row and row.revision) != (repair.entry and repair.entry.token):
        return False
    if row:
        # With a new revision the row always changes, so that Galera detects a
        # concurrent put at another node.
        terms = msgpack.packb(sorted(repair.postings))
        connection.execute(
            _UPDATE, {'entry': key, 'terms': terms, 'revision': uuid.uuid4()}
        )
    _change_terms(connection, key, repair.orphans, repair.missing)
    return True
