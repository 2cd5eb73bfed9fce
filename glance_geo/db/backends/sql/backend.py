# SPDX-License-Identifier: Apache-2.0
"""Metadata backend for MariaDB, Galera, PostgreSQL and CockroachDB.

It uses three tables, which can share a database with Glance's tables. Each put
is one transaction that is retried after a conflict. Each read is a single
statement.
"""

import time
import uuid
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import sqlalchemy as sa
from oslo_db.exception import DBError

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import (
    Entry,
    MetadataBackend,
    Position,
    PutResult,
    Range,
    Repair,
    Term,
    Trait,
)
from glance_geo.core.interfaces.backend_state import BackendState, StateReader
from glance_geo.db import sql_url
from glance_geo.db.backends.sql import (
    generations,
    scratch,
    tables,
    transactions,
    writes,
)
from glance_geo.db.backends.sql import ranges as range_queries
from glance_geo.db.backends.sql.tables import ENTRIES, NUMBERS, TERMS
from glance_geo.db.sql import error_translation

_KEYS_PER_QUERY = 500
# The indexes that one query reads in a scan of all terms.
_INDEXES_PER_QUERY = 20
# The terms that such a query reads from each index, to bound its result.
_TERMS_PER_INDEX = 1000
_POLL_SECONDS = 0.5

_ENTRIES = sa.select(ENTRIES.c['key', 'value', 'stamp', 'revision'])
_KEY = sa.bindparam('key')
_GET = _ENTRIES.where(ENTRIES.c.key == _KEY)
_GET_MANY = _ENTRIES.where(ENTRIES.c.key.in_(sa.bindparam('keys')))
_COUNTER = sa.select(NUMBERS.c.life, NUMBERS.c.put)
_STATE = _COUNTER.add_columns(
    *ENTRIES.c['value', 'stamp', 'revision']
).outerjoin_from(NUMBERS, ENTRIES, ENTRIES.c.key == _KEY)

scratch_url = scratch.scratch_url


def _entry(value: bytes, stamp: int, revision: uuid.UUID) -> Entry:
    return Entry((value,), stamp, revision)


