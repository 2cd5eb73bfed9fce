# SPDX-License-Identifier: Apache-2.0
"""Gives the files that root creates to the owner of their parent directory.

Operators run commands as root, and the resulting files must remain usable by
the service user. All files and directories of this package are therefore
created through this module. SQLite does the same for the auxiliary files of a
database.
"""

import errno
import functools
import os
import pwd
import secrets
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any


def _name(user: int) -> str:
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return f'#{user}'


def non_root_owner(directory: str | os.PathLike[str]) -> str | None:
    """Return the name of a directory's owner if this process runs as root and
    the owner is another user.

    Returns None otherwise, or if the directory does not exist.
    """
    try:
        owner = os.stat(directory).st_uid
    except OSError:
        return None
    return _name(owner) if os.geteuid() == 0 != owner else None


def permission_hint(
    path: str | os.PathLike[str], needs: int = os.R_OK | os.W_OK
) -> str:
    """Return a hint about file ownership to append to an error message, or ''
    if permissions are not the problem.

    :param needs: the access that is needed if the path exists, as a mode for
        ``os.access``
    """
    missing, existing = None, Path(path).absolute()
    while not os.path.lexists(existing) and existing != existing.parent:
        missing, existing = existing, existing.parent
    if (
        os.access(existing, needs | os.X_OK * existing.is_dir())
        or os.statvfs(existing).f_flag & os.ST_RDONLY
    ):
        return ''
    user, owner = _name(os.geteuid()), _name(existing.lstat().st_uid)
    problem = (
        f'{existing} is owned by {owner}, but this process runs as {user}'
    )
    if missing is not None and os.access(existing, os.X_OK):
        return (
            f'; {problem}: create {missing} and make {user} its owner (chown)'
        )
    return f'; {problem}: give {user} access to it (chown, chgrp)'


def inherit_owner(
    path: str | os.PathLike[str], descriptor: int | None = None
) -> None:
    """Change the owner of a root-owned file to the owner of its directory.

    Does nothing unless this process runs as root. The call is idempotent.

    :param descriptor: the file's descriptor, if it is open
    """
    if os.geteuid() != 0:
        return
    owner = os.stat(os.path.dirname(os.path.abspath(path)))
    target = path if descriptor is None else descriptor
    file_stat = os.lstat(path) if descriptor is None else os.fstat(descriptor)
    if file_stat.st_uid == 0 and not stat.S_ISCHR(file_stat.st_mode):
        os.chown(target, owner.st_uid, owner.st_gid)


def opener(path: str, flags: int, mode: int = 0o666) -> int:
    """Open a file like ``os.open``, and give a file that root creates to the
    owner of its directory.

    This function can be passed as the ``opener`` argument of ``open``.
    """
    descriptor = os.open(path, flags, mode)
    if flags & os.O_CREAT:
        try:
            inherit_owner(path, descriptor)
        except BaseException:
            os.close(descriptor)
            raise
    return descriptor


def opener_with_mode(mode: int) -> Callable[[str, int], int]:
    """Return an ``opener`` for ``open`` that creates files with the
    permissions ``mode`` and with the owner of their directory.
    """
    return functools.partial(opener, mode=mode)


def run_as_owner(directory: str | os.PathLike[str]) -> dict[str, Any]:
    """Return the keyword arguments that make ``subprocess.run`` run a program
    as a directory's owner.

    The result is empty unless this process runs as root and another user owns
    the directory.
    """
    directory_stat = os.stat(directory)
    if os.geteuid() != 0 or directory_stat.st_uid == 0:
        return {}
    return {
        'user': directory_stat.st_uid,
        'group': directory_stat.st_gid,
        'extra_groups': [],
    }


def make_directory(path: str | os.PathLike[str], mode: int = 0o750) -> None:
    """Create a directory and any missing parents. If root creates them, each
    gets the owner of its parent.
    """
    directory = Path(path).absolute()
    if directory.is_dir():
        return
    make_directory(directory.parent, mode)
    directory.mkdir(mode=mode, exist_ok=True)
    inherit_owner(directory)


def check_directory(path: str | os.PathLike[str]) -> None:
    """Check that this process may write to a directory, or may create it.

    Nothing is created. An existing directory on a read-only disk is accepted,
    because the services start there.

    :raises OSError: a file is in the way, or a permission is missing
    """
    directory = Path(path).absolute()
    existing = next(filter(os.path.lexists, (directory, *directory.parents)))
    if not existing.is_dir():
        code = errno.ENOTDIR
    elif permission_hint(directory):
        code = errno.EACCES
    elif existing != directory and os.statvfs(existing).f_flag & os.ST_RDONLY:
        code = errno.EROFS
    else:
        return
    raise OSError(code, os.strerror(code), str(directory))


def make_database(path: str | os.PathLike[str]) -> None:
    """Create an empty SQLite database file that belongs to its directory's
    owner.

    Does nothing if the file exists or this process does not run as root. The
    file is never opened, because closing it would release SQLite's locks in
    this process, and it never appears at ``path`` as owned by root.
    """
    if os.geteuid() != 0 or os.path.exists(path):
        return
    temporary = f'{os.fspath(path)}.{secrets.token_hex(4)}'
    os.mknod(temporary, 0o644 | stat.S_IFREG)
    try:
        inherit_owner(temporary)
        os.link(temporary, path)
    except FileExistsError:
        pass  # another process created it first
    finally:
        os.unlink(temporary)
