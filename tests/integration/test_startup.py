# SPDX-License-Identifier: Apache-2.0
"""A failed startup exits with one clear line, in the log file and on standard
error.
"""

import functools
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import webob.exc
from glance.context import get_admin_context

from glance_geo.core import errors, health
from glance_geo.db import api
from glance_geo.operations.agents import get_status
from glance_geo.replication.pki import ca
from glance_geo.replication.rpc.local_client import LocalAgent
from tests.golden import samples
from tests.support import servers
from tests.support.agents import wait

pytestmark = pytest.mark.system

CONF = """\
[DEFAULT]
config_source = glance_geo
enabled_backends = geo:geo
log_file = {directory}/glance.log
worker_self_reference_url = http://127.0.0.1:9292
[glance_store]
default_backend = geo
[os_glance_staging_store]
filesystem_store_datadir = {directory}/staging
[os_glance_tasks_store]
filesystem_store_datadir = {directory}/tasks
[glance_geo]
driver = glance_geo
site_name = paris
metadata_backend = sqlite:///{directory}/metadata.db
fence_dir = {directory}
agent_socket = {directory}/agent.sock
location_keys_file = {directory}/keys/location.keys
ca_file = {directory}/keys/ca.crt
cert_file = {directory}/keys/site.crt
key_file = {directory}/keys/site.key
listen = 127.0.0.1:{port}
gc_interval = 1
[geo]
geo_store_datadir = {directory}/chunks
"""
API = 'glance.wsgi.api:application'
ADMIN = get_admin_context()
SIGNAL_WHILE_LOCKING = """\
import signal, sys, threading
from glance_geo.cmd import agent

def look(frame, event, argument):
    if frame.f_code is threading.Condition.wait.__code__:
        sys.settrace(None)
        signal.raise_signal(signal.SIGTERM)

def started(*arguments, start=agent._start):
    made = start(*arguments)
    sys.settrace(look)
    return made

agent._start = started
sys.exit(agent.main())
"""
SIGNAL_IN_ANOTHER_THREAD = """\
import signal, sys
from glance_geo.cmd import agent

def started(*arguments, start=agent._start):
    made = start(*arguments)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    return made

agent._start = started
sys.exit(agent.main())
"""
PROGRAMS = {
    'gunicorn': [
        sys.executable,
        '-m',
        'gunicorn',
        '-w',
        '1',
        '-b',
        '127.0.0.1:0',
        API,
    ],
    'uwsgi': [
        'uwsgi',
        '--master',
        '--need-app',
        '--lazy-apps',
        '--enable-threads',
        '--http-socket',
        '127.0.0.1:0',
        '--module',
        API,
    ],
    'wsgi script': [sys.executable, '-c', 'import glance.wsgi.api'],
    'command': [
        sys.executable,
        '-c',
        'import sys; from glance_geo.cmd.main import main; sys.exit(main())',
        '--config-file',
        'glance-api.conf',
        'quarantine',
        'list',
    ],
    'agent': [
        sys.executable,
        '-c',
        'import sys; from glance_geo.cmd.agent import main; sys.exit(main())',
        '--config-file',
        'glance-api.conf',
    ],
    'agent, told as it takes a lock': [
        sys.executable,
        '-c',
        SIGNAL_WHILE_LOCKING,
        '--config-file',
        'glance-api.conf',
    ],
    'agent, told in another thread': [
        sys.executable,
        '-c',
        SIGNAL_IN_ANOTHER_THREAD,
        '--config-file',
        'glance-api.conf',
    ],
}


class Site:
    """A site with a valid configuration."""

    def __init__(self, directory, authority):
        self.directory, self.port = directory, servers.free_port()
        ca.create_node(
            authority, directory / 'keys', 'paris', 'paris', ['127.0.0.1']
        )
        for name in ('staging', 'tasks', 'chunks'):
            (directory / name).mkdir()
        self.conf = directory / 'glance-api.conf'
        self.conf.write_text(CONF.format(directory=directory, port=self.port))

    def option(self, name, value):
        self.conf.write_text(
            re.sub(
                f'(?m)^{name} = .*$',
                f'{name} = {value}',
                self.conf.read_text(),
            )
        )

    def run(self, program):
        if shutil.which(PROGRAMS[program][0]) is None:
            pytest.skip(f'{program} is not installed')
        return subprocess.Popen(
            PROGRAMS[program],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            cwd=self.directory,
            env={
                **os.environ,
                'OS_GLANCE_CONFIG_DIR': str(self.directory),
                'PYTHONWARNINGS': 'ignore',
                'PYTHONPATH': os.pathsep.join(filter(None, sys.path)),
            },
        )


