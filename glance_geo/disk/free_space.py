# SPDX-License-Identifier: Apache-2.0
"""What is left of a disk, looked at before it is gone.

Several things grow on one disk: metadata, chunks, what is staged, what is
exported. Each that can wait stops while there is room for those that free
space, which need some for it.
"""

import os
from collections.abc import Iterable
from typing import IO

from glance_geo.core import errors, units

RESERVE = 64 * 1024 * 1024
"""What a file that somebody asked for leaves to what a site needs."""
_LOOK_AGAIN = 1024 * 1024


def free(path: str | os.PathLike[str] | int) -> int:
    """Return the bytes that may still be written to the disk of a path, or of
    an open file."""
    found = os.statvfs(path)
    return found.f_bavail * found.f_frsize


def write(
    pieces: Iterable[bytes], file: IO[bytes], what: str, reserve: int = RESERVE
) -> None:
    """Write to a file, as long as its disk has room.

    :param what: the file, as its reader knows it
    :raises DiskFull: the rest would take what others need
    """
    written = 0
    for piece in pieces:
        written += len(piece)
        if written >= _LOOK_AGAIN:
            written = 0
            if free(file.fileno()) < reserve:
                raise errors.DiskFull(
                    f'{what}: its disk has less than {units.size(reserve)} '
                    f'left, which the site may need; name a file on another '
                    f'one'
                )
        file.write(piece)
