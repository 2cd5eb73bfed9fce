# SPDX-License-Identifier: Apache-2.0
"""``glance-geo db`` creates the correct schema from any starting state.

See tests/support/servers/cockroach.py for the database that is used. The
comparison with the schema that ``glance-manage`` creates requires PostgreSQL.
"""

import json
from contextlib import closing, suppress

import glance.db.sqlalchemy.api as sql_api
import pytest
import sqlalchemy as sa
from alembic import command as alembic
from glance.db.sqlalchemy import alembic_migrations
from oslo_db import exception
from oslo_db.sqlalchemy import enginefacade
from sqlalchemy.engine import make_url

from glance_geo.db import backends
from glance_geo.db.sql import call_context, schema
from glance_geo.db.sql.statements import SCHEMA, verb
from tests.support.harness import tiers
from tests.support.servers import cockroach, glance_database, mariadb
from tests.support.servers.glance_database import through
from tests.support.servers.sql_proxy import SQLProxy
from tests.support.sites.schema_commands import configuration, run

pytestmark = pytest.mark.real_servers

connect = glance_database.connect  # a fixture

on_postgresql = pytest.mark.skipif(
    bool(cockroach.GIVEN), reason='compares with Glance on PostgreSQL'
)

_COLUMNS = """
SELECT table_name, column_name, data_type, character_maximum_length,
    is_nullable, column_default FROM information_schema.columns
WHERE table_schema = 'public' AND table_name !~ '^geo_'"""
_INDEXES = """
SELECT tablename, indexname, indexdef FROM pg_indexes
WHERE schemaname = 'public' AND tablename !~ '^geo_'"""
_CONSTRAINTS = """
SELECT conrelid::regclass::text, conname, pg_get_constraintdef(oid)
FROM pg_constraint WHERE connamespace = 'public'::regnamespace
AND conrelid::regclass::text !~ '^geo_'"""


def described(url):
    """Return a database's columns, indexes and constraints."""
    server = cockroach.server()
    description = []
    with closing(server.connect(make_url(url).database)) as connection:
        cursor = connection.cursor()
        for query in (_COLUMNS, _INDEXES, _CONSTRAINTS):
            cursor.execute(query)
            description.append(sorted(map(str, cursor.fetchall())))
    return description


@pytest.fixture(scope='module')
def stock(tmp_path_factory):
    """The schema that ``glance-manage`` creates on PostgreSQL without the
    plugin.
    """
    url = cockroach.database()
    plain = make_url(url).set(drivername='postgresql+psycopg2', query={})
    conf = configuration(
        tmp_path_factory.mktemp('stock'), plain.render_as_string(), None
    )
    result = run('glance-manage', conf, 'db_sync')
    assert not result.returncode, result.stderr
    return described(url)


@pytest.fixture
def over(connect, monkeypatch):
    """Return a function that points Glance's engine at a URL."""
    # Migrations use oslo.db's own facade, which keeps its first URL.
    monkeypatch.setattr(
        enginefacade.writer, 'get_engine', lambda: sql_api.get_engine()
    )

    def point(url):
        connect(url)
        return sql_api.get_engine()

    return point


@pytest.mark.long
def test_sync_resumes_after_each_schema_change_on_mariadb(over):
    engine = over(f'{mariadb.shared_server().database()}?{cockroach.PLUGIN}')
    applied = set()

    @sa.event.listens_for(engine, 'after_cursor_execute')
    def interrupt(connection, cursor, statement, *_):
        if verb(statement) in SCHEMA and statement not in applied:
            applied.add(statement)
            raise exception.DBError('interrupted')

    for _ in range(200):
        with suppress(exception.DBError):
            schema.sync(engine, lambda text: None)
            break
    assert len(applied) > 20
    assert not [each for each in schema.check(engine) if each.advice]


def test_missing_tables_columns_and_indexes_are_reported(over):
    engine, messages = over(cockroach.database()), []
    for _ in range(2):
        schema.sync(engine, messages.append)
    assert messages[3:] == ['up to date'] * 2
    assert schema.differences(engine) == []
    with engine.begin() as connection:
        connection.execute(sa.text('ALTER TABLE images DROP COLUMN min_ram'))
    with engine.begin() as connection:
        connection.execute(sa.text('DROP INDEX owner_image_idx'))
        connection.execute(sa.text('DROP TABLE task_info'))
    assert sorted(schema.differences(engine)) == [
        'column images.min_ram is missing',
        'index owner_image_idx of table images is missing',
        'table task_info is missing',
    ]


