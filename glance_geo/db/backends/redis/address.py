# SPDX-License-Identifier: Apache-2.0
"""Addresses of a Redis: one server, Sentinels, or the nodes of a Cluster.

::

    redis://[user[:password]@]host[:6379][/db][?options]
    redis+sentinel://[user[:password]@]host[:26379],host…/master[/db][?options]
    redis+cluster://[user[:password]@]host[:6379],host…[?options]

with ``rediss`` in the place of ``redis`` for TLS. Options: ``prefix`` (default
``glance_geo``), ``scratch``, ``shared``, ``allow_nondurable``,
``wait_replicas``, ``timeout`` (seconds), ``ca_file``, ``cert_file``,
``key_file``, ``sentinel_username``, ``sentinel_password_file``,
``password_file``.
"""

from __future__ import annotations

import dataclasses
from typing import Any
from urllib.parse import unquote

import redis
import redis.cluster
import redis.exceptions
import redis.sentinel
from redis.backoff import NoBackoff
from redis.retry import Retry

from glance_geo.db.backends import server_url
from glance_geo.db.backends.redis import durability
from glance_geo.db.backends.server_url import TLS_FILES, invalid

_OPTIONS = (
    'prefix',
    'scratch',
    'shared',
    'allow_nondurable',
    'wait_replicas',
    'timeout',
    *TLS_FILES,
    'sentinel_username',
    'sentinel_password_file',
    'password_file',
)
_NODE_SECONDS = 1.0
# Flags with which Sentinel or Cluster marks a node as unreachable.
_DOWN = {
    's_down',
    'o_down',
    'disconnected',
    'fail',
    'fail?',
    'handshake',
    'noaddr',
}
_BOOLEANS = {
    'true': True,
    '1': True,
    'yes': True,
    'false': False,
    '0': False,
    'no': False,
}


@dataclasses.dataclass(frozen=True)
class RedisAddress:
    """The hosts, credentials and options of a parsed Redis URL.

    ``str()`` and ``repr()`` omit passwords, so they are safe to log.
    """

    form: str
    hosts: tuple[tuple[str, int], ...]
    tls: bool = False
    username: str | None = None
    password: str | None = dataclasses.field(default=None, repr=False)
    master: str = ''
    database: int = 0
    prefix: str = 'glance_geo'
    scratch: str = ''
    shared: bool = False
    allow_nondurable: frozenset[str] = frozenset()
    wait_replicas: int = 0
    timeout: float = 5.0
    files: tuple[tuple[str, str], ...] = ()
    sentinel: tuple[tuple[str, str], ...] = dataclasses.field(
        default=(), repr=False
    )

    def __str__(self) -> str:
        hosts = ','.join(f'{host}:{port}' for host, port in self.hosts)
        return hosts + (f' (master {self.master})' if self.master else '')

    @property
    def key_base(self) -> str:
        """The start of all keys: the prefix as a hash tag, in braces.

        A scratch namespace lies below the prefix, so that the same ACL rule
        and the same Cluster slot apply to it.
        """
        suffix = f':scratch:{self.scratch}' if self.scratch else ''
        return f'{{{self.prefix}}}{suffix}'

    @property
    def options(self) -> dict[str, Any]:
        """Keyword arguments for a redis-py connection to a data server."""
        # Disable the client's automatic retries: a put whose response was lost
        # must not be sent twice.
        options: dict[str, Any] = {
            'username': self.username,
            'password': self.password,
            'socket_timeout': self.timeout,
            'socket_connect_timeout': self.timeout,
            'socket_keepalive': True,
            'retry': Retry(NoBackoff(), 0),
        }
        if self.tls:
            names = {
                'ca_file': 'ssl_ca_certs',
                'cert_file': 'ssl_certfile',
                'key_file': 'ssl_keyfile',
            }
            options.update(
                {names[name]: path for name, path in self.files},
                ssl=True,
                ssl_cert_reqs='required',
                ssl_check_hostname=True,  # off by default in redis-py 5
            )
        return options

    def node(self, host: str, port: int) -> redis.Redis:
        """Return a client for one Redis server, with a timeout of at most 1
        second.
        """
        timeout = min(self.timeout, _NODE_SECONDS)
        return redis.Redis(
            host=host,
            port=port,
            db=self.database,
            **{
                **self.options,
                'socket_timeout': timeout,
                'socket_connect_timeout': timeout,
            },
        )

    def connect(self) -> RedisServers:
        """Return the object that locates the master for this deployment type:
        single server, Sentinel or Cluster.
        """
        return _FORMS[self.form](self)


