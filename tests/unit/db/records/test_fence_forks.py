# SPDX-License-Identifier: Apache-2.0
"""Forking while another thread writes the fence file (P1)."""

import contextlib
import os
import signal
import threading
import time

import pytest

from glance_geo import forks
from glance_geo.db.records.fence import Fence, _File

pytestmark = pytest.mark.faults

SECONDS = 20


@pytest.fixture
def fence(tmp_path):
    return Fence('data', str(tmp_path / 'number'), str(tmp_path))


def exits_cleanly(pid):
    """Wait for a process and return whether it exited successfully in time."""
    deadline = time.monotonic() + SECONDS
    while time.monotonic() < deadline:
        reaped, status = os.waitpid(pid, os.WNOHANG)
        if reaped:
            return os.waitstatus_to_exitcode(status) == 0
        time.sleep(0.01)
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)
    return False


@contextlib.contextmanager
def locked_by_thread(path):
    """Hold the lock of a fence file in another thread."""
    inside, over = threading.Event(), threading.Event()

    def note():
        with _File(path)._locked():
            inside.set()
            over.wait(SECONDS)

    thread = threading.Thread(target=note)
    thread.start()
    assert inside.wait(SECONDS)
    yield
    over.set()
    thread.join()


def child(fence, number):
    """Fork a process that writes ``number`` to the fence; return its PID."""
    pid = os.fork()
    if not pid:
        try:
            fence.note(number)
        finally:
            os._exit(0)
    return pid


@pytest.mark.parametrize('runs_fork_hooks', [True, False])
def test_p1_child_waits_only_until_the_thread_unlocks(
    runs_fork_hooks, fence, tmp_path
):
    with locked_by_thread(str(tmp_path / 'number')):
        if not runs_fork_hooks:  # as after the fork of a server in C
            forks.CLOSE_ON_FORK.clear()
        pid = child(fence, 7)
    assert exits_cleanly(pid)
    assert fence.number() == 7


def test_p1_a_fork_does_not_wait_for_a_parent_that_was_killed(fence, tmp_path):
    """The lock held by the parent's other thread is released."""
    read, write = os.pipe()
    parent = os.fork()
    if not parent:
        with locked_by_thread(str(tmp_path / 'number')):
            os.write(write, b'%d\n' % child(fence, 7))
            os.kill(os.getpid(), signal.SIGKILL)
    os.waitpid(parent, 0)
    orphan = int(os.read(read, 20))
    deadline = time.monotonic() + SECONDS
    while fence.number() != 7 and time.monotonic() < deadline:
        time.sleep(0.01)
    with contextlib.suppress(ProcessLookupError):
        os.kill(orphan, signal.SIGKILL)
    os.close(read)
    os.close(write)
    assert fence.number() == 7
