# SPDX-License-Identifier: Apache-2.0
"""Metadata backend for SQLite: the embedded default, with one file per node.

The ``file`` module opens and validates the database.
"""

import contextlib
import os
import re
import shutil
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any
from urllib.parse import quote, unquote, urlsplit

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import (
    UNREADABLE,
    Entry,
    MetadataBackend,
    Position,
    PutResult,
    Range,
    Repair,
    Term,
    Trait,
)
from glance_geo.db.backends.sqlite import rows as sqlite_rows
from glance_geo.db.backends.sqlite import writes
from glance_geo.db.backends.sqlite.file import (
    SQLiteFile,
    check_file,
    is_corruption,
)
from glance_geo.disk import ownership

_REST = f'value, stamp, revision, substr(terms, 1, {sqlite_rows.SUM_BYTES})'
_ONE = f'SELECT {_REST} FROM entries WHERE key = ?'
_KEYS_PER_QUERY = 500
_ROWS_PER_QUERY = 5000
_POLL_SECONDS = 0.05


# Matches index rows whose column types are corrupt.
_MISTYPED = (
    "typeof(idx) <> 'text' OR typeof(term) <> 'blob' OR typeof(key) <> 'text'"
)


def _text(raw: bytes) -> str:
    return raw.decode(errors='surrogateescape')


def _raw(text: str) -> bytes:
    return text.encode(errors='surrogateescape')