@pytest.fixture(scope='module')
def authority(tmp_path_factory):
    directory = tmp_path_factory.mktemp('authority')
    ca.create_authority(directory)
    return directory


@pytest.fixture
def site(tmp_path, authority):
    return Site(tmp_path, authority)


def keys_missing(site):
    (site.directory / 'keys' / 'location.keys').unlink()


def keys_unreadable(site):
    (site.directory / 'keys' / 'location.keys').write_text('no keys')


def directory_missing(site):
    (site.directory / 'chunks').rmdir()
    (site.directory / 'chunks').write_text('in its place')


def index_lost(site):
    (site.directory / 'chunks' / 'packs').mkdir()
    (site.directory / 'chunks' / 'packs' / f'{"0" * 32}.pack').write_text('x')
    (site.directory / 'chunks' / 'format').write_text(
        'glance_geo chunk store 2\n'
    )


def option_wrong(site):
    site.option('site_name', 'Paris!')


def option_misspelt(site):
    site.option('metadata_backend', 'sqlit:///x')


def glances_own_database(site):
    site.option('metadata_backend', 'sql')


def engine_unreachable(site):
    site.option(
        'metadata_backend',
        f'redis://127.0.0.1:{servers.free_port()}?timeout=0.1',
    )


def port_taken(site):
    site.taken = socket.create_server(('127.0.0.1', site.port))


def certificate_missing(site):
    (site.directory / 'keys' / 'site.crt').unlink()


CAUSES = [
    (
        keys_missing,
        ('gunicorn', 'uwsgi', 'wsgi script'),
        'location_keys_file .*"glance-geo site init"',
    ),
    (keys_unreadable, ('wsgi script',), 'location.keys, line 1: expected'),
    (
        directory_missing,
        ('wsgi script', 'agent'),
        'geo_store_datadir .*/chunks',
    ),
    (index_lost, ('wsgi script', 'agent'), '"glance-geo store rebuild-index"'),
    (option_wrong, ('gunicorn', 'agent'), 'site_name .*use lower-case'),
    (option_misspelt, ('wsgi script',), 'metadata_backend: unknown scheme'),
    (engine_unreachable, ('gunicorn', 'agent'), 'Redis at 127.0.0.1'),
    (glances_own_database, ('agent',), 'the agent needs a .database'),
    (port_taken, ('agent',), 'listen .*in use'),
    (certificate_missing, ('agent',), 'cert_file.*"glance-geo site init"'),
]
# Cover each cause with one program, and each program with one cause.
FAST_CASES = {(cause, programs[0]) for cause, programs, _ in CAUSES} | {
    next((cause, program) for cause, its, _ in CAUSES if program in its)
    for _, programs, _ in CAUSES
    for program in programs
}


@pytest.mark.parametrize(
    'cause, program, says',
    [
        pytest.param(
            cause,
            program,
            says,
            id=f'{program}-{cause.__name__}',
            marks=() if (cause, program) in FAST_CASES else pytest.mark.long,
        )
        for cause, programs, says in CAUSES
        for program in programs
    ],
)
def test_a_failed_startup_prints_one_line(site, cause, program, says):
    cause(site)
    process = site.run(program)
    output, stderr = process.communicate(timeout=120)
    log = (site.directory / 'glance.log').read_text()
    assert process.returncode not in (0, None), stderr
    for text in (stderr, log):
        (line,) = [
            line for line in text.splitlines() if 'glance_geo: ' in line
        ]
        assert re.search(says, line), text
    assert 'Traceback' not in output + stderr + log


def test_a_command_reports_to_stderr_and_creates_no_log(site):
    option_wrong(site)
    process = site.run('command')
    output, stderr = process.communicate(timeout=120)
    assert process.returncode and not output
    (line,) = stderr.splitlines()
    assert 'site_name' in line
    assert not (site.directory / 'glance.log').exists()


def test_commands_load_nothing_of_glance_until_one_needs_it():
    """Glance's modules take a second to import, and enable the root logger."""
    program = (
        'import sys; from glance_geo.cmd import main; main.GlanceGeo(); '
        "print({name.partition('.')[0] for name in sys.modules}"
        " & {'glance', 'glance_store', 'sqlalchemy'})"
    )
    result = subprocess.run(
        [sys.executable, '-W', 'ignore', '-c', program],
        capture_output=True,
        text=True,
        check=True,
    )
    assert result.stdout.strip() == 'set()', result.stdout


