# SPDX-License-Identifier: Apache-2.0
"""Preloaded programs behave like programs started from a shell."""

import os
import signal
import subprocess
from pathlib import Path

import pytest
from geolab import apart, processes
from geolab.processes import program

from tests.support import preloaded
from tests.support.labs import wait

pytestmark = pytest.mark.system


@pytest.mark.parametrize(
    'command',
    [
        ('glance-geo', '--version'),
        ('glance-geo', 'nothing', 'of', 'ours'),
        ('glance-geo', 'ca', 'init', '--help'),
        ('openstack', '--version'),
    ],
    ids=' '.join,
)
def test_output_and_exit_status_are_those_of_the_program(command):
    command = [program(command[0]), *command[1:]]
    fresh = subprocess.run(
        command, env=apart.environment(), capture_output=True, text=True
    )
    result = processes.run(command)
    assert (result.returncode, result.stdout, result.stderr) == (
        fresh.returncode,
        fresh.stdout,
        fresh.stderr,
    )


def test_process_gets_the_requested_environment_cwd_and_session(tmp_path):
    process = preloaded.start(
        [
            program('gunicorn'),
            '--bind',
            'unix:here.sock',
            'wsgiref.simple_server:demo_app',
        ],
        env={**apart.environment(), 'SEEN': 'yes'},
        cwd=tmp_path,
        start_new_session=True,
    )
    try:
        wait((tmp_path / 'here.sock').exists)
        assert process.poll() is None
        assert os.getsid(process.pid) == process.pid
        environ = (
            Path(f'/proc/{process.pid}/environ').read_bytes().split(b'\0')
        )
        assert b'SEEN=yes' in environ
        assert {
            name.partition(b'=')[0].decode() for name in environ if name
        } == {*apart.environment(), 'SEEN'}
    finally:
        os.kill(process.pid, signal.SIGTERM)
    assert process.wait() == process.poll() == 0