class SQLiteBackend(SQLiteFile, MetadataBackend):
    """Stores metadata entries and their index in one local SQLite file."""

    traits = frozenset(
        (Trait.COMPARE_AND_SET, Trait.DURABLE, Trait.CHANGE_FEED)
    )

    def get(self, key: str) -> Entry | None:
        try:
            rows = self._query(_ONE, (key,))
        except errors.BackendUnavailable as error:
            if not is_corruption(error.__cause__):
                raise
            return Entry((UNREADABLE,), 0, None)
        return sqlite_rows.entry(key, *rows[0]) if rows else None

    def get_many(self, keys: Sequence[str]) -> dict[str, Entry]:
        entries = {}
        for start in range(0, len(keys), _KEYS_PER_QUERY):
            entries.update(
                self._get_part(keys[start : start + _KEYS_PER_QUERY])
            )
        return entries

    def _get_part(self, keys: Sequence[str]) -> dict[str, Entry]:
        marks = ','.join('?' * len(keys))
        try:
            return {
                row[0]: sqlite_rows.entry(*row)
                for row in self._query(
                    f'SELECT key, {_REST} FROM entries WHERE key IN ({marks})',
                    keys,
                )
            }
        except errors.BackendUnavailable as error:
            if not is_corruption(error.__cause__):
                raise
        # A page is corrupt. Read keys one by one to get those on other pages.
        return {
            key: entry for key in keys if (entry := self.get(key)) is not None
        }

    def put(
        self,
        key: str,
        value: bytes,
        token: Any,
        terms: Iterable[Term],
        numbered: bool = False,
        generation: str | None = None,
    ) -> PutResult:
        with self._transaction() as connection:
            return writes.put(
                connection, key, value, token, terms, numbered, generation
            )

    def delete(self, key: str, token: Any = None) -> None:
        with self._transaction() as connection:
            row = connection.execute(
                'SELECT revision, terms FROM entries WHERE key = ?', (key,)
            ).fetchone()
            if token is not None and (row is None or row[0] != token):
                raise errors.StaleToken(key)
            if row is None:
                return
            connection.execute('DELETE FROM entries WHERE key = ?', (key,))
            writes.unindex(connection, key, row[1], set())

    @staticmethod
    def _select(range: Range) -> tuple[str, list[Any]]:
        # The lower bound excludes corrupt non-blob terms, which sort first.
        where = ['idx = ?', 'term >= ?']
        arguments: list[Any] = [range.index, range.start or b'']
        if range.stop is not None:
            where.append('term < ?')
            arguments.append(range.stop)
        direction = 'DESC' if range.reverse else 'ASC'
        return (
            f'SELECT term, key FROM terms WHERE {" AND ".join(where)} '
            f'ORDER BY term {direction}, key {direction} LIMIT ?',
            [*arguments, -1 if range.limit is None else range.limit],
        )

    def scan_and_get(
        self, ranges: Sequence[Range], keys: Sequence[str] = ()
    ) -> tuple[list[list[Position]], dict[str, Entry]]:
        return (
            [self._query(*self._select(range)) for range in ranges],
            self.get_many(keys),
        )

    def fetch_many(
        self, ranges: Sequence[Range]
    ) -> list[list[tuple[bytes, str, Entry]]]:
        return [self._fetch_range(range) for range in ranges]

    def _fetch_range(self, range: Range) -> list[tuple[bytes, str, Entry]]:
        sql, arguments = self._select(range)
        try:
            # SQLite keeps the order of the inner query: it is the outer loop.
            return [
                (term, row[0], sqlite_rows.entry(*row))
                for term, *row in self._query(
                    f'SELECT t.term, t.key, {_REST} FROM ({sql}) AS t '
                    'CROSS JOIN entries AS e ON e.key = t.key',
                    arguments,
                )
            ]
        except errors.BackendUnavailable as error:
            if not is_corruption(error.__cause__):
                raise
        positions = self._query(sql, arguments)
        entries = self.get_many([key for _, key in positions])
        return [
            (term, key, entries[key])
            for term, key in positions
            if key in entries
        ]

    def indexes(self, prefix: str) -> list[str]:
        # A loose scan: one seek per index instead of one row per term.
        names: list[str] = []
        last = prefix
        comparison = '>='
        while True:
            rows = self._query(
                f'SELECT idx FROM terms WHERE idx {comparison} ? '
                f'ORDER BY idx LIMIT 1',
                (last,),
            )
            if not rows or not rows[0][0].startswith(prefix):
                return names
            last, comparison = rows[0][0], '>'
            names.append(last)

    # -- index consistency checks --
    def entries(self) -> Iterator[tuple[str, Entry]]:
        last = ''
        try:
            for last, entry in self._pages():
                yield last, entry
            return
        except errors.BackendUnavailable as error:
            if not is_corruption(error.__cause__):
                raise
        # A page is corrupt. Find the remaining keys through the index.
        keys = sorted({key for _, _, key in self.postings() if key > last})
        for start in range(0, len(keys), _KEYS_PER_QUERY):
            yield from self.get_many(
                keys[start : start + _KEYS_PER_QUERY]
            ).items()

    def _pages(self) -> Iterator[tuple[str, Entry]]:
        last = b''
        while True:
            page = self._query(
                f'SELECT CAST(key AS BLOB), {_REST} FROM entries WHERE '
                "key > CAST(? AS TEXT) AND typeof(key) = 'text' "
                'ORDER BY key LIMIT ?',
                (last, _KEYS_PER_QUERY),
            )
            for last, *rest in page:
                # Skip an entry with a corrupt key; the index check reports it
                # as lost.
                with contextlib.suppress(UnicodeDecodeError):
                    key = last.decode()
                    yield key, sqlite_rows.entry(key, *rest)
            if len(page) < _KEYS_PER_QUERY:
                return

    def postings(self) -> Iterator[tuple[str, bytes, str]]:
        if self._query(f'SELECT 1 FROM terms WHERE {_MISTYPED} LIMIT 1'):
            with self._transaction() as connection:
                connection.execute(f'DELETE FROM terms WHERE {_MISTYPED}')
        last = (b'', b'', b'')
        while True:
            page = self._query(
                'SELECT CAST(idx AS BLOB), term, CAST(key AS BLOB) '
                'FROM terms WHERE (idx, term, key) > (CAST(? AS TEXT), ?, '
                'CAST(? AS TEXT)) ORDER BY idx, term, key LIMIT ?',
                (*last, _ROWS_PER_QUERY),
            )
            for index, term, key in page:
                yield _text(index), term, _text(key)
            if len(page) < _ROWS_PER_QUERY:
                return
            last = page[-1]

    def repair(self, repair: Repair) -> bool:
        key = _raw(repair.key)
        with self._transaction() as connection:
            row = connection.execute(
                'SELECT revision FROM entries WHERE key = CAST(? AS TEXT)',
                (key,),
            ).fetchone()
            present = repair.entry
            if (row[0] if row else None) != (present and present.token):
                return False
            connection.executemany(
                'DELETE FROM terms WHERE idx = CAST(? AS TEXT) AND term = ? '
                'AND key = CAST(? AS TEXT)',
                [(_raw(i), t, key) for i, t in repair.orphans],
            )
            connection.executemany(
                'INSERT OR IGNORE INTO terms VALUES (?, ?, ?)',
                [(i, t, repair.key) for i, t in repair.postings],
            )
            if present is not None:
                connection.execute(
                    'UPDATE entries SET terms = ? WHERE key = ?',
                    (
                        sqlite_rows.encode_terms(
                            repair.key,
                            present.values[0],
                            present.stamp,
                            repair.postings,
                        ),
                        repair.key,
                    ),
                )
        return True

    def last_number(self) -> int:
        return self._query('SELECT put FROM numbers')[0][0]

    def wait(self, number: int, timeout: float) -> int:
        # SQLite has no change notifications, and polling one row is cheap.
        deadline = time.monotonic() + timeout
        while True:
            last = self.last_number()
            if last > number or time.monotonic() >= deadline:
                return last
            time.sleep(_POLL_SECONDS)

    def reset(self) -> None:
        with self._transaction() as connection:
            connection.execute('DELETE FROM entries')
            connection.execute('DELETE FROM terms')


