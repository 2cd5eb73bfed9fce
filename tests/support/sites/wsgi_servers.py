# SPDX-License-Identifier: Apache-2.0
"""Run a lab's glance-api under each server, with the samples in ``etc``.

Only the address, the user and the paths in a sample are replaced.
"""

import os
import shutil
import signal
import subprocess
import sys
from importlib import metadata
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from geolab import processes, services

from tests import ROOT

_ETC = ROOT / 'etc'
_ADDRESS = '0.0.0.0:9292'
_DEBIANS = Path('/etc/glance/glance-api-uwsgi.ini')
_MODULES = '/usr/lib/apache2/modules'
# The relevant settings of Debian's apache2.conf and its enabled modules.
_APACHE = """\
ServerName localhost
PidFile {directory}/run/apache.pid
DefaultRuntimeDir {directory}/run
ErrorLog {directory}/log/glance-api.log
LoadModule mpm_event_module {modules}/mod_mpm_event.so
LoadModule authz_core_module {modules}/mod_authz_core.so
LoadModule reqtimeout_module {modules}/mod_reqtimeout.so
RequestReadTimeout body=10,minrate=500
{wsgi}
WSGISocketPrefix {directory}/run/wsgi
<Directory />
    Require all denied
</Directory>
"""


def _program(name):
    in_environment = shutil.which(Path(sys.executable).with_name(name))
    return in_environment or shutil.which(name) or pytest.skip(f'needs {name}')


def _write_file(directory, name, text):
    (directory / 'etc' / name).write_text(text)
    return str(directory / 'etc' / name)


def gunicorn(directory, address):
    sample = (_ETC / 'gunicorn/glance-api.py').read_text()
    file = _write_file(
        directory, 'server.py', sample.replace(_ADDRESS, address)
    )
    return [sys.executable, '-m', 'gunicorn', '--config', file]


def _uwsgi(directory, text):
    """Return the uWSGI command line, preferring Debian's Python variant."""
    program = shutil.which('uwsgi_python3') or _program('uwsgi')
    file = _write_file(directory, 'server.ini', text)
    return [program, '--ini', file, '--virtualenv', sys.prefix]


def uwsgi(directory, address):
    sample = (_ETC / 'uwsgi/glance-api.ini').read_text()
    return _uwsgi(directory, sample.replace(_ADDRESS, address))


def debians_uwsgi(directory, address):
    """Use Debian's uWSGI configuration, and add a socket as its unit does."""
    if not _DEBIANS.exists():
        pytest.skip("needs Debian's glance-api")
    lines = [
        line
        for line in _DEBIANS.read_text().splitlines()
        if not line.startswith(('uid', 'gid', 'chdir', 'logto', 'plugins'))
    ]
    return [*_uwsgi(directory, '\n'.join(lines)), '--http-socket', address]


def mod_wsgi(directory, address):
    load = f'LoadModule wsgi_module {_MODULES}/mod_wsgi.so'
    if not os.path.exists(load.split()[-1]):
        express = [_program('mod_wsgi-express'), 'module-config']
        load = subprocess.check_output(express, text=True)
    sample = (
        (_ETC / 'apache/glance-api.conf')
        .read_text()
        .replace(_ADDRESS, address)
        .replace('*:9292', address)
        .replace(
            'user=glance group=glance', f'home=/ python-home={sys.prefix}'
        )
        .replace('/usr/share/glance-geo', str(_ETC))
    )
    text = (
        _APACHE.format(directory=directory, modules=_MODULES, wsgi=load)
        + sample
    )
    # mod_wsgi refuses to run as root, which may own the lab's files.
    nobody = ['unshare', '--map-user=65534', '--map-group=65534']
    return [
        *(() if os.geteuid() else nobody),
        *(_program('apache2'), '-DFOREGROUND'),
        *('-f', _write_file(directory, 'apache.conf', text)),
    ]


def eventlet(directory, address):
    if int(metadata.version('glance').partition('.')[0]) >= 33:
        pytest.skip('Glance 33 and later have no server of their own')
    host, port = address.split(':')
    sample = (_ETC / 'eventlet/glance-api.conf').read_text()
    text = sample.replace('0.0.0.0', host).replace('9292', port)
    return [
        _program('glance-api'),
        *('--config-file', str(directory / 'etc' / 'glance-api.conf')),
        *('--config-file', _write_file(directory, 'server.conf', text)),
    ]


ALL = (gunicorn, uwsgi, debians_uwsgi, mod_wsgi, eventlet)


class Server:
    """A server from ``ALL``, at a lab site that runs no other glance-api."""

    def __init__(self, kind, lab, site):
        self.kind, self._lab, self._site = kind, lab, site
        self.log = lab.directory / site / 'log' / 'glance-api.log'
        address = urlsplit(lab.sites[site]['endpoint']).netloc
        self._argv = kind(lab.directory / site, address)

    def spawn(self):
        """Start the server without waiting for it."""
        environment = self._lab.environment(self._site)
        self.process = self._lab.spawn(
            self._site, 'glance-api', self._argv, environment
        )

    def start(self):
        self.spawn()
        self._lab.wait(self._site, 'glance-api', self.responds)

    def responds(self):
        return services.api_responds(self._lab.sites[self._site])

    def kill(self):
        self._lab.kill(self._site, 'glance-api')

    def pids(self):
        """Return the ids of all its processes, including the master."""
        running = processes.running(self._lab.directory).items()
        role = f'{self._site}/glance-api'
        return {pid for pid, process_role in running if process_role == role}

    def reload(self):
        """Do what ``systemctl reload`` does."""
        graceful = signal.SIGUSR1 if self.kind is mod_wsgi else signal.SIGHUP
        os.kill(self.process.pid, graceful)

    def terminate(self):
        os.kill(self.process.pid, signal.SIGTERM)
