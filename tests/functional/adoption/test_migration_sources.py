# SPDX-License-Identifier: Apache-2.0
"""A migration source is identified by its contents and is never modified.
Unreadable entries are reported and do not block the other entries.
"""

import contextlib
import hashlib
import json
import sqlite3
from pathlib import Path
from unittest import mock

import pytest
import sqlalchemy as sa
from glance.db.sqlalchemy import metadata, models, models_metadef

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.riak import startup
from glance_geo.db.calls.namespace_rows import namespace_row
from glance_geo.db.migration import copy as migration_copy
from glance_geo.db.migration import metadef_files, sources
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import record_files
from tests.support.records import metadef_documents
from tests.support.riak import RiakCluster
from tests.support.servers import metadata_backends
from tests.support.sites import migrations
from tests.support.sites.migrations import SITE, fill

documents = metadef_documents.documents  # a fixture
sql = migrations.sql  # a fixture


def file_digests(directory):
    """Return the SHA-256 of each file in a directory, keyed by name."""
    return {
        path.name: hashlib.sha256(path.read_bytes()).hexdigest()
        for path in Path(directory).iterdir()
        if path.is_file()
    }


@pytest.fixture
def glance(sql):
    """The file of a Glance database."""
    return Path(sql.removeprefix('sql+sqlite:///'))


def execute(path, *statements):
    """Run SQL statements on an SQLite file."""
    with contextlib.closing(sqlite3.connect(path)) as connection:
        connection.executescript(';'.join(statements))


def copy(url, site=SITE):
    """Copy a source into a new store, and require that they do not differ.

    :returns: the closed source, the store and the number of copied records
    """
    target = RecordStore(open_backend('memory://'), site)
    with contextlib.closing(sources.open_source(url, site)) as source:
        copied = source.copy_to(target, lambda: None)
        assert source.count() == copied + len(source.unreadable)
        assert not list(source.find_differences(target, lambda: None))
    return source, target, copied


@pytest.mark.parametrize(
    'prefix', ['sqlite:///', 'sql+sqlite:///', 'sqlite+pysqlite:///']
)
def test_a_glance_database_is_recognized_by_its_tables(glance, prefix):
    before = file_digests(glance.parent)
    source, _, copied = copy(f'{prefix}{glance}')
    assert isinstance(source, migration_copy.GlanceSource) and copied == 5
    assert file_digests(glance.parent) == before


def test_namespaces_that_two_sites_migrated_have_different_ids(sql):
    """The ID is the page marker, so equal IDs made the list endless."""
    ids = []
    for site in ('paris', 'rennes'):
        _, target, _ = copy(sql, site)
        ids += (namespace_row(r)['id'] for r in target.list('namespace'))
    assert len(set(ids)) == len(ids) == 2


def test_a_geo_database_is_recognized_by_its_tables(tmp_path):
    fill(f'sqlite:///{tmp_path}/ours.db')
    before = file_digests(tmp_path)
    source, _, copied = copy(f'sql+sqlite:///{tmp_path}/ours.db')
    assert isinstance(source, migration_copy.RecordSource) and copied == 30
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
        _, _, copied = copy(old)
        assert copied == 30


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


def newer_backend(path, glance):
    fill(f'sqlite:///{path}')
    execute(path, 'PRAGMA user_version=99')


def newer_glance(path, glance):
    execute(
        glance.rename(path),
        'CREATE TABLE alembic_version (version_num)',
        "INSERT INTO alembic_version VALUES ('2099_expand01')",
    )


@pytest.mark.parametrize(
    'prepare, message',
    [
        (lambda path, _: None, 'No such file'),
        (lambda path, _: path.mkdir(), 'Is a directory'),
        (lambda path, _: path.write_text('text ' * 30), 'not a database'),
        (lambda path, _: path.touch(), 'contains neither'),
        (lambda path, _: execute(path, 'CREATE TABLE t (x)'), 'neither'),
        (newer_backend, 'schema version 99'),
        (newer_glance, '2099_expand01'),
    ],
)
def test_an_invalid_source_gives_one_error_and_is_unchanged(
    prepare, message, tmp_path, glance
):
    prepare(tmp_path / 'x.db', glance)
    before = file_digests(tmp_path)
    with pytest.raises(errors.ConfigurationInvalid, match=message):
        sources.open_source(f'sqlite:///{tmp_path}/x.db', SITE)
    assert file_digests(tmp_path) == before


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
    execute(
        tmp_path / 'ours.db',
        f"UPDATE entries SET value = x'{damage.hex()}' WHERE key = 'image/i4'",
    )
    source, target, copied = copy(url)
    assert copied == 29 and list(source.unreadable) == ['image/i4']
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
    statement, key, glance
):
    execute(glance, statement)
    source, _, copied = copy(f'sqlite:///{glance}')
    assert copied == 4 and list(source.unreadable) == [key]


def test_an_unreadable_exported_record_is_reported(tmp_path):
    records = RecordStore(open_backend('memory://'), SITE)
    for number in range(5):
        records.create('image', f'i{number}', lambda present: {'name': 'x'})
    encoded = [codec.encode(record) for record in records.everything()]
    encoded[2] = b'\x01\xc1'
    path = str(tmp_path / 'all.geo')
    with mock.patch.object(codec, 'encode', side_effect=encoded):
        record_files.write(path, records.everything(), 5)
    total, exported, unreadable = record_files.read(path)
    assert total == 5 and len(list(exported)) == 4
    assert list(unreadable) == ['record 3']


def test_existing_equal_definitions_are_not_differences(documents, tmp_path):
    """Follows the guide: the same files were loaded into both databases."""
    url = f'sqlite:///{tmp_path}/glance.db'
    engine = sa.create_engine(url)
    models.BASE.metadata.create_all(engine)
    models_metadef.BASE_DICT.metadata.create_all(engine)
    directory = tmp_path / 'metadefs'
    directory.mkdir()
    for number, document in enumerate(documents):
        (directory / f'{number:02}.json').write_text(json.dumps(document))
    metadata.db_load_metadefs(engine, str(directory))
    engine.dispose()
    data_api = api.load('memory://', site=SITE)
    metadef_files.load(data_api, documents)
    source = sources.open_source(url, SITE)
    assert source.count() > len(documents)
    assert source.copy_to(data_api.records, lambda: None) == 0
    assert not list(source.find_differences(data_api.records, lambda: None))
    # A changed definition is reported as a difference.
    name = next(d['namespace'] for d in documents if d.get('properties'))
    execute(
        tmp_path / 'glance.db',
        "UPDATE metadef_namespaces SET description = 'another' "
        f"WHERE namespace = '{name}'",
    )
    assert list(source.find_differences(data_api.records, lambda: None)) == [
        f'namespace/{name}'
    ]
    assert source.copy_to(data_api.records, lambda: None) == 0
