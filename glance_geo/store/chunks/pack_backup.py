# SPDX-License-Identifier: Apache-2.0
"""Copies of packs outside of a chunk store: made while it is used, and brought
back.

No lock is needed to copy them. A pack is only appended to, and what the index
has entered of it is durable. A compaction makes chunks durable in a new pack,
and enters that, before the old one goes: so if no pack vanished since the
packs were listed, every chunk that was here then is in the copies.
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
from glance_geo.store.chunks.directory import StoreFolder, sync_folder
from glance_geo.store.chunks.shared_state import OpenStore

_PIECE = 1024 * 1024
_NAME = 'name'


@dataclasses.dataclass(frozen=True)
class Saved:
    """Result of copying a store's packs.

    :ivar copied_bytes: that were not in the folder before
    :ivar lost: files of packs that are missing in the store, or cut short
    :ivar store: names the store, as long as its index is not made anew
    :ivar repaired: copies of an earlier backup that were found damaged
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
    """Return the BLAKE3 of a file, in hex.

    :raises OSError: it is not there, or can't be read
    """
    hasher = blake3.blake3()
    with open(path, 'rb') as file:
        for piece in _pieces(file, os.fstat(file.fileno()).st_size):
            hasher.update(piece)
    return hasher.hexdigest()


def _copy(source: IO[bytes], length: int, target: Path, mode: int) -> str:
    """Copy the first bytes of a file; return their digest.

    The copy has its name only when it is whole, and durable but for the name.
    """
    hasher = blake3.blake3()

    def hashed() -> Iterator[bytes]:
        for piece in _pieces(source, length):
            hasher.update(piece)
            yield piece

    part = target.with_name(f'{target.name}{packs.UNNAMED}')
    try:
        with open(part, 'wb', opener=ownership.with_mode(mode)) as file:
            free_space.write(hashed(), file, str(target.parent))
            file.flush()
            os.fsync(file.fileno())
        part.replace(target)
    except BaseException:
        part.unlink(missing_ok=True)
        raise
    return hasher.hexdigest()


