# SPDX-License-Identifier: Apache-2.0
"""Keystone on the CockroachDB dialect: schema creation and token issuance.

The tests use a real keystone-manage, Keystone under gunicorn, and the real
client. See tests/support/servers/cockroach.py for the database that is used.
"""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from geolab.processes import program

from tests.support.servers import cockroach
from tests.support.servers.servers import free_port, until

# ``test_keystone_users`` uses Keystone, on SQLite, in every run.
pytestmark = [pytest.mark.real_servers, pytest.mark.long]

_CONF = """\
[DEFAULT]
use_stderr = true
[database]
connection = {url}
connection_parameters = plugin=glance_geo
[token]
provider = fernet
[fernet_tokens]
key_repository = {directory}/tokens
[fernet_receipts]
key_repository = {directory}/receipts
[credential]
key_repository = {directory}/credentials
"""
_PASSWORD = 'a-password'


@pytest.fixture(scope='module')
def keystone(tmp_path_factory):
    """A running Keystone; yields its URL and its database URL."""
    directory = tmp_path_factory.mktemp('keystone')
    url = cockroach.database()
    (directory / 'keystone.conf').write_text(
        _CONF.format(url=cockroach.plain(url), directory=directory)
    )
    environment = {
        **os.environ,
        'OS_KEYSTONE_CONFIG_DIR': str(directory),
        'PYTHONWARNINGS': 'ignore',
    }
    port = free_port()
    endpoint = f'http://127.0.0.1:{port}/v3'
    for command in (
        ('db_sync',),
        ('fernet_setup', '--keystone-user', 'root', '--keystone-group', 'root')
        if os.getuid() == 0
        else ('fernet_setup',),
        (
            'bootstrap',
            '--bootstrap-password',
            _PASSWORD,
            '--bootstrap-region-id',
            'paris',
            '--bootstrap-public-url',
            endpoint,
        ),
    ):
        result = subprocess.run(
            [
                program('keystone-manage'),
                '--config-file',
                str(directory / 'keystone.conf'),
                *command,
            ],
            env=environment,
            capture_output=True,
            text=True,
            timeout=300,
        )
        assert not result.returncode, result.stderr
    # Keystone parses the command line of its host program, so use a file.
    (directory / 'gunicorn.conf.py').write_text(
        f"bind = '127.0.0.1:{port}'\nworkers = 2\nthreads = 4\n"
        "wsgi_app = 'keystone.wsgi.api:application'\n"
    )
    with open(directory / 'log', 'w') as log:
        process = subprocess.Popen(
            [program('gunicorn')],
            cwd=directory,
            env=environment,
            stdout=log,
            stderr=log,
        )
    try:
        until(
            lambda: openstack(endpoint, 'token', 'issue').returncode == 0,
            90,
            f'keystone, see {directory}/log',
        )
        yield endpoint, url
    finally:
        process.terminate()
        process.wait(30)


def openstack(endpoint, *command):
    return subprocess.run(
        [
            program('openstack'),
            '--os-auth-url',
            endpoint,
            '--os-username',
            'admin',
            '--os-password',
            _PASSWORD,
            '--os-project-name',
            'admin',
            '--os-user-domain-id',
            'default',
            '--os-project-domain-id',
            'default',
            *command,
            '-f',
            'json',
        ],
        capture_output=True,
        text=True,
        timeout=120,
        env={**os.environ, 'PYTHONWARNINGS': 'ignore'},
    )


def test_keystone_issues_tokens(keystone):
    endpoint, url = keystone
    token = json.loads(openstack(endpoint, 'token', 'issue').stdout)
    assert token['id'] and token['project_id']
    # Commit markers show that the plugin was active.
    assert cockroach.count(url, 'geo_commits') > 0


def test_keystone_writes_at_once(keystone):
    """Create projects concurrently, with serialization failures.

    Keystone does not retry such a transaction: it returns 500, and the client
    retries. No project may be duplicated or partially created.
    """
    endpoint, _ = keystone
    names = [f'project-{n}' for n in range(4)]

    def create(name):
        until(
            lambda: (
                not openstack(endpoint, 'project', 'create', name).returncode
            ),
            180,
            f'the creation of {name}',
        )

    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(create, names))
    listed = json.loads(openstack(endpoint, 'project', 'list').stdout)
    assert (
        sorted(
            project['Name'] for project in listed if project['Name'] in names
        )
        == names
    )
    # A duplicate name is a conflict, not a server error.
    refused = openstack(endpoint, 'project', 'create', names[0])
    assert refused.returncode and '409' in refused.stderr
