# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin that fails test modules which leak threads or processes.

A leaked thread or process competes with every later test for the CPU, so the
failure that it causes appears far from its cause. The check runs after each
module. Resources that are meant to outlive a module are exempt: those started
by package or session fixtures, and those started within ``shared()``.

A module also fails if one of glance_geo's default directories appears.
"""

import contextlib
import gc
import os
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from geolab import processes

from tests.support.harness import preloaded
from tests.support.harness.polling import poll

EXIT_SECONDS = 30
"""How long a thread or process that was asked to stop may take to exit."""

DEFAULT_DIRECTORIES = [
    f'{parent}/glance-geo' for parent in ('/etc', '/run', '/var/lib')
]

Resource = threading.Thread | str
"""A thread, or the description of a process or a lab."""

_shared: set[Resource] = set()
_session_cleanup = contextlib.ExitStack()


@contextlib.contextmanager
def shared() -> Iterator[None]:
    """Exempt the threads and processes that the block starts."""
    before = _running()
    try:
        yield
    finally:
        _shared.update(_running() - before)


def stop_after_session(stop: Callable[[], object]) -> None:
    """Call ``stop`` after the last test of this process.

    ``atexit`` is too late: pytest-xdist kills workers that are slow to exit.
    """
    _session_cleanup.callback(stop)


def pytest_sessionfinish():
    _session_cleanup.close()


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef):
    if fixturedef.scope not in ('package', 'session'):
        return (yield)
    with shared():
        return (yield)


@pytest.fixture(scope='module', autouse=True)
def no_leaks(request):
    """Fail unless all threads and processes of the module have exited."""
    before = _running()
    yield

    def leaked():
        return _running() - before - _shared

    if leaked():
        gc.collect()  # an unreferenced executor stops its threads
    poll(lambda: not leaked(), EXIT_SECONDS, 0.02)
    if descriptions := sorted(map(_describe, leaked())):
        pytest.fail(
            f'{request.node.nodeid} left these running; stop them in the '
            f'test or fixture that starts them:\n' + '\n'.join(descriptions),
            pytrace=False,
        )


@pytest.fixture(scope='module', autouse=True)
def no_default_directories(request):
    """Fail if the module creates a directory that belongs to a real site."""
    absent = [path for path in DEFAULT_DIRECTORIES if not os.path.exists(path)]
    yield
    if created := list(filter(os.path.exists, absent)):
        pytest.fail(
            f'{request.node.nodeid} or a module in another worker created '
            f'{", ".join(created)}: remove it, and use paths below tmp_path',
            pytrace=False,
        )


def _running() -> set[Resource]:
    return {*_threads(), *_processes()}


def _threads() -> Iterator[threading.Thread]:
    # Python also lists threads that it did not start, even after they exit.
    for thread in threading.enumerate():
        if thread.ident in sys._current_frames():
            yield thread


def _processes() -> Iterator[str]:
    """Yield a description of each child process that is alive.

    A lab counts as one resource, because tests restart its processes.
    """
    for parent in (os.getpid(), *preloaded.SERVER_PIDS):
        for pid in _children(parent) - preloaded.SERVER_PIDS:
            try:
                command = Path(f'/proc/{pid}/cmdline').read_bytes()
                environment = Path(f'/proc/{pid}/environ').read_bytes()
            except OSError:
                continue
            # A zombie has no command line. The helpers of multiprocessing
            # have no public way to stop them, and exit with this process.
            if not command or b'from multiprocessing.' in command:
                continue
            _, mark, rest = environment.partition(
                f'{processes.MARK}='.encode()
            )
            if mark:
                yield 'lab ' + os.fsdecode(rest.partition(b'\0')[0])
            else:
                yield f'process {pid}'


def _children(parent: int) -> set[int]:
    pids = set()
    for path in Path(f'/proc/{parent}/task').glob('*/children'):
        with contextlib.suppress(OSError):  # the thread has exited
            pids.update(map(int, path.read_text().split()))
    return pids


def _describe(resource: Resource) -> str:
    if isinstance(resource, threading.Thread):
        frame = sys._current_frames().get(resource.ident)
        stack = traceback.extract_stack(frame) if frame else []
        calls = ' > '.join(
            f'{Path(call.filename).name}:{call.lineno}' for call in stack[2:]
        )
        return f'thread {resource.name}: {calls}'
    kind, _, pid = resource.partition(' ')
    if kind == 'process':
        with contextlib.suppress(OSError):
            command = Path(f'/proc/{pid}/cmdline').read_text()
            return f'{resource}: ' + command.replace('\0', ' ')
    return resource
