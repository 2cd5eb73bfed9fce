# SPDX-License-Identifier: Apache-2.0
"""A working directory for a study's labs, cleaned up even after a kill."""

import contextlib
import fcntl
import hashlib
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from geolab import processes
from geolab.lab import Lab


def _clear(directory: Path) -> None:
    for lab_dir in directory.iterdir():
        Lab(lab_dir).down()
        for disk in filter(Path.is_mount, lab_dir.iterdir()):
            processes.check(['umount', '--lazy', disk])
        shutil.rmtree(lab_dir)


def keep_logs(lab: Path, out: Path) -> None:
    """Copy the logs of a lab's sites to the directory ``out``."""
    out.mkdir(parents=True, exist_ok=True)
    for log in lab.glob('*/log/*.log'):
        shutil.copy(log, out / f'{log.parts[-3]}-{log.name}')


def directory_of(out: Path) -> Path:
    """Return the working directory of all runs that write results to ``out``.

    It is in the temporary directory because socket paths must be short, and
    servers that run as other users need access.
    """
    mark = hashlib.sha256(bytes(out.resolve())).hexdigest()[:8]
    return Path(tempfile.gettempdir()) / f'geo-study-{mark}'


@contextlib.contextmanager
def of(out: Path) -> Iterator[Path]:
    """Lock and empty the working directory for ``out``, and yield it.

    :raises LabError: another run or another user owns the directory
    """
    directory = directory_of(out)
    directory.mkdir(exist_ok=True)
    with contextlib.ExitStack() as stack:
        handle = os.open(directory, os.O_DIRECTORY | os.O_NOFOLLOW)
        stack.callback(os.close, handle)
        if os.fstat(handle).st_uid != os.geteuid():
            raise processes.LabError(
                f'{directory} belongs to another user: remove it'
            )
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise processes.LabError(f'another study is using {out}') from None
        before = signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
        stack.callback(signal.signal, signal.SIGTERM, before)
        stack.callback(directory.rmdir)
        stack.callback(_clear, directory)
        _clear(directory)
        yield directory
