# SPDX-License-Identifier: Apache-2.0
"""Backs up the packs of a chunk store while it is in use, and restores them.

Copying needs no lock. Packs are append-only, and their indexed part is
durable. Compaction syncs and indexes a new pack before it removes the old one.
So if no pack disappeared after the packs were listed, the backup contains
every chunk that was stored at that time.
"""

from __future__ import annotations

import dataclasses
import os
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO

import blake3

from glance_geo.core import backups, errors, units
from glance_geo.core.backups import BackupFile
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.disk import free_space, ownership
from glance_geo.store.chunks import consistency, packs
from glance_geo.store.chunks.directory import StoreDirectory, sync_directory
from glance_geo.store.chunks.shared_state import StoreState

_PIECE = 1024 * 1024
_NAME = 'name'


@dataclasses.dataclass(frozen=True)
class PackBackupResult:
    """The result of copying a chunk store's packs into a backup directory.

    :ivar packs: all pack files that belong to the backup
    :ivar copied_bytes: bytes copied in this run, excluding reused files
    :ivar lost: names of the packs that are missing or truncated in the store
    :ivar store: id of the store, which changes when its index is rebuilt
    :ivar repaired: damaged files of an earlier backup that were copied again
    """

    packs: Sequence[BackupFile]
    copied_bytes: int
    lost: Sequence[str]
    store: str
    repaired: Sequence[str]


def _pieces(file: IO[bytes], length: int) -> Iterator[bytes]:
    while length > 0 and (piece := file.read(min(length, _PIECE))):
        length -= len(piece)
        yield piece


def digest(path: Path) -> str:
    """Return the BLAKE3 hash of a file, in hex.

    :raises OSError: the file is missing or unreadable
    """
    hasher = blake3.blake3()
    with open(path, 'rb') as file:
        for piece in _pieces(file, os.fstat(file.fileno()).st_size):
            hasher.update(piece)
    return hasher.hexdigest()


def _copy(source: IO[bytes], length: int, target: Path, mode: int) -> str:
    """Copy the first ``length`` bytes of a file, and return their BLAKE3 hash.

    The target appears only when it is complete and synced. The caller must
    sync the directory.
    """
    hasher = blake3.blake3()

    def hashed() -> Iterator[bytes]:
        for piece in _pieces(source, length):
            hasher.update(piece)
            yield piece

    part = target.with_name(f'{target.name}{packs.TEMPORARY_SUFFIX}')
    try:
        with open(part, 'wb', opener=ownership.opener_with_mode(mode)) as file:
            free_space.write(hashed(), file, str(target.parent))
            file.flush()
            os.fsync(file.fileno())
        part.replace(target)
    except BaseException:
        part.unlink(missing_ok=True)
        raise
    return hasher.hexdigest()


class _PackCopier:
    """Copies packs into a backup directory, skipping those that are already
    there.
    """

    def __init__(
        self, store: StoreState, directory: Path, digests: dict[str, str]
    ):
        self._store = store
        self._directory = directory
        self._digests = digests
        self._verified: dict[str, str] = {}
        self.copied_bytes = 0
        self.repaired: list[str] = []
        self.truncated: set[str] = set()

    def save(self, file: str, indexed_bytes: int) -> BackupFile:
        """Copy the indexed part of a pack.

        :raises FileNotFoundError: the pack is lost, or was removed after it
            was listed
        """
        present = self._find_existing(file, indexed_bytes)
        if present is not None:
            return present
        with open(
            self._store.directory.packs / f'{file}.pack', 'rb'
        ) as source:
            size = min(indexed_bytes, os.fstat(source.fileno()).st_size)
            if size < indexed_bytes:
                self.truncated.add(file)
            name = backups.pack_name(file, size)
            self._verified[name] = _copy(
                source, size, self._directory / name, 0o600
            )
            self.copied_bytes += size
            return BackupFile(name, size, self._verified[name])

    def _find_existing(self, file: str, size: int) -> BackupFile | None:
        """Return the intact copy that an earlier backup made, or None.

        A damaged copy is renamed, because it may still have chunks that the
        store has lost.
        """
        name = backups.pack_name(file, size)
        path = self._directory / name
        if name not in self._verified:
            try:
                actual = digest(path)
            except FileNotFoundError:
                return None
            except OSError:  # A bad sector: the new copy replaces the file.
                self.repaired.append(name)
                return None
            if path.stat().st_size != size or actual != self._digests.get(
                name, actual
            ):
                path.rename(_unused_name(path))
                self.repaired.append(name)
                return None
            self._verified[name] = actual
        return BackupFile(name, size, self._verified[name])


def _unused_name(path: Path) -> Path:
    name = backups.pack_name(uuid.uuid4().hex, path.stat().st_size)
    return path.with_name(name)


def retain(path: Path, current: Iterable[BackupFile]) -> BackupFile:
    """Carry a pack file of an earlier backup over into the next backup.

    :param current: the other packs of the next backup. If one of them is a
        copy of the same pack, the retained file is copied to a new name, so
        that both are restored.
    :returns: the entry to list in the next backup
    """
    size = path.stat().st_size
    pack = backups.original_pack_name(path.name)
    if all(
        backups.original_pack_name(backup_file.name) != pack
        for backup_file in current
    ):
        return BackupFile(path.name, size, digest(path))
    target = _unused_name(path)
    with open(path, 'rb') as source:
        copied = BackupFile(
            target.name, size, _copy(source, size, target, 0o600)
        )
    sync_directory(path.parent)
    return copied