def test_a_command_that_asks_the_agent_loads_little(site):
    """The modules behind Glance's data API take two seconds to import, and
    monitoring runs "check" every minute.
    """
    program = (
        'import sys; from glance_geo.cmd import main; '
        "print(main.main(['--config-file', sys.argv[1], 'check']), "
        "{'glance.db', 'sqlalchemy', 'glance_geo.cmd.store'} "
        '& set(sys.modules))'
    )
    result = subprocess.run(
        [
            sys.executable,
            '-W',
            'ignore',
            '-c',
            program,
            str(site.directory / 'glance-api.conf'),
        ],
        capture_output=True,
        text=True,
        check=True,
    )
    assert 'does not respond' in result.stdout, result.stderr
    assert result.stdout.endswith('2 set()\n'), result.stdout


def test_an_agent_loads_nothing_below_glances_data_api(site):
    """These modules would cost 25 MB, which matters on small machines."""
    program = (
        'import sys; from glance_geo.cmd import agent; start = agent._start; '
        'agent._start = lambda conf: (start(conf).stop(), '
        "sys.exit(str({'glance.db', 'sqlalchemy'} & set(sys.modules)))); "
        'agent.main()'
    )
    result = subprocess.run(
        [
            sys.executable,
            '-W',
            'ignore',
            '-c',
            program,
            '--config-file',
            str(site.directory / 'glance-api.conf'),
        ],
        capture_output=True,
        text=True,
    )
    assert result.stderr.endswith('set()\n'), result.stderr


def running(site, program='agent'):
    """Start the agent, and return its process and client once it responds."""
    process = site.run(program)
    agent = LocalAgent(f'{site.directory}/agent.sock')

    def answers():
        assert process.poll() is None, process.communicate()
        try:
            return agent.call('/status', {})
        except errors.Unreachable:
            return None

    wait(answers, 120)
    return process, agent


def end(process):
    process.send_signal(signal.SIGTERM)
    try:
        assert process.wait(120) == 0
    finally:
        process.kill()


def test_a_valid_site_starts(site):
    process, _ = running(site)
    end(process)
    assert 'CRITICAL' not in (site.directory / 'glance.log').read_text()


def test_a_node_starts_with_the_data_and_options_of_0_9_0(tmp_path):
    release = shutil.copytree(samples.ROOT / '0.9.0', tmp_path / 'release')
    # The sample node certificate has expired, so the old CA issues a new one.
    site = Site(tmp_path, release / samples.KEYS / 'ca')
    shutil.copytree(release / 'paris', tmp_path, dirs_exist_ok=True)
    site.option(
        'gc_interval', '1\nrpc_timeout = 60\nproject_replica_quota = 9'
    )
    with site.conf.open('a') as conf:
        conf.write('geo_ipfs_publish = true\n')
    messages = [row['message'] for row in command(site, 'config', 'check')]
    assert sorted(text.partition(' was removed')[0] for text in messages) == [
        '[geo] geo_ipfs_publish',
        '[glance_geo] project_replica_quota',
        '[glance_geo] rpc_timeout',
    ]
    process, _ = running(site)
    try:
        listed = {row['name'] for row in command(site, 'image', 'list')}
    finally:
        end(process)
    assert listed >= {'golden', 'updated'}


@pytest.mark.parametrize('how', ['as it takes a lock', 'in another thread'])
def test_a_signal_is_handled_at_the_worst_moment(site, how):
    """A signal handler deadlocks if it takes a lock that the main thread
    holds, or waits for the main thread while that waits for the handler.
    """
    process, agent = running(site, f'agent, told {how}')
    for _ in range(3000):
        process.send_signal(signal.SIGHUP)
    assert agent.call('/status', {})['site'] == 'paris'
    end(process)


