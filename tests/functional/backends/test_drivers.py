# SPDX-License-Identifier: Apache-2.0
"""A missing client library is reported with a command that installs it."""

import subprocess
import sysconfig
import venv
from pathlib import Path

import pytest

from tests import ROOT

pytestmark = pytest.mark.real_servers

_DRIVERS = (
    'google',
    'ipfshttpclient',
    'pip',
    'protobuf',
    'psycopg2',
    'python3_protobuf',
    'redis',
    'riak',
    'sqlalchemy_cockroachdb',
)
_SCRIPT = """
import sys
from glance_geo.core import errors
try:
    {}
except errors.GeoError as error:
    sys.exit(str(error))
"""
_OPEN = 'from glance_geo.db.backends import open_backend; open_backend({!r})'
_CONF = (
    'from oslo_config import cfg; from glance_geo.assembly import ipfs, sql; '
)
# Name -> (code that needs the driver, a requirement that the command has).
# Nothing listens on port 1.
USES = {
    'redis': (_OPEN.format('rediss://127.0.0.1:1'), 'redis>='),
    'riak': (_OPEN.format('riak://127.0.0.1:1'), 'riak>='),
    'cockroachdb': (
        _OPEN.format('cockroachdb://u@127.0.0.1:1/db'),
        'sqlalchemy-cockroachdb>=',
    ),
    'sql': (
        f'{_CONF}from glance_geo.conf import registration; '
        'from oslo_db import options; registration.register(cfg.CONF); '
        "options.set_defaults(cfg.CONF, 'cockroachdb://u@127.0.0.1:1/db'); "
        'sql.configure(cfg.CONF)',
        'SQLAlchemy==',
    ),
    'ipfs': (
        f'{_CONF}from glance_geo.conf import store_options; '
        "store_options.ipfs_node = lambda *_: sys.exit(0); ipfs.node(0, 'a')",
        'ipfshttpclient<',
    ),
}


class Environment:
    """A virtual environment with this one's packages, except the drivers."""

    def __init__(self, directory, with_pip):
        venv.create(directory, with_pip=with_pip, symlinks=True)
        self.python = directory / 'bin' / 'python'
        shared = directory / 'shared'
        shared.mkdir()
        for path in Path(sysconfig.get_path('purelib')).iterdir():
            if not path.name.startswith(_DRIVERS):
                (shared / path.name).symlink_to(path)
        (site,) = directory.glob('lib/*/site-packages')
        (site / 'shared.pth').write_text(
            f'import site; site.addsitedir({str(shared)!r})\n'
        )

    def error_of(self, name):
        """Return the error message of one of ``USES``."""
        done = subprocess.run(
            [self.python, '-W', 'ignore', '-c', _SCRIPT.format(USES[name][0])],
            capture_output=True,
            text=True,
        )
        assert 'Traceback' not in done.stderr, done.stderr
        return done.stderr

    def command_for(self, name):
        """Return the command in the one-line error of a missing driver."""
        (line,) = self.error_of(name).splitlines()
        return line.partition('Install it with: ')[2]

    def run(self, line):
        subprocess.run(f'{self.python} -m {line}', shell=True, check=True)


@pytest.mark.parametrize('name', USES)
def test_a_missing_driver_is_one_line_with_a_command(tmp_path, name):
    command = Environment(tmp_path, with_pip=False).command_for(name)
    assert command.startswith(f'{tmp_path}/bin/python3')
    assert USES[name][1] in command and 'glance_geo[' not in command


@pytest.mark.long
@pytest.mark.parametrize('name', USES)
def test_the_command_installs_the_driver(tmp_path, name):
    environment = Environment(tmp_path, with_pip=True)
    subprocess.run(environment.command_for(name), shell=True, check=True)
    assert 'Install' not in environment.error_of(name)


@pytest.mark.long
def test_riak_works_with_a_current_protobuf(tmp_path):
    environment = Environment(tmp_path, with_pip=True)
    tests = (
        f'pytest -q -p no:cacheprovider --basetemp {tmp_path}/pytest '
        f'{ROOT}/tests/functional/riak/test_riak_security.py'
    )
    environment.run('pip install riak ipfshttpclient redis psycopg2-binary')
    environment.run('pip install protobuf')
    environment.run(tests)
    # The other order leaves a mixture of both versions.
    environment.run('pip install --force-reinstall --no-deps python3-protobuf')
    environment.run(tests)
    # Removing one of the two also removes files of the other.
    environment.run('pip uninstall --yes protobuf')
    subprocess.run(environment.command_for('riak'), shell=True, check=True)
    environment.run(tests)
