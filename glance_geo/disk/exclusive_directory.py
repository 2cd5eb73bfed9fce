# SPDX-License-Identifier: Apache-2.0
"""Folders that one command fills at a time, and nothing else does."""

import contextlib
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

from glance_geo.core import errors
from glance_geo.disk import ownership

_LOCK = 'lock'


def _not_linked(path: str, flags: int) -> int:
    # Whoever prepared the folder must not choose what root writes to.
    return ownership.opener(path, flags | os.O_NOFOLLOW, 0o600)


@contextlib.contextmanager
def locked(folder: Path, what: str) -> Iterator[None]:
    """Make a folder if need be, and keep others out of it that would fill it.

    :param what: is made in it, such as "backup"
    :raises ConfigurationInvalid: it holds something else, or another command
        is at work there
    """
    ownership.make_folder(folder, 0o700)
    # A new ext4 file system has a lost+found directory.
    found = {path.name for path in folder.iterdir()} - {'lost+found'}
    if found and _LOCK not in found:
        raise errors.ConfigurationInvalid(
            f'{folder} holds something else ({min(found)}): name an empty '
            f'folder, or one that a {what} made'
        )
    # First of all: by it the next command knows the folder, however soon this
    # one ends.
    with open(folder / _LOCK, 'a', opener=_not_linked) as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise errors.ConfigurationInvalid(
                f'another {what} is being made in {folder}: wait for it'
            ) from error
        yield
