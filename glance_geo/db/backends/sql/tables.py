# SPDX-License-Identifier: Apache-2.0
"""Defines the tables for entries, index terms and the write counter."""

from typing import Any

import sqlalchemy as sa

from glance_geo.db.backends.sql import generations
from glance_geo.db.sql import call_context


class _UTF8(sa.TypeDecorator[str]):
    """Text that is stored as bytes.

    Comparisons are then exact, and every character can be stored, whatever the
    character set and collation of the database are.
    """

    impl = sa.LargeBinary
    cache_ok = True

    def process_bind_param(self, value: Any, dialect: Any) -> bytes:
        return value.encode()

    def process_result_value(self, value: Any, dialect: Any) -> str:
        return value.decode()


# CockroachDB compares text bytewise, and release 0.9.0 used text there.
NAME = _UTF8().with_variant(sa.Text(), 'cockroachdb')
_UUID = sa.Uuid().with_variant(sa.Uuid(native_uuid=False), 'mysql')

_METADATA = sa.MetaData()
ENTRIES = sa.Table(
    'geo_entries',
    _METADATA,
    sa.Column('key', NAME, primary_key=True),
    sa.Column('value', sa.LargeBinary, nullable=False),
    sa.Column('stamp', sa.BigInteger, nullable=False),
    sa.Column('revision', _UUID, nullable=False),
    sa.Column('terms', sa.LargeBinary, nullable=False),
)
TERMS = sa.Table(
    'geo_terms',
    _METADATA,
    sa.Column('idx', NAME, primary_key=True),
    sa.Column('term', sa.LargeBinary, primary_key=True),
    sa.Column('key', NAME, primary_key=True),
)
NUMBERS = sa.Table(
    'geo_numbers',
    _METADATA,
    sa.Column('only', sa.Integer, primary_key=True, autoincrement=False),
    sa.Column('put', sa.BigInteger, nullable=False),
    sa.Column('life', sa.Text, nullable=False),
)

# The longest name of an index. InnoDB limits a primary key to 3072 bytes, so
# that of the terms has only a prefix of the entry's key. SQLAlchemy cannot
# express that.
MAX_INDEX_BYTES = 1280
# The longest term. With the index name, it leaves 256 bytes for that prefix.
MAX_TERM_BYTES = 1536
MAX_KEY_BYTES = 3072
"""The longest key, which is the whole primary key of an entry."""
_INNODB_COLUMNS = {
    ENTRIES: f'`key` VARBINARY({MAX_KEY_BYTES}) PRIMARY KEY, '
    'value LONGBLOB NOT NULL, stamp BIGINT NOT NULL, '
    'revision CHAR(32) NOT NULL, terms LONGBLOB NOT NULL',
    TERMS: f'idx VARBINARY({MAX_INDEX_BYTES}), '
    f'term VARBINARY({MAX_TERM_BYTES}), `key` VARBINARY({MAX_KEY_BYTES}), '
    'PRIMARY KEY (idx, term, `key`(256))',
    NUMBERS: '`only` INTEGER PRIMARY KEY, put BIGINT NOT NULL, '
    'life VARCHAR(32) NOT NULL',
}


def exist(database: sa.Engine | sa.Connection) -> bool:
    """Return True if the backend's tables exist in the database."""
    return sa.inspect(database).has_table(NUMBERS.name)


def _definition(table: sa.Table, dialect: str) -> Any:
    if dialect != 'mysql':
        return sa.schema.CreateTable(table)
    return sa.text(
        f'CREATE TABLE IF NOT EXISTS {table.name} ({_INNODB_COLUMNS[table]}) '
        'ENGINE=InnoDB ROW_FORMAT=DYNAMIC CHARACTER SET ascii'
    )


def create(connection: sa.Connection) -> None:
    """Create the tables and the write counter, if they are missing.

    Several nodes can call this concurrently, if they retry after a conflict.
    """
    if not exist(connection):
        # A schema change disables the session's timeouts, so do not reuse it.
        connection.detach()
        with call_context.within(call_context.CallContext(resuming=True)):
            for table in (ENTRIES, TERMS, NUMBERS):
                connection.execute(_definition(table, connection.dialect.name))
    # Unlike a read, this also shows that the user may write.
    connection.execute(NUMBERS.update().where(sa.false()).values(put=0))
    if not connection.execute(NUMBERS.select()).first():
        life = generations.create(connection)
        connection.execute(NUMBERS.insert().values(only=1, put=0, life=life))
