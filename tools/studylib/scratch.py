# SPDX-License-Identifier: Apache-2.0
"""A folder for a study's labs, which are taken down even after a kill."""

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


def _clear(folder: Path) -> None:
    for each in folder.iterdir():
        Lab(each).down()
        for disk in filter(Path.is_mount, each.iterdir()):
            processes.check(['umount', '--lazy', disk])
        shutil.rmtree(each)


def keep_logs(lab: Path, out: Path) -> None:
    """Copy the logs of a lab's sites to where they outlast it."""
    out.mkdir(parents=True, exist_ok=True)
    for log in lab.glob('*/log/*.log'):
        shutil.copy(log, out / f'{log.parts[-3]}-{log.name}')


def folder_of(out: Path) -> Path:
    """Return the folder of all runs with the same results.

    It is not beside them, since paths of sockets must be short, and servers
    that run as other users must reach it.
    """
    mark = hashlib.sha256(bytes(out.resolve())).hexdigest()[:8]
    return Path(tempfile.gettempdir()) / f'geo-study-{mark}'


@contextlib.contextmanager
def of(out: Path) -> Iterator[Path]:
    """Yield that folder, empty.

    :raises LabError: another run has it
    """
    folder = folder_of(out)
    folder.mkdir(exist_ok=True)
    with contextlib.ExitStack() as stack:
        handle = os.open(folder, os.O_DIRECTORY | os.O_NOFOLLOW)
        stack.callback(os.close, handle)
        if os.fstat(handle).st_uid != os.geteuid():
            raise processes.LabError(f"{folder} is another user's: remove it")
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise processes.LabError(f'another study works on {out}') from None
        before = signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
        stack.callback(signal.signal, signal.SIGTERM, before)
        stack.callback(folder.rmdir)
        stack.callback(_clear, folder)
        _clear(folder)
        yield folder
