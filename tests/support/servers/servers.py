# SPDX-License-Identifier: Apache-2.0
"""Real Redis servers: standalone, under Sentinel, or as a cluster."""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest
import redis
from geolab import planning

from tests.support.harness.polling import poll

PROGRAM_VARIABLE = 'GLANCE_GEO_TEST_REDIS_SERVER'
"""Names a program to run instead of ``redis-server``."""


def free_port():
    """Return a free port whose Redis cluster bus port is also free."""
    for port in planning.free_ports():
        with socket.socket() as bus:
            try:
                bus.bind(('127.0.0.1', port + 10000))
            except OSError:
                continue
        return port
    raise RuntimeError(f'no free ports; see {planning.PORTS_VARIABLE}')


def until(true, seconds=30, what='condition'):
    """Wait until a condition is true.

    :raises TimeoutError: the condition is still false at the deadline
    """
    value = poll(true, seconds, 0.02)
    if not value:
        raise TimeoutError(what)
    return value


class RedisServer:
    """One ``redis-server`` on a port of its own."""

    DURABLE = ('--appendonly', 'yes', '--appendfsync', 'always')

    def __init__(self, *options, sentinel=False, config_file=False):
        binary = shutil.which(os.environ.get(PROGRAM_VARIABLE, 'redis-server'))
        if binary is None:
            pytest.skip('needs Redis: apt-get install redis-server')
        self.directory = Path(tempfile.mkdtemp(prefix='geo-redis-'))
        self.port = free_port()
        self._options = [binary]
        if sentinel or config_file:
            (self.directory / 'redis.conf').write_text('')
            self._options.append(str(self.directory / 'redis.conf'))
        if sentinel:
            self._options.append('--sentinel')
        self._options += [
            '--port',
            str(self.port),
            '--bind',
            '127.0.0.1',
            '--dir',
            str(self.directory),
            '--save',
            '',
            *options,
        ]
        self._process = None
        self.start()

    def start(self):
        with open(self.directory / 'log', 'a') as log:
            self._process = subprocess.Popen(
                self._options, stdout=log, stderr=log
            )
        until(self._responds, what=f'redis-server, see {self.directory}/log')

    def _responds(self):
        try:
            return self.client().ping()
        except redis.exceptions.RedisError:
            return False

    def client(self):
        return redis.Redis(port=self.port, socket_timeout=5)

    def kill(self):
        self._process.kill()
        self._process.wait()

    def pause(self):
        os.kill(self._process.pid, signal.SIGSTOP)

    def resume(self):
        os.kill(self._process.pid, signal.SIGCONT)

    def stop(self):
        if self._process.poll() is None:
            self.resume()
            self.kill()
        shutil.rmtree(self.directory, ignore_errors=True)

    @property
    def url(self):
        return f'redis://127.0.0.1:{self.port}'


class RedisUnderSentinel:
    """A master, a replica, and a Sentinel that fails over between them."""

    def __init__(self):
        self.master = RedisServer(*RedisServer.DURABLE)
        self.replica = RedisServer(
            *RedisServer.DURABLE,
            '--replicaof',
            f'127.0.0.1 {self.master.port}',
            '--repl-diskless-sync-delay',
            '0',
        )
        self.sentinel = RedisServer(sentinel=True)
        client = self.sentinel.client()
        client.execute_command(
            'SENTINEL', 'MONITOR', 'geo', '127.0.0.1', self.master.port, 1
        )
        for name, value in (
            # A master that is only descheduled must not be replaced.
            ('down-after-milliseconds', 60_000),
            ('failover-timeout', 3000),
        ):
            client.execute_command('SENTINEL', 'SET', 'geo', name, value)
        until(
            lambda: (
                self.master.client()
                .info('replication')
                .get('slave0', {})
                .get('state')
                == 'online'
            ),
            what='replica',
        )
        # Sentinel discovers replicas through the master, after a delay.
        until(
            lambda: client.execute_command('SENTINEL', 'REPLICAS', 'geo'),
            what='the Sentinel knows the replica',
        )

    def kill_master(self):
        """Kill the master, and make the Sentinel start a failover soon."""
        self.master.kill()
        self.sentinel.client().execute_command(
            'SENTINEL', 'SET', 'geo', 'down-after-milliseconds', 1500
        )

    @property
    def url(self):
        return f'redis+sentinel://127.0.0.1:{self.sentinel.port}/geo'

    def stop(self):
        for server in (self.sentinel, self.replica, self.master):
            server.stop()


class RedisCluster:
    """Two masters, each with half of the slots."""

    def __init__(self):
        self.nodes = [
            RedisServer(*RedisServer.DURABLE, '--cluster-enabled', 'yes')
            for _ in range(2)
        ]
        for node, first in zip(self.nodes, (0, 8192), strict=True):
            node.client().execute_command(
                'CLUSTER', 'ADDSLOTSRANGE', first, first + 8191
            )
        self.nodes[0].client().execute_command(
            'CLUSTER', 'MEET', '127.0.0.1', self.nodes[1].port
        )
        for node in self.nodes:
            until(
                lambda node=node: (
                    b'cluster_state:ok'
                    in node.client().execute_command('CLUSTER', 'INFO')
                    or node.client().cluster('info').get('cluster_state')
                    == 'ok'
                ),
                what='cluster',
            )
            until(
                lambda node=node: len(node.client().cluster('nodes')) == 2,
                what='cluster nodes',
            )

    @property
    def url(self):
        hosts = ','.join(f'127.0.0.1:{node.port}' for node in self.nodes)
        return f'redis+cluster://{hosts}?wait_replicas=0'

    def stop(self):
        for node in self.nodes:
            node.stop()
