# SPDX-License-Identifier: Apache-2.0
"""A server that opens a metadata backend, forks workers, and exits first.

Run it as ``python -m tests.support.servers.forked_workers URL DIRECTORY HOW``.
Each process lists its acknowledged writes in its own file. The caller reads
standard output until EOF to know that all processes have exited.
"""

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from glance_geo.core import errors
from glance_geo.db import api

MODULE = 'tests.support.servers.forked_workers'
WORKERS = 3
WRITES = 6
#: The ways in which the parent process forks and exits.
HOWS = ('kill', 'exit', 'close', 'child-close', 'threads', 'untold')


def update(store, id, fields):
    """Write until it is acknowledged: a busy server may refuse some."""
    while True:
        try:
            return store.update('image', id, lambda present: fields)
        except errors.BackendUnavailable as error:
            if 'timeout' not in str(error):
                raise


def write(store, directory, name, number):
    """Write to a private record and to a shared record."""
    update(store, f'{name}-{number}', {'name': 'x'})
    update(
        store,
        'shared',
        {f'prop:{name}-{number}': {'value': 'x', 'removed': False}},
    )
    with open(directory / f'{name}.written', 'a') as file:
        file.write(f'{name}-{number}\n')


def work(store, directory, name, parent, url):
    """Write before and after the parent process exits."""
    for number in range(WRITES):
        write(store, directory, name, number)
    while os.getppid() == parent:
        time.sleep(0.01)
    for number in range(WRITES, 2 * WRITES):
        write(store, directory, name, number)
    # Another program opens and closes the backend, and may assume that it was
    # the last user.
    gone = directory / 'outsider.gone'
    if name == 'worker2':
        subprocess.run(
            [
                sys.executable,
                '-W',
                'ignore',
                '-m',
                MODULE,
                url,
                directory,
                'outsider',
            ],
            check=True,
        )
        gone.touch()
    while not gone.exists():
        time.sleep(0.01)
    for number in range(2 * WRITES, 3 * WRITES):
        write(store, directory, name, number)
        time.sleep(0.005)  # other processes exit meanwhile


def threads(store, directory):
    """Keep connections busy while the process forks."""

    def forever(name):
        with contextlib.suppress(errors.BackendUnavailable):
            for number in range(1_000_000):
                write(store, directory, name, number)
                time.sleep(0.01)

    for number in range(2):
        threading.Thread(
            target=forever, args=(f'thread{number}',), daemon=True
        ).start()


def fork(how):
    # Fork like a server written in C, without running Python's fork handlers.
    return ctypes.PyDLL(None).fork() if how == 'untold' else os.fork()


def end(how, store, name):
    if how == 'close':
        store.backend.close()
    if how in ('kill', 'threads', 'untold'):
        os.kill(os.getpid(), signal.SIGKILL)
    sys.exit(0)


def main(url, directory, how):
    directory = Path(directory)
    store = api.load(url, 'paris').records
    if how == 'outsider':
        write(store, directory, 'outsider', 0)
        store.backend.close()
        return
    if how != 'untold':
        write(store, directory, 'master', 0)
    if how == 'threads':
        threads(store, directory)
    master = os.getpid()
    for number in range(WORKERS):
        if fork(how):
            continue
        if how == 'child-close' and number == 0:
            write(store, directory, 'closing', 0)
            store.backend.close()
            sys.exit(0)
        name = f'worker{number}'
        me = os.getpid()
        if number == 1 and fork(how) == 0:
            work(store, directory, 'grandchild', me, url)
            sys.exit(0)
        work(store, directory, name, master, url)
        if number == 2:
            os._exit(0)
        sys.exit(0)
    write(store, directory, 'master', 1)
    written = [
        directory / f'worker{number}.written'
        for number in range(how == 'child-close', WORKERS)
    ]
    while not all(
        path.exists() and len(path.read_text().split()) >= WRITES
        for path in written
    ):
        pid, status = os.waitpid(-1, os.WNOHANG)
        assert status == 0, f'process {pid} failed'
        time.sleep(0.01)
    end(how, store, 'master')


if __name__ == '__main__':
    main(*sys.argv[1:])
