# SPDX-License-Identifier: Apache-2.0
"""Metadata backends that are killed, paused, slow or wiped.

The data API returns a clear 503, loses no acknowledged write, and recovers
without a restart when the backend returns.
"""

import contextlib
import socket
import sqlite3
import threading
from unittest import mock

import pytest
import redis
import webob.exc

from glance_geo.core import errors
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.redis import scripts
from glance_geo.db.backends.riak import nodes
from glance_geo.db.records.record_store import RecordStore
from tests import ROOT
from tests.support.records.backend_images import image
from tests.support.records.callers import ADMIN
from tests.support.riak import RiakCluster
from tests.support.servers import servers
from tests.support.servers.servers import until

pytestmark = pytest.mark.faults


@pytest.fixture
def server():
    instance = servers.RedisServer(*servers.RedisServer.DURABLE)
    yield instance
    instance.stop()


@pytest.fixture
def data_api(server):
    instance = api.load(f'{server.url}?timeout=60')
    yield instance
    instance.close()


def assert_unavailable(call, *arguments):
    with pytest.raises(webob.exc.HTTPServiceUnavailable) as caught:
        call(*arguments)
    assert caught.value.headers['Retry-After']
    assert 'Redis at 127.0.0.1' in str(caught.value.__cause__)
    return caught.value


def test_a_paused_redis_is_503_until_it_resumes(server, data_api):
    data_api.image_create(ADMIN, image(1))
    with contextlib.closing(api.load(f'{server.url}?timeout=2')) as reader:
        server.pause()
        assert_unavailable(reader.image_get, ADMIN, image(1)['id'])
        server.resume()
        assert reader.image_get(ADMIN, image(1)['id'])


def test_index_scan_of_redis_is_paged(server, data_api, monkeypatch):
    data_api.image_create(ADMIN, image(1))
    backend = data_api.records.backend
    expected = sorted(backend.postings())
    with redis.Redis.from_url(server.url) as client:
        client.mset({f'other:{number}': '' for number in range(5000)})
    run = mock.Mock(wraps=backend._runner.run)
    monkeypatch.setattr(backend._runner, 'run', run)
    assert sorted(backend.postings()) == expected
    called = [call.args[0] for call in run.call_args_list]
    assert called.count(scripts.REPAIR_INDEX_LIST) > 1


def test_a_slow_redis_is_waited_for(server, data_api):
    data_api.image_create(ADMIN, image(1))
    server.pause()
    threading.Timer(0.2, server.resume).start()  # within the timeout
    assert data_api.image_get(ADMIN, image(1)['id'])


def test_p7_tls_with_certificates_of_both_sides(tmp_path):
    from glance_geo.replication.pki import ca

    ca.create_authority(tmp_path / 'ca')
    for name in ('server', 'client'):
        ca.create_node(
            tmp_path / 'ca', tmp_path / name, name, name, ['127.0.0.1']
        )
    at = tmp_path / 'server'
    port = servers.free_port()
    server = servers.RedisServer(
        *servers.RedisServer.DURABLE,
        '--tls-port',
        str(port),
        '--tls-cert-file',
        f'{at}/site.crt',
        '--tls-key-file',
        f'{at}/site.key',
        '--tls-ca-cert-file',
        f'{at}/ca.crt',
    )
    try:
        files = tmp_path / 'client'
        options = (
            f'ca_file={files}/ca.crt&cert_file={files}/site.crt'
            f'&key_file={files}/site.key'
        )
        data_api = api.load(f'rediss://127.0.0.1:{port}?{options}')
        data_api.image_create(ADMIN, image(1))
        with pytest.raises(errors.ConfigurationInvalid, match='ca_file'):
            open_backend(f'rediss://127.0.0.1:{port}')  # an unknown authority
        data_api.close()
    finally:
        server.stop()


