# SPDX-License-Identifier: Apache-2.0
"""Metadata migrates without loss between backends, files and SQL."""

import datetime
import json
import sqlite3

import pytest

from glance_geo.db import api
from tests.support.harness import tiers
from tests.support.servers import cockroach, metadata_backends
from tests.support.sites import migrations
from tests.support.sites.migrations import SITE, command, configure, fill

pytestmark = pytest.mark.real_servers

sql = migrations.sql  # a fixture


@pytest.mark.parametrize(
    'source,target',
    [
        ('sqlite', 'redis'),
        pytest.param('redis', 'sqlite', marks=pytest.mark.long),
        pytest.param('sqlite', 'riak', marks=pytest.mark.long),
        pytest.param('riak', 'redis', marks=pytest.mark.long),
    ],
)
def test_migration_between_backends_resumes_and_verifies(
    source, target, tmp_path
):
    urls = [metadata_backends.url(name, tmp_path) for name in (source, target)]
    fill(urls[0])
    config = configure(tmp_path, urls[1])
    # An interrupted migration resumes.
    half = api.load(urls[1], site=SITE)
    half.records.merge(api.load(urls[0], site=SITE).records.get('image', 'i7'))
    half.close()
    result = json.loads(
        command(config, 'metadata', 'migrate', '--from', urls[0], '-f', 'json')
    )
    assert result == {
        'records': 30,
        'copied': 29,
        'present': 1,
        'differing': 0,
    }
    again = json.loads(
        command(config, 'metadata', 'migrate', '--from', urls[0], '-f', 'json')
    )
    assert again['copied'] == 0
    moved = api.load(urls[1], site=SITE)
    moved.records.update('image', 'i5', lambda present: {'name': 'changed'})
    moved.close()
    text = command(
        config,
        'metadata',
        'migrate',
        '--from',
        urls[0],
        '--verify-only',
        ok=False,
    )
    assert '1 of 30 records differ: image/i5' in text


def test_through_a_file(tmp_path):
    url = metadata_backends.url('sqlite', tmp_path)
    fill(url)
    create = 'backup', 'create', str(tmp_path / 'backup'), '--data', 'none'
    command(configure(tmp_path, url), *create)
    (file,) = tmp_path.glob('backup/metadata-*.geo')
    assert file.stat().st_mode & 0o077 == 0
    config = configure(tmp_path, metadata_backends.url('sqlite', tmp_path))
    merge = 'backup', 'restore', str(file), '--merge'
    result = json.loads(command(config, *merge, '-f', 'json'))
    assert result == {'records': 30, 'changed': 30}
    data = file.read_bytes()
    file.write_bytes(data[: len(data) // 2])
    assert 'is truncated' in command(config, *merge, '--dry-run', ok=False)
    assert 'is truncated' in command(config, *merge, ok=False)
    file.write_bytes(b'something else')
    assert 'is not a metadata file' in command(config, *merge, ok=False)


@pytest.mark.parametrize(
    'target',
    tiers.variants(
        [*metadata_backends.PRODUCTS[1:], cockroach.NAME], ['sqlite']
    ),
)
def test_from_glances_sql_database(sql, target, tmp_path):
    url = metadata_backends.url(target, tmp_path)
    config = configure(tmp_path, url)
    result = json.loads(
        command(config, 'metadata', 'migrate', '--from', sql, '-f', 'json')
    )
    assert result == {'records': 5, 'copied': 5, 'present': 0, 'differing': 0}
    assert (
        json.loads(
            command(config, 'metadata', 'migrate', '--from', sql, '-f', 'json')
        )['copied']
        == 0
    )
    from tests.support.records.callers import ADMIN, caller

    data_api = api.load(url, site=SITE)
    images = data_api.image_get_all(
        caller('two'), {'deleted': False}, return_tag=True
    )
    assert [image['name'] for image in images] == ['image 1', 'image 0']
    image = images[0]
    assert image['created_at'] == datetime.datetime(2026, 1, 2, 3, 4, 5)
    assert image['tags'] == ['red'] and image['properties'][0].value == 'x'
    assert image['locations'][0]['url'].startswith('file:///images/')
    assert image['locations'][0]['metadata'] == {'store': 'file'}
    assert data_api.task_get(ADMIN, 't')['input'] == {'a': 1}
    assert data_api.metadef_object_get(ADMIN, 'N', 'o')['json_schema'] == {
        'b': 2
    }
    assert (
        data_api.metadef_resource_type_association_get(ADMIN, 'N', 'T')[
            'prefix'
        ]
        == 'hw_'
    )
    data_api.close()


def test_an_unreadable_record_is_named_in_the_error(tmp_path):
    url = f'sqlite:///{tmp_path}/ours.db'
    fill(url)
    with sqlite3.connect(tmp_path / 'ours.db') as connection:
        connection.execute(
            "UPDATE entries SET value = x'01' WHERE key = 'image/i4'"
        )
    connection.close()
    other = configure(tmp_path, f'sqlite:///{tmp_path}/other.db')
    text = command(other, 'metadata', 'migrate', '--from', url, ok=False)
    assert '1 records of the source are unreadable or invalid' in text
    assert 'image/i4' in text and 'Traceback' not in text
    config = configure(tmp_path, url)
    create = 'backup', 'create', str(tmp_path / 'backup'), '--data', 'none'
    assert 'image/i4' in command(config, *create, ok=False)
    # The migration has saved the readable records.
    config = configure(tmp_path, f'sqlite:///{tmp_path}/other.db')
    assert json.loads(command(config, *create, '-f', 'json'))['records'] == 29
