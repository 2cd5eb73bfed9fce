# SPDX-License-Identifier: Apache-2.0
"""Isolation from a site that is already configured on the same machine.

Processes started with other configuration files must work, and must not affect
the machine's site. The machine is a mount namespace whose /etc has a
configured site.
"""

import os
import re
import shutil
import subprocess
import sys

import pytest

from glance_geo.db import api
from tests import ROOT

pytestmark = pytest.mark.real_servers

_UNSHARE = [
    'unshare',
    '--mount',
    *(() if os.getuid() == 0 else ('--map-root-user',)),
]

CONF = """\
[DEFAULT]
config_source = glance_geo
enabled_backends = geo:geo

[glance_geo]
driver = glance_geo
site_name = other
metadata_backend = sqlite:///{directory}/other.db
agent_socket = {directory}/other.sock
listen = 127.0.0.1:1

[geo]
geo_store_datadir = {directory}/other-chunks
"""
POISON = """\
[DEFAULT]
enabled_backends = nosuch:nosuch
[glance_geo]
metadata_backend = nosuch://
[geo]
geo_store_datadir = /proc/nothing
[oslo_policy]
policy_default_rule = nosuch
"""


@pytest.fixture
def machine(tmp_path):
    """The machine's /etc/glance, configured for a site with its own
    database.
    """
    if subprocess.run([*_UNSHARE, 'true'], capture_output=True).returncode:
        pytest.skip('no mount namespace can be made here')
    subprocess.run(['cp', '-a', '/etc', str(tmp_path)], capture_output=True)
    etc = tmp_path / 'etc' / 'glance'
    shutil.rmtree(etc, ignore_errors=True)  # copied from the real host
    etc.mkdir()
    (etc / 'glance-api.conf').write_text(CONF.format(directory=tmp_path))
    data_api = api.load(f'sqlite:///{tmp_path}/other.db', site='other')
    data_api.close()
    return etc


def poison(directory):
    """Write invalid configuration files that break any process reading
    them.
    """
    for name in (
        'glance-api.conf.d',
        'glance.conf.d',
        'gunicorn.conf.d',
        'glance-geo-agent.conf.d',
        'glance-geo.conf.d',
    ):
        (directory / name).mkdir(parents=True)
        (directory / name / '50-poison.conf').write_text(POISON)
    (directory / 'policy.yaml').write_text(
        '"default": "!"\n"add_image": "!"\n'
    )
    (directory / 'schema-image.json').write_text('no json')


def contents(directory):
    """Return the other site's files: name -> (content, modification time)."""
    return {
        path.name: (path.read_bytes(), path.stat().st_mtime_ns)
        for path in directory.iterdir()
        if path.name.startswith('other')
    }


def run(directory, kind, **environment):
    script = (
        f'mount --bind {directory}/etc /etc && exec {sys.executable} -m '
        f'tests.support.sites.beside_site {kind} {directory}/lab'
    )
    done = subprocess.run(
        [*_UNSHARE, 'sh', '-c', script],
        capture_output=True,
        text=True,
        cwd=ROOT,
        env={**os.environ, **environment},
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return {
        path: path.read_text()
        for path in (directory / 'lab').glob('*/log/glance-api.log')
    }


def test_p3_glance_with_other_files_serves_its_own_site(tmp_path, machine):
    before = contents(tmp_path)
    logs = run(tmp_path, 'exposed')
    assert contents(tmp_path) == before
    assert len(logs) == 1
    for path, text in logs.items():
        workers = set(
            re.findall(r' (\d+) INFO glance_geo\S* .*Site (\w+) runs', text)
        )
        assert {site for _, site in workers} == {path.parts[-3]}
        warned = re.findall(
            r' (\d+) WARNING glance_geo.* '
            r'options in /etc/glance/glance-api\.conf are ignored',
            text,
        )
        # One warning per worker; a worker may have been stopped during
        # startup.
        assert warned and len(warned) == len(set(warned)), text
        assert set(warned) <= {pid for pid, _ in workers}


@pytest.mark.long
def test_a_lab_reads_nothing_of_the_machines_site(tmp_path, machine):
    poison(machine)
    poison(tmp_path / '.glance')
    (tmp_path / '.config' / 'openstack').mkdir(parents=True)
    (tmp_path / '.config' / 'openstack' / 'clouds.yaml').write_text('clouds:')
    before = contents(tmp_path)
    logs = run(
        tmp_path,
        'lab',
        HOME=str(tmp_path),
        OS_CLOUD='nosuch',
        OS_AUTH_URL='http://127.0.0.1:1',
        OS_GLANCE_GEO__SITE_NAME='other',
    )
    assert contents(tmp_path) == before
    assert not any(' /etc/glance' in text for text in logs.values())
