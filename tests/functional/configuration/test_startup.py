# SPDX-License-Identifier: Apache-2.0
"""Real programs start, stop and reload. A failed startup exits with one clear
line, in the log file and on standard error.
"""

import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
import sys

import pytest
from geolab import processes

from glance_geo.core import health
from glance_geo.replication.pki import ca
from glance_geo.replication.rpc.local_client import LocalAgent
from tests import ROOT
from tests.model.disks import unmounted
from tests.support.cloud.images import RequestFailed
from tests.support.golden import samples
from tests.support.harness import preloaded
from tests.support.harness.requirements import needs_root
from tests.support.image_data.disks import SmallDisks
from tests.support.servers import servers
from tests.support.sites.configured_site import ConfiguredSite

API = 'glance.wsgi.api:application'
GUNICORN = ['-w', '1', '-b', '127.0.0.1:0', API]
AGENT = 'import sys; from glance_geo.cmd.agent import main; sys.exit(main())'
COMMAND = 'import sys; from glance_geo.cmd.main import main; sys.exit(main())'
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


def python(program, *arguments):
    """Return the command line of a cold start, without preloaded modules."""
    return [sys.executable, '-W', 'ignore', '-c', program, *arguments]


PROGRAMS = {
    'agent': ['glance-geo-agent'],
    'gunicorn': ['gunicorn', *GUNICORN],
    'cold agent': python(AGENT),
    'cold gunicorn': [sys.executable, '-m', 'gunicorn', *GUNICORN],
    'cold wsgi script': python('import glance.wsgi.api'),
    'cold uwsgi': [
        *('env', f'PYTHONPATH={os.pathsep.join(filter(None, sys.path))}'),
        *('uwsgi', '--master', '--need-app', '--lazy-apps'),
        *('--enable-threads', '--http-socket', '127.0.0.1:0', '--module', API),
    ],
}


@pytest.fixture
def site(tmp_path):
    ca.create_authority(tmp_path / 'ca')
    site = ConfiguredSite(tmp_path / 'paris', tmp_path / 'ca')
    site.set(listen=f'127.0.0.1:{servers.free_port()}', peers='')
    site.set(
        'DEFAULT',
        log_file=site.directory / 'glance.log',
        worker_self_reference_url='http://127.0.0.1:9292',
    )
    for name in ('staging', 'tasks'):
        site.set(
            f'os_glance_{name}_store', filesystem_store_datadir=tmp_path / name
        )
    (site.directory / 'data/chunks/packs').mkdir(parents=True)
    return site


def run(site, command):
    """Run a program that finds the site's configuration as Glance does."""
    if 'uwsgi' in command and not shutil.which('uwsgi'):
        pytest.skip('uwsgi is not installed')
    return processes.run(
        command,
        {
            **os.environ,
            'OS_GLANCE_CONFIG_DIR': str(site.directory),
            'PYTHONWARNINGS': 'ignore',
        },
    )


def assert_fails(site, program, message):
    """Require one line with a message, both on stderr and in the log."""
    result = run(site, PROGRAMS[program])
    log = (site.directory / 'glance.log').read_text()
    assert result.returncode, result.stderr
    for text in (result.stderr, log):
        (line,) = re.findall('.*glance_geo: .*', text)
        assert re.search(message, line), text
    assert 'Traceback' not in result.stdout + result.stderr + log


@pytest.mark.parametrize(
    'program', ['cold gunicorn', 'cold uwsgi', 'cold wsgi script']
)
def test_every_server_reports_missing_keys_in_one_line(site, program):
    (site.directory / 'keys/location.keys').unlink()
    assert_fails(site, program, 'location_keys_file .*"glance-geo site init"')


@pytest.mark.parametrize(
    'program, option, value, message',
    [
        ('gunicorn', 'site_name', 'Paris!', 'site_name .*use lower-case'),
        ('cold agent', 'site_name', 'Paris!', 'site_name .*use lower-case'),
        ('gunicorn', 'metadata_backend', 'sqlit:///x', 'unknown scheme'),
        ('agent', 'metadata_backend', 'sql', 'the agent needs a .database'),
        ('agent', 'cert_file', '/none', 'cert_file.*"glance-geo site init"'),
    ],
)
def test_an_invalid_option_is_reported(site, program, option, value, message):
    site.set(**{option: value})
    assert_fails(site, program, message)


