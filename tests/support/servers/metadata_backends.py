# SPDX-License-Identifier: Apache-2.0
"""Every metadata backend, for the suites that run on all of them.

``url(name, directory)`` returns the URL of an empty backend. Servers start on
first use and stop after the last test. Riak is the cluster in
``GLANCE_GEO_TEST_RIAK=host:pb_port,host:pb_port``, or else a protocol-level
fake. For CockroachDB, see ``tests/support/servers/cockroach.py``. The name
``galera``, for long tests, selects a real cluster in which one node after
another fails.
"""

import functools
import os
import uuid

from tests.support.harness import leaks, tiers
from tests.support.servers import cockroach, faulty_galera, mariadb, servers

NAMES = (
    'memory',
    'sqlite',
    'redis',
    'redis-sentinel',
    'redis-cluster',
    'riak',
    'mariadb',
    'postgresql',
    cockroach.NAME,
)
#: One per product, for suites that take long.
PRODUCTS = ('memory', 'sqlite', 'redis', 'riak')


def variants(names=NAMES):
    """Return test parameters in which the variants of a backend are long.

    They run the same code as a single Redis or as CockroachDB, and
    ``conformance/test_metadata_backends.py`` covers them in every run.
    """
    return tiers.variants(names, (*PRODUCTS, cockroach.NAME))


@functools.cache
def server(name):
    """Return the running server of a backend."""
    with leaks.shared():
        started = _start(name)
    leaks.stop_after_session(started.stop)
    return started


def _start(name):
    if name == 'riak':
        from tests.support.riak import RiakCluster

        return RiakCluster()
    return {
        'redis': lambda: servers.RedisServer(*servers.RedisServer.DURABLE),
        'redis-sentinel': servers.RedisUnderSentinel,
        'redis-cluster': servers.RedisCluster,
        'galera': faulty_galera.FaultyGalera,
    }[name]()


def riak_address():
    """Return the address of the Riak to test on."""
    hosts = os.environ.get('GLANCE_GEO_TEST_RIAK')
    return f'riak://{hosts}' if hosts else server('riak').url(bucket='')[:-1]


def url(name, directory):
    """Return the URL of an empty backend."""
    fresh = f'geo-test-{uuid.uuid4().hex[:12]}'
    if name == 'memory':
        return 'memory://'
    if name == 'sqlite':
        return f'sqlite:///{directory}/{fresh}.db'
    if name == 'mariadb':
        return mariadb.shared_server().database()
    if name == 'galera':
        return server(name).database()
    if name == 'postgresql':
        return cockroach.durable_server().native_database()
    if name.startswith('cockroachdb'):
        return cockroach.database()
    if name == 'riak':
        kind = os.environ.get('GLANCE_GEO_TEST_RIAK_TYPE', 'glance_geo')
        # An index query reads one replica, so tests that list their own writes
        # need w=all.
        return f'{riak_address()}/{fresh}?type={kind}&w=all'
    address = server(name).url
    return f'{address}{"&" if "?" in address else "?"}prefix={fresh}'
