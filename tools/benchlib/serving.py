# SPDX-License-Identifier: Apache-2.0
"""WSGI server configurations for glance-api."""

import dataclasses
import re
import shutil
import sys
from pathlib import Path

_BIN = Path(sys.executable).parent
# As in the operator's guide, except for the process and thread counts.
_UWSGI = """\
[uwsgi]
module = glance.wsgi.api:application
virtualenv = {prefix}
http-socket = {address}
master = true
need-app = true
lazy-apps = true
enable-threads = true
processes = {processes}
threads = {threads}
http-chunked-input = true
add-header = Connection: close
die-on-term = true
"""
_READY = 'WSGI app 0'  # logged by each uWSGI worker when it is ready
_GUNICORN = f"""\
import sys


def post_worker_init(worker):
    print({_READY!r}, file=sys.stderr, flush=True)
"""


def _uwsgi():
    return shutil.which(_BIN / 'uwsgi') or shutil.which('uwsgi')


@dataclasses.dataclass(frozen=True)
class Serving:
    """A WSGI server and its concurrency.

    :ivar program: gunicorn or uwsgi
    :ivar threads: threads per process
    :ivar stands_in: gunicorn replaces uWSGI, which is not installed
    """

    program: str
    processes: int
    threads: int
    stands_in: bool = False

    @classmethod
    def parse(cls, text):
        """Parse a value such as ``uwsgi:8x1``.

        If uWSGI is not installed, gunicorn is used with the same numbers.

        :raises ValueError: the value is invalid
        """
        match = re.fullmatch(r'(uwsgi|gunicorn):([1-9]\d*)x([1-9]\d*)', text)
        if match is None:
            raise ValueError(
                f'invalid server {text}: use uwsgi:PROCESSESxTHREADS or '
                'gunicorn:PROCESSESxTHREADS'
            )
        program, processes, threads = match.groups()
        stands_in = program == 'uwsgi' and _uwsgi() is None
        return cls(
            'gunicorn' if stands_in else program,
            int(processes),
            int(threads),
            stands_in,
        )

    def __str__(self):
        return (
            f'{self.program}:{self.processes}x{self.threads}'
            + ' (uWSGI is not installed)' * self.stands_in
        )

    def command(self, address, folder):
        """Write the server's configuration; return the command that starts it.

        :param address: host:port to listen on
        :param folder: directory for the configuration file
        """
        if self.program == 'uwsgi':
            (folder / 'uwsgi.ini').write_text(
                _UWSGI.format(
                    prefix=sys.prefix,
                    address=address,
                    processes=self.processes,
                    threads=self.threads,
                )
            )
            return [_uwsgi(), '--ini', str(folder / 'uwsgi.ini')]
        (folder / 'gunicorn.py').write_text(_GUNICORN)
        return [
            str(_BIN / 'gunicorn'),
            '-c',
            str(folder / 'gunicorn.py'),
            '-w',
            str(self.processes),
            '--threads',
            str(self.threads),
            '--keep-alive',
            '600',
            '-b',
            address,
            '--log-level',
            'warning',
            'glance.wsgi.api:application',
        ]

    def is_ready(self, log):
        """Return whether all workers have logged that they are ready.

        The port is open long before that.
        """
        return log.read_text(errors='replace').count(_READY) >= self.processes
