# SPDX-License-Identifier: Apache-2.0
"""``metadata_backend = sql`` on real MariaDB, Galera and PostgreSQL."""

import concurrent.futures
import itertools

import glance.db.sqlalchemy.api as sql_api
import pymysql
import pytest
import sqlalchemy as sa
import webob.exc
from glance.common import exception
from oslo_config import cfg

from glance_geo.assembly import sql
from glance_geo.conf import registration
from glance_geo.core import errors
from glance_geo.db.glance_sql.source import SQLSource
from glance_geo.db.sql import database_errors, servers
from tests.support.harness import tiers
from tests.support.servers import cockroach, glance_database, mariadb
from tests.support.servers.glance_database import (
    ADMIN,
    new_image,
    new_task,
    run_concurrently,
)
from tests.support.servers.servers import until
from tests.support.sites.schema_commands import configuration, run

pytestmark = pytest.mark.real_servers

api = glance_database.api  # a fixture
connect = glance_database.connect  # a fixture
database = glance_database.database  # a fixture
galera = glance_database.galera  # a fixture


def on(*kinds):
    """Run a test on kinds of servers. Galera belongs to the long suite."""
    variants = tiers.variants(kinds, ['mariadb', 'postgresql'])
    return pytest.mark.parametrize(
        'database', variants, indirect=True, scope='module'
    )


def addresses(*nodes):
    return [f'{each.node.host}:{each.node.port}' for each in nodes]


def at(database, *nodes):
    """Return a database's URL with a list of nodes."""
    url = sa.make_url(database).update_query_dict({'host': addresses(*nodes)})
    return url.render_as_string(hide_password=False)


@on('mariadb', 'postgresql')
def test_a_value_that_the_database_refuses_is_400(api):
    with pytest.raises(webob.exc.HTTPBadRequest):
        new_image(api, properties={'k' * 256: 'v'})
    with pytest.raises(webob.exc.HTTPBadRequest):
        # PostgreSQL refuses the first character, and MariaDB the second.
        new_task(api, new_image(api), message='\0😀')
    with pytest.raises(exception.NotFound):
        api.image_get(ADMIN, '😀')
    assert not api.image_get_all(ADMIN, {'name': '😀'})
    assert new_image(api, properties={'語' * 255: 'é'})


@on('mariadb')
def test_names_that_differ_only_in_case(api, database):
    image = new_image(api, properties={'Name': 'a'})
    with pytest.raises(webob.exc.HTTPConflict):
        api.image_update(ADMIN, image, {'properties': {'name': 'b'}})
    # An agent's write must not end up in a user's property.
    source = SQLSource(database)
    source.set_properties(image, {'name': 'c'})
    source.close()
    (stored,) = api.image_get(ADMIN, image)['properties']
    assert (stored['name'], stored['value']) == ('name', 'c')


@on('mariadb')
@pytest.mark.parametrize('code', [2013, 1213], ids=['lost', 'conflict'])
@pytest.mark.parametrize('applied', [False, True])
def test_p1_a_failed_commit_is_applied_once(api, monkeypatch, applied, code):
    image, commit = new_image(api), pymysql.Connection.commit

    def fail(connection):
        monkeypatch.setattr(pymysql.Connection, 'commit', commit)
        (commit if applied else pymysql.Connection.rollback)(connection)
        raise pymysql.OperationalError(code, 'the commit failed')

    monkeypatch.setattr(pymysql.Connection, 'commit', fail)
    api.image_tag_create(ADMIN, image, 'once')
    assert api.image_tag_get_all(ADMIN, image) == ['once']


@pytest.mark.parametrize('kind', ['mariadb', 'postgresql'])
def test_an_unsafe_server_is_refused_at_start(request, kind):
    if kind == 'mariadb':
        server, name = mariadb.MariaDB(), 'innodb_flush_log_at_trx_commit'
        server.start()
        server.execute(f'SET GLOBAL {name} = 2')
        url, fix = server.database(), f'set {name} = 1'
    else:
        server = cockroach.PostgreSQL()
        url, fix = server.native_database(), 'set fsync = on'
    request.addfinalizer(server.stop)
    conf = cfg.ConfigOpts()
    registration.register(conf)
    sql.configure(conf)
    conf.set_override('connection', url, 'database')
    with pytest.raises(errors.ConfigurationInvalid, match=fix):
        sql.open_data_api(conf, None, ())


@on('galera')
def test_a_node_that_ignores_split_brain_is_refused(galera, database):
    option = "SET GLOBAL wsrep_provider_options = 'pc.ignore_sb={}'"
    galera[0].execute(option.format('true'))
    settings = dict(galera[0].execute('SHOW GLOBAL VARIABLES'))
    galera[0].execute(option.format('false'))
    with pytest.raises(database_errors.UnsupportedServer, match='ignore_sb'):
        servers.check_settings(settings)


