# SPDX-License-Identifier: Apache-2.0
"""A Redis that may lose acknowledged writes is not written to (P1).

This applies at startup and after a later configuration change. Reads continue.
"""

import contextlib

import pytest
import webob.exc

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Trait
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.redis import durability
from glance_geo.db.records.record_store import RecordStore
from tests.support.harness.tiers import variants
from tests.support.records.backend_images import image
from tests.support.records.callers import ADMIN
from tests.support.servers import servers
from tests.support.servers.redis_states import FORMS, running
from tests.support.servers.servers import until

pytestmark = pytest.mark.faults

UNSAFE_SETTINGS = (
    ('maxmemory-policy', 'allkeys-lru'),
    ('maxmemory-policy', 'volatile-ttl'),
    ('appendonly', 'no'),
    ('appendfsync', 'everysec'),
    ('no-appendfsync-on-rewrite', 'yes'),
)


@pytest.fixture(scope='module', params=FORMS)
def redis(request):
    with running(request.param) as deployment:
        yield deployment


def nodes(redis):
    """Return all masters and replicas."""
    if isinstance(redis, servers.RedisCluster):
        return redis.nodes
    return (
        [redis]
        if isinstance(redis, servers.RedisServer)
        else [redis.master, redis.replica]
    )


@contextlib.contextmanager
def setting(node, name, value):
    """Change a setting of a node for a while, as an operator does."""
    client = node.client()
    before = client.config_get(name)
    client.config_set(name, value)
    try:
        yield
    finally:
        client.config_set(name, before[name])
        # Enabling the append-only file starts a rewrite; wait for it.
        until(
            lambda: not client.info('persistence')['aof_rewrite_in_progress']
        )


def with_options(redis, options):
    return f'{redis.url}{"&" if "?" in redis.url else "?"}{options}'


@pytest.mark.parametrize('name, value', UNSAFE_SETTINGS)
def test_p1_unsafe_setting_on_any_node_is_rejected_at_startup(
    redis, name, value
):
    for node in nodes(redis):
        with setting(node, name, value):
            with pytest.raises(errors.ConfigurationInvalid) as caught:
                open_backend(redis.url)
            for fragment in (
                f'127.0.0.1:{node.port} has {name} {value}',
                durability.SETTINGS[name],
                f'allow_nondurable={name}',
            ):
                assert fragment in str(caught.value)
            allowed = open_backend(
                with_options(redis, f'allow_nondurable={name}')
            )
            assert Trait.DURABLE not in allowed.traits
            allowed.close()
            others = ','.join(set(durability.ALLOWABLE) - {name})
            with pytest.raises(errors.ConfigurationInvalid, match=name):
                open_backend(with_options(redis, f'allow_nondurable={others}'))
    backend = open_backend(redis.url)
    assert Trait.DURABLE in backend.traits
    backend.close()


def test_p1_true_allows_lost_writes_but_no_eviction(redis):
    url, node = with_options(redis, 'allow_nondurable=true'), nodes(redis)[0]
    with setting(node, 'appendonly', 'no'), setting(node, 'appendfsync', 'no'):
        open_backend(url).close()
    with (
        setting(node, 'maxmemory-policy', 'allkeys-random'),
        pytest.raises(errors.ConfigurationInvalid, match='noeviction'),
    ):
        open_backend(url)


@pytest.mark.parametrize(
    'name, value', variants(UNSAFE_SETTINGS, [('appendfsync', 'everysec')])
)
def test_p1_a_setting_that_is_changed_later_stops_writes_and_no_reads(
    redis, name, value, monkeypatch
):
    monkeypatch.setattr(durability, 'CHECK_SECONDS', 0.05)
    monkeypatch.setattr(durability, '_RECHECK_SECONDS', 0.05)
    data_api = api.load(with_options(redis, f'prefix=later-{name}{value}'))
    data_api.image_create(ADMIN, image(1))
    numbers = iter(range(2, 1_000_000))

    def stopped():
        try:
            data_api.image_create(ADMIN, image(next(numbers)))
            return None
        except webob.exc.HTTPServiceUnavailable as error:
            return error

    for node in nodes(redis):
        with setting(node, name, value):
            text = str(until(stopped, 10).__cause__)
            assert f'127.0.0.1:{node.port} has {name} {value}' in text
            assert data_api.image_get(ADMIN, image(1)['id'])
            assert data_api.image_get_all(ADMIN, {'deleted': False})
        until(lambda: not stopped(), 10)
    data_api.close()


