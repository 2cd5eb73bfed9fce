# SPDX-License-Identifier: Apache-2.0
"""A migration source is identified by its contents and is never modified.
Unreadable entries are reported and do not block the other entries.
"""

import hashlib
import sqlite3
from pathlib import Path

import pytest
import sqlalchemy as sa
from glance.db.sqlalchemy import models, models_metadef

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.riak import startup
from glance_geo.db.calls.namespace_rows import namespace_row
from glance_geo.db.migration import copy as migration_copy
from glance_geo.db.migration import sources
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import record_files
from tests.riak import RiakCluster
from tests.support import metadata_backends, metadef_documents, migrations
from tests.support.migrations import SITE, fill

documents = metadef_documents.documents  # a fixture
sql = migrations.sql  # a fixture


def file_digests(directory):
    """Return the SHA-256 of each file in a directory, keyed by name."""
    return {
        path.name: hashlib.sha256(path.read_bytes()).hexdigest()
        for path in Path(directory).iterdir()
    }


@pytest.fixture
def glance(sql):
    """The file of a Glance database."""
    return Path(sql.removeprefix('sql+sqlite:///'))


def copy(url, directory):
    """Copy a source into a new store; return both and the record count."""
    source = sources.open_source(url, SITE)
    target = RecordStore(
        open_backend(metadata_backends.url('sqlite', directory)), SITE
    )
    copied = source.copy_to(target, lambda: None)
    return source, target, copied


@pytest.mark.parametrize(
    'prefix', ['sqlite:///', 'sql+sqlite:///', 'sqlite+pysqlite:///']
)
def test_a_glance_database_is_recognized_by_its_tables(
    glance, prefix, tmp_path
):
    before = file_digests(glance.parent)
    source = sources.open_source(f'{prefix}{glance}', SITE)
    assert (
        isinstance(source, migration_copy.GlanceSource) and source.count() == 5
    )
    target = RecordStore(open_backend('memory://'), SITE)
    assert source.copy_to(target, lambda: None) == 5
    assert not list(source.find_differences(target, lambda: None))
    source.close()
    assert file_digests(glance.parent) == before


def test_namespaces_that_two_sites_migrated_have_different_ids(sql):
    """The ID is the page marker, so equal IDs made the list endless."""
    ids = []
    for site in ('paris', 'rennes'):
        source = sources.open_source(sql, site)
        target = RecordStore(open_backend('memory://'), site)
        source.copy_to(target, lambda: None)
        source.close()
        ids += (namespace_row(r)['id'] for r in target.list('namespace'))
    assert len(set(ids)) == len(ids) == 2


def test_a_geo_database_is_recognized_by_its_tables(tmp_path):
    fill(f'sqlite:///{tmp_path}/ours.db')
    before = file_digests(tmp_path)
    source = sources.open_source(f'sql+sqlite:///{tmp_path}/ours.db', SITE)
    assert (
        isinstance(source, migration_copy.RecordSource)
        and source.count() == 30
    )
    target = RecordStore(open_backend('memory://'), SITE)
    assert source.copy_to(target, lambda: None) == 30
    assert not list(source.find_differences(target, lambda: None))
    source.close()
    assert file_digests(tmp_path) == before


def test_records_in_the_default_riak_bucket_type_can_be_copied(monkeypatch):
    with RiakCluster() as riak:
        # A wrongly configured bucket type: siblings, and no version vectors.
        riak.ring.properties[b'default', b'glance_geo'] = {'allow_mult': True}
        old = riak.url(options='type=default')
        with monkeypatch.context() as earlier:
            earlier.setattr(startup, 'check', lambda *_: None)
            fill(old)
        with pytest.raises(errors.ConfigurationInvalid, match='version'):
            open_backend(old)
        source = sources.open_source(old, SITE)
        assert source.count() == 30
        target = RecordStore(open_backend(riak.url()), SITE)
        assert source.copy_to(target, lambda: None) == 30
        assert not list(source.find_differences(target, lambda: None))


