# SPDX-License-Identifier: Apache-2.0
"""Start programs from fork servers that have already imported their modules.

Imports took half of the tests' time: the ``openstack`` client and each Glance
worker need three seconds. For each kind of program, a server imports the
modules once and forks for each start. The child adopts the caller's
environment, working directory and files, and runs the installed script as the
main program.

Problems that need a cold start, such as a late import, are covered by tests
that start programs normally:
``tests/functional/configuration/test_startup.py`` for our programs and
Glance's, ``tests/functional/users/test_client.py`` for the client, and
``tests/functional/configuration/test_site_isolation.py`` for a whole site.
"""

import contextlib
import ctypes
import functools
import gc
import importlib
import json
import logging
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
from importlib import metadata
from pathlib import Path

import stevedore
from cliff import help
from geolab import isolation

from tests import ROOT
from tests.support.harness import library_costs

# Gunicorn is not preloaded: it records the working directory on import.
_GLANCE = (
    'barbicanclient.v1.client',
    'castellan.key_manager.barbican_key_manager',
    'geolab.tokens',
    'glance.api.middleware.cache',
    'glance.api.middleware.context',
    'glance.api.middleware.version_negotiation',
    'glance.api.v2.router',
    'glance.cmd.manage',
    'glance.common.wsgi_app',
    'glance_geo.db.api',
    'glance_geo.db.backends.sqlite.backend',
    'glance_geo.plugins.config_source',
    'glance_geo.plugins.geo_store',
    'glance_geo.replication.rpc.local_client',
    'glance_geo.rest.routes',
    'glance_store._drivers.s3',
    'glance_store._drivers.swift.store',
    'oslo_messaging._drivers.impl_rabbit',
)
_OURS = (
    'castellan.options',
    'glance.db.sqlalchemy.api',
    'glance_geo.cmd.agent',
    'glance_geo.cmd.main',
    'glance_geo.db.api',
    'glance_geo.db.backends.redis.backend',
    'glance_geo.db.backends.sqlite.backend',
    'glance_geo.db.migration.metadef_files',
    'glance_geo.plugins.config_source',
    'glance_geo.replication.agent',
    'glance_geo.replication.rpc.local_client',
)
IMPORTS = {
    'glance-geo': _OURS,
    'glance-geo-agent': _OURS,
    'glance-manage': _GLANCE,
    'gunicorn': _GLANCE,
    'openstack': ('openstackclient.image.v2.image', 'openstackclient.shell'),
}
"""The modules to preload, by program name. A shared server takes the name of
its first program, because cliff caches that name.
"""

# Reserves space in the server's environment, which children overwrite with
# their own.
_PLACE = 'GLANCE_GEO_TEST_PLACE'
_PLACE_BYTES = 32_768
_MOST_BYTES = 100_000

SERVER_PIDS: set[int] = set()
"""The fork servers that this process has started."""


class Process:
    """A running program, with the parts of ``subprocess.Popen`` that tests
    use.
    """

    def __init__(self, server, request, files):
        local_end, remote_end = socket.socketpair(
            socket.AF_UNIX, socket.SOCK_SEQPACKET
        )
        with remote_end:
            socket.send_fds(
                server,
                [json.dumps(request).encode()],
                [remote_end.fileno(), *files],
            )
        self._answers = local_end
        self.returncode = None
        self.pid = self._answer()

    def _answer(self):
        answer = self._answers.recv(32)
        if not answer:
            raise RuntimeError('the server of preloaded programs ended')
        return int(answer)

    def poll(self):
        """Return the exit status, or None while the program runs."""
        if self.returncode is None:
            if select.select([self._answers], [], [], 0)[0]:
                self.wait()
        return self.returncode

    def wait(self):
        """Return the exit status once the program has ended."""
        if self.returncode is None:
            self.returncode = self._answer()
            self._answers.close()
        return self.returncode


def start(
    command,
    stdin=None,
    stdout=None,
    stderr=None,
    env=None,
    cwd=None,
    start_new_session=False,
    preload_as=None,
):
    """Like ``subprocess.Popen``, but use a fork server for known programs.

    :param preload_as: the command is any Python script, and starts with the
        modules of this known program
    """
    name = preload_as or Path(command[0]).name
    script = Path(sys.executable).with_name(name)
    if preload_as:
        script = Path(command[0])
    environment = dict(os.environ if env is None else env)
    if (
        name not in IMPORTS
        or command[0] not in (name, str(script))
        or not script.exists()
    ):
        return subprocess.Popen(
            command,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            env=env,
            cwd=cwd,
            start_new_session=start_new_session,
        )
    server = _server(
        IMPORTS[name],
        # Python reads these before anything is imported.
        tuple(
            (key, value)
            for key, value in sorted(environment.items())
            if key.startswith('PYTHON')
        ),
    )
    with open(os.devnull, 'r+b') as nothing:
        files = [
            number
            if file is None
            else nothing.fileno()
            if file == subprocess.DEVNULL
            else file
            if isinstance(file, int)
            else file.fileno()
            for number, file in enumerate((stdin, stdout, stderr))
        ]
        return Process(
            server,
            {
                'argv': [str(script), *map(str, command[1:])],
                'environment': environment,
                'cwd': str(cwd or os.getcwd()),
                'session': start_new_session,
            },
            files,
        )


