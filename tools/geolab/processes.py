# SPDX-License-Identifier: Apache-2.0
"""Start background processes for a lab, and find and stop them later.

Every process has the lab's directory in its environment. ``end`` finds the
processes by this variable, so none is missed even if the lab itself was killed
just after starting one.
"""

import contextlib
import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from geolab import isolation

MARK = 'GLANCE_GEO_LAB'
ROLE = 'GLANCE_GEO_LAB_ROLE'


popen = subprocess.Popen
"""Starts a program. The tests replace it with a faster launcher."""


class LabError(Exception):
    """An error that is shown to the user as one line."""


def program(name, code=None):
    """Return the path of a command in this Python environment.

    :param code: directory of another installed release, which is searched
        first
    """
    if code and (code / 'bin' / name).exists():
        return str(code / 'bin' / name)
    local_path = Path(sys.executable).parent / name
    path = str(local_path) if local_path.exists() else shutil.which(name)
    if not path:
        raise LabError(
            f'{name} is not installed in this environment; '
            f'pip install -r tools/requirements.txt'
        )
    return path


def run(command, env=None, stdin=subprocess.DEVNULL):
    """Run a command to completion; return a ``subprocess.CompletedProcess``.

    :param env: the environment; defaults to ``isolation.environment()``
    """
    with (
        tempfile.TemporaryFile() as output,
        tempfile.TemporaryFile() as errors,
    ):
        code = popen(
            command,
            stdin=stdin,
            stdout=output,
            stderr=errors,
            env=env or isolation.environment(),
        ).wait()
        texts = []
        for file in (output, errors):
            file.seek(0)
            texts.append(file.read().decode())
    return subprocess.CompletedProcess(command, code, *texts)


def check(command, env=None):
    """Run a command to completion; return its standard output.

    :raises LabError: the command failed; the message ends with its output
    """
    command = [str(word) for word in command]
    result = run(command, env)
    if result.returncode:
        output = (result.stderr or result.stdout).strip()[-2000:]
        raise LabError(f'{" ".join(command)}: {output}')
    return result.stdout


def xdg_variables(directory):
    """Return the variables that keep gunicorn's control socket and the
    libraries' caches in a lab's directory, and out of the user's home.
    """
    return {
        'XDG_RUNTIME_DIR': str(directory),
        'XDG_CACHE_HOME': f'{directory}/.cache',
    }


def start(directory, role, command, log, env=None, netns=None):
    """Start a process in its own session; return it.

    :param role: a label that identifies the process, such as ``paris/agent``
    :param env: the environment; defaults to ``isolation.environment()``
    """
    if netns:
        command = ['ip', 'netns', 'exec', netns, *command]
    # setproctitle (gunicorn uses it) would write over the environment that
    # we recognise processes by.
    environment = {
        **(env or isolation.environment()),
        MARK: str(directory),
        ROLE: role,
        'SPT_NOENV': '1',
        **xdg_variables(directory),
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
            cwd=directory,
        )


def running(directory):
    """Return {pid: role} of the lab's live processes."""
    mark = f'{MARK}={directory}'.encode()
    roles = {}
    for entry in Path('/proc').iterdir():
        if not entry.name.isdigit() or int(entry.name) == os.getpid():
            continue
        try:
            variables = (entry / 'environ').read_bytes().split(b'\0')
            state = (entry / 'stat').read_text().rpartition(')')[2].split()[0]
        except OSError:
            continue
        if mark in variables and state != 'Z':
            roles[int(entry.name)] = next(
                (
                    v.partition(b'=')[2].decode()
                    for v in variables
                    if v.startswith(ROLE.encode() + b'=')
                ),
                '?',
            )
    return roles


def cpu_seconds(directory, role):
    """Return the CPU seconds that the live processes with a role, such as
    ``agent``, have used at all sites. Their finished children count too,
    because an agent's encoder exits after each image.
    """
    ticks = 0
    for pid, full_role in running(directory).items():
        if full_role.endswith(f'/{role}'):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                stat = Path(f'/proc/{pid}/stat').read_text()
                ticks += sum(map(int, stat.rpartition(')')[2].split()[11:15]))
    return ticks / os.sysconf('SC_CLK_TCK')


def memory(pid, name):
    """Return a process's current (``VmRSS``) or peak (``VmHWM``) bytes.

    :raises FileNotFoundError, ProcessLookupError: the process has exited
    """
    for line in Path(f'/proc/{pid}/status').read_text().splitlines():
        if line.startswith(f'{name}:'):
            return 1024 * int(line.split()[1])
    raise ProcessLookupError(f'process {pid} has no {name}')


def end(directory, role=None, number=signal.SIGTERM, grace=10.0):
    """Stop the lab's processes, or only those of one role.

    Sends signal ``number``, then SIGKILL after ``grace`` seconds. On return,
    the sockets and files of the processes are closed. (An exiting process
    disappears from ``running`` before that.)
    """
    while pids := [
        pid
        for pid, process_role in running(directory).items()
        if role is None or process_role == role
    ]:
        _end(pids, number, grace)
        number = signal.SIGKILL


def _end(pids, number, grace):
    """Signal processes, and wait up to ``grace`` seconds for them to exit."""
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


def wait_for(condition, what, seconds=60.0, log=None, interval=0.05):
    """Wait for a condition; on timeout, raise LabError with the log's tail.

    :param interval: seconds between two checks
    """
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            text = ''
            if log is not None and Path(log).exists():
                lines = Path(log).read_text(errors='replace').splitlines()
                text = '\n  ' + '\n  '.join(lines[-12:])
            raise LabError(f'{what}: not within {seconds:.0f} s{text}')
        time.sleep(interval)
