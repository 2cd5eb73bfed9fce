# SPDX-License-Identifier: Apache-2.0
"""A site's metadata on real MariaDB, Galera and PostgreSQL servers."""

import uuid
from concurrent.futures import ThreadPoolExecutor

import pymysql
import pytest
import sqlalchemy as sa
import webob.exc
import yaml
from glance.db.sqlalchemy import models, models_metadef

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Term
from glance_geo.db import api
from glance_geo.db.backends import check_url, open_backend
from glance_geo.db.backends.sql import backend as sql_backend
from glance_geo.db.backends.sql import tables, transactions
from tests import ROOT
from tests.support.records.callers import ADMIN
from tests.support.servers import cockroach, mariadb, metadata_backends
from tests.support.servers.faulty_galera import url_of, wait_for_size
from tests.support.sites.schema_commands import configuration, run

pytestmark = pytest.mark.faults

galera = pytest.fixture(scope='module')(mariadb.galera_cluster)


@pytest.fixture(params=['mariadb', 'postgresql'])
def url(request):
    return metadata_backends.url(request.param, None)


@pytest.fixture
def node(closing, tmp_path):
    """Return a function that opens the data API as another node would."""

    def open_node(url):
        (fence_dir := tmp_path / uuid.uuid4().hex).mkdir()
        return closing(
            api.load(url, 'paris', fence_dir=str(fence_dir), has_peers=True)
        )

    return open_node


def create(data_api):
    return data_api.image_create(ADMIN, {'status': 'queued'})['id']


def assert_unavailable(call, *arguments):
    with pytest.raises(webob.exc.HTTPServiceUnavailable) as raised:
        call(*arguments)
    assert raised.value.headers['Retry-After']


def wide(rng):
    """Return 255 4-byte characters that a server cannot compress."""
    return ''.join(map(chr, rng.sample(range(0x20000, 0x2A000), 255)))


def test_names_are_exact_whatever_the_character_set(url, closing, rng):
    backend, longest = closing(open_backend(url)), wide(rng)
    keys = [
        'e',
        'E',
        'e ',
        'é',
        'e\0',
        '😀',
        '😁',
        longest + 'a',
        longest + 'b',
    ]
    for key in keys:
        backend.put(key, key.encode(), None, [Term(key, b'')])
    for key in keys:
        assert backend.get(key).values == (key.encode(),)
        assert backend.scan(key) == [(b'', key)]
    assert backend.indexes('') == sorted(keys)


def test_the_longest_names_fit_and_longer_ones_are_invalid(url, node, rng):
    data_api = node(url)
    values = {'name': wide(rng), 'owner': wide(rng)}
    image = create(data_api)
    data_api.records.update('image', image, lambda present: values)
    assert (
        data_api.image_get_all(ADMIN, filters=dict(values))[0]['id'] == image
    )
    for term in (Term('i', b'x' * 1537), Term('i' * 1281, b'')):
        with pytest.raises(errors.RecordInvalid, match='too long'):
            data_api.records.backend.put('key', b'', None, [term])
    assert data_api.records.backend.get('key') is None


