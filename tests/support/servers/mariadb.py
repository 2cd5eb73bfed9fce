# SPDX-License-Identifier: Apache-2.0
"""Real MariaDB servers and Galera clusters on loopback, with faults."""

import functools
import shutil
import signal
import tempfile
import uuid
from pathlib import Path

import pymysql
import pytest
from geolab import mariadb, processes

from tests.support.harness import leaks
from tests.support.servers.servers import free_port, until

_PASSWORD = 'secret'


class MariaDB:
    """One server on a port of its own.

    :param peers: None for a server without Galera; otherwise the list of the
        cluster's servers, which is empty for the first one
    """

    def __init__(self, peers=None):
        try:
            mariadb.check(galera=peers is not None)
        except processes.LabError as error:
            pytest.skip(str(error))
        self.directory = Path(tempfile.mkdtemp(prefix='geo-mariadb-'))
        ports = [free_port() for _ in range(1 if peers is None else 4)]
        self.node = mariadb.Node('127.0.0.1', ports[0], tuple(ports[1:]))
        self._peers = () if peers is None else peers
        if not self._peers:
            mariadb.install(self.directory, _PASSWORD)

    def start(self, *options):
        """Start the server, and wait until it has caught up."""
        peers = [peer.node for peer in self._peers if peer is not self]
        argv = [*mariadb.command(self.directory, self.node, peers), *options]
        log = self.directory / 'log'
        self._process = processes.start(self.directory, 'mariadb', argv, log)
        self.wait_ready()

    def wait_ready(self):
        until(
            lambda: mariadb.is_ready(self.node, _PASSWORD),
            180,
            f'mariadbd, see {self.directory}/log',
        )

    def kill(self):
        processes.end(self.directory, number=signal.SIGKILL)
        self._process.wait()

    def hang(self):
        self._process.send_signal(signal.SIGSTOP)

    def resume(self):
        self._process.send_signal(signal.SIGCONT)

    def isolate(self, isolated=True):
        """Cut a Galera node off from the others. Clients still reach it."""
        option = f'gmcast.isolate={int(isolated)}'
        self.execute(f"SET GLOBAL wsrep_provider_options = '{option}'")

    def stop(self):
        self.kill()
        shutil.rmtree(self.directory, ignore_errors=True)

    def connect(self, database=None):
        """Return a connection of the administrator."""
        return pymysql.connect(
            host=self.node.host,
            port=self.node.port,
            user='glance',
            password=_PASSWORD,
            database=database,
            autocommit=True,
            ssl_disabled=True,
        )

    def execute(self, statement, database=None):
        """Run a statement as the administrator, and return its rows."""
        with self.connect(database) as connection:
            cursor = connection.cursor()
            cursor.execute(statement)
            return cursor.fetchall()

    def url(self, database):
        address = f'{self.node.host}:{self.node.port}'
        return f'mysql+pymysql://glance:{_PASSWORD}@{address}/{database}'

    def database(self):
        """Return the URL of a new database, with kolla's character set."""
        name = f'geo_{uuid.uuid4().hex[:12]}'
        self.execute(f'CREATE DATABASE {name} CHARACTER SET utf8mb3')
        return self.url(name)


def galera_cluster():
    """Start three Galera nodes, and yield their list; for a fixture."""
    servers = []
    try:
        for _ in range(3):
            servers.append(MariaDB(servers))
            servers[-1].start()
        for server in servers:
            server.wait_ready()
        yield servers
    finally:
        for server in servers:
            server.stop()


@functools.cache
def shared_server():
    """Return a server without Galera that runs until the session ends."""
    server = MariaDB()
    with leaks.shared():
        server.start()
    leaks.stop_after_session(server.stop)
    return server
