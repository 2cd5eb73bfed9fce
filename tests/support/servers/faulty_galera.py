# SPDX-License-Identifier: Apache-2.0
"""A real three-node Galera cluster that always has a failing node."""

import contextlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pymysql

from tests.support.servers import mariadb
from tests.support.servers.servers import until

# Longer than the other nodes need to evict a silent node.
_FAULT_SECONDS = 8


def url_of(servers, database):
    """Return a URL that tries the servers in the given order."""
    hosts = '&'.join(f'host=127.0.0.1:{each.node.port}' for each in servers)
    return f'mysql+pymysql://glance:secret@/{database}?{hosts}'


def wait_for_size(servers, size):
    """Wait until the first server's primary component has ``size`` nodes."""

    def has_size():
        status = dict(servers[0].execute("SHOW STATUS LIKE 'wsrep_cluster%'"))
        is_primary = status['wsrep_cluster_status'] == 'Primary'
        return is_primary and int(status['wsrep_cluster_size']) == size

    until(has_size, 180, f'a Galera cluster of {size} nodes')


class FaultyGalera:
    """Kills, suspends and isolates the second and the third node in turn."""

    def __init__(self):
        self._cluster = mariadb.galera_cluster()
        self._servers = next(self._cluster)
        self._databases = []
        self._stopping = threading.Event()
        self._faults = ThreadPoolExecutor(1).submit(self._cause_faults)

    def _cause_faults(self):
        faults = [
            (mariadb.MariaDB.kill, mariadb.MariaDB.start),
            (mariadb.MariaDB.hang, mariadb.MariaDB.resume),
            (mariadb.MariaDB.isolate, lambda server: server.isolate(False)),
        ]
        for (cause, end), server in zip(
            itertools.cycle(faults), itertools.cycle(self._servers[1:])
        ):
            if self._stopping.wait(_FAULT_SECONDS):
                return
            cause(server)
            self._stopping.wait(_FAULT_SECONDS)
            end(server)
            wait_for_size(self._servers, 3)
            server.wait_ready()

    def database(self):
        """Return the URL of a new database. Each prefers another node."""
        assert not self._faults.done(), self._faults.exception()
        url = until(self._new_database, 180, 'a quorum')
        self._databases.append(url.rpartition('/')[2])
        turn = len(self._databases) % 3
        order = self._servers[turn:] + self._servers[:turn]
        return url_of(order, self._databases[-1])

    def _new_database(self):
        # All nodes can refuse statements while the membership changes.
        with contextlib.suppress(pymysql.OperationalError):
            # A state transfer copies all databases, so drop the old ones.
            for old in self._databases[-3:-2]:
                self._servers[0].execute(f'DROP DATABASE IF EXISTS {old}')
            return self._servers[0].database()

    def stop(self):
        self._stopping.set()
        self._faults.exception()
        self._cluster.close()
