# SPDX-License-Identifier: Apache-2.0
"""Ranges of the index, several in one query."""

from collections.abc import Iterable, Sequence
from typing import Any

import sqlalchemy as sa

from glance_geo.core.interfaces.backend import Range
from glance_geo.db.backends.cockroachdb.tables import TERMS

# A loose scan: one seek per index instead of one row per term.
INDEXES = sa.text("""
SELECT idx FROM (WITH RECURSIVE found(idx) AS (
    (SELECT idx FROM geo_terms WHERE idx >= :start ORDER BY idx LIMIT 1)
    UNION ALL
    SELECT (SELECT its.idx FROM geo_terms AS its WHERE its.idx > found.idx
            ORDER BY its.idx LIMIT 1)
    FROM found WHERE found.idx IS NOT NULL AND found.idx < :stop)
    SELECT idx FROM found WHERE idx < :stop) AS its""")


def _range(number: int, wanted: Range) -> Any:
    query = sa.select(
        sa.literal(number).label('place'), TERMS.c.term, TERMS.c.key
    ).where(TERMS.c.idx == wanted.index)
    if wanted.start is not None:
        query = query.where(TERMS.c.term >= wanted.start)
    if wanted.stop is not None:
        query = query.where(TERMS.c.term < wanted.stop)
    order = sa.desc if wanted.reverse else sa.asc
    query = query.order_by(order(TERMS.c.term), order(TERMS.c.key))
    return query if wanted.limit is None else query.limit(wanted.limit)


def positions(ranges: Sequence[Range]) -> Any:
    """Return one query for all the ranges."""
    return sa.union_all(
        *(
            _range(number, wanted).subquery().select()
            for number, wanted in enumerate(ranges)
        )
    ).subquery()


def by_range(ranges: Sequence[Range], rows: Iterable[Any]) -> list[list[Any]]:
    """Return the rows of each range, in its order."""
    found: list[list[Any]] = [[] for _ in ranges]
    for row in rows:
        found[row.place].append(row)
    for wanted, its in zip(ranges, found, strict=True):
        its.sort(key=lambda row: (row.term, row.key), reverse=wanted.reverse)
    return found