def test_postings_with_one_term_span_pages(url, closing, monkeypatch):
    monkeypatch.setattr(sql_backend, '_TERMS_PER_INDEX', 2)
    backend = closing(open_backend(url))
    postings = [('i', b'%d' % (n // 3), f'k{n}') for n in range(7)]
    for index, term, key in postings:
        backend.put(key, b'', None, [Term(index, term)])
    assert sorted(backend.postings()) == postings


def test_p1_a_restore_is_detected_by_a_node_that_did_not_write(url, node):
    writer, other = node(url), node(url)
    writer.records.update('site', 'rennes', lambda present: {'zone': 'west'})
    engine = sa.create_engine(url, poolclass=sa.NullPool)
    with engine.begin() as connection:
        dump = {
            table: connection.execute(table.select()).mappings().all()
            for table in (tables.ENTRIES, tables.NUMBERS)
        }
    create(writer)
    other.records.replication.vector()  # as its agent does after each write
    with engine.begin() as connection:
        for table, rows in dump.items():
            connection.execute(table.delete())
            connection.execute(table.insert(), rows)
    other.records.replication.vector()
    assert_unavailable(create, other)


def test_p1_a_lost_response_to_commit_stores_one_write(closing, monkeypatch):
    backend = closing(open_backend(metadata_backends.url('mariadb', None)))

    def commit(connection):
        monkeypatch.undo()
        pymysql.Connection.commit(connection)
        connection._force_close()
        raise pymysql.OperationalError(2013, 'Lost connection')

    monkeypatch.setattr(pymysql.Connection, 'commit', commit)
    assert backend.put('a', b'', None, (), numbered=True).number == 1
    assert backend.last_number() == 1


def test_a_read_is_one_round_trip(closing, monkeypatch):
    backend = closing(open_backend(metadata_backends.url('mariadb', None)))
    backend.get('a')
    sent, send = [], pymysql.Connection._execute_command
    monkeypatch.setattr(
        pymysql.Connection,
        '_execute_command',
        lambda *command: sent.append(command) or send(*command),
    )
    backend.get('a')
    backend.fetch('i')
    assert len(sent) == 2


def test_p1_servers_that_can_lose_commits_are_refused():
    with pytest.raises(errors.ConfigurationInvalid, match='set fsync = on'):
        open_backend(cockroach.server().native_database())
    server, name = mariadb.shared_server(), 'innodb_flush_log_at_trx_commit'
    server.execute(f'SET GLOBAL {name} = 2')
    try:
        with pytest.raises(errors.ConfigurationInvalid, match=f'{name} = 1'):
            open_backend(server.database())
    finally:
        server.execute(f'SET GLOBAL {name} = 1')


def test_a_wrong_url_is_a_configuration_error(url):
    with pytest.raises(errors.ConfigurationInvalid, match='shared'):
        open_backend(f'{url}?shared=true')
    with pytest.raises(errors.ConfigurationInvalid, match='names no database'):
        check_url('mysql://glance@db', None)


@pytest.mark.parametrize(
    'name', ['mariadb', pytest.param('postgresql', marks=pytest.mark.long)]
)
def test_adoption_in_glances_database_as_with_kolla(name, node, tmp_path):
    url = metadata_backends.url(name, None)
    engine = sa.create_engine(url, poolclass=sa.NullPool)
    models.BASE.metadata.create_all(engine)
    models_metadef.BASE_DICT.metadata.create_all(engine)
    with sa.orm.Session(engine) as session, session.begin():
        session.add(models.Image(name='old', status='queued'))
    kolla = (ROOT / 'deploy/kolla/globals.yml').read_text()
    setting = yaml.safe_load(kolla)['glance_geo_metadata_backend']
    conf = configuration(tmp_path, url, setting)
    conf.write_text(
        conf.read_text().replace('geo:geo', 'geo:geo,file:file')
        + f'[file]\nfilesystem_store_datadir = {tmp_path}\n'
        '[glance_store]\ndefault_backend = geo\n'
    )
    data_api = node(url)  # Both sets of tables exist, as after a first start.
    adopt = 'store', 'adopt', '--from', 'file', '--metadata-only'
    done = run('glance-geo', conf, *adopt, '--database', url)
    assert done.returncode == 0, done.stderr
    assert [each['name'] for each in data_api.image_get_all(ADMIN)] == ['old']

    create(data_api)
    copy = f'sqlite:///{tmp_path}/copy.db'
    migrate = 'metadata', 'migrate', '--to', copy, '--from'
    assert '"geo+"' in run('glance-geo', conf, *migrate, url).stderr
    assert not run('glance-geo', conf, *migrate, f'geo+{url}').returncode
    assert len(node(copy).image_get_all(ADMIN)) == 2


def galera_nodes(galera, node):
    """Return a data API that can fail over, and one for each node."""
    database = galera[0].database().rpartition('/')[2]
    urls = [each.url(database) for each in galera]
    return [*map(node, [url_of(galera[::-1], database), *urls])]


def test_galera_nodes_see_and_keep_each_others_writes(galera, node):
    _, *nodes = galera_nodes(galera, node)
    image = create(nodes[0])

    def write(number):
        for turn in range(10):
            tag = f'{number}-{turn}'
            nodes[number].image_tag_create(ADMIN, image, tag)
            assert tag in nodes[number - 1].image_tag_get_all(ADMIN, image)

    before = nodes[0].records.backend.last_number()
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(write, range(3)))
    assert len(nodes[0].image_tag_get_all(ADMIN, image)) == 30
    assert nodes[0].records.backend.last_number() == before + 30


@pytest.mark.parametrize(
    'fault, recovery',
    [
        ('isolate', lambda server: server.isolate(False)),
        pytest.param('kill', mariadb.MariaDB.start, marks=pytest.mark.long),
        pytest.param('hang', mariadb.MariaDB.resume, marks=pytest.mark.long),
    ],
    ids=['partition', 'kill', 'hang'],
)
def test_p1_galera_serves_without_one_node(galera, node, fault, recovery):
    failing_over, first, _, failed = galera_nodes(galera, node)
    images = [create(failed), create(failing_over)]
    getattr(galera[2], fault)()
    wait_for_size(galera, 2)
    images += [create(failing_over), create(first)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(transactions, '_RETRY_SECONDS', 0)
        assert_unavailable(failed.image_get, ADMIN, images[-1])
        assert_unavailable(create, failed)
    recovery(galera[2])
    wait_for_size(galera, 3)
    galera[2].wait_ready()
    assert {each['id'] for each in failed.image_get_all(ADMIN)} == {*images}
