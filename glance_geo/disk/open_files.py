# SPDX-License-Identifier: Apache-2.0
"""Finds the processes that have given files open, by scanning /proc."""

import contextlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

_PROCESSES = Path('/proc')
_REMOVED = ' (deleted)'


class OpenFile(NamedTuple):
    """An open file, with the ID and the command name of the process that has
    it open.
    """

    process: int
    name: str
    path: str


def find_open_files(paths: Iterable[str]) -> Iterator[OpenFile]:
    """Yield one open file for each other process that uses one of ``paths``,
    or a file below one of them.

    Deleted files are included, because a process can still write to them. Only
    Linux is supported, and only root can see the processes of other users.
    """
    names = {os.path.realpath(path) for path in paths}
    directories = tuple(f'{name}/' for name in names)
    for process in _PROCESSES.glob('[0-9]*'):
        if int(process.name) == os.getpid():
            continue
        # Processes can exit and close files during the scan.
        with contextlib.suppress(OSError):
            for file in (process / 'fd').iterdir():
                with contextlib.suppress(OSError):
                    path = os.readlink(file).removesuffix(_REMOVED)
                    if path in names or path.startswith(directories):
                        name = (process / 'comm').read_text().strip()
                        yield OpenFile(int(process.name), name, path)
                        break