def command(site, *words):
    """Run a command in a subprocess and return its JSON output."""
    program = (
        'import sys; from glance_geo.cmd.main import main; sys.exit(main())'
    )
    result = subprocess.run(
        [
            *(sys.executable, '-W', 'ignore', '-c', program, '--config-file'),
            *(str(site.conf), *words, '-f', 'json'),
        ],
        capture_output=True,
        text=True,
    )
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def test_p6_rates_are_reloaded_and_a_pause_survives_a_restart(site):
    text = site.conf.read_text()
    site.conf.write_text(
        text.replace('gc_interval', 'transfer_rate = 10M\ngc_interval')
    )
    process, agent = running(site)

    def rates():
        return agent.call('/transfers', {})['received']['rate_limits']

    assert rates() == {'': 10e6}
    site.option('transfer_rate', '20M\nsite_transfer_rate = rennes 5M')
    process.send_signal(signal.SIGHUP)
    wait(lambda: rates() == {'': 20e6, 'rennes': 5e6})
    site.option('transfer_rate', 'as fast as it can')
    process.send_signal(signal.SIGHUP)
    wait(
        lambda: (
            'options are unchanged'
            in (site.directory / 'glance.log').read_text()
        )
    )
    assert rates() == {'': 20e6, 'rennes': 5e6}

    (everything, _) = command(site, 'transfer', 'pause')
    assert everything['kind'] == 'all' and everything['paused_since']
    site.option('transfer_rate', '20M')
    end(process)
    process, agent = running(site)
    (before, _) = command(site, 'transfer', 'list')
    assert before['paused_since'] == everything['paused_since']
    (after, _) = command(site, 'transfer', 'resume')
    assert after['paused_since'] is None and after['rate_limit'] == 20_000_000
    end(process)


@pytest.fixture
def disk(tmp_path):
    """Mount a disk that can be made read-only."""
    point = tmp_path / 'disk'
    point.mkdir()
    if (
        os.geteuid()
        or subprocess.run(['mount', '-t', 'tmpfs', 'tmpfs', point]).returncode
    ):
        pytest.skip('mounting needs root')
    yield point
    subprocess.run(['umount', '-l', point], check=True)


def test_p3_the_agent_starts_on_a_read_only_disk_and_reports_it(site, disk):
    """Stored data stays readable, and the agent reports the problem."""
    url = f'sqlite:///{disk}/metadata.db'
    site.option('metadata_backend', url)
    site.option('geo_store_datadir', disk / 'chunks')
    process, _ = running(site)
    end(process)
    open_api = functools.partial(
        api.load, url, site='paris', fence_dir=str(site.directory)
    )
    data_api = open_api()
    data_api.image_create(ADMIN, {'id': 'a', 'status': 'queued'})
    data_api.close()
    subprocess.run(['mount', '-o', 'remount,ro', disk], check=True)
    data_api = open_api()
    assert [image['id'] for image in data_api.image_get_all(ADMIN)] == ['a']
    with pytest.raises(webob.exc.HTTPServiceUnavailable):
        data_api.image_update(ADMIN, 'a', {'name': 'x'})
    data_api.close()
    process, agent = running(site)
    wait(lambda: 'Read-only' in health.summary(get_status(agent))[1], 60)
    end(process)


@pytest.mark.skipif(os.geteuid() != 0, reason='of what root makes')
def test_a_log_created_by_root_belongs_to_the_directory_owner(site):
    os.chown(site.directory, 12345, 12345)
    option_wrong(site)
    site.run('agent').communicate(timeout=120)
    assert (site.directory / 'glance.log').stat().st_uid == 12345


@pytest.mark.skipif(os.geteuid() != 0, reason='of what root may not do')
def test_root_cannot_run_the_agent_on_another_users_data(site):
    os.chown(site.directory / 'chunks', 12345, 12345)
    _, stderr = site.run('agent').communicate(timeout=120)
    (line,) = stderr.splitlines()
    assert 'belongs to #12345' in line and 'runuser -u' in line
    assert not (site.directory / 'glance.log').exists()


def test_the_systemd_unit_may_write_where_the_configuration_says():
    root = Path(__file__).resolve().parents[2] / 'etc'
    unit = (root / 'systemd' / 'glance-geo-agent.service').read_text()
    (paths,) = re.findall('(?m)^ReadWritePaths=(.*)$', unit)
    writable = (
        [path.lstrip('-') for path in paths.split()]
        + [
            f'/var/lib/{name}'
            for name in re.findall('StateDirectory=(.*)', unit)
        ]
        + [
            f'/run/{name}'
            for name in re.findall('RuntimeDirectory=(.*)', unit)
        ]
    )
    sample = (root / 'glance-geo-site.conf.sample').read_text()
    named = {
        '/var/log/glance/glance-api.log',
        *re.findall(r'(?m)^#?\w+ = (?:sqlite://)?(/(?:var|run)/\S+)', sample),
    }
    assert len(named) > 4
    for path in named:
        assert any(path.startswith(directory) for directory in writable), path


def test_an_agent_that_cannot_sign_does_not_start(
    tmp_path, authority, monkeypatch
):
    monkeypatch.setattr(
        ca.record_keys, 'credential_uri', lambda *arguments: 'other:'
    )
    process = Site(tmp_path, authority).run('agent')
    try:
        _, error = process.communicate(timeout=120)
    finally:
        process.kill()
    assert process.returncode and 'cannot sign records' in error
