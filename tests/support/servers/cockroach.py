# SPDX-License-Identifier: Apache-2.0
"""Test databases for the ``cockroachdb`` dialect.

With ``GLANCE_GEO_TEST_COCKROACHDB=cockroachdb://root@host:26257/defaultdb?…``
they are created on that cluster. Otherwise PostgreSQL at SERIALIZABLE stands
in: its serialization failures are real, and ``_COMPATIBLE`` adds the functions
that the dialect needs. ``doc/source/cockroachdb.rst`` describes the limits of
this substitute.
"""

import functools
import glob
import os
import pwd
import re
import shutil
import signal
import subprocess
import tempfile
import uuid
from contextlib import closing
from pathlib import Path

import psycopg2
import pytest
import sqlalchemy as sa
from sqlalchemy.engine import make_url

from tests.support.harness import leaks
from tests.support.servers.servers import free_port, until

GIVEN = os.environ.get('GLANCE_GEO_TEST_COCKROACHDB')
NAME = 'cockroachdb' if GIVEN else 'cockroachdb-on-postgresql'
"""The name of this backend in test IDs, which says what really runs."""
PLUGIN = 'plugin=glance_geo'

_COMPATIBLE = """
CREATE SCHEMA crdb;
CREATE FUNCTION crdb.version() RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT 'CockroachDB CCL v24.3.0 (a PostgreSQL in its place, built 2024)'
$$;
CREATE SEQUENCE crdb.rowid;
CREATE FUNCTION crdb.unique_rowid() RETURNS bigint LANGUAGE sql AS $$
    SELECT nextval('crdb.rowid') + (1::bigint << 60)
$$;
CREATE OR REPLACE VIEW information_schema.columns AS
    {columns};
"""

# PostgreSQL features that SQLAlchemy or a migration might use, and that
# CockroachDB documents as unsupported or limited.
_DIFFERENT = (
    r'LOCK TABLE',
    r'DEFERRABLE',
    r'INITIALLY DEFERRED',
    r'TRIGGER',
    r'DO \$',
    r'EXCLUDE USING',
    r'INHERITS',
    r'pg_advisory\w*',
    r'LISTEN',
    r'NOTIFY',
    r'CREATE EXTENSION',
    r'TEMP(ORARY)? TABLE',
    r'ctid',
    r'xmin',
    r'FOR \w+ OF',
    r'DROP CONSTRAINT',
    r'ALTER COLUMN \w+ TYPE',
    r'SAVEPOINT',
    r'DECLARE',
    r'COPY',
    r'WITH OIDS',
    r'DOMAIN',
    r'CITEXT',
    r'TABLESAMPLE',
    r'REPLICA IDENTITY',
)


def different(statement):
    """Return the first construct that differs in CockroachDB, or None."""
    # Ignore string literals.
    text = re.sub(r"'(?:[^']|'')*'", "''", statement)
    match = re.search(rf'\b(?:{"|".join(_DIFFERENT)})', text, re.IGNORECASE)
    return match and match[0]


def _program(name):
    path = shutil.which(name) or max(
        glob.glob(f'/usr/lib/postgresql/*/bin/{name}'), default=None
    )
    if path is None:
        pytest.skip('needs PostgreSQL: apt-get install postgresql')
    return path


