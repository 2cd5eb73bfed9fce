# SPDX-License-Identifier: Apache-2.0
"""The plugin ``tests.support.leaks`` names leaks, and only leaks."""

import subprocess
import sys

import pytest

from tests.support.documents import ROOT

# The child processes exit when pytest does, because their input is closed.
_MODULE = """
import subprocess, threading
import pytest
from tests.support import leaks

leaks.EXIT_SECONDS = 0
children = []

def start(name):
    threading.Thread(
        target=threading.Event().wait, name=f'{name}-thread', daemon=True
    ).start()
    child = subprocess.Popen(
        ['sh', '-c', 'echo; read line', f'{name}-process'],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    child.stdout.readline()
    children.append(child)

@pytest.fixture(scope='session')
def server():
    start('session')

def test_first():
    start('leaked')
    with leaks.shared():
        start('shared')

def test_second(server):
    pass
"""


@pytest.fixture(scope='module')
def run(tmp_path_factory):
    module = tmp_path_factory.mktemp('leaking') / 'test_leaking.py'
    module.write_text(_MODULE)
    return subprocess.run(
        [sys.executable, '-m', 'pytest', '-p', 'tests.support.leaks', module],
        cwd=ROOT,
        capture_output=True,
        text=True,
    )


def test_a_leaked_thread_and_process_fail_the_run(run):
    assert run.returncode == 1, run.stdout + run.stderr
    assert 'leaked-thread' in run.stdout
    assert 'leaked-process' in run.stdout


@pytest.mark.parametrize('name', ['session', 'shared'])
def test_resources_that_outlive_a_module_on_purpose_are_exempt(run, name):
    assert '2 passed' in run.stdout
    assert f'{name}-thread' not in run.stdout
    assert f'{name}-process' not in run.stdout
