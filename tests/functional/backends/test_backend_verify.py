# SPDX-License-Identifier: Apache-2.0
"""``glance-geo backend verify`` on every backend, beside real metadata."""

import contextlib
import json
import re
import uuid

import pytest
from sqlalchemy.engine import make_url

from glance_geo.core import errors
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from tests import ROOT
from tests.support.harness import tiers
from tests.support.records.callers import ADMIN
from tests.support.riak import RiakCluster
from tests.support.servers import cockroach, metadata_backends, servers
from tests.support.sites.schema_commands import configuration, run

pytestmark = pytest.mark.real_servers

_SQL_OBJECTS = """
SELECT array_agg(
    nspname || '.' || coalesce(relname, '') ORDER BY nspname, relname)
FROM pg_namespace LEFT JOIN pg_class ON relnamespace = pg_namespace.oid
WHERE nspname NOT LIKE 'pg_%'"""

on_postgresql = pytest.mark.skipif(
    bool(cockroach.GIVEN), reason="reads PostgreSQL's catalogue"
)


def verify(conf, *arguments):
    """Run the command without a latency limit."""
    return run(
        'glance-geo',
        conf,
        'backend',
        'verify',
        '--max-latency=inf',
        *arguments,
    )


def assert_passes(conf):
    result = verify(conf, '-f', 'json')
    assert result.returncode == 0, result.stdout + result.stderr
    rows = json.loads(result.stdout)
    assert {row['result'] for row in rows} == {'pass'}
    assert {row['category'] for row in rows} == {
        *('setup', 'conformance', 'concurrency', 'latency', 'cleanup')
    }


def in_database(url, statement):
    return cockroach.server().execute(make_url(url).database, statement)


def sql_objects(url):
    return sorted(in_database(url, _SQL_OBJECTS)[0])


@pytest.mark.parametrize(
    'name', tiers.variants(metadata_backends.NAMES[1:], ('sqlite', 'redis'))
)
def test_verification_does_not_change_the_real_metadata(name, tmp_path):
    url = metadata_backends.url(name, tmp_path)
    with contextlib.closing(api.load(url)) as data_api:
        data_api.image_create(
            ADMIN, {'status': 'queued', 'visibility': 'public', 'name': 'real'}
        )
        backend = data_api.records.backend
        before = dict(backend.entries()), backend.last_number()
        assert_passes(configuration(tmp_path, '', url))
        assert (dict(backend.entries()), backend.last_number()) == before


def test_a_comment_after_a_redis_url_does_not_select_the_real_keys(tmp_path):
    url = metadata_backends.url('redis', tmp_path)
    with contextlib.closing(open_backend(url)) as backend:
        backend.put('image/real', b'value', None, ())
        result = verify(configuration(tmp_path, '', f'{url}#production'))
        assert [key for key, _ in backend.entries()] == ['image/real']
        assert result.returncode == 0, result.stdout


def test_no_files_remain_next_to_an_sqlite_database(tmp_path):
    (directory := tmp_path / 'data').mkdir()
    url = f'sqlite:///{directory}/metadata.db'
    result = verify(configuration(tmp_path, '', url))
    assert result.stdout.splitlines()[-1] == 'PASS: all 14 checks passed.'
    assert not list(directory.iterdir())


def test_nothing_remains_in_redis_with_the_documented_permissions(tmp_path):
    page = (ROOT / 'doc/source/redis.rst').read_text()
    rule = re.search(r'^ +user (glance_geo .*)', page, re.MULTILINE)[1]
    server = servers.RedisServer(*servers.RedisServer.DURABLE)
    try:
        server.client().execute_command('ACL', 'SETUSER', *rule.split())
        url = f'redis://glance_geo:PASSWORD@127.0.0.1:{server.port}'
        assert_passes(configuration(tmp_path, '', url))
        assert server.client().keys() == []
    finally:
        server.stop()


def test_nothing_remains_in_a_riak_cluster(tmp_path):
    with RiakCluster(5, timeout=10) as riak:
        result = verify(configuration(tmp_path, '', riak.url()))
        assert result.returncode == 0, result.stdout
        name = re.search(r'verify_\w+', result.stderr)[0]
        url = riak.url(bucket=f'glance_geo.{name}')
        with contextlib.closing(open_backend(url)) as backend:
            assert not list(backend.entries())


@on_postgresql
def test_nothing_remains_in_an_sql_database(tmp_path):
    url = cockroach.database()
    before = sql_objects(url)
    assert_passes(configuration(tmp_path, '', url))
    assert sql_objects(url) == before


@on_postgresql
def test_sql_mode_does_not_use_the_real_tables(tmp_path):
    url = cockroach.database()
    conf = configuration(tmp_path, url)
    assert not run('glance-geo', conf, 'db', 'sync').returncode
    before = sql_objects(url)
    assert_passes(conf)
    assert sql_objects(url) == before
    assert in_database(url, 'SELECT count(*) FROM images') == (0,)


@on_postgresql
def test_real_tables_later_in_the_search_path_stop_the_command(tmp_path):
    url = cockroach.database()
    in_database(url, 'CREATE SCHEMA glance CREATE TABLE images (id text)')
    path = 'options=-c+search_path%3Dpublic,glance,crdb,pg_catalog'
    result = verify(configuration(tmp_path, f'{url}&{path}'), '-f', 'json')
    (row,) = json.loads(result.stdout)
    assert 'uses the schema glance instead' in row['detail']


@on_postgresql
def test_a_user_who_may_not_create_a_schema_gets_advice(tmp_path):
    url, user = cockroach.database(), f'user_{uuid.uuid4().hex}'
    in_database(
        url,
        f'CREATE USER {user}; GRANT USAGE ON SCHEMA crdb TO {user}; '
        f'ALTER ROLE {user} SET search_path = public, crdb, pg_catalog',
    )
    conf = configuration(tmp_path, url.replace('root@', f'{user}@'))
    result = verify(conf, '-f', 'json')
    assert result.returncode == 1
    (row,) = json.loads(result.stdout)
    assert 'with the owner of the database in the URL' in row['detail']


@on_postgresql
def test_missing_table_privileges_are_not_reported_as_an_outage():
    url, user = cockroach.database(), f'user_{uuid.uuid4().hex}'
    open_backend(url).close()
    in_database(
        url,
        f'CREATE USER {user}; GRANT USAGE ON SCHEMA crdb TO {user}; '
        f'ALTER ROLE {user} SET search_path = public, crdb, pg_catalog; '
        f'GRANT SELECT ON ALL TABLES IN SCHEMA public TO {user}',
    )
    with pytest.raises(errors.ConfigurationInvalid, match=f'GRANT .* {user}'):
        open_backend(url.replace('root@', f'{user}@'))


@pytest.mark.parametrize(
    'url',
    [
        'redis://user:s3cret@127.0.0.1:{port}',
        'riak://127.0.0.1:{port}',
        'cockroachdb://user:s3cret@127.0.0.1:{port}/glance',
        'sqlite:////proc/nonexistent/metadata.db',
    ],
)
def test_an_unreachable_database_fails_without_a_traceback(url, tmp_path):
    conf = configuration(tmp_path, '', 'memory://')
    result = verify(conf, '--url', url.format(port=servers.free_port()))
    assert result.returncode == 1
    assert result.stdout.splitlines()[-1] == 'FAIL: 1 of 1 check failed.'
    assert 'Traceback' not in result.stderr
    assert 's3cret' not in result.stdout + result.stderr
