# SPDX-License-Identifier: Apache-2.0
"""Dumps of the database servers that bypass the backends' own encoding."""

import contextlib

import psycopg2
import redis
import sqlalchemy as sa
from sqlalchemy_cockroachdb.psycopg2 import CockroachDBDialect_psycopg2

from glance_geo.db.backends import open_backend
from glance_geo.db.backends.riak.backend import riak
from glance_geo.db.backends.sql import tables
from tests.support.servers import metadata_backends


def _redis():
    url = metadata_backends.server('redis').url
    return redis.Redis.from_url(url)


def _dump_redis(url):
    prefix, dump = url.rpartition('prefix=')[2], {}
    with _redis() as client:
        for key in sorted(client.keys(f'*{prefix}*')):
            match client.type(key):
                case b'hash':
                    command, items = 'HSET', client.hgetall(key).items()
                case b'zset':
                    members = client.zrange(key, 0, -1, withscores=True)
                    command, items = 'ZADD', map(reversed, members)
                case b'set':
                    command, items = 'SADD', [sorted(client.smembers(key))]
                case _:
                    command, items = 'SET', [[client.get(key)]]
            name = key.decode().replace(prefix, 'PREFIX')
            dump[name] = [command, *(part for item in items for part in item)]
    return dump


def _load_redis(url, dump):
    prefix = url.rpartition('prefix=')[2]
    with _redis() as client:
        for key, (command, *values) in dump.items():
            client.execute_command(
                command, key.replace('PREFIX', prefix), *values
            )


def _dump_riak(url):
    with contextlib.closing(open_backend(url)) as backend:
        postings = list(backend.postings())
        return {
            key: [
                *entry.values,
                [
                    (index, term.decode())
                    for index, term, owner in postings
                    if owner == key
                ],
            ]
            for key, entry in backend.entries()
        }


def _load_riak(url, dump):
    def store(node):
        for key, (value, indexes) in dump.items():
            stored = riak.RiakObject(node.client, node.bucket, key)
            stored.content_type = 'application/octet-stream'
            stored.encoded_data = value
            stored.indexes = set(map(tuple, indexes))
            stored.store(w='all')

    with contextlib.closing(open_backend(url)) as backend:
        backend._cluster.call(store)


@contextlib.contextmanager
def _cursor(url):
    plain = sa.make_url(url).set(drivername='postgresql')
    dsn = plain.difference_update_query(['plugin']).render_as_string(False)
    with contextlib.closing(psycopg2.connect(dsn)) as connection:
        connection.autocommit = True
        yield connection.cursor()


def _dump_sql(url):
    dump = {}
    with _cursor(url) as cursor:
        for name, table in tables.ENTRIES.metadata.tables.items():
            create = sa.schema.CreateTable(table)
            cursor.execute(f'SELECT * FROM {name}')
            rows = cursor.fetchall()
            values = ', '.join(['%s'] * len(rows))
            insert = cursor.mogrify(
                f'INSERT INTO {name} VALUES {values}', rows
            )
            dump[name] = [
                str(create.compile(dialect=CockroachDBDialect_psycopg2())),
                insert.decode(),
            ]
    return dump


def _load_sql(url, dump):
    with _cursor(url) as cursor:
        for create, insert in dump.values():
            cursor.execute(create)
            cursor.execute(insert)


DUMP = {'redis': _dump_redis, 'riak': _dump_riak, 'cockroachdb': _dump_sql}
LOAD = {'redis': _load_redis, 'riak': _load_riak, 'cockroachdb': _load_sql}
