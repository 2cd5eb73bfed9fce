# SPDX-License-Identifier: Apache-2.0
"""A damaged SQLite database is named as one, whatever SQLite says of it, and
nothing is removed on what a search in it does not find."""

import sqlite3
from contextlib import closing

import pytest

from glance_geo.core import errors
from glance_geo.db import backends
from glance_geo.disk import sqlite
from glance_geo.store.chunks import check
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.chunks import data_of, get, put


def fold(path):
    with closing(sqlite3.connect(path)) as database:
        database.execute('PRAGMA wal_checkpoint(TRUNCATE)')


def schema(path):
    """Yield where the text of a folded database's schema is, by byte."""
    fold(path)
    with closing(sqlite3.connect(path)) as database:
        texts = [
            text.encode()
            for row in database.execute('SELECT name, sql FROM sqlite_master')
            for text in row
            if text
        ]
    data = path.read_bytes()
    for text in texts:
        at = data.find(text)
        assert at > 0
        yield from range(at, at + len(text))


def no_text(path, at):
    """Make a byte of ASCII one that no text in UTF-8 has there."""
    with open(path, 'r+b') as file:
        file.seek(at)
        value = file.read(1)[0]
        file.seek(at)
        file.write(bytes([value | 0x80]))


def test_whatever_is_damaged_is_an_error_of_sqlite(tmp_path):
    """It quotes the schema, which need not be text any more."""
    path = tmp_path / 'a.db'
    with closing(sqlite3.connect(path)) as database:
        database.execute('CREATE TABLE one (a TEXT, b TEXT UNIQUE)')
        database.execute('CREATE INDEX two ON one (a)')
    whole, seen = path.read_bytes(), set()
    for at in schema(path):
        path.write_bytes(whole)
        no_text(path, at)
        for opened in (sqlite.connect(path), sqlite.read_only(str(path))):
            with closing(opened) as database:
                for call in (
                    lambda it: it.execute('SELECT * FROM one'),
                    lambda it: it.executemany(
                        'DELETE FROM one WHERE a = ?', [(1,)]
                    ),
                    lambda it: it.cursor().execute('SELECT 1 FROM one'),
                ):
                    try:
                        call(database)
                    except sqlite3.Error as error:
                        seen.add(error.sqlite_errorname)
    assert 'SQLITE_CORRUPT' in seen


def test_p1_an_index_whose_schema_is_no_text_can_be_made_anew(tmp_path):
    with closing(ChunkStore(tmp_path / 'chunks')) as store:
        put(store, data_of(100_000, 1))
    path = tmp_path / 'chunks' / 'index.db'
    fold(path)
    no_text(path, path.read_bytes().find(b'TABLE chunks') + 6)
    with pytest.raises(errors.StoreUnusable, match='store rebuild-index'):
        ChunkStore(tmp_path / 'chunks')


def test_metadata_whose_schema_is_no_text_is_named(tmp_path):
    path = tmp_path / 'metadata.db'
    backends.open_backend(f'sqlite:///{path}').close()
    fold(path)
    no_text(path, path.read_bytes().find(b'entries'))
    with pytest.raises(errors.ConfigurationInvalid, match='metadata.db'):
        backends.open_backend(f'sqlite:///{path}')


def test_p8_an_index_with_keys_out_of_order_is_refused(tmp_path):
    """A search passes over what is there, and SQLite's quick_check over
    that: no collection may go by it."""
    with closing(ChunkStore(tmp_path / 'chunks')) as store:
        put(store, data_of(900_000, 1, False))
        names = sorted(
            name for (name,) in store.index.query('SELECT name FROM chunks')
        )
    path = tmp_path / 'chunks' / 'index.db'
    fold(path)
    data, name = path.read_bytes(), names[len(names) // 2]
    assert name in data and len(names) > 4
    path.write_bytes(data.replace(name, b'\xff' + name[1:]))
    with closing(ChunkStore(tmp_path / 'chunks')) as store:
        assert store.index.query('PRAGMA quick_check') == [('ok',)]
        with pytest.raises(errors.StoreUnusable, match='rebuild-index'):
            store.collect()
        assert any(
            problem.kind == 'index' and 'order' in problem.text
            for problem in check.check(store)
        )


@pytest.mark.parametrize(
    'column', ['pack', 'offset', 'stored', 'raw', 'codec', 'epoch']
)
@pytest.mark.parametrize('value', ['x', b'x', 1.5])
def test_p8_an_index_with_values_of_wrong_types_is_refused(
    tmp_path, column, value
):
    """As a flipped bit in the head of a row makes them: SQLite passes it."""
    with closing(ChunkStore(tmp_path / 'chunks')) as store:
        manifest = put(store, data_of(100_000, 1))
        assert store.index.mistyped_tables() == []
        with store.index.transaction() as connection:
            connection.execute(f'UPDATE chunks SET {column} = ?', (value,))
        with pytest.raises(errors.StoreUnusable, match='rebuild-index'):
            store.collect()
        assert [problem.kind for problem in check.check(store, 1.0)] == [
            'index'
        ]
        if column != 'epoch':
            with pytest.raises(errors.StoreUnusable, match='rebuild-index'):
                get(store, manifest)
