# SPDX-License-Identifier: Apache-2.0
"""Restores a node from its backup.

Metadata is restored first, then the packs, and last the chunk store's index,
which is built from both. An interrupted restore is safe to run again. Until it
completes, the site accepts no writes, and a chunk store that has packs but no
index cannot be opened.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from pathlib import Path

from glance_geo.core import errors
from glance_geo.core.backups import MANIFEST, Backup
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.core.records import vectors
from glance_geo.core.records.record import Context, includes, join
from glance_geo.core.user_messages import describe_record
from glance_geo.db.migration.read_only import BackendReader
from glance_geo.db.records.record_store import AGENT_KINDS, RecordStore
from glance_geo.operations import backups, metadata, record_files, stores
from glance_geo.operations.referenced_data import ReferencedData
from glance_geo.store.chunks import pack_backup

_NEWER = (
    'newer than the backup. Use --merge to keep them and restore only the '
    'missing data'
)


@dataclasses.dataclass(frozen=True)
class RestoreTarget:
    """The node into which a backup is restored.

    :ivar name: cluster-wide name of the node
    :ivar store: directory of the node's chunk store
    :ivar owner: identifies the Glance store and node that may use that
        directory
    :ivar records: opens the node's metadata, creating the database if
        necessary
    :ivar load_references: returns the image data that the metadata refers to,
        for rebuilding the chunk store's index
    """

    name: str
    store: str
    owner: str
    records: Callable[[], RecordStore]
    load_references: Callable[[], ReferencedData]


@dataclasses.dataclass(frozen=True)
class RestoreResult:
    """The result of restoring a backup.

    :ivar made: time of the backup, formatted for display
    :ivar records: number of records in the backup
    :ivar copied_bytes: size of the pack files that had to be copied
    :ivar images: number of complete or partial images now in the chunk store
    :ivar incarnation: the new ID that identifies the site's writes in version
        vectors; None if metadata was not restored
    :ivar needs_catch_up: the site must synchronize with other sites before it
        accepts writes
    :ivar rejected: names of the invalid records, which were quarantined
    """

    made: str
    records: int
    packs: int
    copied_bytes: int
    images: int
    incarnation: str | None
    needs_catch_up: bool
    rejected: Sequence[str] = ()


def select_backup(
    directory: Path, with_metadata: bool, with_packs: bool
) -> Backup:
    """Read a backup's manifest, and omit the parts that are not to be
    restored.

    :param with_metadata: keep the metadata file
    :param with_packs: keep the pack files, which contain the image data
    :raises BackupInvalid: the directory contains no completed, valid backup
    """
    backup = backups.read(directory)
    if backup is None:
        raise errors.BackupInvalid(
            f'{directory} contains no completed backup: {MANIFEST} is missing'
        )
    if not with_metadata:
        backup = dataclasses.replace(backup, metadata=None, records=0)
    return backup if with_packs else dataclasses.replace(backup, packs=None)


def find_blockers(
    directory: Path,
    backup: Backup,
    node: RestoreTarget,
    present: BackendReader | None,
    merge: bool = False,
) -> list[str]:
    """Return the reasons why a backup cannot be restored on this node.

    Each message includes a remedy. An empty list means that the restore can
    start.

    :param present: the node's current metadata; None if it has none
    :param merge: keep data that is newer than the backup instead of reporting
        it
    """
    reasons = []
    if backup.node != node.name:
        reasons.append(
            f'the backup belongs to node {backup.node}, but this node is '
            f'{node.name}: restore it with the configuration of that node'
        )
    if backup.metadata is not None and present is not None:
        path = directory / backup.metadata.name
        if present.replicates:
            reasons.append(
                'metadata_backend has its own replication: restore its data '
                'with its own tools, and restore the chunk store with '
                '--no-metadata. If the backend is empty at all sites, load '
                f'the records with "glance-geo backup restore {path} --merge"'
            )
        elif not merge:
            newer = _count_newer(present, backup.vector, str(path))
            reasons += (
                [f'{newer} records on this node are {_NEWER}'] if newer else []
            )
    if backup.packs is not None and not merge:
        newer = pack_backup.count_newer_packs(node.store, backup.packs)
        reasons += (
            [f'{newer} packs in {node.store} are {_NEWER}'] if newer else []
        )
    return reasons


def _count_newer(present: BackendReader, vector: Context, path: str) -> int:
    """Count the local records that have writes that are not in the backup.

    Records in which an agent describes its node are ignored, because the agent
    writes them again.
    """
    newer = [
        record.seen
        for record in present.everything()
        if record.kind not in AGENT_KINDS
        and not includes(vectors.Vector(vector), record.seen)
    ]
    if newer:
        # The backup may also contain writes that happened while it was made.
        _, backup_records, _ = record_files.read(path)
        for record in backup_records:
            vector = join(vector, record.seen)
    return sum(not includes(vectors.Vector(vector), seen) for seen in newer)


def restore(
    directory: Path,
    backup: Backup,
    node: RestoreTarget,
    progress: ProgressReporter = ignore_progress,
    in_bytes: ProgressReporter = ignore_progress,
) -> RestoreResult:
    """Restore a node's metadata and chunk store from a backup.

    The caller must first verify the backup's files, and check that nothing
    prevents the restore, such as newer data on the node (``find_blockers``).
    Safe to run again, also after an interruption.

    :param progress: receives item counts
    :param in_bytes: receives the number of bytes copied
    :raises StoreUnusable: another process is using the chunk store
    :raises StoreFull: there is not enough free space for the pack files
    """
    if backup.metadata is None:
        copied, images = _restore_chunk_store(
            directory, backup, node, progress, in_bytes
        )
        return _make_result(backup, copied, images)
    records = node.records()
    records.new_database.accept()
    with records.rollbacks.restoring(
        backup.vector,
        f'a backup of {backup.made} was restored; if "glance-geo backup '
        'restore" was interrupted, run it again',
    ):
        _, rejected = metadata.merge_file(
            records, str(directory / backup.metadata.name), progress
        )
        copied, images = _restore_chunk_store(
            directory, backup, node, progress, in_bytes
        )
    return dataclasses.replace(
        _make_result(backup, copied, images, records),
        rejected=sorted(map(describe_record, rejected)),
    )


def _restore_chunk_store(
    directory: Path,
    backup: Backup,
    node: RestoreTarget,
    progress: ProgressReporter,
    in_bytes: ProgressReporter,
) -> tuple[int, int]:
    """Restore the chunk store; return the bytes copied and its number of
    images.
    """
    if backup.packs is None:
        return 0, 0
    copied = pack_backup.restore_packs(
        backups.packs_directory(directory),
        backup.packs,
        node.store,
        node.owner,
        in_bytes,
    )
    # The rebuild needs the metadata, which is the only record of deletions and
    # of replicas that were downloaded from other sites.
    rebuilt = stores.rebuild_index(
        node.store, node.owner, node.load_references(), progress
    )
    return copied, rebuilt.images


def _make_result(
    backup: Backup,
    copied: int,
    images: int,
    records: RecordStore | None = None,
) -> RestoreResult:
    return RestoreResult(
        backup.made,
        backup.records,
        len(backup.packs or ()),
        copied,
        images,
        None if records is None else records.replication.incarnation,
        records is not None and bool(records.replication.stale_reason),
    )