@pytest.mark.parametrize('name', ['redis', 'riak'])
def test_a_source_backend_is_not_modified(name, tmp_path):
    url = metadata_backends.url(name, tmp_path)
    with pytest.raises(
        errors.ConfigurationInvalid, match='no glance_geo metadata'
    ):
        sources.open_source(url, SITE)
    backend = open_backend(url, read_only=True)
    assert backend.get(f'local/{SITE}/identity') is None
    if name == 'redis':
        assert backend.last_number() == 0
    fill(url)
    source = sources.open_source(url, 'another-site')
    assert source.count() == 30
    assert backend.get('local/another-site/identity') is None
    with pytest.raises(AttributeError):
        source._source.update('image', 'i1', lambda present: {'name': 'z'})


def test_a_file_with_both_schemas_is_ambiguous(glance, tmp_path):
    """The URL scheme must say which of the two databases is meant."""
    ours = tmp_path / 'ours.db'
    RecordStore(open_backend(f'sqlite:///{ours}'), SITE)
    with sqlite3.connect(glance) as to, sqlite3.connect(ours) as other:
        for (statement,) in other.execute(
            'SELECT sql FROM sqlite_master WHERE sql IS NOT NULL'
        ):
            to.execute(statement)
    with pytest.raises(errors.ConfigurationInvalid, match='sql\\+sqlite'):
        sources.open_source(f'sqlite:///{glance}', SITE)
    assert sources.open_source(f'sql+sqlite:///{glance}', SITE).count() == 5


@pytest.mark.parametrize(
    'what, says',
    [
        ('nothing', 'No such file'),
        ('folder', 'Is a directory'),
        ('text', 'not a database'),
        ('empty', 'contains neither'),
        ('others', 'contains neither'),
        ('newer', 'schema version 99'),
        ('newer Glance', '2099_expand01'),
    ],
)
def test_an_invalid_source_gives_one_error_and_is_unchanged(
    what, says, tmp_path, glance
):
    path = tmp_path / 'x.db'
    if what == 'folder':
        path.mkdir()
    elif what == 'text':
        path.write_text(
            'no database, but some text of more than a hundred '
            'bytes, so that it can have a header, had it one.'
        )
    elif what == 'empty':
        path.touch()
    elif what == 'others':
        sqlite3.connect(path).execute('CREATE TABLE t (x)').connection.close()
    elif what == 'newer':
        fill(f'sqlite:///{path}')
        with sqlite3.connect(path) as connection:
            connection.execute('PRAGMA user_version=99')
        connection.close()
    elif what == 'newer Glance':
        path = glance
        with sqlite3.connect(path) as connection:
            connection.execute('CREATE TABLE alembic_version (version_num)')
            connection.execute(
                "INSERT INTO alembic_version VALUES ('2099_expand01')"
            )
        connection.close()
    before = (
        None if what in ('nothing', 'folder') else file_digests(path.parent)
    )
    with pytest.raises(errors.ConfigurationInvalid, match=says):
        sources.open_source(f'sqlite:///{path}', SITE)
    assert path.exists() == (what != 'nothing')
    if before is not None:
        assert file_digests(path.parent) == before


def test_a_backend_creates_no_tables_in_a_foreign_database(glance):
    before = file_digests(glance.parent)
    with pytest.raises(
        errors.ConfigurationInvalid, match='database of another application'
    ):
        open_backend(f'sqlite:///{glance}')
    assert file_digests(glance.parent) == before


@pytest.mark.parametrize(
    'damage', [b'', b'\0', b'\x01', b'\x01\xc1', b'\xffnewer']
)
def test_p1_an_unreadable_record_is_reported_and_the_rest_is_copied(
    damage, tmp_path
):
    url = f'sqlite:///{tmp_path}/ours.db'
    fill(url)
    with sqlite3.connect(tmp_path / 'ours.db') as connection:
        connection.execute(
            "UPDATE entries SET value = ? WHERE key = 'image/i4'", (damage,)
        )
    connection.close()
    source, target, copied = copy(url, tmp_path)
    assert copied == 29 and list(source.unreadable) == ['image/i4']
    assert not list(source.find_differences(target, lambda: None))
    # The vector must not cover the skipped record, or no peer would send it.
    assert set(target.replication.vector()) == {target.replication.incarnation}