class RedisServers:
    """Provides connections to the Redis master.

    This base class handles a single fixed server. Subclasses discover the
    master through Sentinel or Cluster.
    """

    def __init__(self, address: RedisAddress):
        ((host, port),) = address.hosts
        self._server = redis.Redis(
            host=host, port=port, db=address.database, **address.options
        )

    def server(self) -> Any:
        """Return a redis-py client for the current master."""
        return self._server

    def master_address(self) -> str:
        """Return ``host:port`` of the most recently used master."""
        kwargs = self._server.connection_pool.connection_kwargs
        return f'{kwargs["host"]}:{kwargs["port"]}'

    def other_servers(self, client: Any) -> list[tuple[str, int]]:
        """Return (host, port) of the other servers that could become the
        master.

        These are the replicas and the other nodes of a Cluster, except those
        known to be down.

        :param client: a client for the current master
        :raises RedisError: the topology cannot be queried
        """
        return []

    def invalidate(self, error: Exception) -> None:
        """Discard cached connection state after the master failed or
        changed.
        """

    def close(self) -> None:
        """Close all connections."""
        self._server.close()


class SentinelServers(RedisServers):
    """Discovers the Redis master through Sentinel for every new connection."""

    def __init__(self, address: RedisAddress):
        sentinel_options = {
            name: value
            for name, value in address.options.items()
            if name not in ('username', 'password')
        }
        sentinel_options.update(address.sentinel)
        self._master = address.master
        self._sentinel = redis.sentinel.Sentinel(
            address.hosts, sentinel_kwargs=sentinel_options
        )
        self._server = self._sentinel.master_for(
            address.master, db=address.database, **address.options
        )

    def master_address(self) -> str:
        pool: Any = self._server.connection_pool
        host, port = pool.master_address or ('?', '?')
        return f'{host}:{port}'

    def other_servers(self, client: Any) -> list[tuple[str, int]]:
        for sentinel in self._sentinel.sentinels:
            try:
                return [
                    (replica['ip'], replica['port'])
                    for replica in sentinel.sentinel_slaves(self._master)
                    if not _DOWN & set(replica['flags'].split(','))
                ]
            except (
                redis.exceptions.ConnectionError,
                redis.exceptions.TimeoutError,
            ):
                continue
        return []

    def invalidate(self, error: Exception) -> None:
        self._server.connection_pool.disconnect(inuse_connections=False)

    def close(self) -> None:
        self._server.close()
        for sentinel in self._sentinel.sentinels:
            sentinel.close()


class ClusterServers(RedisServers):
    """Locates the Redis Cluster node that owns the hash slot of the backend's
    keys.
    """

    def __init__(self, address: RedisAddress):
        self._address = address
        self._cluster: Any = None

    def server(self) -> Any:
        if self._cluster is None:
            self._cluster = redis.cluster.RedisCluster(
                startup_nodes=[
                    redis.cluster.ClusterNode(host, port)
                    for host, port in self._address.hosts
                ],
                **self._address.options,
            )
        node = self._cluster.get_node_from_key(f'{{{self._address.prefix}}}')
        return self._cluster.get_redis_connection(node)

    def master_address(self) -> str:
        node = self._cluster and self._cluster.get_node_from_key(
            f'{{{self._address.prefix}}}'
        )
        return node.name if node else '?'

    def other_servers(self, client: Any) -> list[tuple[str, int]]:
        addresses = []
        for name, node in client.cluster('NODES').items():
            if not ({'myself', *_DOWN} & set(node['flags'].split(','))):
                host, _, port = name.rpartition(':')
                addresses.append((host, int(port)))
        return addresses

    def invalidate(self, error: Exception) -> None:
        # Reconnect on next use, to rediscover the owner of the slot.
        self.close()

    def close(self) -> None:
        cluster, self._cluster = self._cluster, None
        if cluster is not None:
            cluster.close()


