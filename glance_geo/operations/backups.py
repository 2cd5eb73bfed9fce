# SPDX-License-Identifier: Apache-2.0
"""Backups of a node in a folder: made while the node runs, and verified.

Metadata is written first, so that the bits of all images in it are in the
packs that follow. The manifest comes last, in the place of the one before:
until then that backup is the one that counts, with all of its files.
"""

from __future__ import annotations

import dataclasses
import os
import time
import uuid
from collections.abc import Sequence
from pathlib import Path

from glance_geo.core import backups, errors, units
from glance_geo.core.backups import MANIFEST, Backup, BackupFile
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.db.migration.read_only import BackendReader
from glance_geo.disk import exclusive_directory, ownership
from glance_geo.operations import backup_coverage, metadata
from glance_geo.operations.backup_coverage import Coverage
from glance_geo.replication.cluster import retirement
from glance_geo.store.chunks import pack_backup
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.directory import disk_errors, sync_directory

_PACKS = 'packs'


@dataclasses.dataclass(frozen=True)
class Created:
    """Result of a backup.

    :ivar copied_bytes: of packs that were not in the folder before
    :ivar lost_packs: files that are missing in the chunk store, or cut short
    :ivar only_here: images whose bits no other site is known to hold whole,
        where the backup has no packs
    :ivar repaired_packs: files of the previous backup that were damaged, and
        were copied again
    :ivar damaged_images: ids of the images of which the node has lost data.
        Those that are not in ``not_covered`` can be restored from the backup.
    :ivar not_covered: ids of the active images whose data the backup cannot
        restore, such as those of which the node has no complete replica
    """

    made: str
    records: int
    packs: int
    pack_bytes: int
    copied_bytes: int
    lost_packs: Sequence[str]
    only_here: Sequence[str]
    repaired_packs: Sequence[str]
    damaged_images: Sequence[str]
    not_covered: Sequence[str]


def packs_folder(folder: Path) -> Path:
    """Return where the packs of a backup are."""
    return folder / _PACKS


def read(folder: Path) -> Backup | None:
    """Return the backup that is in a folder; None if none was finished.

    :raises BackupInvalid: its manifest is damaged, or another release's
    """
    try:
        return backups.decode((folder / MANIFEST).read_bytes())
    except FileNotFoundError:
        return None
    except errors.BackupInvalid as error:
        raise errors.BackupInvalid(f'{folder}: {error}') from error


