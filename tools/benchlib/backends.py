# SPDX-License-Identifier: Apache-2.0
"""The metadata backends under test, each durable and in its own directory."""

import glob
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from geolab import isolation, layout, mariadb

from benchlib import Unavailable

GEO = ('geo-sqlite', 'geo-redis')
SQL = ('sql-postgresql', 'sql-mariadb')
_READY = 'worker is ready'
_GUNICORN = f"""\
import sys

workers = 1
threads = 4
keepalive = 600
loglevel = 'warning'


def post_worker_init(worker):
    print({_READY!r}, file=sys.stderr, flush=True)
"""


def free_port():
    with socket.socket() as probe:
        probe.bind(('127.0.0.1', 0))
        return probe.getsockname()[1]


def program(name, *patterns):
    path = shutil.which(name)
    for pattern in patterns:
        path = path or next(iter(sorted(glob.glob(pattern))[::-1]), None)
    if path is None:
        raise Unavailable(f'{name} is not installed')
    return path


def until(condition, seconds, what):
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise Unavailable(f'{what} did not start')
        time.sleep(0.05)


def is_listening(port):
    try:
        socket.create_connection(('127.0.0.1', port), 1).close()
        return True
    except OSError:
        return False


class Backend:
    """A metadata backend and a glance-api that uses it.

    :ivar url: URL of the metadata backend or the SQL database
    :cvar store: the type of store that receives uploads, and the name of its
        directory option
    """

    store = 'file', 'filesystem_store_datadir'

    def __init__(self, name, directory):
        self.name = name
        self.directory = directory / name
        self.directory.mkdir()
        self._processes = []
        self._api_log = self.directory / 'api-log'
        self.url = ''
        self.start()

    def start(self):
        """Start the server and set ``url``."""

    def spawn(self, command, env=None, user=None, log='log'):
        with open(self.directory / log, 'ab') as file:
            self._processes.append(
                subprocess.Popen(
                    command,
                    stdout=file,
                    stderr=file,
                    cwd=self.directory,
                    user=user,
                    group=user,
                    env=env or isolation.environment(),
                    start_new_session=True,
                )
            )

    def stop(self):
        while self._processes:
            self._stop_last()

    def _stop_last(self):
        process = self._processes.pop()
        process.terminate()
        try:
            process.wait(10)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)  # its workers too

    def options(self):
        """Return the lines of glance-api.conf that choose the metadata."""
        return '', f'[database]\nconnection = {self.url}\n'

    def serve(self):
        """Start glance-api, and set ``endpoint``."""
        address = f'127.0.0.1:{free_port()}'
        self.endpoint = f'http://{address}'
        etc = self.directory / 'etc'
        for name in ('etc', 'images', 'staging', 'tasks'):
            (self.directory / name).mkdir(exist_ok=True)
        layout._write_paste(etc / 'glance-api-paste.ini')
        default, section = self.options()
        kind, option = self.store
        (etc / 'glance-api.conf').write_text(f"""[DEFAULT]
enabled_backends = {kind}:{kind}
worker_self_reference_url = {self.endpoint}
image_member_quota = -1
image_tag_quota = -1
{default}
[glance_store]
default_backend = {kind}
[{kind}]
{option} = {self.directory}/images
[os_glance_staging_store]
filesystem_store_datadir = {self.directory}/staging
[os_glance_tasks_store]
filesystem_store_datadir = {self.directory}/tasks
[paste_deploy]
flavor = lab
config_file = {etc}/glance-api-paste.ini
{section}""")
        (etc / 'gunicorn.py').write_text(_GUNICORN)
        self.spawn(
            [
                str(Path(sys.executable).with_name('gunicorn')),
                *('-c', str(etc / 'gunicorn.py'), '-b', address),
                'glance.wsgi.api:application',
            ],
            {**isolation.environment(etc), 'OS_GLANCE_CONFIG_DIR': str(etc)},
            log=self._api_log,
        )

    def wait(self):
        """Wait until glance-api is ready; its port is open long before."""
        until(
            lambda: _READY in self._api_log.read_text(errors='replace'),
            300,
            f'glance-api on {self.name}, see {self._api_log}',
        )


class GeoSQLite(Backend):
    store = 'geo', 'geo_store_datadir'

    def start(self):
        self.url = f'sqlite:///{self.directory}/metadata.db'

    def options(self):
        keys = self.directory / 'location.keys'
        keys.write_text(f'k1 {"5a" * 32}\n')
        return (
            'config_source = glance_geo',
            f"""[glance_geo]
driver = glance_geo
site_name = bench
metadata_backend = {self.url}
agent_socket = {self.directory}/agent.sock
location_keys_file = {keys}
""",
        )


