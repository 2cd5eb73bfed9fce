# SPDX-License-Identifier: Apache-2.0
"""Ties a database generation to one run of the database server.

A write counter cannot decrease while its server runs and its table exists.
After a failover, a restart or the load of a dump, it may have. A generation
therefore has the form ``<random>.<server>.<start>``, and a write at another
server, or after a later start, begins a new generation.

The nodes of a Galera cluster count as one server while the membership stays
the same. Their start times differ, so a generation is valid at every node that
had started by its time. Comparing for equality would begin a new generation
whenever two clients use different nodes.
"""

import hashlib
import uuid

import sqlalchemy as sa

_STATUS = (
    '(SELECT variable_value FROM information_schema.global_status '
    "WHERE variable_name = '{}')"
)
# Dialect -> a query for the server's identity and its start in seconds.
_QUERIES = {
    'postgresql': sa.text(
        'SELECT concat(extract(epoch FROM pg_postmaster_start_time()), '
        "pg_relation_filenode('geo_numbers')), 0"
    ),
    # UUID_SHORT() contains the server's start. Only MariaDB runs "/*M! */".
    'mysql': sa.text(
        'SELECT coalesce(/*M! CASE WHEN @@wsrep_on THEN concat('
        f'{_STATUS.format("wsrep_cluster_state_uuid")}, '
        f'{_STATUS.format("wsrep_cluster_conf_id")}) END, */ '
        'concat(@@server_id, uuid_short() >> 24)), '
        'greatest(uuid_short() >> 24 & 0xffffffff, '
        'ifnull(unix_timestamp(create_time), 0)) '
        'FROM information_schema.tables '
        "WHERE table_schema = schema() AND table_name = 'geo_numbers'"
    ),
}


def create(connection: sa.Connection) -> str:
    """Return a new generation for the server of a connection.

    It has 32 characters, which is the size of its column in MariaDB.
    """
    query = _QUERIES.get(connection.dialect.name)
    server, start = (
        ('', 0) if query is None else connection.execute(query).one()
    )
    digest = hashlib.blake2b(str(server).encode(), digest_size=6).hexdigest()
    return f'{uuid.uuid4().hex[:10]}.{digest}.{int(start):08x}'


def is_valid(generation: str, latest: str) -> bool:
    """Return True if a server may number writes under a generation.

    :param latest: the result of ``create`` at that server
    """
    _, server, start = latest.split('.')
    return generation.partition(f'.{server}.')[2] >= start