def test_p1_acknowledged_writes_survive_repeated_kills(server, data_api, rng):
    """Writers continue while the server is killed and started again."""
    acknowledged, stop = [], threading.Event()
    numbers = iter(range(1_000_000))

    def write():
        while not stop.is_set():
            number = next(numbers)
            try:
                data_api.image_create(ADMIN, image(number))
                acknowledged.append(number)
            except webob.exc.HTTPServiceUnavailable:
                pass

    threads = [threading.Thread(target=write) for _ in range(3)]
    for thread in threads:
        thread.start()
    for _ in range(5):
        before = len(acknowledged)
        until(
            lambda before=before: (
                len(acknowledged) > before + rng.randrange(1, 60)
            )
        )
        server.kill()
        assert_unavailable(data_api.image_get, ADMIN, image(0)['id'])
        server.start()
    stop.set()
    for thread in threads:
        thread.join()
    for number in acknowledged:
        assert data_api.image_get(ADMIN, image(number)['id'])
    listed = {
        row['id'] for row in data_api.image_get_all(ADMIN, {'deleted': False})
    }
    assert {image(number)['id'] for number in acknowledged} <= listed


def test_p4_restarted_redis_gets_a_new_incarnation(server):
    """The latest sequence numbers may be lost and must not be reused."""
    store = RecordStore(open_backend(server.url), 'paris')
    store.update('image', 'i', lambda present: {'name': 'x'})
    first = store.replication.incarnation
    store.update('image', 'i', lambda present: {'name': 'y'})
    assert store.replication.incarnation == first
    server.kill()
    server.start()
    store.update('image', 'i', lambda present: {'name': 'z'})
    assert store.replication.incarnation != first
    assert set(store.get('image', 'i').context) == {
        first,
        store.replication.incarnation,
    }


def test_p1_with_wait_every_acknowledged_write_survives_a_failover():
    group = servers.RedisUnderSentinel()
    try:
        data_api = api.load(f'{group.url}?timeout=10')
        for number in range(50):
            data_api.image_create(ADMIN, image(number))
        incarnation = data_api.records.replication.incarnation
        group.kill_master()

        def opened():
            try:
                return api.load(f'{group.url}?wait_replicas=0')
            except errors.BackendUnavailable:
                return None

        reader = until(opened, 60, 'failover')
        assert len(reader.image_get_all(ADMIN, {'deleted': False})) == 50
        reader.image_create(ADMIN, image(60))
        assert reader.records.replication.incarnation != incarnation
        with pytest.raises(webob.exc.HTTPServiceUnavailable) as caught:
            data_api.image_create(ADMIN, image(61))
        assert '0 of 1 replicas' in str(caught.value.__cause__)
    finally:
        group.stop()


def test_a_slot_that_moves_to_another_node_is_followed(tmp_path):
    cluster = servers.RedisCluster()
    try:
        data_api = api.load(f'{cluster.url}&prefix=moving')
        data_api.image_create(ADMIN, image(1))
        clients = [node.client() for node in cluster.nodes]
        ids = [client.execute_command('CLUSTER', 'MYID') for client in clients]
        slot = clients[0].execute_command('CLUSTER', 'KEYSLOT', 'moving')
        held = [
            client.execute_command('CLUSTER', 'COUNTKEYSINSLOT', slot)
            for client in clients
        ]
        a, b = (0, 1) if held[0] else (1, 0)
        clients[b].execute_command(
            'CLUSTER', 'SETSLOT', slot, 'IMPORTING', ids[a]
        )
        clients[a].execute_command(
            'CLUSTER', 'SETSLOT', slot, 'MIGRATING', ids[b]
        )
        for key in clients[a].execute_command(
            'CLUSTER', 'GETKEYSINSLOT', slot, 1000
        ):
            clients[a].execute_command(
                'MIGRATE', '127.0.0.1', cluster.nodes[b].port, key, 0, 5000
            )
        for client in clients:
            client.execute_command('CLUSTER', 'SETSLOT', slot, 'NODE', ids[b])
        assert data_api.image_get(ADMIN, image(1)['id'])
        data_api.image_create(ADMIN, image(2))
    finally:
        cluster.stop()