class _Saver:
    """Copies packs into a folder, each once."""

    def __init__(self, store: OpenStore, folder: Path, known: dict[str, str]):
        self._store = store
        self._folder = folder
        self._known = known
        self._verified: dict[str, str] = {}
        self.copied_bytes = 0
        self.repaired: list[str] = []
        self.short: set[str] = set()

    def save(self, file: str, entered: int) -> BackupFile:
        """Copy what the index has entered of a pack.

        :raises FileNotFoundError: it has gone since it was listed, or is lost
        """
        present = self._present(file, entered)
        if present is not None:
            return present
        with open(self._store.folder.packs / f'{file}.pack', 'rb') as source:
            size = min(entered, os.fstat(source.fileno()).st_size)
            if size < entered:
                self.short.add(file)
            name = backups.pack_name(file, size)
            self._verified[name] = _copy(
                source, size, self._folder / name, 0o600
            )
            self.copied_bytes += size
            return BackupFile(name, size, self._verified[name])

    def _present(self, file: str, size: int) -> BackupFile | None:
        """Return the intact copy that an earlier backup made, if there is one.

        A damaged copy gets another name, because it may still have chunks that
        the store has lost.
        """
        name = backups.pack_name(file, size)
        path = self._folder / name
        if name not in self._verified:
            try:
                actual = digest(path)
            except FileNotFoundError:
                return None
            except OSError:  # a bad sector: the new copy replaces the file
                self.repaired.append(name)
                return None
            if path.stat().st_size != size or actual != self._known.get(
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
    """Keep a pack of an earlier backup in the next one.

    :param current: the other packs of the next backup. If one of them is a
        copy of the same pack, the retained one is copied to a new name, so
        that a restore brings back both.
    """
    size = path.stat().st_size
    pack = backups.pack_of(path.name)
    if all(backups.pack_of(each.name) != pack for each in current):
        return BackupFile(path.name, size, digest(path))
    target = _unused_name(path)
    with open(path, 'rb') as source:
        copied = BackupFile(
            target.name, size, _copy(source, size, target, 0o600)
        )
    sync_folder(path.parent)
    return copied


def save(
    store: OpenStore,
    folder: Path,
    known: Mapping[str, str],
    progress: ProgressReporter = ignore_progress,
) -> Saved:
    """Copy a store's packs, but for those that the folder has.

    May run beside uploads, collections and compactions, and be repeated.

    :param known: name -> digest of the copies that an earlier backup lists
    :raises DiskFull: the folder's disk has no room for them
    """
    saver = _Saver(store, folder, dict(known))
    lost: set[str] = set()
    while True:
        listed = dict(
            store.index.query(
                'SELECT file, entered FROM packs WHERE entered > 0'
            )
        )
        saved, gone = [], set()
        done, total = 0, sum(listed.values())
        for file, entered in sorted(listed.items()):
            progress('packs', done, total)
            try:
                saved.append(saver.save(file, entered))
            except FileNotFoundError:
                gone.add(file)
            done += entered
        # What was compacted meanwhile is in packs that are listed now. What
        # was missing before already is lost: no pack's name comes back.
        if gone <= lost:
            break
        lost |= gone
    progress('packs', total, total)
    sync_folder(folder)
    return Saved(
        tuple(saved),
        saver.copied_bytes,
        sorted(gone | (saver.short & listed.keys())),
        _name(store),
        saver.repaired,
    )


def _name(store: OpenStore) -> str:
    """Return the name of a store, given when it is asked for first."""
    name = store.index.noted(_NAME)
    if name is None:
        name = uuid.uuid4().hex
        store.index.note(_NAME, name)
    return str(name)


# -- back into a store ----------------------------------------------------
def newer(path: str | os.PathLike[str], saved: Iterable[BackupFile]) -> int:
    """Return how many packs a store has that a backup lacks, or has only in
    part. Makes nothing there."""
    sizes = {backups.pack_of(each.name): each.size for each in saved}
    return sum(
        found.stat().st_size > sizes.get(found.stem, 0)
        and not (found.stem not in sizes and consistency.holds_nothing(found))
        for found in (Path(path) / 'packs').glob('*.pack')
    )


def put_back(
    source: Path,
    saved: Iterable[BackupFile],
    path: str | os.PathLike[str],
    owner: str,
    progress: ProgressReporter = ignore_progress,
) -> int:
    """Copy packs of a backup into a store; its index is to be made anew then.

    May be repeated: what is there as it should be stays, and so does what is
    newer.

    :param owner: the one store that may use the folder
    :returns: how many bytes were copied
    :raises StoreFull: there is no room for them; nothing was copied
    :raises BackupInvalid: a pack has changed since it was verified
    """
    folder = StoreFolder(path, owner)
    packs.remove_unnamed(folder.packs)
    lacking = [each for each in saved if not _is_there(folder.packs, each)]
    total = sum(each.size for each in lacking)
    if total > folder.free():
        raise errors.StoreFull(
            f'{folder.path}: the packs of the backup need '
            f'{units.size(total)}, and {units.size(max(0, folder.free()))} '
            f'are free'
        )
    done = 0
    for each in lacking:
        progress('restore', done, total)
        target = folder.packs / f'{backups.pack_of(each.name)}.pack'
        with open(source / each.name, 'rb') as file:
            if _copy(file, each.size, target, 0o666) != each.digest:
                target.unlink()
                raise errors.BackupInvalid(
                    f'{source / each.name} has changed while it was copied'
                )
        done += each.size
    progress('restore', total, total)
    sync_folder(folder.packs)
    return total


def _is_there(folder: Path, saved: BackupFile) -> bool:
    """Say whether a store has what a backup has of a pack, or more."""
    path = folder / f'{backups.pack_of(saved.name)}.pack'
    size = path.stat().st_size if path.exists() else 0
    return size > saved.size or (
        size == saved.size and digest(path) == saved.digest
    )
