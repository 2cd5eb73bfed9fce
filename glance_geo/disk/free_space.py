# SPDX-License-Identifier: Apache-2.0
"""Checks free disk space before it runs out.

Metadata, chunks, staged uploads and exports can share one disk. Non-essential
writers stop early, because operations that free space need some free space
themselves.
"""

import os
from collections.abc import Iterable
from typing import IO

from glance_geo.core import errors, units

RESERVE = 64 * 1024 * 1024
"""The free space in bytes that an export must leave for the site's own
operation.
"""
_CHECK_INTERVAL_BYTES = 1024 * 1024


def free(path: str | os.PathLike[str] | int) -> int:
    """Return the bytes available to unprivileged users on the file system that
    contains a path or an open file descriptor.
    """
    stats = os.statvfs(path)
    return stats.f_bavail * stats.f_frsize


def write(pieces: Iterable[bytes], file: IO[bytes], label: str) -> None:
    """Write data to a file, but stop before the disk becomes full.

    :param pieces: the data, in consecutive blocks
    :param label: name of the file in the error message
    :raises DiskFull: the free space fell below ``RESERVE``
    """
    written = 0
    for piece in pieces:
        written += len(piece)
        if written >= _CHECK_INTERVAL_BYTES:
            written = 0
            if free(file.fileno()) < RESERVE:
                raise errors.DiskFull(
                    f'cannot write {label}: its disk has less than '
                    f'{units.size(RESERVE)} of free space, which is reserved '
                    'for the site. Write the file to another disk'
                )
        file.write(piece)