def path_of(url: str) -> str:
    """Return the file path in an ``sqlite:///`` URL.

    :raises ConfigurationInvalid: the URL has a host or no path
    """
    # urlsplit() quotes a malformed host, which can contain a password.
    has_host = re.match(r'[^:]*://[^/]', url)
    path = '' if has_host else unquote(urlsplit(url).path)
    if len(path) < 2:
        raise errors.ConfigurationInvalid(
            'metadata_backend: the value is not a valid SQLite URL: use '
            'sqlite:////absolute/path'
        )
    return path[1:]  # sqlite:///path is relative, as in SQLAlchemy


def check_url(url: str, node: str | None) -> None:
    """Check that a node can open or create a database, without creating it.

    :raises ConfigurationInvalid: the URL, directory or file is unusable
    """
    check_file(path_of(url), node)


def open_backend(url: str, **requirements: Any) -> SQLiteBackend:
    """Open the database at ``sqlite:////absolute/path``, creating it if
    needed.

    :param requirements: ``node`` rejects a file that belongs to another node;
        ``read_only`` creates and writes nothing
    :raises ConfigurationInvalid: the URL or the file is unusable
    """
    return SQLiteBackend(
        path_of(url),
        requirements.get('node'),
        bool(requirements.get('read_only')),
    )


@contextlib.contextmanager
def scratch_url(url: str, name: str) -> Iterator[str]:
    """Yield a URL in a temporary directory beside the real database file.

    :raises ConfigurationInvalid: the directory cannot be created
    """
    parent = os.path.dirname(os.path.abspath(path_of(url)))
    directory = os.path.join(parent, name)
    try:
        os.stat(parent)  # must exist, or it would be created and left behind
        ownership.make_directory(directory, 0o700)
    except OSError as error:
        raise errors.ConfigurationInvalid(
            f'cannot create a directory in {parent}: {error.strerror}'
            + ownership.permission_hint(parent)
        ) from error
    try:
        yield f'sqlite:///{quote(directory)}/metadata.db'
    finally:
        shutil.rmtree(directory)