class PostgreSQL:
    """One server on a port of its own, at SERIALIZABLE.

    :param primary: the server of which this one is an asynchronous standby
    """

    def __init__(self, *options, primary=None):
        self.directory = Path(tempfile.mkdtemp(prefix='geo-postgres-'))
        # It refuses to run as root.
        self._user = 'postgres' if os.getuid() == 0 else None
        if self._user:
            pwd.getpwnam(self._user)
            shutil.chown(self.directory, self._user, self._user)
        self._data = self.directory / 'data'
        if primary is None:
            program = 'initdb'
            arguments = '-A trust -E UTF8 --locale=C.UTF-8'
        else:
            program = 'pg_basebackup'
            arguments = f'-R -c fast -h 127.0.0.1 -p {primary.port}'
        self._run(
            _program(program),
            f'--pgdata={self._data}',
            '--username=root',
            '--no-sync',
            *arguments.split(),
        )
        self.port = free_port()
        self._options = options
        self._prepared = False
        self._process = None
        self.start()

    def _run(self, *command):
        subprocess.run(
            [str(word) for word in command],
            check=True,
            stdout=subprocess.DEVNULL,
            user=self._user,
            group=self._user,
            cwd=self.directory,
        )

    def start(self):
        with open(self.directory / 'log', 'a') as log:
            self._process = subprocess.Popen(
                [
                    _program('postgres'),
                    '-D',
                    str(self._data),
                    '-p',
                    str(self.port),
                    '-h',
                    '127.0.0.1',
                    '-k',
                    '',
                    '-c',
                    'default_transaction_isolation=serializable',
                    '-c',
                    'max_connections=300',
                    '-c',
                    'fsync=off',
                    *self._options,
                ],
                stdout=log,
                stderr=log,
                user=self._user,
                group=self._user,
                cwd=self.directory,
            )
        until(self._responds, what=f'postgres, see {self.directory}/log')

    def _responds(self):
        try:
            self.connect('postgres').close()
            return True
        except psycopg2.OperationalError:
            return False

    def connect(self, database):
        connection = psycopg2.connect(
            host='127.0.0.1', port=self.port, user='root', dbname=database
        )
        connection.autocommit = True
        return connection

    def kill(self):
        # SIGQUIT stops the server and its children immediately.
        self._process.send_signal(signal.SIGQUIT)
        self._process.wait(30)

    def stop(self):
        if self._process.poll() is None:
            self.kill()
        shutil.rmtree(self.directory, ignore_errors=True)

    def database(self):
        """Return the URL of a new database."""
        name = f'geo_{uuid.uuid4().hex[:12]}'
        self._prepare()
        self.execute('postgres', f'CREATE DATABASE {name} TEMPLATE compatible')
        return f'cockroachdb+psycopg2://root@127.0.0.1:{self.port}/{name}?{PLUGIN}'

    def native_database(self):
        """Return the ``postgresql`` URL of a new, unmodified database."""
        name = f'geo_{uuid.uuid4().hex[:12]}'
        self.execute('postgres', f'CREATE DATABASE {name}')
        return f'postgresql+psycopg2://root@127.0.0.1:{self.port}/{name}'

    def execute(self, database, statement):
        """Run statements; return the last one's first row, if any."""
        with closing(self.connect(database)) as connection:
            cursor = connection.cursor()
            cursor.execute(statement)
            return cursor.fetchone() if cursor.description else None

    def _prepare(self):
        if self._prepared:
            return
        self._prepared = True
        self.execute('postgres', 'CREATE DATABASE compatible')
        (view,) = self.execute(
            'compatible',
            "SELECT pg_get_viewdef('information_schema.columns'::regclass)",
        )
        self.execute(
            'compatible', _COMPATIBLE.format(columns=_with_more(view))
        )
        # Before pg_catalog, whose version() is PostgreSQL's. A template's
        # own settings would not be copied.
        self.execute(
            'postgres',
            'ALTER ROLE root SET search_path = public, crdb, pg_catalog',
        )


def _with_more(view):
    """Return the columns view, extended with CockroachDB's columns."""
    return (
        f"SELECT its.*, 'NO'::text AS is_hidden, its.udt_name::text AS "
        f'crdb_sql_type, NULL::text AS column_comment FROM '
        f'({view.rstrip().rstrip(";")}) AS its'
    )


class ExternalCluster:
    """The CockroachDB cluster that the environment specifies."""

    def database(self):
        name = f'geo_{uuid.uuid4().hex[:12]}'
        url = make_url(GIVEN)
        query = {
            key: value for key, value in url.query.items() if key != 'plugin'
        }
        with closing(
            psycopg2.connect(
                url.set(drivername='postgresql', query=query).render_as_string(
                    hide_password=False
                )
            )
        ) as made:
            made.autocommit = True
            made.cursor().execute(f'CREATE DATABASE {name}')
        made = url.set(database=name).update_query_string(PLUGIN)
        return made.render_as_string(hide_password=False)


@functools.cache
def server():
    """Return the server that creates databases for this process's tests."""
    if GIVEN:
        return ExternalCluster()
    with leaks.shared():
        postgres = PostgreSQL()
    leaks.stop_after_session(postgres.stop)
    return postgres


@functools.cache
def durable_server():
    """Return a server with the settings that ``postgresql`` URLs require."""
    with leaks.shared():
        postgres = PostgreSQL('-c', 'fsync=on')
    leaks.stop_after_session(postgres.stop)
    return postgres


def database():
    """Return the URL of a new database, with the plugin."""
    return server().database()


def plain(url):
    """Return a database's URL without the plugin."""
    return (
        make_url(url)
        .difference_update_query(['plugin'])
        .render_as_string(hide_password=False)
    )


def count(url, table):
    """Return how many rows a table of a database has."""
    engine = sa.create_engine(url)
    try:
        with engine.connect() as connection:
            return connection.execute(
                sa.text(f'SELECT count(*) FROM {table}')
            ).scalar()
    finally:
        engine.dispose()