class GeoRedis(GeoSQLite):
    def start(self):
        self.port = free_port()
        self.spawn(
            [
                program('redis-server'),
                '--port',
                str(self.port),
                '--bind',
                '127.0.0.1',
                '--appendonly',
                'yes',
                '--appendfsync',
                'always',
                '--save',
                '',
                '--dir',
                str(self.directory),
            ]
        )
        until(lambda: is_listening(self.port), 10, 'redis-server')
        self.url = f'redis://127.0.0.1:{self.port}'


class GeoRiak(GeoSQLite):
    """The Riak cluster in ``GLANCE_GEO_TEST_RIAK``, or else the tests'
    simulator.

    The simulator does not indicate the performance of real Riak.
    """

    def start(self):
        nodes = os.environ.get('GLANCE_GEO_TEST_RIAK')
        if nodes:
            self.url = f'riak://{nodes}/bench-{uuid.uuid4().hex[:12]}'
            return
        root = Path(__file__).resolve().parents[2]
        self.spawn(
            [sys.executable, '-m', 'tests.support.riak'],
            {**isolation.environment(), 'PYTHONPATH': str(root)},
        )
        log = self.directory / 'log'
        until(lambda: log.read_text().endswith('\n'), 30, 'the Riak simulator')
        self.url = log.read_text().split()[-1]


class PostgreSQL(Backend):
    def start(self):
        pattern = '/usr/lib/postgresql/*/bin/'
        initdb = program('initdb', f'{pattern}initdb')
        postgres = program('postgres', f'{pattern}postgres')
        # PostgreSQL refuses to run as root.
        user = 'postgres' if os.getuid() == 0 else None
        data = self.directory / 'data'
        data.mkdir()
        for path in (self.directory, data):
            if user:
                shutil.chown(path, user, user)
        subprocess.run(
            [initdb, '-D', str(data), '-A', 'trust', '-U', 'glance'],
            check=True,
            stdout=subprocess.DEVNULL,
            user=user,
            group=user,
            cwd=self.directory,
        )
        self.port = free_port()
        self.spawn(
            [
                postgres,
                '-D',
                str(data),
                '-p',
                str(self.port),
                '-h',
                '127.0.0.1',
                '-k',
                '',
            ],
            user=user,
        )
        until(lambda: is_listening(self.port), 20, 'postgres')
        self.url = (
            f'postgresql+psycopg2://glance@127.0.0.1:{self.port}/postgres'
        )


class MariaDB(Backend):
    def start(self):
        program('mariadbd', '/usr/sbin/mariadbd')
        node, password = (
            mariadb.Node('127.0.0.1', free_port()),
            uuid.uuid4().hex,
        )
        mariadb.install(self.directory, password)
        self.spawn(mariadb.command(self.directory, node))
        until(lambda: is_listening(node.port), 60, 'mariadbd')
        self.url = (
            f'mysql+pymysql://glance:{password}@127.0.0.1:{node.port}/glance'
        )


class GeoMariaDB(MariaDB, GeoSQLite):
    """glance_geo's own tables, on a server like that of the baseline."""


KINDS = {
    'geo-sqlite': GeoSQLite,
    'geo-redis': GeoRedis,
    'geo-mariadb': GeoMariaDB,
    'sql-postgresql': PostgreSQL,
    'sql-mariadb': MariaDB,
}
#: Measured only on request, and not compared with a goal.
RIAK = {'geo-riak': GeoRiak}


def start(directory, kinds):
    """Start and return a backend of each kind that is installed.

    :param directory: parent of the backends' directories
    :param kinds: {name: class}
    :raises Unavailable: no glance_geo backend or no SQL backend is available
    """
    running, missing = [], []
    with ThreadPoolExecutor(4) as pool:
        starts = {
            name: pool.submit(kind, name, directory)
            for name, kind in kinds.items()
        }
    for name, future in starts.items():
        try:
            running.append(future.result())
        except Unavailable as error:
            missing.append(f'{name}: {error}')
    for line in missing:
        print(f'bench: skipped {line}', file=sys.stderr)
    names = [backend.name for backend in running]
    if not set(names) & set(SQL) or not set(names) & set(GEO):
        for backend in running:
            backend.stop()
        raise Unavailable(
            'a comparison needs a glance_geo backend and an SQL '
            'database: ' + '; '.join(missing)
        )
    return running
