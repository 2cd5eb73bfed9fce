# SPDX-License-Identifier: Apache-2.0
"""A damaged SQLite database is reported as damaged, whichever error SQLite
raises, and a failed lookup in it never causes a deletion.
"""

import sqlite3
from contextlib import closing

import pytest

from glance_geo.core import errors
from glance_geo.db import backends
from glance_geo.disk import sqlite
from glance_geo.store.chunks import check
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.image_data.chunks import data_of, get, put
from tests.support.image_data.packs import flip

NON_ASCII = 0x80  # turns an ASCII byte into invalid UTF-8


def checkpoint(path):
    with closing(sqlite3.connect(path)) as database:
        database.execute('PRAGMA wal_checkpoint(TRUNCATE)')


def schema(path):
    """Checkpoint a database and yield the byte offsets of its schema text."""
    checkpoint(path)
    with closing(sqlite3.connect(path)) as database:
        texts = [
            text.encode()
            for row in database.execute('SELECT name, sql FROM sqlite_master')
            for text in row
            if text
        ]
    data = path.read_bytes()
    for text in texts:
        offset = data.find(text)
        assert offset > 0
        yield from range(offset, offset + len(text))


def test_any_schema_damage_raises_an_sqlite_error(tmp_path):
    """SQLite's message quotes the schema, which may be invalid UTF-8."""
    path = tmp_path / 'a.db'
    with closing(sqlite3.connect(path)) as database:
        database.execute('CREATE TABLE one (a TEXT, b TEXT UNIQUE)')
        database.execute('CREATE INDEX two ON one (a)')
    original, seen = path.read_bytes(), set()
    for offset in schema(path):
        path.write_bytes(original)
        flip(path, offset, NON_ASCII)
        for opened in (sqlite.connect(path), sqlite.read_only(str(path))):
            with closing(opened) as database:
                for call in (
                    lambda connection: connection.execute('SELECT * FROM one'),
                    lambda connection: connection.executemany(
                        'DELETE FROM one WHERE a = ?', [(1,)]
                    ),
                    lambda connection: connection.cursor().execute(
                        'SELECT 1 FROM one'
                    ),
                ):
                    try:
                        call(database)
                    except sqlite3.Error as error:
                        seen.add(error.sqlite_errorname)
    assert 'SQLITE_CORRUPT' in seen


def test_p1_index_with_invalid_schema_text_suggests_a_rebuild(tmp_path):
    with closing(ChunkStore(tmp_path / 'chunks')) as store:
        put(store, data_of(100_000, 1))
    path = tmp_path / 'chunks' / 'index.db'
    checkpoint(path)
    flip(path, path.read_bytes().find(b'TABLE chunks') + 6, NON_ASCII)
    with pytest.raises(errors.StoreUnusable, match='store rebuild-index'):
        ChunkStore(tmp_path / 'chunks')


def test_invalid_metadata_schema_error_names_the_file(tmp_path):
    path = tmp_path / 'metadata.db'
    backends.open_backend(f'sqlite:///{path}').close()
    checkpoint(path)
    flip(path, path.read_bytes().find(b'entries'), NON_ASCII)
    with pytest.raises(errors.ConfigurationInvalid, match='metadata.db'):
        backends.open_backend(f'sqlite:///{path}')


def test_p8_an_index_with_keys_out_of_order_is_refused(tmp_path):
    """Lookups miss existing rows and SQLite's quick_check does not notice, so
    garbage collection must not trust the index.
    """
    with closing(ChunkStore(tmp_path / 'chunks')) as store:
        put(store, data_of(900_000, 1, False))
        names = sorted(
            name for (name,) in store.index.query('SELECT name FROM chunks')
        )
    path = tmp_path / 'chunks' / 'index.db'
    checkpoint(path)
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
    """A flipped bit in a row header causes this, and SQLite accepts it."""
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