def create(
    folder: Path,
    site: str,
    node: str,
    records: BackendReader | None,
    store: ChunkStore | None,
    progress: ProgressReporter = ignore_progress,
    in_bytes: ProgressReporter = ignore_progress,
    catalogue: RecordReader | None = None,
) -> Created:
    """Back up a node, which may run meanwhile. May be repeated: intact packs
    that are in the folder are not copied again.

    :param node: its name among all sites' nodes
    :param records: None: its metadata is saved by other means
    :param store: None: its bits come again from other sites
    :param catalogue: lists the site's images if ``records`` is None
    :raises ConfigurationInvalid: the folder holds something else, or a backup
        that must not give way: of another node, or of data that was lost here
    :raises MigrationIncomplete: a record can't be read; the backup that was
        there stays
    :raises DiskFull: the folder's disk has no room
    """
    with (
        disk_errors(str(folder)),
        exclusive_directory.locked(folder, 'backup'),
    ):
        ownership.make_directory(packs_folder(folder), 0o700)
        before = _before(folder, node, records is not None, store is not None)
        made = units.moment(time.time_ns() // 1000)
        backup = Backup(site, node, made, None, 0, {}, None)
        # Or each backup that finds no room leaves less of it. Packs stay, as
        # this one has use for them.
        _remove_stale(folder, before or backup)
        if records is not None:
            backup = _with_metadata(folder, backup, before, records, progress)
        known = catalogue if records is None else records
        # Listed before the packs are copied: later uploads are not expected.
        active = _active_images(known)
        done, coverage = None, Coverage((), frozenset(), ())
        if store is not None:
            needs = backup_coverage.needs(known, store, node)
            active |= {need.image for need in needs if need.is_active}
            done = _save_packs(folder, store, before, in_bytes)
            coverage = backup_coverage.check(
                packs_folder(folder), done.packs, needs, in_bytes
            )
            backup = dataclasses.replace(
                backup,
                packs=(*done.packs, *coverage.retained),
                store=done.store,
            )
        _write_manifest(folder, backup)
        for each in (folder, packs_folder(folder)):
            _remove_stale(each, backup)
    return Created(
        made,
        backup.records,
        len(backup.packs or ()),
        backup.pack_bytes,
        done.copied_bytes if done else 0,
        done.lost if done else (),
        (
            ()
            if store is not None or records is None
            else [
                copy.image
                for copy in retirement.find_sole_replicas(records, site, True)
            ]
        ),
        done.repaired if done else (),
        _still_stored(coverage.damaged, known, store, node) if store else (),
        sorted(active - coverage.covered),
    )


def _active_images(records: RecordReader | None) -> set[str]:
    images = () if records is None else records.list('image')
    return {bits.image for bits in map(read_image_info, images) if bits.ready}


def _still_stored(
    images: Sequence[str],
    records: RecordReader | None,
    store: ChunkStore,
    node: str,
) -> list[str]:
    """Leave out the images that were deleted or evicted during the backup."""
    if not images:
        return []
    current = {
        need.image
        for need in backup_coverage.needs(records, store, node)
        if need.is_active and (need.is_expected or need.is_protected)
    }
    return [image for image in images if image in current]


def _save_packs(
    folder: Path,
    store: ChunkStore,
    before: Backup | None,
    progress: ProgressReporter,
) -> pack_backup.PackBackupResult:
    """Copy the store's packs into the backup.

    :raises ConfigurationInvalid: the previous backup is of another store
    """
    digests = {
        each.name: each.digest for each in (before and before.packs) or ()
    }
    done = pack_backup.save(store, packs_folder(folder), digests, progress)
    if before and backups.has_lost_packs(before, done.packs, done.store):
        raise _lost(folder, before, 'chunk store')
    return done


def _before(
    folder: Path, node: str, with_metadata: bool, with_packs: bool
) -> Backup | None:
    """Return the backup that gives way to the next one.

    :raises ConfigurationInvalid: it is another node's, or has more than the
        next one is to have
    """
    before = read(folder)
    if before is None:
        return None
    if before.node != node:
        raise errors.ConfigurationInvalid(
            f'{folder} has the backup of node {before.node}, and this is '
            f'{node}: give each node a folder of its own'
        )
    for has, keeps, what in (
        (before.metadata, with_metadata, 'metadata'),
        (before.packs, with_packs, 'packs'),
    ):
        if has is not None and not keeps:
            raise errors.ConfigurationInvalid(
                f'{folder} has a backup with {what}, which one without would '
                f'replace: name another folder'
            )
    return before


def _lost(
    folder: Path, before: Backup, what: str
) -> errors.ConfigurationInvalid:
    """Return why the backup that is there must not give way."""
    return errors.ConfigurationInvalid(
        f'this {what} is not the one that is in the backup of {before.made} '
        f'in {folder}, nor did it follow from that: it was lost, or is an '
        f'older copy. That backup stays: restore it ("glance-geo backup '
        f'restore"), or name another folder'
    )


def _with_metadata(
    folder: Path,
    backup: Backup,
    before: Backup | None,
    records: BackendReader,
    progress: ProgressReporter,
) -> Backup:
    """Write the records to a new file; return the backup with it."""
    # Read before the records: what is written meanwhile is in the file or
    # not, and nobody may count on it.
    vector = records.vector()
    if before and backups.has_lost_metadata(before, vector):
        raise _lost(folder, before, 'metadata')
    path = folder / f'metadata-{uuid.uuid4().hex}.geo'
    try:
        count = metadata.export(records, str(path), progress)
    except errors.MigrationIncomplete as error:
        path.unlink()
        raise errors.MigrationIncomplete(
            f'{error}. No backup was made, and one that was in {folder} '
            f'stays: "glance-geo audit" brings such records from other sites, '
            f'"glance-geo quarantine list" shows the rest'
        ) from error
    return dataclasses.replace(
        backup,
        metadata=BackupFile(
            path.name, path.stat().st_size, pack_backup.digest(path)
        ),
        records=count,
        vector=vector,
    )


def _write_manifest(folder: Path, backup: Backup) -> None:
    """Make a backup the one that counts, durably."""
    sync_directory(folder)
    part = folder / f'{MANIFEST}.part'
    with open(part, 'wb', opener=ownership.opener_with_mode(0o600)) as file:
        file.write(backups.encode(backup))
        file.flush()
        os.fsync(file.fileno())
    part.replace(folder / MANIFEST)
    sync_directory(folder)


def _remove_stale(folder: Path, backup: Backup) -> None:
    for name in backups.stale_files(os.listdir(folder), backup):
        (folder / name).unlink()


def path_of(folder: Path, file: BackupFile, backup: Backup) -> Path:
    """Return where a file of a backup is."""
    return (folder if file == backup.metadata else packs_folder(folder)) / (
        file.name
    )


def verify(
    folder: Path, backup: Backup, progress: ProgressReporter = ignore_progress
) -> None:
    """Read all files of a backup, and compare them with its manifest.

    :raises BackupInvalid: some are missing or damaged; it names them
    """
    files = [
        *([] if backup.metadata is None else [backup.metadata]),
        *(backup.packs or ()),
    ]
    total, done, damaged = sum(file.size for file in files), 0, []
    for file in files:
        progress('verify', done, total)
        path = path_of(folder, file, backup)
        try:
            if pack_backup.digest(path) != file.digest:
                damaged.append(f'{path} is damaged')
        except OSError as error:
            damaged.append(f'{path}: {error.strerror}')
        done += file.size
    progress('verify', total, total)
    if damaged:
        raise errors.BackupInvalid(
            f'{len(damaged)} of {len(files)} files of the backup are not as '
            f'they were made: {"; ".join(damaged[:10])}'
        )
