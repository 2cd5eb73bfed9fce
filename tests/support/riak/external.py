# SPDX-License-Identifier: Apache-2.0
"""Injects faults into a real Riak cluster, through an operator's command.

``CONTRIBUTING.rst`` describes the environment variables and the command.
"""

import os
import shlex
import subprocess
import uuid

from tests.support.riak.cluster import RiakCluster

CONTROL = os.environ.get('GLANCE_GEO_TEST_RIAK_CONTROL')
NODES = 5


def faulty_cluster():
    """Return the real cluster if it can be controlled, or a simulated one."""
    return ExternalCluster() if CONTROL else RiakCluster(NODES, timeout=0.02)


class ExternalCluster:
    """A new bucket in a real cluster, with the faults of ``RiakCluster``."""

    def __init__(self):
        self._hosts = os.environ['GLANCE_GEO_TEST_RIAK'].split(',')
        assert len(self._hosts) == NODES, f'the tests need {NODES} Riak nodes'
        kind = os.environ.get('GLANCE_GEO_TEST_RIAK_TYPE', 'glance_geo')
        self._path = f'geo-test-{uuid.uuid4().hex[:12]}?type={kind}'
        self.killed, self._hung, self._partitioned = set(), set(), set()

    def url(self, *nodes, options=''):
        hosts = ','.join(self._hosts[n] for n in nodes or range(NODES))
        return f'riak://{hosts}/{self._path}{options and "&"}{options}'

    def _run(self, action, nodes):
        if nodes:
            words = [*shlex.split(CONTROL), action, *map(str, sorted(nodes))]
            subprocess.run(words, check=True, timeout=600)

    def kill(self, *nodes):
        self._run('kill', set(nodes) - self.killed)
        self.killed |= set(nodes)
        self._hung -= self.killed

    def start(self, *nodes):
        self._run('start', self.killed & set(nodes))
        self.killed -= set(nodes)

    def wipe(self, node):
        self._run('wipe', [node])

    def hang(self, *nodes):
        self._run('resume', self._hung)
        self._hung = set(nodes) - self.killed
        self._run('hang', self._hung)

    def partition(self, *nodes):
        self._run('heal', self._partitioned)
        self._partitioned = set(nodes)
        self._run('partition', self._partitioned)

    def recover(self):
        self.hang()
        self.partition()
        self.start(*self.killed)

    stop = recover

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()