def run_python(source, directory, **variables):
    """Run Python code in a directory, with Glance's modules preloaded.

    :param variables: additional environment variables
    :returns: a ``subprocess.CompletedProcess`` with text output
    """
    script, out, err = (directory / f'program.{x}' for x in ('py', '1', '2'))
    script.write_text(source)
    with out.open('w') as stdout, err.open('w') as stderr:
        status = start(
            [str(script)],
            stdout=stdout,
            stderr=stderr,
            env={**os.environ, 'PYTHONWARNINGS': 'ignore', **variables},
            cwd=directory,
            preload_as='glance-manage',
        ).wait()
    return subprocess.CompletedProcess(
        script, status, out.read_text(), err.read_text()
    )


@functools.cache
def _server(imports, variables):
    """Start a fork server; return the socket for requests.

    The server exits when this process closes the socket.
    """
    local_end, remote_end = socket.socketpair(
        socket.AF_UNIX, socket.SOCK_SEQPACKET
    )
    with remote_end:
        server = subprocess.Popen(
            [
                sys.executable,
                *('-m', __name__),
                str(remote_end.fileno()),
                next(name for name in IMPORTS if IMPORTS[name] == imports),
                *imports,
            ],
            pass_fds=[remote_end.fileno()],
            stdin=subprocess.DEVNULL,
            cwd=ROOT,
            env={
                **isolation.environment(),
                **dict(variables),
                _PLACE: ' ' * _PLACE_BYTES,
            },
            start_new_session=True,
        )
    SERVER_PIDS.add(server.pid)
    return local_end


# -- in the server ------------------------------------------------------------
def _serve(request_socket):
    """Fork for each request; return the request, in the child."""
    running = {}
    while True:
        for ready in select.select([request_socket, *running], [], [])[0]:
            if ready is request_socket:
                text, files, *_ = socket.recv_fds(
                    request_socket, _MOST_BYTES, 4
                )
                if not text:
                    sys.exit()
                pid = os.fork()
                if not pid:
                    return json.loads(text), files[1:]
                for file in files[1:]:
                    os.close(file)
                answers = socket.socket(fileno=files[0])
                answers.send(str(pid).encode())
                running[os.pidfd_open(pid)] = pid, answers
            else:
                pid, answers = running.pop(ready)
                os.close(ready)
                status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
                with answers:
                    try:
                        answers.send(str(status).encode())
                    except OSError:
                        pass  # the caller has exited or closed its socket


def _take_over(request, files):
    """Adopt the caller's files, session, directory and environment."""
    for number, file in enumerate(files):
        os.dup2(file, number)
    os.closerange(3, os.sysconf('SC_OPEN_MAX'))
    # Background jobs of a shell inherit an ignored SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if request['session']:
        os.setsid()
    os.chdir(request['cwd'])
    os.environ.clear()
    os.environ.update(request['environment'])
    _show_environment()
    if place := os.environ.get(isolation.CONFIG_DIR_VARIABLE):
        isolation.redirect_directories(place)


def _show_environment():
    """Let /proc show this process's environment, not the server's.

    Labs find their processes by it.
    """
    fields = Path('/proc/self/stat').read_text().rpartition(')')[2].split()
    first, end = int(fields[47]), int(fields[48])
    text = b''.join(
        name + b'=' + value + b'\0' for name, value in os.environb.items()
    )
    if len(text) > end - first:
        raise SystemExit(f'an environment of more than {_PLACE_BYTES} bytes')
    ctypes.memmove(first, text.ljust(end - first, b'\0'), end - first)


class _EntryPoints(dict):
    """All installed entry points by group, in place of stevedore's cache.

    That cache depends on ``sys.path``, to which gunicorn adds the lab's
    directory. Each worker would spend a second on building it again.
    """

    def __init__(self):
        installed = metadata.entry_points()
        super().__init__(
            (group, [*installed.select(group=group)])
            for group in installed.groups
        )

    def __contains__(self, group):
        return True

    def __missing__(self, group):
        return []


def _main():
    """Import the modules and serve. Returns only in a forked child."""
    _, request_socket, program, *imports = sys.argv
    sys.argv[:] = [program]
    stevedore.ExtensionManager.ENTRY_POINT_CACHE = _EntryPoints()
    for name in imports:
        # The program itself handles or reports a missing module.
        with contextlib.suppress(ImportError):
            importlib.import_module(name)
    library_costs.reduce()
    if program == 'openstack':
        # The client imports all commands, even to run only one.
        client = metadata.distribution('python-openstackclient')
        for entry in client.entry_points:
            entry.load()
    if program == 'glance-geo':
        # Importing Glance makes oslo.log add a log handler if there is none.
        # Our commands and the agent set up their own handlers.
        logging.getLogger().handlers.clear()
    # cliff caches which packages provide its commands.
    help.HelpCommand(None, None).get_epilog()
    gc.freeze()  # collections would copy the memory that children share
    request, files = _serve(socket.socket(fileno=int(request_socket)))
    _take_over(request, files)
    sys.argv[:] = request['argv']


if __name__ == '__main__':
    sys.path[0] = str(Path(sys.executable).parent)
    _main()
    runpy.run_path(sys.argv[0], run_name='__main__')
