# SPDX-License-Identifier: Apache-2.0
"""Real databases that fail over to a copy that lacks the latest writes.

Each class has the attribute ``url``, which is valid before and after the
failover, and these methods:

- ``stop_replication``: the copy has all earlier writes, and gets no later ones
- ``fail_over``: kills the primary, and makes the copy accept writes
- ``close``: removes all servers
"""

import shutil

from tests.support.servers import cockroach, mariadb, servers
from tests.support.servers.faulty_galera import url_of, wait_for_size
from tests.support.servers.servers import until


class PostgreSQLStandby:
    """Asynchronous streaming replication."""

    def __init__(self):
        self._primary = cockroach.PostgreSQL('-c', 'fsync=on')
        self._standby = cockroach.PostgreSQL(
            '--fsync=on',
            # A standby does not support the helper's SERIALIZABLE.
            '--default-transaction-isolation=read committed',
            primary=self._primary,
        )
        self.url = (
            'postgresql+psycopg2://root@/postgres'
            f'?host=127.0.0.1:{self._primary.port}'
            f'&host=127.0.0.1:{self._standby.port}'
        )

    def _ask(self, statement):
        return self._standby.execute('postgres', statement)

    def stop_replication(self):
        (lsn,) = self._primary.execute(
            'postgres', 'SELECT pg_current_wal_lsn()'
        )
        until(
            lambda: self._ask(f"SELECT pg_last_wal_replay_lsn() >= '{lsn}'")[0]
        )
        self._ask("ALTER SYSTEM SET primary_conninfo = ''")
        self._ask('SELECT pg_reload_conf()')
        until(lambda: not self._ask('SELECT 1 FROM pg_stat_wal_receiver'))

    def fail_over(self):
        self._primary.kill()
        assert self._ask('SELECT pg_promote()') == (True,)

    def close(self):
        self._standby.stop()
        self._primary.stop()


class _MariaDBGroup:
    """Several servers, of which the last one lags."""

    def _create_database(self):
        name = self._servers[0].database().rpartition('/')[2]
        self.url = url_of(self._servers, name)
        self._copy = self._servers[-1]

    def close(self):
        for server in self._servers:
            server.stop()


class MariaDBReplica(_MariaDBGroup):
    """Asynchronous replication of the binary log."""

    def __init__(self):
        self._servers = primary, replica = mariadb.MariaDB(), mariadb.MariaDB()
        primary.start('--server-id=1', '--log-bin=binlog')
        replica.start('--server-id=2', '--read-only')
        replica.execute(
            "CHANGE MASTER TO master_host = '127.0.0.1', "
            f"master_port = {primary.node.port}, master_user = 'glance', "
            "master_password = 'secret', master_use_gtid = slave_pos"
        )
        replica.execute('START SLAVE')
        self._create_database()

    def stop_replication(self):
        ((position,),) = self._servers[0].execute('SELECT @@gtid_binlog_pos')
        waited = self._copy.execute(
            f"SELECT master_gtid_wait('{position}', 60)"
        )
        assert waited == ((0,),)
        self._copy.execute('STOP SLAVE')

    def fail_over(self):
        self._servers[0].kill()
        self._copy.execute('SET GLOBAL read_only = OFF')


class _Galera(_MariaDBGroup):
    def __init__(self):
        self._cluster = mariadb.galera_cluster()
        self._servers = next(self._cluster)
        self._create_database()

    def _catch_up(self):
        self._copy.execute(
            'SET STATEMENT wsrep_sync_wait = 1 FOR SELECT 1 FROM mysql.db'
        )

    def close(self):
        self._cluster.close()


class GaleraForcedQuorum(_Galera):
    """The operator makes a node that was isolated the primary component."""

    def stop_replication(self):
        self._catch_up()
        self._copy.isolate()
        wait_for_size(self._servers, 2)

    def fail_over(self):
        for server in self._servers[:2]:
            server.kill()
        self._copy.isolate(False)
        self._copy.execute(
            "SET GLOBAL wsrep_provider_options = 'pc.bootstrap=YES'"
        )
        wait_for_size([self._copy], 1)


class GaleraStaleBootstrap(_Galera):
    """All nodes die, and the operator starts the one that lagged first.

    The other nodes rejoin, so the cluster has the same number for its
    membership view as before.
    """

    def stop_replication(self):
        self._catch_up()
        self._lock = self._copy.connect()
        self._lock.query('FLUSH TABLES WITH READ LOCK')

    def fail_over(self):
        for server in self._servers:
            server.hang()
        for server in self._servers:
            server.kill()
        self._lock.close()
        (self._copy.directory / 'data/gvwstate.dat').unlink()
        state = self._copy.directory / 'data/grastate.dat'
        state.write_text(
            state.read_text().replace('bootstrap: 0', 'bootstrap: 1')
        )
        self._copy.start('--wsrep-new-cluster')
        for server in self._servers[:2]:
            shutil.rmtree(server.directory / 'data')
            server.start()
        self._copy.wait_ready()


class RedisReplica:
    """A master and its replica under Sentinel."""

    def __init__(self):
        self._group = servers.RedisUnderSentinel()
        self.url = f'{self._group.url}?wait_replicas=0'
        self.close = self._group.stop

    def stop_replication(self):
        master = self._group.master.client()
        # WAIT covers only the writes of its own connection.
        master.set('last', 1)
        assert master.wait(1, 4000) == 1
        # The replica reconnects, but cannot authenticate.
        self._group.replica.client().config_set('masteruser', 'nobody')
        self._group.replica.client().config_set('masterauth', 'wrong')
        master.client_kill_filter(_type='replica')

    def fail_over(self):
        self._group.kill_master()
        sentinel = self._group.sentinel.client()
        until(
            lambda: (
                sentinel.sentinel_master('geo')['port']
                == self._group.replica.port
            ),
            60,
        )


SQL = {
    'postgresql-standby': PostgreSQLStandby,
    'mariadb-replica': MariaDBReplica,
    'galera-forced-quorum': GaleraForcedQuorum,
    'galera-stale-bootstrap': GaleraStaleBootstrap,
}