class SQLBackend(MetadataBackend, StateReader):
    """Stores metadata entries and their index in the tables of an SQL server.

    :param read_only: require existing tables instead of creating them
    :param shared: all sites use this database, so the agents do not replicate
        it; always true of CockroachDB
    """

    def __init__(self, url: sa.URL, read_only: bool, shared: bool):
        self.traits = frozenset(Trait) - {Trait.SIBLINGS}
        if not shared and url.get_backend_name() != 'cockroachdb':
            self.traits -= {Trait.REPLICATES}
            hosts = url.query.get('host', url.host)
            self.data_location = f'sql:{hosts}:{url.port}/{url.database}'
        self._transactions = transactions.Transactions(url)
        try:
            self._transactions.check_connection()
            if not read_only:
                self._transactions.run(tables.create)
            elif not tables.exist(self._transactions.reader):
                raise errors.ConfigurationInvalid(
                    f'metadata_backend: database {url.database} contains no '
                    'glance_geo metadata; check the URL'
                ) from FileNotFoundError(NUMBERS.name)
        # PyMySQL raises TypeError for an unknown option in the URL.
        except (sa.exc.SQLAlchemyError, DBError, TypeError) as error:
            error_class = (
                errors.BackendUnavailable
                if error_translation.is_retryable(error)
                else errors.ConfigurationInvalid
            )
            raise error_class(
                f'metadata_backend: {error_translation.explain(error)}'
            ) from error
        except errors.BackendUnavailable as error:
            if not error_translation.is_permission_denied(error.__cause__):
                raise
            objects = (
                f'{url.database}.*'
                if url.get_backend_name() == 'mysql'
                else f'{ENTRIES.name}, {TERMS.name}, {NUMBERS.name}'
            )
            raise errors.ConfigurationInvalid(
                f'metadata_backend: {error}. As the owner of the database, '
                f'run: GRANT SELECT, INSERT, UPDATE, DELETE ON {objects} TO '
                f'{url.username}'
            ) from error

    # -- generations ----------------------------------------------------------
    def generation(self) -> str:
        return self._transactions.query(_COUNTER)[0].life

    def read_state(self, key: str) -> BackendState:
        (row,) = self._transactions.query(_STATE, {'key': key})
        entry = row.revision and _entry(*row[2:])
        return BackendState(row.life, entry, row.put)

    def renew_generation(self) -> None:
        self._transactions.run(
            lambda connection: connection.execute(
                NUMBERS.update().values(life=generations.create(connection))
            )
        )

    def skip(self, number: int) -> None:
        self._transactions.run(
            lambda connection: connection.execute(
                NUMBERS.update()
                .where(NUMBERS.c.put < number)
                .values(put=number)
            )
        )

    # -- reading ----------------------------------------------------------
    def get_many(self, keys: Sequence[str]) -> dict[str, Entry]:
        entries: dict[str, Entry] = {}
        for start in range(0, len(keys), _KEYS_PER_QUERY):
            part = keys[start : start + _KEYS_PER_QUERY]
            rows = self._transactions.query(
                _GET_MANY if part[1:] else _GET, {'keys': part, 'key': part[0]}
            )
            entries |= {key: _entry(*entry) for key, *entry in rows}
        return entries

    def _scan(self, ranges: Sequence[Range], entries: bool) -> list[list[Any]]:
        if not ranges:
            return []
        rows = self._transactions.query(*range_queries.query(ranges, entries))
        return range_queries.by_range(ranges, rows)

    def scan_and_get(
        self, ranges: Sequence[Range], keys: Sequence[str] = ()
    ) -> tuple[list[list[Position]], dict[str, Entry]]:
        return self._scan(ranges, entries=False), self.get_many(keys)

    def fetch_many(
        self, ranges: Sequence[Range]
    ) -> list[list[tuple[bytes, str, Entry]]]:
        return [
            [(term, key, _entry(*row)) for term, key, *row in rows if row[-1]]
            for rows in self._scan(ranges, entries=True)
        ]

    def indexes(self, prefix: str) -> list[str]:
        rows = self._transactions.query(
            range_queries.index_names(self._transactions.reader.name),
            {'start': prefix, 'stop': prefix + chr(0x10FFFF)},
        )
        return sorted(row.idx for row in rows)

    # -- index consistency checks --
    def entries(self) -> Iterator[tuple[str, Entry]]:
        query = first = _ENTRIES.order_by(ENTRIES.c.key).limit(_KEYS_PER_QUERY)
        while True:
            page = self._transactions.query(query)
            yield from ((key, _entry(*entry)) for key, *entry in page)
            if len(page) < _KEYS_PER_QUERY:
                return
            query = first.where(ENTRIES.c.key > page[-1].key)

    def postings(self) -> Iterator[tuple[str, bytes, str]]:
        # MariaDB cannot resume a scan at an (index, term, key) with one seek.
        pending = [Range(i, limit=_TERMS_PER_INDEX) for i in self.indexes('')]
        while pending:
            ranges = pending[-_INDEXES_PER_QUERY:]
            del pending[-_INDEXES_PER_QUERY:]
            pages = self._scan(ranges, entries=False)
            for each, page in zip(ranges, pages, strict=True):
                last = page[-1][0] if len(page) == each.limit else None
                yield from ((each.index, t, k) for t, k in page if t != last)
                if last is not None:
                    # More keys may have the last term than the page holds.
                    pending += [
                        Range(each.index, last, last + b'\0'),
                        Range(each.index, last + b'\0', limit=each.limit),
                    ]

    def repair(self, repair: Repair) -> bool:
        return self._transactions.run(
            lambda connection: writes.repair_terms(connection, repair)
        )

    def last_number(self) -> int:
        return self._transactions.query(_COUNTER)[0].put

    def wait(self, number: int, timeout: float) -> int:
        # Poll one row, because the servers have no notification in common.
        deadline = time.monotonic() + timeout
        while True:
            last = self.last_number()
            if last > number or time.monotonic() >= deadline:
                return last
            time.sleep(
                min(_POLL_SECONDS, max(0.0, deadline - time.monotonic()))
            )

    # -- writing ----------------------------------------------------------
    def put(
        self,
        key: str,
        value: bytes,
        token: Any,
        terms: Iterable[Term],
        numbered: bool = False,
        generation: str | None = None,
    ) -> PutResult:
        arguments = key, value, token, list(terms), numbered, generation

        def work(connection: sa.Connection) -> PutResult | None:
            # A database that all sites share is the only copy of its records,
            # so no site can have a write that it has lost.
            if (
                generation
                and Trait.REPLICATES not in self.traits
                and writes.replace_if_outdated(connection, generation)
            ):
                return None  # Raising would roll the new generation back.
            return writes.put(connection, *arguments)

        result = self._transactions.run(work)
        if result is None:
            raise errors.StaleToken(key)
        return result

    def delete(self, key: str, token: Any = None) -> None:
        self._transactions.run(
            lambda connection: writes.delete(connection, key, token)
        )

    def reset(self) -> None:
        def work(connection: sa.Connection) -> None:
            connection.execute(ENTRIES.delete())
            connection.execute(TERMS.delete())

        self._transactions.run(work)

    def close(self) -> None:
        self._transactions.close()


def check_url(url: str, node: str | None) -> None:
    """Raise ``ConfigurationInvalid`` if a URL is malformed."""
    parsed = sql_url.parse(url, 'metadata_backend')
    if parsed.get_backend_name() == 'mysql' and not parsed.database:
        raise errors.ConfigurationInvalid(
            'metadata_backend: the URL names no database: append /DATABASE'
        )
    try:
        transactions.create_engine(parsed)
    except (sa.exc.ArgumentError, ValueError) as error:
        raise errors.ConfigurationInvalid(
            f'metadata_backend: {error}'
        ) from error


def open_backend(url: str, **requirements: Any) -> SQLBackend:
    """Open the metadata backend in the SQL database at ``url``.

    The URL has the form ``SCHEME://user:password@host:port/database``, with
    the scheme ``mysql+pymysql``, ``postgresql`` or ``cockroachdb``. For
    several servers, use ``SCHEME://user@/database?host=one:3306&host=two:…``.

    :param requirements: ``read_only`` requires existing tables instead of
        creating them; ``shared`` says that all sites use the database; other
        keys are ignored
    :raises ConfigurationInvalid: the URL or the database is unusable
    :raises BackendUnavailable: no database node accepts a connection
    """
    check_url(url, None)
    return SQLBackend(
        sql_url.parse(url, 'metadata_backend'),
        bool(requirements.get('read_only')),
        bool(requirements.get('shared')),
    )