@on_postgresql
@pytest.mark.parametrize(
    'revision',
    # The upgrade from Liberty applies every migration.
    tiers.variants(
        [
            'liberty',
            'mitaka02',
            'ocata_contract01',
            'pike_contract01',
            'queens_contract01',
            'rocky_contract02',
            'train_contract01',
            'wallaby_contract01',
            'zed_contract01',
            '2023_1_contract01',
        ],
        ['liberty'],
    ),
)
def test_sync_from_every_older_release_gives_the_same_schema(
    over, stock, revision
):
    url = cockroach.database()
    engine = over(url)
    from glance.cmd import manage

    manage.USE_TRIGGERS = False
    alembic.upgrade(alembic_migrations.get_alembic_config(), revision)
    schema.sync(engine, lambda text: None)
    assert described(url) == stock


def test_images_of_mitaka_keep_their_visibility(over):
    """Ocata's own data migration is not run, or not committed."""
    engine = over(cockroach.database())
    alembic.upgrade(alembic_migrations.get_alembic_config(), 'mitaka02')
    expected = {'a': 'public', 'b': 'private', 'c': 'shared', 'd': 'private'}
    with engine.begin() as connection:
        for name, visibility in expected.items():
            connection.execute(
                sa.text(
                    'INSERT INTO images (id, status, is_public, created_at, '
                    'deleted, min_disk, min_ram, protected) VALUES (:id, '
                    "'active', :public, now(), false, 0, 0, false)"
                ),
                {'id': name, 'public': visibility == 'public'},
            )
        for image, deleted in (('c', False), ('d', True), ('a', False)):
            connection.execute(
                sa.text(
                    'INSERT INTO image_members (image_id, member, can_share, '
                    "created_at, deleted, status) VALUES (:image, 'm', false, "
                    "now(), :deleted, 'accepted')"
                ),
                {'image': image, 'deleted': deleted},
            )
    schema.sync(engine, lambda text: None)
    with engine.connect() as connection:
        assert (
            dict(
                connection.execute(
                    sa.text('SELECT id, visibility FROM images')
                )
                .tuples()
                .all()
            )
            == expected
        )


@pytest.mark.long
@on_postgresql
def test_sync_can_be_repeated_after_a_node_fails_at_any_change(over, stock):
    url = cockroach.database()
    node = SQLProxy(url)
    engine = over(through(url, node))
    died = 0
    while True:
        seen = 0

        def third(text):
            nonlocal seen
            seen += text.lstrip().startswith(
                ('CREATE', 'ALTER', 'DROP', 'UPDATE', 'INSERT')
            )
            # Fail later on each run, because changes that are already applied
            # are attempted again and count too.
            return seen > 3 * (died + 1)  # noqa: B023

        node.dies_at = third
        try:
            schema.sync(engine, lambda text: None)
            break
        except exception.DBError:
            died += 1
            node.start()
    node.dies_at = None
    node.stop()
    assert died > 10
    assert described(url) == stock


def test_changes_are_made_one_by_one(over):
    url = cockroach.database()
    node = SQLProxy(url)
    engine = over(through(url, node))
    schema.sync(engine, lambda text: None)
    changes = [
        text
        for text in node.asked
        if text.lstrip().startswith(('CREATE', 'ALTER', 'DROP'))
    ]
    assert len(changes) > 60
    assert not [text for text in node.asked if cockroach.different(text)]
    open_transaction = False
    for text in node.asked:
        if text.startswith('BEGIN'):
            open_transaction = True
        elif text.endswith(('COMMIT', 'ROLLBACK')):
            open_transaction = False
        assert not (open_transaction and text in changes), text
    node.stop()


def test_outside_of_a_sync_a_table_that_exists_is_an_error(over):
    engine = over(cockroach.database())
    create = sa.text('CREATE TABLE twice (a INT PRIMARY KEY)')
    with engine.begin() as connection:
        connection.execute(create)
    with pytest.raises(exception.DBError), engine.begin() as connection:
        connection.execute(create)
    with (
        call_context.within(call_context.CallContext(resuming=True)),
        engine.begin() as connection,
    ):
        connection.execute(create)


# -- the commands ----------------------------------------------------------
@on_postgresql
def test_glance_manage_works_on_it(tmp_path, stock):
    url = cockroach.database()
    conf = configuration(tmp_path, url.partition('?')[0])
    result = run('glance-manage', conf, 'db', 'expand')
    assert result.returncode == 3 and 'glance-geo db sync' in result.stderr
    (tmp_path / 'in.json').write_text('{"namespace": "OS::Test"}')
    for line in (
        'db_sync',
        'db sync',
        'db check',
        'db_unload_metadefs',
        f'db_load_metadefs {tmp_path}',
        'db purge',
        'db purge_images_table',
    ):
        result = run('glance-manage', conf, *line.split())
        assert not result.returncode, (line, result.stderr)
    database = make_url(url).database
    with closing(cockroach.server().connect(database)) as connection:
        cursor = connection.cursor()
        cursor.execute('SELECT namespace FROM metadef_namespaces')
        assert cursor.fetchall() == [('OS::Test',)]
    assert described(url) == stock
    backends.open_backend(url, read_only=True).close()  # the agents' tables