@pytest.mark.parametrize(
    'statement, key',
    [
        (
            "UPDATE image_locations SET meta_data = '{x' "
            "WHERE image_id LIKE '%1'",
            'image/00000000-0000-4000-8000-000000000001',
        ),
        (
            "UPDATE images SET created_at = 'never' WHERE id LIKE '%1'",
            'image/00000000-0000-4000-8000-000000000001',
        ),
        (
            "UPDATE image_properties SET value = CAST(x'ff' AS TEXT) "
            "WHERE image_id LIKE '%1'",
            'image/00000000-0000-4000-8000-000000000001',
        ),
        ("UPDATE task_info SET input = '{' ", 'task/t'),
        ("UPDATE metadef_objects SET json_schema = 'x'", 'namespace/1'),
        ("UPDATE metadef_namespaces SET created_at = 'x'", 'namespace/1'),
    ],
)
def test_p1_an_unreadable_row_is_reported_and_the_rest_is_copied(
    statement, key, glance, tmp_path
):
    with sqlite3.connect(glance) as connection:
        connection.execute(statement)
    connection.close()
    source, target, copied = copy(f'sqlite:///{glance}', tmp_path)
    assert copied == 4 and list(source.unreadable) == [key]
    assert not list(source.find_differences(target, lambda: None))


def test_an_unreadable_exported_record_is_reported(tmp_path):
    records = RecordStore(open_backend('memory://'), SITE)
    for number in range(5):
        records.create('image', f'i{number}', lambda present: {'name': 'x'})
    encoded = [codec.encode(record) for record in records.everything()]
    encoded[2] = b'\x01\xc1'
    path = str(tmp_path / 'all.geo')

    class Encoded:
        def __init__(self, value):
            self.value = value

    original, codec.encode = codec.encode, lambda record: record.value
    try:
        record_files.write(path, map(Encoded, encoded), 5)
    finally:
        codec.encode = original
    total, exported, unreadable = record_files.read(path)
    assert total == 5 and len(list(exported)) == 4
    assert list(unreadable) == ['record 3']


def test_existing_equal_definitions_are_not_differences(documents, tmp_path):
    """Follows the guide: the same files were loaded into both databases."""
    url = f'sqlite:///{tmp_path}/glance.db'
    engine = sa.create_engine(url)
    models.BASE.metadata.create_all(engine)
    models_metadef.BASE_DICT.metadata.create_all(engine)
    from glance.db.sqlalchemy import metadata

    directory = tmp_path / 'metadefs'
    directory.mkdir()
    import json

    for number, document in enumerate(documents):
        (directory / f'{number:02}.json').write_text(json.dumps(document))
    metadata.db_load_metadefs(engine, str(directory))
    engine.dispose()
    data_api = api.load('memory://', site=SITE)
    from glance_geo.db.migration import metadef_files

    metadef_files.load(data_api, documents)
    source = sources.open_source(url, SITE)
    assert source.count() > len(documents)
    assert source.copy_to(data_api.records, lambda: None) == 0
    assert not list(source.find_differences(data_api.records, lambda: None))
    # A changed definition is reported as a difference.
    name = next(d['namespace'] for d in documents if d.get('properties'))
    with sqlite3.connect(tmp_path / 'glance.db') as connection:
        connection.execute(
            'UPDATE metadef_namespaces SET description = "another" '
            'WHERE namespace = ?',
            (name,),
        )
    connection.close()
    assert list(source.find_differences(data_api.records, lambda: None)) == [
        f'namespace/{name}'
    ]
    assert source.copy_to(data_api.records, lambda: None) == 0