_FORMS: dict[str, type[RedisServers]] = {
    'redis': RedisServers,
    'redis+sentinel': SentinelServers,
    'redis+cluster': ClusterServers,
}


def _flag(name: str, text: str) -> bool:
    if text.lower() not in _BOOLEANS:
        raise invalid(
            f'the URL option {name}={text} is invalid: use true or false'
        )
    return _BOOLEANS[text.lower()]


def _allowed(text: str) -> frozenset[str]:
    """Parse ``allow_nondurable`` into the names of the checks that may
    fail.
    """
    if text.lower() in _BOOLEANS:
        return (
            durability.LAST_WRITES if _BOOLEANS[text.lower()] else frozenset()
        )
    names = frozenset(filter(None, text.split(',')))
    unknown = sorted(names - set(durability.ALLOWABLE))
    if unknown:
        raise invalid(
            f'allow_nondurable={unknown[0]}: unknown check; use one or more '
            'of '
            + ', '.join(durability.ALLOWABLE)
            + ', or true for all except maxmemory-policy'
        )
    return names


def _number(name: str, text: str) -> int:
    try:
        value = int(text)
        if value < 0:
            raise ValueError
    except ValueError:
        raise invalid(
            f'the URL option {name}={text} is invalid: use a number that is '
            'not negative'
        ) from None
    return value


def parse(url: str) -> RedisAddress:
    """Parse a ``redis://``, ``redis+sentinel://`` or ``redis+cluster://`` URL.

    :raises ConfigurationInvalid: the URL is invalid, or a password file cannot
        be read
    """
    port = 26379 if url.partition(':')[0].endswith('+sentinel') else 6379
    parts = server_url.parse(url, port, _OPTIONS)
    form = parts.scheme.replace('rediss', 'redis')
    options = parts.options
    tls = parts.scheme.startswith('rediss')
    files = [name for name in TLS_FILES if name in options]
    if files and not tls:
        raise invalid(
            f'the URL option {files[0]} needs TLS: begin the URL with rediss '
            'instead of redis'
        )
    path = [part for part in parts.path.split('/') if part]
    master = ''
    if form == 'redis+sentinel':
        if not path:
            raise invalid(
                'the URL has no master name: a Sentinel URL must end in '
                '/MASTER, the name under which the Sentinels monitor the '
                'servers'
            )
        master = unquote(path.pop(0))
    if form == 'redis+cluster' and path:
        raise invalid(
            'a Redis Cluster has no numbered databases: remove the path '
            'from the URL'
        )
    if form == 'redis' and len(parts.hosts) > 1:
        raise invalid(
            'a redis:// URL cannot list several servers: use '
            'redis+sentinel:// or redis+cluster://'
        )
    sentinel = []
    if 'sentinel_username' in options:
        sentinel.append(('username', options['sentinel_username']))
    if 'sentinel_password_file' in options:
        sentinel.append(('password', parts.secret('sentinel_password_file')))
    prefix = options.get('prefix', 'glance_geo')
    if not prefix or set('{}') & set(prefix):
        raise invalid(
            f'the URL option prefix={prefix} is invalid: the prefix must not '
            'be empty and must contain no braces'
        )
    return RedisAddress(
        form=form,
        hosts=parts.hosts,
        tls=tls,
        username=parts.username,
        password=parts.password,
        master=master,
        database=_number('database', path[0]) if path else 0,
        prefix=prefix,
        scratch=options.get('scratch', ''),
        shared=_flag('shared', options.get('shared', 'no')),
        allow_nondurable=_allowed(options.get('allow_nondurable', 'no')),
        wait_replicas=_number(
            'wait_replicas',
            options.get('wait_replicas', '0' if form == 'redis' else '1'),
        ),
        timeout=server_url.parse_timeout(options.get('timeout', '5')),
        files=tuple((name, options[name]) for name in files),
        sentinel=tuple(sentinel),
    )