def test_p7_an_acl_user_with_the_rights_of_the_guide_is_enough(tmp_path):
    server = servers.RedisServer(*servers.RedisServer.DURABLE)
    try:
        guide = ROOT / 'doc/source/redis.rst'
        with open(guide) as file:
            (rule,) = (
                line.strip()
                for line in file
                if line.strip().startswith('user glance_geo ')
            )
        server.client().execute_command(
            'ACL', 'SETUSER', *rule.replace('PASSWORD', 'secret').split()[1:]
        )
        server.client().execute_command(
            'ACL', 'SETUSER', 'default', 'resetpass', '>other'
        )
        address = f'redis://glance_geo:secret@127.0.0.1:{server.port}'
        store = RecordStore(open_backend(address), 'paris')
        store.update('image', 'i', lambda present: {'name': 'x'})
        assert resolved_values(store.get('image', 'i'))['name'] == 'x'
        assert store.backend.wait(0, 5) == 1
        with pytest.raises(errors.BackendRefused):
            RecordStore(open_backend(f'{address}?prefix=nova'), 'paris')
        with pytest.raises(
            errors.ConfigurationInvalid, match='the login failed'
        ) as caught:
            open_backend(address.replace('secret', 'wrong'))
        assert 'wrong' not in str(caught.value)
    finally:
        server.stop()


@pytest.mark.parametrize(
    'url,text',
    [
        ('redis://h/0?prefex=x', 'unknown option .*prefex'),
        ('redis://h:port/0', 'is not host'),
        ('redis+sentinel://h', 'MASTER'),
        ('redis+cluster://h/3', 'no numbered databases'),
        ('redis://a,b', 'redis\\+sentinel'),
        ('redis://h?shared=maybe', 'true or false'),
        ('redis://h?prefix={x}', 'braces'),
        ('redis://u:hidden@h?timeout=x', 'timeout'),
        ('redis://u:hidden@h?timeout=0', 'timeout=0 is invalid'),
        ('redis://u:hidden@h?timeout=nan', 'timeout=nan is invalid'),
        ('redis://h?allow_nondurable=fsync', 'appendonly, appendfsync'),
        ('riak://h/b?tpye=x', 'unknown option .*tpye'),
        ('riak://', 'is not host'),
    ],
)
def test_a_bad_address_is_one_clear_error_without_secrets(url, text):
    with pytest.raises(errors.ConfigurationInvalid, match=text) as caught:
        open_backend(url)
    assert 'hidden' not in str(caught.value)


def test_sqlite_that_is_locked_for_long_is_503(tmp_path, monkeypatch):
    from glance_geo.disk import sqlite

    monkeypatch.setattr(sqlite, 'BUSY_SECONDS', 0.1)
    data_api = api.load(f'sqlite:///{tmp_path}/m.db')
    data_api.image_create(ADMIN, image(1))
    blocker = sqlite3.connect(tmp_path / 'm.db', isolation_level=None)
    blocker.execute('BEGIN IMMEDIATE')
    with pytest.raises(webob.exc.HTTPServiceUnavailable):
        data_api.image_create(ADMIN, image(2))
    assert data_api.image_get(ADMIN, image(1)['id'])  # reads continue
    blocker.execute('ROLLBACK')
    data_api.image_create(ADMIN, image(2))


class Silent:
    """A port that accepts connections and never responds, like a paused
    node.
    """

    def __init__(self):
        self.socket = socket.create_server(('127.0.0.1', 0))
        self.port = self.socket.getsockname()[1]


def test_paused_riak_node_is_skipped_and_then_avoided(monkeypatch):
    silent, create_node = Silent(), nodes.RiakNode

    def create_with_timeout(host, port, timeout, *rest):
        # Only the paused node may time out, however busy the machine is.
        timeout = timeout if port == silent.port else 60
        return create_node(host, port, timeout, *rest)

    monkeypatch.setattr(nodes, 'RiakNode', create_with_timeout)
    with RiakCluster() as riak:
        address = riak.url(options='timeout=0.2').removeprefix('riak://')
        store = RecordStore(
            open_backend(f'riak://127.0.0.1:{silent.port},{address}'), 'paris'
        )
        for number in range(5):
            store.update('image', f'i{number}', lambda present: {'name': 'x'})
        assert len(list(store.list('image'))) == 5
        assert [
            node.bad_until > 0 for node in store.backend._cluster.nodes
        ] == [True, False]
        store.backend.close()