def test_an_invalid_key_file_is_reported(site):
    (site.directory / 'keys/location.keys').write_text('no keys')
    assert_fails(site, 'gunicorn', 'location.keys, line 1: expected')


@pytest.mark.parametrize('program', ['gunicorn', 'agent'])
def test_an_unreachable_backend_is_reported(site, program):
    port = servers.free_port()
    site.set(metadata_backend=f'redis://127.0.0.1:{port}?timeout=0.1')
    assert_fails(site, program, 'Redis at 127.0.0.1')


@pytest.mark.parametrize('program', ['gunicorn', 'agent'])
def test_a_file_in_place_of_the_chunk_store_is_reported(site, program):
    site.set('geo', geo_store_datadir=site.conf)
    assert_fails(site, program, 'geo_store_datadir .*/glance-api.conf')


@pytest.mark.parametrize('program', ['gunicorn', 'agent'])
def test_a_lost_index_is_reported(site, program):
    chunks = site.directory / 'data/chunks'
    (chunks / 'packs' / f'{"0" * 32}.pack').write_text('x')
    (chunks / 'format').write_text('glance_geo chunk store 2\n')
    assert_fails(site, program, '"glance-geo store rebuild-index"')


@pytest.mark.parametrize('program', ['gunicorn', 'agent'])
def test_a_service_does_not_start_without_its_chunk_disk(site, program):
    assert site.run('glance-geo', 'store', 'accept').returncode == 0
    with unmounted(site.directory / 'data/chunks'):
        assert_fails(site, program, '"glance-geo store accept"')


def test_a_port_in_use_is_reported(site):
    with socket.create_server(('127.0.0.1', 0)) as taken:
        site.set(listen=f'127.0.0.1:{taken.getsockname()[1]}')
        assert_fails(site, 'agent', 'listen .*in use')


def test_an_agent_that_cannot_sign_does_not_start(tmp_path, site, monkeypatch):
    monkeypatch.setattr(ca.record_keys, 'credential_uri', lambda *_: 'other:')
    ca.create_node(
        site.authority,
        site.directory / 'keys',
        *('paris', 'paris', ['127.0.0.1']),
        overwrite=True,
    )
    assert_fails(site, 'agent', 'cannot sign records')


def test_a_command_reports_to_stderr_and_creates_no_log(site):
    site.set(site_name='Paris!')
    result = run(site, python(COMMAND, 'quarantine', 'list'))
    assert result.returncode and not result.stdout
    (line,) = result.stderr.splitlines()
    assert 'site_name' in line
    assert not (site.directory / 'glance.log').exists()


@needs_root
def test_a_log_created_by_root_belongs_to_the_directory_owner(site):
    os.chown(site.directory, 12345, 12345)
    site.set(site_name='Paris!')
    site.run('glance-geo-agent')
    assert (site.directory / 'glance.log').stat().st_uid == 12345


@needs_root
def test_root_cannot_run_the_agent_on_another_users_data(site):
    os.chown(site.directory / 'data/chunks', 12345, 12345)
    (line,) = site.run('glance-geo-agent').stderr.splitlines()
    assert 'belongs to #12345' in line and 'runuser -u' in line
    assert not (site.directory / 'glance.log').exists()


@pytest.mark.parametrize(
    'program, output, modules',
    [
        # Glance's modules take a second to import, and enable the root logger.
        (
            'from glance_geo.cmd import main; main.GlanceGeo()',
            '',
            {'glance', 'glance_store', 'sqlalchemy'},
        ),
        # Monitoring runs "check" every minute.
        (
            "from glance_geo.cmd import main; main.main(['check'])",
            'does not respond',
            {'glance.db', 'sqlalchemy', 'glance_geo.cmd.store'},
        ),
        # These modules would cost 25 MB, which matters on small machines.
        (
            'from glance_geo.cmd import agent; '
            'agent._start(agent._read_configuration([])).stop()',
            '',
            {'glance.db', 'sqlalchemy'},
        ),
    ],
    ids=['no command', 'check', 'agent'],
)
def test_programs_import_only_what_they_need(site, program, output, modules):
    result = run(site, python(f'{program}; import sys; print(*sys.modules)'))
    assert result.returncode == 0 and output in result.stdout, result.stderr
    assert not modules.intersection(result.stdout.split())


