# SPDX-License-Identifier: Apache-2.0
"""Creates and verifies online backups of a node in a directory.

Metadata is written first, so the packs that are copied afterwards contain the
data of every image in it. The backup's manifest is replaced last. Until then,
the previous backup and all of its files remain valid.
"""

from __future__ import annotations

import dataclasses
import os
import time
import uuid
from collections.abc import Callable, Sequence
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
from glance_geo.operations import backup_coverage, backup_images, metadata
from glance_geo.operations.backup_coverage import (
    BackupCoverage,
    BackupRequirement,
)
from glance_geo.replication.cluster import retirement
from glance_geo.store.chunks import pack_backup
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.directory import disk_errors, sync_directory

_PACKS = 'packs'


@dataclasses.dataclass(frozen=True)
class BackupResult:
    """The result of backing up a node.

    :ivar made: time of the backup, formatted for display
    :ivar copied_bytes: size of the pack files that were not yet in the backup
    :ivar lost_packs: pack files that are missing or truncated in the chunk
        store
    :ivar only_here: for a metadata-only backup, IDs of the images of which no
        other site is known to have a complete replica
    :ivar repaired_packs: damaged files of the previous backup that were copied
        again
    :ivar damaged_images: IDs of the images for which the node has lost data.
        Those that are not in ``not_covered`` can be restored from the backup.
    :ivar not_covered: IDs of the active images whose data the backup cannot
        restore, for example because the node has no complete replica
    :ivar deleted_images: number of deleted images that can be restored
    :ivar lost_deleted: IDs of the deleted images whose data was damaged in the
        previous backup
    :ivar damaged_metadata: damaged metadata files of the previous backup,
        whose deleted images could not be kept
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
    deleted_images: int
    lost_deleted: Sequence[str]
    damaged_metadata: Sequence[str]


def packs_directory(directory: Path) -> Path:
    """Return the subdirectory of a backup that contains its pack files."""
    return directory / _PACKS


def read(directory: Path) -> Backup | None:
    """Return the description and file list of the backup in a directory.

    :returns: None if the directory contains no completed backup
    :raises BackupInvalid: the backup's manifest file is damaged or has an
        unsupported format
    """
    try:
        return backups.decode((directory / MANIFEST).read_bytes())
    except FileNotFoundError:
        return None
    except errors.BackupInvalid as error:
        raise errors.BackupInvalid(f'{directory}: {error}') from error


def create(
    directory: Path,
    site: str,
    node: str,
    records: BackendReader | None,
    store: ChunkStore | None,
    progress: ProgressReporter = ignore_progress,
    in_bytes: ProgressReporter = ignore_progress,
    catalogue: RecordReader | None = None,
    retention_days: int | None = None,
    clock: Callable[[], float] = time.time,
    reachable: frozenset[str] | None = None,
) -> BackupResult:
    """Back up a node's metadata and image data to a directory.

    The node can keep running. Backups are incremental: intact pack files that
    are already in the directory are not copied again.

    :param node: cluster-wide name of this node
    :param records: metadata to back up; None if it is backed up by other means
    :param store: chunk store to back up; None for a metadata-only backup
    :param progress: receives the number of records written
    :param in_bytes: receives the number of bytes copied and verified
    :param catalogue: lists the site's images if ``records`` is None
    :param retention_days: how long to keep deleted images; None for the period
        of the previous backup, or the default
    :param clock: returns this node's time in seconds since 1970
    :param reachable: as for ``retirement.lasting_nodes``
    :raises ConfigurationInvalid: the directory contains unrelated files,
        another node's backup, or a backup of data that this node has lost
    :raises MigrationIncomplete: a record cannot be read; the previous backup
        is kept
    :raises DiskFull: the backup disk is full
    """
    with (
        disk_errors(str(directory)),
        exclusive_directory.locked(directory, 'backup'),
    ):
        ownership.make_directory(packs_directory(directory), 0o700)
        previous = _read_previous(
            directory, node, records is not None, store is not None
        )
        created_at = units.moment(int(clock()) * 1_000_000)
        backup = Backup(site, node, created_at, None, 0, {}, None)
        if retention_days is None:
            retention_days = (previous or backup).retention_days
        backup = dataclasses.replace(backup, retention_days=retention_days)
        reader = backup_images.BackupImageReader(directory)
        # Otherwise each backup that fails on a full disk would leave less free
        # space. Packs are kept, because this backup can reuse them.
        _remove_stale(directory, previous or backup)
        if records is not None:
            backup = _add_metadata(
                directory, backup, previous, records, progress
            )
        image_records = catalogue if records is None else records
        # Listed before the packs are copied: later uploads are not expected.
        active = _active_images(image_records)
        saved, coverage = None, BackupCoverage((), frozenset(), ())
        if store is not None:
            requirements = backup_coverage.list_requirements(
                image_records, store, node, reachable
            )
            active |= {
                requirement.image
                for requirement in requirements
                if requirement.is_active
            }
            saved = _save_packs(directory, store, previous, in_bytes)
            live = {(r.image, r.manifest) for r in requirements if r.is_active}
            retained = backup_images.retain_deleted(
                directory, reader, previous, backup, live
            )
            backup, coverage = _add_packs(
                directory, backup, saved, requirements, retained, in_bytes
            )
        _write_manifest(directory, backup)
        for subdirectory in (directory, packs_directory(directory)):
            _remove_stale(subdirectory, backup)
    return BackupResult(
        created_at,
        backup.records,
        len(backup.all_packs),
        sum(pack.size for pack in backup.all_packs),
        saved.copied_bytes if saved else 0,
        saved.lost if saved else (),
        (
            ()
            if store is not None or records is None
            else [
                copy.image
                for copy in retirement.find_sole_replicas(
                    records, site, reachable, True
                )
                if not copy.is_trashed
            ]
        ),
        saved.repaired if saved else (),
        _filter_still_stored(coverage.damaged, image_records, store, node)
        if store
        else (),
        sorted(active - coverage.covered),
        len(backup.deleted_since.keys() & coverage.covered),
        sorted(
            (backup.deleted_since.keys() - coverage.covered)
            & set((previous or backup).covered)
        ),
        reader.damaged,
    )


def _add_packs(
    directory: Path,
    backup: Backup,
    saved: pack_backup.PackBackupResult,
    requirements: Sequence[BackupRequirement],
    retained: backup_images.RetainedImages,
    progress: ProgressReporter,
) -> tuple[Backup, BackupCoverage]:
    """Verify the packs, and return the backup with all that it needs."""
    coverage = backup_coverage.check(
        packs_directory(directory),
        saved.packs,
        requirements,
        retained.manifests,
        progress,
    )
    backup = dataclasses.replace(
        backup,
        packs=(*saved.packs, *coverage.retained),
        store=saved.store,
        covered=sorted(coverage.covered),
        deleted=retained.deleted
        and dataclasses.replace(retained.deleted, packs=coverage.for_deleted),
    )
    return backup, coverage


def _active_images(records: RecordReader | None) -> set[str]:
    images = () if records is None else records.list_complete('image')
    return {
        image_info.image
        for image_info in map(read_image_info, images)
        if image_info.ready
    }


def _filter_still_stored(
    images: Sequence[str],
    records: RecordReader | None,
    store: ChunkStore,
    node: str,
) -> list[str]:
    """Filter out the images that were deleted or evicted during the backup."""
    if not images:
        return []
    current = {
        requirement.image
        for requirement in backup_coverage.list_requirements(
            records, store, node
        )
        if requirement.is_active
        and (requirement.is_expected or requirement.is_protected)
    }
    return [image for image in images if image in current]


def _save_packs(
    directory: Path,
    store: ChunkStore,
    previous: Backup | None,
    progress: ProgressReporter,
) -> pack_backup.PackBackupResult:
    """Copy the store's packs into the backup.

    :raises ConfigurationInvalid: the previous backup is of another store
    """
    digests = {
        pack.name: pack.digest for pack in (previous and previous.packs) or ()
    }
    saved = pack_backup.save(
        store, packs_directory(directory), digests, progress
    )
    if previous and backups.has_lost_packs(previous, saved.packs, saved.store):
        raise _make_data_loss_error(directory, previous, 'chunk store')
    return saved


def _read_previous(
    directory: Path, node: str, with_metadata: bool, with_packs: bool
) -> Backup | None:
    """Return the backup that the new one will replace, if any.

    :raises ConfigurationInvalid: it belongs to another node, or includes
        metadata or packs that the new backup would omit
    """
    previous = read(directory)
    if previous is None:
        return None
    if previous.node != node:
        raise errors.ConfigurationInvalid(
            f'{directory} contains the backup of node {previous.node}, but '
            f'this node is {node}: use a separate directory for each node'
        )
    for has, keeps, part_name in (
        (previous.metadata, with_metadata, 'metadata'),
        (previous.packs, with_packs, 'packs'),
    ):
        if has is not None and not keeps:
            raise errors.ConfigurationInvalid(
                f'{directory} contains a backup with {part_name}, which must '
                f'not be replaced by a backup without {part_name}: use '
                'another directory'
            )
    return previous


def _make_data_loss_error(
    directory: Path, previous: Backup, part_name: str
) -> errors.ConfigurationInvalid:
    """Return the error that protects a backup of data that the node has
    lost.
    """
    return errors.ConfigurationInvalid(
        f"this node's {part_name} is not a later version of the one in the "
        f'backup of {previous.made} in {directory}: it was lost or rolled '
        'back. The backup was kept: restore it with "glance-geo backup '
        'restore", or use another directory'
    )


def _add_metadata(
    directory: Path,
    backup: Backup,
    previous: Backup | None,
    records: BackendReader,
    progress: ProgressReporter,
) -> Backup:
    """Export the records to a new file, and return the backup with that
    file.
    """
    # Read the vector first: concurrent writes may or may not be in the file,
    # so the vector must not cover them.
    vector = records.replication.vector()
    if previous and backups.has_lost_metadata(previous, vector):
        raise _make_data_loss_error(directory, previous, 'metadata')
    path = directory / f'metadata-{uuid.uuid4().hex}.geo'
    try:
        count = metadata.export(records, str(path), progress)
    except errors.MigrationIncomplete as error:
        path.unlink()
        raise errors.MigrationIncomplete(
            f'{error}. No backup was made, and any previous backup in '
            f'{directory} was kept. Run "glance-geo audit" to fetch these '
            'records from other sites, and "glance-geo quarantine list" to '
            'show those that remain unreadable'
        ) from error
    return dataclasses.replace(
        backup,
        metadata=BackupFile(
            path.name, path.stat().st_size, pack_backup.digest(path)
        ),
        records=count,
        vector=vector,
        observed_us=records.observed.read().count_us,
    )


def _write_manifest(directory: Path, backup: Backup) -> None:
    """Commit a backup by replacing its manifest atomically and durably."""
    sync_directory(directory)
    part = directory / f'{MANIFEST}.part'
    with open(part, 'wb', opener=ownership.opener_with_mode(0o600)) as file:
        file.write(backups.encode(backup))
        file.flush()
        os.fsync(file.fileno())
    part.replace(directory / MANIFEST)
    sync_directory(directory)


def _remove_stale(directory: Path, backup: Backup) -> None:
    for name in backups.stale_files(os.listdir(directory), backup):
        (directory / name).unlink()


def path_of(directory: Path, file: BackupFile, backup: Backup) -> Path:
    """Return the path of a backup's metadata file or of one of its pack
    files.
    """
    return (
        directory if file == backup.metadata else packs_directory(directory)
    ) / (file.name)


def verify(
    directory: Path,
    backup: Backup,
    progress: ProgressReporter = ignore_progress,
) -> None:
    """Read every file of a backup, and compare its hash with the manifest.

    :raises BackupInvalid: files are missing or damaged; the message names them
    """
    files = [
        *([] if backup.metadata is None else [backup.metadata]),
        *(backup.packs or ()),
    ]
    total, done, damaged = sum(file.size for file in files), 0, []
    for file in files:
        progress('verify', done, total)
        path = path_of(directory, file, backup)
        try:
            if pack_backup.digest(path) != file.digest:
                damaged.append(f'{path} is damaged')
        except OSError as error:
            damaged.append(f'{path}: {error.strerror}')
        done += file.size
    progress('verify', total, total)
    if damaged:
        raise errors.BackupInvalid(
            f'{len(damaged)} of {len(files)} files of the backup are missing '
            f'or damaged: {"; ".join(damaged[:10])}'
        )
