# SPDX-License-Identifier: Apache-2.0
"""Starting processes that outlive this one, and ending all of them.

Every process carries the lab's folder in its environment. ``end_all`` finds
them by that, so nothing is left even if the lab itself was killed between
starting a process and noting it.
"""

import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from geolab import apart

MARK = 'GLANCE_GEO_LAB'
ROLE = 'GLANCE_GEO_LAB_ROLE'


popen = subprocess.Popen
"""How programs are started; the tests have a quicker way."""


class LabError(Exception):
    """Shown to the user as one line."""


def program(name, code=None):
    """Return the path of a command of this Python's environment.

    :param code: a folder in which a release is installed, with its commands
    """
    if code and (code / 'bin' / name).exists():
        return str(code / 'bin' / name)
    beside = Path(sys.executable).parent / name
    found = str(beside) if beside.exists() else shutil.which(name)
    if not found:
        raise LabError(
            f'{name} is not installed in this environment; '
            f'pip install -r tools/requirements.txt'
        )
    return found


def run(command, env=None, stdin=subprocess.DEVNULL):
    """Run a command to its end; return a ``subprocess.CompletedProcess``.

    :param env: its environment, instead of the one of a process of no site
    """
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as said:
        code = popen(
            command,
            stdin=stdin,
            stdout=output,
            stderr=said,
            env=env or apart.environment(),
        ).wait()
        texts = []
        for file in (output, said):
            file.seek(0)
            texts.append(file.read().decode())
    return subprocess.CompletedProcess(command, code, *texts)


def check(command, env=None):
    """Run a command to its end; return its output.

    :raises LabError: it failed; the text ends with what it said
    """
    command = [str(word) for word in command]
    done = run(command, env)
    if done.returncode:
        said = (done.stderr or done.stdout).strip()[-2000:]
        raise LabError(f'{" ".join(command)}: {said}')
    return done.stdout


def start(folder, role, command, log, env=None, netns=None):
    """Start a process in its own session; return it.

    :param role: what it is, such as ``paris/agent``
    :param env: its environment, instead of the one of a process of no site
    """
    if netns:
        command = ['ip', 'netns', 'exec', netns, *command]
    # setproctitle (gunicorn uses it) would write over the environment that
    # we recognise processes by.
    environment = {
        **(env or apart.environment()),
        MARK: str(folder),
        ROLE: role,
        'SPT_NOENV': '1',
    }
    Path(log).parent.mkdir(parents=True, exist_ok=True)
    with open(log, 'ab') as output:
        return popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=environment,
            start_new_session=True,
            cwd=folder,
        )


def running(folder):
    """Return {pid: role} of the lab's live processes."""
    mark = f'{MARK}={folder}'.encode()
    found = {}
    for entry in Path('/proc').iterdir():
        if not entry.name.isdigit() or int(entry.name) == os.getpid():
            continue
        try:
            variables = (entry / 'environ').read_bytes().split(b'\0')
            state = (entry / 'stat').read_text().rpartition(')')[2].split()[0]
        except OSError:
            continue
        if mark in variables and state != 'Z':
            found[int(entry.name)] = next(
                (
                    v.partition(b'=')[2].decode()
                    for v in variables
                    if v.startswith(ROLE.encode() + b'=')
                ),
                '?',
            )
    return found


def memory(pid, name):
    """Return bytes of a process's memory: ``VmRSS`` now, ``VmHWM`` at most."""
    lines = Path(f'/proc/{pid}/status').read_text().splitlines()
    (line,) = (its for its in lines if its.startswith(f'{name}:'))
    return 1024 * int(line.split()[1])


def forget_peak_memory(pid):
    """Let a process's ``VmHWM`` begin anew."""
    Path(f'/proc/{pid}/clear_refs').write_text('5')


def end(folder, role=None, number=signal.SIGTERM, grace=10.0):
    """End the lab's processes (of one role); by force after the grace.

    When this returns, their sockets and files are closed too. (A process that
    exits is not ``running`` any more before they are.)
    """
    while pids := [
        pid
        for pid, its in running(folder).items()
        if role is None or its == role
    ]:
        _end(pids, number, grace)
        number = signal.SIGKILL


def _end(pids, number, grace):
    """Signal processes, and wait for some seconds until they are gone."""
    deadline = time.monotonic() + grace
    handles = []
    for pid in pids:
        try:
            handles.append(os.pidfd_open(pid))
        except ProcessLookupError:
            pass
    for handle in handles:
        try:
            signal.pidfd_send_signal(handle, number)
        except ProcessLookupError:
            pass
    try:
        for handle in handles:
            left = max(0.0, deadline - time.monotonic())
            select.select([handle], [], [], left)
    finally:
        for handle in handles:
            os.close(handle)


def wait_for(condition, what, seconds=60.0, log=None):
    """Wait until a condition holds; fail with the end of a log if not."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            text = ''
            if log is not None and Path(log).exists():
                lines = Path(log).read_text(errors='replace').splitlines()
                text = '\n  ' + '\n  '.join(lines[-12:])
            raise LabError(f'{what}: not within {seconds:.0f} s{text}')
        time.sleep(0.05)