def test_a_node_starts_with_the_data_and_options_of_0_10_0(tmp_path):
    release = shutil.copytree(samples.ROOT / '0.10.0', tmp_path / 'release')
    # The sample node certificate has expired, so the old CA issues a new one.
    site = ConfiguredSite(tmp_path / 'paris', release / samples.KEYS / 'ca')
    shutil.copytree(release / 'paris', site.directory / 'data')
    site.set(listen=f'127.0.0.1:{servers.free_port()}', peers='')
    site.set(rpc_timeout=60)  # Release 0.10.0 ignores this option too.
    problems = site.run('glance-geo', 'config', 'check', '-f', 'value')
    assert 'rpc_timeout is not an option' in problems.stdout
    process = preloaded.start(['glance-geo-agent', '--config-file', site.conf])
    try:
        servers.until(LocalAgent(f'{site.directory}/agent.sock').runs, 120)
        listed = site.run('glance-geo', 'image', 'list', '-f', 'value').stdout
    finally:
        os.kill(process.pid, signal.SIGTERM)
    assert process.wait() == problems.returncode == 0
    assert {'golden', 'updated'} <= set(listed.split())


@pytest.fixture
def cloud(make_cloud):
    return make_cloud('paris', real_time=True)


@pytest.mark.parametrize(
    'program',
    [SIGNAL_WHILE_LOCKING, SIGNAL_IN_ANOTHER_THREAD],
    ids=['while locking', 'in another thread'],
)
def test_a_signal_is_handled_at_the_worst_moment(site, program):
    """A signal handler deadlocks if it takes a lock that the main thread
    holds, or waits for the main thread while that waits for the handler.
    """
    agent = LocalAgent(f'{site.directory}/agent.sock')
    process = subprocess.Popen(python(program, '--config-file', site.conf))
    try:
        servers.until(lambda: agent.runs() or process.poll() is not None, 120)
        process.terminate()
        assert process.wait(120) == 0
    finally:
        process.kill()


def test_the_agent_survives_a_burst_of_reloads(cloud):
    (paris,) = cloud
    paris.spawn()
    for _ in range(3000):
        os.kill(paris.process.pid, signal.SIGHUP)
    assert paris.status().site == 'paris'


def test_p6_rates_are_reloaded_and_a_pause_survives_a_restart(cloud):
    (paris,) = cloud
    paris.spawn(transfer_rate='10M')
    log = paris.directory / 'agent.log'

    def rates():
        return paris.status().transfers.received.rate_limits

    assert rates() == {'': 10e6}
    paris.configure(transfer_rate='20M', site_transfer_rate='rennes 5M')
    os.kill(paris.process.pid, signal.SIGHUP)
    cloud.wait_for(lambda: rates() == {'': 20e6, 'rennes': 5e6})
    paris.configure(transfer_rate='as fast as it can')
    os.kill(paris.process.pid, signal.SIGHUP)
    cloud.wait_for(lambda: 'options are unchanged' in log.read_text())
    assert rates() == {'': 20e6, 'rennes': 5e6}

    paris.configure(transfer_rate='20M')
    everything, _ = paris.run('transfer', 'pause')
    assert everything['kind'] == 'all' and everything['paused_since']
    paris.spawn()
    before, _ = paris.run('transfer', 'list')
    assert before['paused_since'] == everything['paused_since']
    after, _ = paris.run('transfer', 'resume')
    assert after['paused_since'] is None and after['rate_limit'] == 20_000_000


@needs_root
def test_p3_the_agent_starts_on_a_read_only_disk_and_reports_it(cloud):
    (paris,) = cloud
    paris.stop()
    with contextlib.closing(SmallDisks()) as disks:
        disks.mount(paris.data, 512)
        paris.spawn()
        image = paris.images.create(b'data')
        paris.stop()
        subprocess.run(['mount', '-o', 'remount,ro', paris.data], check=True)
        assert paris.images.download(image) == b'data'
        with pytest.raises(RequestFailed, match='HTTP 503'):
            paris.images.update(image, name='x')
        paris.spawn()
        cloud.wait_for(
            lambda: 'Read-only' in health.summary(paris.status())[1]
        )
        paris.stop()


def test_the_systemd_unit_may_write_to_the_configured_directories():
    root = ROOT / 'etc'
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