@pytest.mark.long
@pytest.mark.parametrize('kind', ['galera', 'postgresql'])
def test_the_database_commands(request, tmp_path, kind):
    url = glance_database.empty_database(request, kind)
    conf = configuration(tmp_path, url)
    result = run('glance-manage', conf, 'db_sync')
    assert result.returncode == 0, result.stderr
    for command in ('db sync', 'db check', 'backend verify'):
        result = run('glance-geo', conf, *command.split())
        assert result.returncode == 0, result.stdout + result.stderr
    refused = run('glance-geo', conf, 'db', 'locality', 'plan')
    assert 'only to CockroachDB' in refused.stderr


@pytest.fixture
def everywhere(api, galera):
    """A data API whose new connections start at each Galera node in turn."""
    orders = itertools.cycle(galera[n:] + galera[:n] for n in range(3))
    sa.event.listen(
        sql_api.get_engine(),
        'do_connect',
        lambda _dialect, _record, _, options: options.update(
            hosts=addresses(*next(orders))
        ),
        insert=True,
    )
    return api


def contend(api):
    """Compete for locks and properties; fail if a write is lost or stale."""
    image, won = new_image(api), []

    def write(writer, turn):
        api.image_update(ADMIN, image, {'properties': {f'p{turn}': 'v'}})
        assert api.image_get(ADMIN, new_image(api))
        try:
            api.image_set_property_atomic(image, f'lock{turn}', str(writer))
        except exception.Duplicate:
            return
        won.append(turn)

    assert not run_concurrently(6, 10, write)
    assert sorted(won) == list(range(10))
    assert len(api.image_get(ADMIN, image)['properties']) == 20


@on('mariadb', 'postgresql')
def test_p1_concurrent_writes(api):
    contend(api)


@on('galera')
def test_p1_concurrent_writes_at_all_nodes(everywhere):
    contend(everywhere)


@on('galera')
def test_a_read_waits_for_the_writes_of_other_nodes(connect, galera, database):
    writer, reader = (
        sa.create_engine(database),
        connect(at(database, galera[1])),
    )
    image = new_image(reader)
    lagging = sa.create_engine(galera[1].url(writer.url.database))
    with concurrent.futures.ThreadPoolExecutor() as pool:
        with lagging.connect() as lock, writer.connect() as connection:
            # The node applies no writes while it holds this lock.
            lock.exec_driver_sql('FLUSH TABLES WITH READ LOCK')
            connection.exec_driver_sql("UPDATE images SET name = 'new'")
            connection.commit()
            read = pool.submit(reader.image_get, ADMIN, image)
            concurrent.futures.wait([read], timeout=1)
            lock.exec_driver_sql('UNLOCK TABLES')
        assert read.result()['name'] == 'new'
    writer.dispose()
    lagging.dispose()


@on('galera')
@pytest.mark.parametrize('fault', ['kill', 'hang', 'isolate'])
def test_p1_writes_survive_a_failed_node(everywhere, galera, fault):
    image, victim = new_image(everywhere), galera[2]

    def write(writer, turn):
        if (writer, turn) == (0, 5):
            getattr(victim, fault)()
        everywhere.image_tag_create(ADMIN, image, f'{writer}.{turn}')

    failed = run_concurrently(6, 20, write)
    {
        'kill': victim.start,
        'hang': victim.resume,
        'isolate': lambda: victim.isolate(False),
    }[fault]()
    until(lambda: is_complete(galera), 180, 'the node to rejoin')
    assert not failed
    tags = everywhere.image_tag_get_all(ADMIN, image)
    assert len(tags) == len(set(tags)) == 120


def is_complete(galera):
    query = "SHOW STATUS LIKE 'wsrep_cluster_size'"
    for server in galera:
        server.wait_ready()
    return all(server.execute(query)[0][1] == '3' for server in galera)


@on('galera')
def test_the_minority_of_a_partition_is_503(connect, galera, database):
    api = connect(at(database, galera[2]), seconds=2.0)
    image = new_image(api)
    galera[2].isolate()
    try:
        for call in (
            lambda: new_image(api),
            lambda: api.image_get(ADMIN, image),
            lambda: api.image_get(ADMIN, 'unknown'),
            lambda: api.image_get_all(ADMIN),
        ):
            with pytest.raises(webob.exc.HTTPServiceUnavailable) as raised:
                call()
            assert raised.value.headers['Retry-After']
    finally:
        galera[2].isolate(False)
    until(lambda: is_complete(galera), 180, 'the node to rejoin')
    assert api.image_get(ADMIN, image)
