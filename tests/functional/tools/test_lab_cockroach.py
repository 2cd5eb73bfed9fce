# SPDX-License-Identifier: Apache-2.0
"""The lab's CockroachDB commands, and its error when the program is missing.

The commands are only inspected. They have never been run, because no cockroach
program was available.
"""

import os
import subprocess
import sys

import pytest
from geolab import cockroach

from tests import ROOT

SITES = {
    name: {
        'addresses': ['127.0.0.1'],
        'cockroach_ports': (20000 + 2 * n, 20001 + 2 * n),
    }
    for n, name in enumerate(('paris', 'rennes', 'nantes'))
}


def test_a_missing_program_is_reported_in_one_line(tmp_path):
    result = subprocess.run(
        [
            sys.executable,
            str(ROOT / 'tools/lab'),
            'up',
            '--metadata',
            'cockroachdb',
            '--dir',
            str(tmp_path / 'lab'),
        ],
        text=True,
        capture_output=True,
        timeout=60,
        env={**os.environ, 'PATH': str(tmp_path)},
    )
    assert result.returncode == 1
    (line,) = result.stderr.strip().splitlines()
    assert 'needs a cockroach program' in line
    assert not (tmp_path / 'lab').exists()


@pytest.fixture
def program(tmp_path, monkeypatch):
    path = tmp_path / 'cockroach'
    path.touch(0o755)
    monkeypatch.setenv('PATH', str(tmp_path))
    return str(path)


def test_each_site_has_a_node_in_a_region_named_after_it(program):
    nodes = cockroach.nodes(SITES)
    command = cockroach.start_command('rennes', '/lab/rennes', nodes)
    assert command[:3] == [program, 'start', '--insecure']
    assert '--locality=region=rennes' in command
    assert '--listen-addr=127.0.0.1:20002' in command
    assert '--join=127.0.0.1:20000,127.0.0.1:20002,127.0.0.1:20004' in command


def test_a_sites_own_node_comes_first_in_its_url():
    url = cockroach.url('nantes', cockroach.nodes(SITES))
    assert url.startswith(
        'sql+cockroachdb+psycopg2://root@/glance?'
        'host=127.0.0.1:20004&host=127.0.0.1:20000&'
    )
    assert url.endswith('&sslmode=disable')