def test_the_commands(tmp_path):
    conf = configuration(tmp_path, cockroach.database())
    before = run('glance-geo', conf, 'db', 'check', '-f', 'json')
    assert before.returncode == 2 and 'db sync' in before.stdout
    result = run('glance-geo', conf, 'db', 'sync')
    assert result.returncode == 0, result.stderr
    assert result.stderr.splitlines()[-1] == 'up to date'
    version = json.loads(
        run('glance-geo', conf, 'db', 'version', '-f', 'json').stdout
    )
    assert version['up_to_date'] is True
    plan = json.loads(
        run(
            'glance-geo',
            conf,
            'db',
            'locality',
            'plan',
            '--regions',
            'a,b,c',
            '--primary',
            'b',
            '-f',
            'json',
        ).stdout
    )
    assert '[[+region=b]]' in plan[0]['statement']
    refused = run(
        'glance-geo',
        conf,
        'db',
        'locality',
        'plan',
        '--regions',
        'a,b',
        '--primary',
        'c',
    )
    assert refused.returncode == 1 and '--primary c' in refused.stderr
    after = run('glance-geo', conf, 'db', 'check', '-f', 'json')
    assert after.returncode == 0, after.stdout


@on_postgresql
def test_least_privilege_is_enough(tmp_path):
    """The owner creates the tables; the server only reads and writes rows."""
    url = make_url(cockroach.database())
    server = cockroach.server()
    for statement in (
        'CREATE ROLE geo_owner LOGIN',
        'CREATE ROLE geo_server LOGIN',
        'ALTER ROLE geo_owner SET search_path = public,crdb,pg_catalog',
        'ALTER ROLE geo_server SET search_path = public,crdb,pg_catalog',
        f'ALTER DATABASE {url.database} OWNER TO geo_owner',
        'GRANT CREATE ON SCHEMA public TO geo_owner',
        'GRANT USAGE ON SCHEMA crdb TO geo_owner, geo_server',
        'ALTER DEFAULT PRIVILEGES FOR ROLE geo_owner GRANT SELECT, '
        'INSERT, UPDATE, DELETE ON TABLES TO geo_server',
        'ALTER DEFAULT PRIVILEGES FOR ROLE geo_owner GRANT USAGE ON '
        'SEQUENCES TO geo_server',
    ):
        server.execute(url.database, statement)

    def conf(user):
        return configuration(
            tmp_path / user, url.set(username=user).render_as_string()
        )

    refused = run('glance-geo', conf('geo_server'), 'db', 'sync')
    assert refused.returncode == 1
    assert 'permission denied' in refused.stderr
    result = run('glance-geo', conf('geo_owner'), 'db', 'sync')
    assert result.returncode == 0, result.stderr
    served = run('glance-geo', conf('geo_server'), 'db', 'check')
    assert served.returncode == 0, served.stdout + served.stderr
    refused = run('glance-geo', conf('geo_owner'), 'db', 'locality', 'apply')
    assert refused.returncode == 1 and '--regions' in refused.stderr
    listed = run('glance-geo', conf('geo_server'), 'image', 'list')
    assert listed.returncode == 0, listed.stderr


@pytest.mark.parametrize(
    'change, expected_text',
    [
        (lambda url: url.set(port=1), 'refused'),
        (lambda url: url.set(database='nosuchdb'), 'nosuchdb'),
        (
            lambda url: url.set(drivername='sqlite', query={}),
            'use glance-manage for other databases',
        ),
        (
            lambda url: url.update_query_dict(
                {'sslmode': 'verify-full', 'sslrootcert': '/nowhere/ca.crt'}
            ),
            'sslmode',
        ),
    ],
)
def test_connection_errors_are_one_line(tmp_path, change, expected_text):
    url = change(make_url(cockroach.database()))
    conf = configuration(tmp_path, url.render_as_string(hide_password=False))
    result = run('glance-geo', conf, 'db', 'check')
    assert result.returncode == 1
    (line,) = result.stderr.strip().splitlines()
    assert expected_text in line and line.startswith(
        'Error: [database] connection'
    )
