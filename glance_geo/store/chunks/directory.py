# SPDX-License-Identifier: Apache-2.0
"""The folder of a chunk store: whether it may be used, and how full it is."""

from __future__ import annotations

import errno
import os
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from glance_geo.core import errors
from glance_geo.disk import ownership

FORMAT = 'glance_geo chunk store 2\n'
# Locks and fsync of these can't be trusted across hosts.
_NETWORK = frozenset(
    (
        'nfs',
        'nfs4',
        'cifs',
        'smb3',
        'smbfs',
        'ceph',
        'glusterfs',
        'afs',
        'fuse.sshfs',
        'fuse.glusterfs',
        'fuse.ceph',
        'fuse.s3fs',
        'lustre',
        'beegfs',
        'gpfs',
        'ocfs2',
        'gfs2',
    )
)
# Room that writers may not take: the index and collections need it.
RESERVE = 32 * 1024 * 1024


def file_system(path: Path) -> str:
    """Return the type of the file system that holds a path."""
    best, kind = '', ''
    with open('/proc/self/mounts') as mounts:
        for line in mounts:
            _, point, found, *_ = line.split(' ')
            point = point.replace('\\040', ' ')
            if Path(point) in (path, *path.parents) and len(point) >= len(
                best
            ):
                best, kind = point, found
    return kind


@contextmanager
def disk_errors(what: str) -> Iterator[None]:
    """Turn what the system says into errors that name the folder."""
    try:
        yield
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            raise errors.StoreFull(f'{what}: {error.strerror}') from error
        advice = (
            ownership.advice(error.filename)
            if isinstance(error, PermissionError) and error.filename
            else ''
        )
        raise errors.StoreUnusable(
            f'{what}: {error.strerror}{advice}'
        ) from error


def sync_folder(path: Path) -> None:
    """Return when the names in a folder are on stable storage."""
    folder = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)


class StoreFolder:
    """Paths in the folder, which is made if need be.

    :param owner: the one store that may use it (store and node); a folder
        that another one uses is refused
    :raises StoreUnusable: it is not writable, lies on a network file
        system, belongs to another store, or holds something else
    """

    def __init__(self, path: str | os.PathLike[str], owner: str):
        self.path = Path(path).absolute()
        self.packs = self.path / 'packs'
        self.sessions = self.path / 'sessions'
        self.index = self.path / 'index.db'
        with disk_errors(f'geo_store_datadir {self.path}'):
            for each in (self.path, self.packs, self.sessions):
                ownership.make_folder(each)
            kind = file_system(self.path)
            if kind in _NETWORK:
                raise errors.StoreUnusable(
                    f'geo_store_datadir {self.path} is on {kind}: a chunk '
                    f'store needs a local file system'
                )
            self._check_format()
            if owner:
                self._check_owner(owner)

    def _put(self, name: str, text: str) -> None:
        temporary = self.path / f'{name}.{uuid.uuid4().hex}'
        with open(temporary, 'w', opener=ownership.opener) as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(self.path / name)
        sync_folder(self.path)

    def _check_format(self) -> None:
        marker = self.path / 'format'
        # In this order: another process may be making the store right now.
        begun = self.index.exists()
        if not marker.exists():
            if begun:
                raise errors.StoreUnusable(
                    f'geo_store_datadir {self.path}: no format marker'
                )
            self._put('format', FORMAT)
        found = marker.read_text(errors='replace')
        if found != FORMAT:
            raise errors.StoreUnusable(
                f'geo_store_datadir {self.path} holds {found.strip()!r}; '
                f'this release reads {FORMAT.strip()!r}'
            )

    def _check_owner(self, owner: str) -> None:
        marker = self.path / 'owner'
        if not marker.exists():
            self._put('owner', f'{owner}\n')
        found = marker.read_text(errors='replace').strip()
        if found != owner:
            raise errors.StoreUnusable(
                f'geo_store_datadir {self.path} belongs to store {found}, '
                f'this is {owner}: give each store a folder of its own. If '
                f'the node was renamed, remove {marker}'
            )

    def refuse_new_index(self) -> None:
        """Refuse to begin an empty index beside packs.

        :raises StoreUnusable: saying how to make the index anew
        """
        if next(self.pack_paths(), None) is not None:
            raise errors.StoreUnusable(
                f'{self.index} is missing or empty, but there are packs: '
                f'"glance-geo store rebuild-index" makes it anew from them'
            )

    def pack_paths(self) -> Iterator[Path]:
        return self.packs.glob('*.pack')

    def pack_sizes(self) -> dict[str, int]:
        """Return the size of each pack; looks at all of them."""
        sizes = {}
        with os.scandir(self.packs) as found:
            for entry in found:
                file, _, suffix = entry.name.rpartition('.')
                if suffix == 'pack':
                    with suppress(FileNotFoundError):
                        sizes[file] = entry.stat().st_size
        return sizes

    def pack_size(self, file: str) -> int:
        """Return the size of one pack; 0 if there is none."""
        try:
            return (self.packs / f'{file}.pack').stat().st_size
        except FileNotFoundError:
            return 0

    def free(self) -> int:
        """Return the bytes that writers may still take from the disk."""
        found = os.statvfs(self.path)
        return found.f_bavail * found.f_frsize - RESERVE