def save(
    store: StoreState,
    directory: Path,
    digests: Mapping[str, str],
    progress: ProgressReporter = ignore_progress,
) -> PackBackupResult:
    """Copy a chunk store's packs into a backup directory, reusing intact
    copies.

    Safe to run again, and to run during uploads, garbage collection and
    compaction.

    :param digests: file name -> BLAKE3 hash of the copies that an earlier
        backup lists
    :raises DiskFull: the backup's disk does not have enough free space
    """
    saver = _PackCopier(store, directory, dict(digests))
    known_missing: set[str] = set()
    while True:
        listed = dict(
            store.index.query(
                'SELECT file, entered FROM packs WHERE entered > 0'
            )
        )
        saved, vanished = [], set()
        done, total = 0, sum(listed.values())
        for file, indexed_bytes in sorted(listed.items()):
            progress('packs', done, total)
            try:
                saved.append(saver.save(file, indexed_bytes))
            except FileNotFoundError:
                vanished.add(file)
            done += indexed_bytes
        # If a pack disappeared, compaction moved its chunks, so list the packs
        # again, until all missing packs were missing before the last listing.
        if vanished <= known_missing:
            break
        known_missing |= vanished
    progress('packs', total, total)
    sync_directory(directory)
    lost = _filter_in_use(store, vanished) | (saver.truncated & listed.keys())
    return PackBackupResult(
        tuple(saved),
        saver.copied_bytes,
        sorted(lost),
        _store_id(store),
        saver.repaired,
    )


def _filter_in_use(store: StoreState, files: set[str]) -> set[str]:
    """Return the given packs that have an indexed or quarantined chunk.

    Garbage collection and compaction delete an unused pack's file before its
    index row, so a missing file alone does not prove that data is lost.
    """
    if not files:
        return set()  # The query scans the entire index.
    rows = store.index.query(
        'SELECT file FROM packs WHERE id IN '
        '(SELECT pack FROM chunks UNION SELECT pack FROM damaged)'
    )
    return files.intersection(file for (file,) in rows)


def _store_id(store: StoreState) -> str:
    """Return the store's random id, generating it on first use."""
    name = store.index.get_meta(_NAME)
    if name is None:
        name = uuid.uuid4().hex
        store.index.set_meta(_NAME, name)
    return str(name)


# -- restore --------------------------------------------------------------
def count_newer_packs(
    path: str | os.PathLike[str], saved: Iterable[BackupFile]
) -> int:
    """Count the packs of the store at ``path`` that have data missing from a
    backup.

    Does not create or change anything in the store.

    :param saved: the pack files that the backup lists
    """
    sizes = {
        backups.original_pack_name(backup_file.name): backup_file.size
        for backup_file in saved
    }
    return sum(
        pack_path.stat().st_size > sizes.get(pack_path.stem, 0)
        and not (
            pack_path.stem not in sizes
            and consistency.is_empty_pack(pack_path)
        )
        for pack_path in (Path(path) / 'packs').glob('*.pack')
    )


def restore_packs(
    source: Path,
    saved: Iterable[BackupFile],
    path: str | os.PathLike[str],
    owner: str,
    progress: ProgressReporter = ignore_progress,
) -> int:
    """Copy the packs of a backup into a store, whose index must then be
    rebuilt.

    Safe to run again: packs that are identical or longer in the store are left
    unchanged.

    :param source: the backup's pack directory
    :param path: the store's directory
    :param owner: identifies the store and node that may use that directory
    :returns: number of bytes copied
    :raises StoreFull: there is not enough free space; nothing was copied
    :raises BackupInvalid: a pack has changed since the backup was verified
    """
    directory = StoreDirectory(path, owner)
    packs.remove_stale_temporary_files(directory.packs)
    missing = [
        backup_file
        for backup_file in saved
        if not _is_restored(directory.packs, backup_file)
    ]
    total = sum(backup_file.size for backup_file in missing)
    if total > directory.free_bytes():
        raise errors.StoreFull(
            f'cannot restore the packs into {directory.path}: they need '
            f'{units.size(total)}, but only '
            f'{units.size(max(0, directory.free_bytes()))} are free'
        )
    done = 0
    for backup_file in missing:
        progress('restore', done, total)
        target = (
            directory.packs
            / f'{backups.original_pack_name(backup_file.name)}.pack'
        )
        with open(source / backup_file.name, 'rb') as file:
            if (
                _copy(file, backup_file.size, target, 0o666)
                != backup_file.digest
            ):
                target.unlink()
                raise errors.BackupInvalid(
                    f'backup file {source / backup_file.name} changed while '
                    'it was being restored: verify the backup and restore '
                    'it again'
                )
        done += backup_file.size
    progress('restore', total, total)
    sync_directory(directory.packs)
    return total


def _is_restored(directory: Path, saved: BackupFile) -> bool:
    """Return True if the store's pack is identical to the backup's, or
    longer.
    """
    path = directory / f'{backups.original_pack_name(saved.name)}.pack'
    size = path.stat().st_size if path.exists() else 0
    return size > saved.size or (
        size == saved.size and digest(path) == saved.digest
    )