def test_p1_a_failover_to_a_node_configured_otherwise_is_noticed_at_once(
    monkeypatch,
):
    monkeypatch.setattr(durability, 'CHECK_SECONDS', 3600)
    with running('sentinel') as group:
        data_api = api.load(f'{group.url}?wait_replicas=0')
        data_api.image_create(ADMIN, image(1))
        group.replica.client().config_set('appendfsync', 'no')
        group.kill_master()

        def refused():
            with pytest.raises(webob.exc.HTTPServiceUnavailable) as caught:
                data_api.image_create(ADMIN, image(2))
            return 'appendfsync no' in str(caught.value.__cause__)

        until(refused, 60, 'failover')
        assert data_api.image_get(ADMIN, image(1)['id'])
        data_api.close()


def test_p1_a_server_started_again_with_other_settings_gets_no_write(
    monkeypatch,
):
    monkeypatch.setattr(durability, 'CHECK_SECONDS', 3600)
    with running('alone') as server:
        store = RecordStore(open_backend(server.url), 'paris')
        store.update('image', 'i', lambda present: {'name': 'x'})
        server.kill()
        server._options += ['--maxmemory-policy', 'allkeys-lfu']
        server.start()  # the client reconnects silently
        with pytest.raises(errors.BackendUnavailable, match='allkeys-lfu'):
            store.update('image', 'i', lambda present: {'name': 'y'})
        assert store.get('image', 'i')
        store.backend.close()


def test_p1_settings_that_may_not_be_read_are_allowed_by_name():
    with running('alone') as server:
        server.client().execute_command(
            'ACL',
            'SETUSER',
            'managed',
            'on',
            '>secret',
            '~*',
            '&*',
            '+@all',
            '-config',
        )
        url = f'redis://managed:secret@127.0.0.1:{server.port}'
        with pytest.raises(
            errors.ConfigurationInvalid,
            match='cannot read appendfsync from node',
        ) as caught:
            open_backend(url)
        # INFO reports the other settings.
        names = 'appendfsync,no-appendfsync-on-rewrite'
        assert str(caught.value).endswith(f'allow_nondurable={names}')
        open_backend(f'{url}?allow_nondurable={names}').close()
        server.client().config_set('maxmemory-policy', 'allkeys-lru')
        with pytest.raises(errors.ConfigurationInvalid, match='allkeys-lru'):
            open_backend(f'{url}?allow_nondurable=true')


def test_p1_a_replica_that_takes_writes_is_refused():
    with running('sentinel') as group:
        group.replica.client().config_set('replica-read-only', 'no')
        with pytest.raises(errors.ConfigurationInvalid, match='is a replica'):
            open_backend(f'{group.replica.url}?allow_nondurable=true')


def test_p1_unresponsive_replica_does_not_block_startup():
    with running('sentinel') as group:
        group.replica.kill()
        backend = open_backend(f'{group.url}?wait_replicas=0')
        backend.put('a', b'', None, ())
        backend.close()


@pytest.mark.parametrize('name', durability.STATES)
def test_p1_a_log_that_can_not_be_written_is_a_fault(name):
    good = {**durability.SETTINGS, **durability.STATES}
    assert durability.faults('n', good, True) == []
    (fault,) = durability.faults('n', {**good, name: 'err'}, True)
    assert f'n has {name} err: check the Redis log' in str(fault)
    assert len(durability.faults('n', {}, True)) == len(good)


def test_redis_out_of_memory_returns_503_but_serves_reads():
    with running('alone') as server:
        data_api = api.load(server.url)
        data_api.image_create(ADMIN, image(1))
        server.client().config_set('maxmemory', '1')
        with pytest.raises(webob.exc.HTTPServiceUnavailable) as caught:
            data_api.image_create(ADMIN, image(2))
        assert 'memory' in str(caught.value.__cause__)
        assert data_api.image_get(ADMIN, image(1)['id'])
        server.client().config_set('maxmemory', '0')
        data_api.image_create(ADMIN, image(2))
        data_api.close()


def test_p4_flushed_redis_gets_a_new_incarnation():
    """Sequence numbers restart and must not be reused."""
    with running('alone') as server:
        store = RecordStore(open_backend(server.url), 'paris')
        store.update('image', 'i', lambda present: {'name': 'x'})
        first, token = (
            store.replication.incarnation,
            store.backend.get('image/i').token,
        )
        server.client().flushall()
        store.update('image', 'i', lambda present: {'name': 'new'})
        assert store.replication.incarnation != first
        assert set(store.get('image', 'i').context) == {
            store.replication.incarnation
        }
        assert store.backend.get('image/i').token != token
        store.backend.close()
