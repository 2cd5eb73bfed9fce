# SPDX-License-Identifier: Apache-2.0
"""What a write does to the tables, within one transaction."""

import uuid
from typing import Any

import msgpack
import sqlalchemy as sa
from sqlalchemy.dialects.postgresql import insert

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import PutResult, Repair, Term
from glance_geo.db.backends.cockroachdb.tables import ENTRIES, NUMBERS, TERMS


def _unpacked(terms: bytes) -> set[tuple[str, bytes]]:
    return {(index, term) for index, term in msgpack.unpackb(terms)}


def put(
    connection: sa.Connection,
    key: str,
    value: bytes,
    token: Any,
    terms: list[Term],
    numbered: bool,
    generation: str | None,
) -> PutResult:
    """Store an entry with its terms; see ``MetadataEngine.put``.

    :raises StaleToken: it was written since, or the database was put back
    """
    row = _locked(connection, key)
    if (row.revision if row else None) != token:
        raise errors.StaleToken(key)
    number = 0
    if numbered or generation is not None:
        number, present = _number(connection, numbered)
        if generation not in (None, present):
            raise errors.StaleToken(key)
    wanted = {
        (t.index, t.value + (b'%016x' % number if t.stamped else b''))
        for t in terms
    }
    written = {
        'value': value,
        'stamp': number,
        'revision': uuid.uuid4(),
        'terms': msgpack.packb(sorted(wanted)),
    }
    connection.execute(
        insert(ENTRIES)
        .values(key=key, **written)
        .on_conflict_do_update(index_elements=['key'], set_=written)
    )
    present_terms = _unpacked(row.terms) if row else set()
    _remove(connection, key, present_terms - wanted)
    _add(connection, key, wanted - present_terms)
    return PutResult(number)


def _locked(connection: sa.Connection, key: str) -> Any:
    return connection.execute(
        sa.select(ENTRIES.c.revision, ENTRIES.c.terms)
        .where(ENTRIES.c.key == key)
        .with_for_update()
    ).one_or_none()


def _number(connection: sa.Connection, numbered: bool) -> Any:
    number, generation = connection.execute(
        NUMBERS.update()
        .values(put=NUMBERS.c.put + int(numbered))
        .returning(NUMBERS.c.put, NUMBERS.c.life)
    ).one()
    return (number if numbered else 0), generation


def _remove(
    connection: sa.Connection, key: str, terms: set[tuple[str, bytes]]
) -> None:
    if terms:
        connection.execute(
            TERMS.delete().where(
                TERMS.c.key == key,
                sa.tuple_(TERMS.c.idx, TERMS.c.term).in_(sorted(terms)),
            )
        )


def _add(
    connection: sa.Connection, key: str, terms: set[tuple[str, bytes]]
) -> None:
    if terms:
        connection.execute(
            insert(TERMS)
            .values(
                [
                    {'idx': index, 'term': term, 'key': key}
                    for index, term in sorted(terms)
                ]
            )
            .on_conflict_do_nothing()
        )


def delete(connection: sa.Connection, key: str, token: Any) -> None:
    """Remove an entry and its terms.

    :param token: what the entry must have; None: any
    :raises StaleToken: it has another
    """
    row = _locked(connection, key)
    if token is not None and (row is None or row.revision != token):
        raise errors.StaleToken(key)
    if row is not None:
        connection.execute(ENTRIES.delete().where(ENTRIES.c.key == key))
        _remove(connection, key, _unpacked(row.terms))


def repair_terms(connection: sa.Connection, repair: Repair) -> bool:
    """Make an entry's terms what they should be; see ``MetadataEngine``."""
    row = _locked(connection, repair.key)
    if (row.revision if row else None) != (
        repair.entry and repair.entry.token
    ):
        return False
    if row:
        connection.execute(
            ENTRIES.update()
            .where(ENTRIES.c.key == repair.key)
            .values(terms=msgpack.packb(sorted(repair.postings)))
        )
    _remove(connection, repair.key, set(repair.orphans))
    _add(connection, repair.key, set(repair.missing))
    return True
