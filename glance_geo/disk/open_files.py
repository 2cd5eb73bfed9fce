# SPDX-License-Identifier: Apache-2.0
"""Who has files open."""

import contextlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

_PROCESSES = Path('/proc')
_REMOVED = ' (deleted)'


class User(NamedTuple):
    """A process, and one of its files."""

    process: int
    name: str
    path: str


def users(paths: Iterable[str]) -> Iterator[User]:
    """Yield the other processes that have some files open, or files in some
    folders: also those that were removed, which they go on writing to.

    Nobody is seen where the kernel does not tell: other users' processes,
    unless root asks, and those of other systems than Linux.
    """
    names = {os.path.realpath(path) for path in paths}
    folders = tuple(f'{name}/' for name in names)
    for process in _PROCESSES.glob('[0-9]*'):
        if int(process.name) == os.getpid():
            continue
        # Processes and files go while one looks.
        with contextlib.suppress(OSError):
            for file in (process / 'fd').iterdir():
                with contextlib.suppress(OSError):
                    path = os.readlink(file).removesuffix(_REMOVED)
                    if path in names or path.startswith(folders):
                        name = (process / 'comm').read_text().strip()
                        yield User(int(process.name), name, path)
                        break
