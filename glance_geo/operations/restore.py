# SPDX-License-Identifier: Apache-2.0
"""Making a node anew from its backup.

Metadata comes first, then packs, then the index of the chunk store, which
needs both. Cut off anywhere, it may be repeated. Until all is there the site
writes nothing, and a chunk store with packs and no index refuses to be used.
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
from glance_geo.db.migration.read_only import BackendReader
from glance_geo.db.records.record_store import AGENT_KINDS, RecordStore
from glance_geo.operations import backups, metadata, record_files, stores
from glance_geo.operations.referenced_data import Known
from glance_geo.store.chunks import pack_backup

_NEWER = (
    'newer than the backup. --merge keeps them, and brings back what is '
    'missing beside them'
)


@dataclasses.dataclass(frozen=True)
class Node:
    """The node that is made anew.

    :ivar name: among all sites' nodes
    :ivar store: folder of its chunk store
    :ivar owner: the name that the store has for its node
    :ivar records: opens its metadata, which is made if need be
    :ivar known: returns the bits that may be in its store, by its metadata
    """

    name: str
    store: str
    owner: str
    records: Callable[[], RecordStore]
    known: Callable[[], Known]


@dataclasses.dataclass(frozen=True)
class Restored:
    """Result of restoring a backup.

    :ivar records: that it has
    :ivar copied_bytes: of packs that were not here yet
    :ivar images: that the chunk store holds now, whole or in part
    :ivar incarnation: under which the site writes from now on; None: its
        metadata stayed as it was
    :ivar waits: the site takes in what other sites have before it writes
    :ivar rejected: keys of the invalid records, which were quarantined
    """

    made: str
    records: int
    packs: int
    copied_bytes: int
    images: int
    incarnation: str | None
    waits: bool
    rejected: Sequence[str] = ()


def chosen(folder: Path, with_metadata: bool, with_packs: bool) -> Backup:
    """Return the backup in a folder, less what is not to be restored.

    :raises BackupInvalid: there is none that is whole
    """
    found = backups.read(folder)
    if found is None:
        raise errors.BackupInvalid(
            f'{folder} has no backup that was finished: there is no '
            f'{MANIFEST} in it'
        )
    if not with_metadata:
        found = dataclasses.replace(found, metadata=None, records=0)
    return found if with_packs else dataclasses.replace(found, packs=None)


def obstacles(
    folder: Path,
    backup: Backup,
    node: Node,
    present: BackendReader | None,
    merge: bool = False,
) -> list[str]:
    """Return why a backup can't be restored here, each with what to do.

    :param present: the metadata that is here; None: there is none
    :param merge: what is newer here stays, and is in nobody's way
    """
    found = []
    if backup.node != node.name:
        found.append(
            f'it is a backup of node {backup.node}, and this is {node.name}: '
            f'restore it with the configuration of that node'
        )
    if backup.metadata is not None and present is not None:
        path = folder / backup.metadata.name
        if present.replicates:
            found.append(
                f'metadata_backend replicates by itself: put its data back '
                f'with its own tools, and restore the chunk store with '
                f'--no-metadata. Into an engine that is empty at all sites, '
                f'"glance-geo metadata import {path}" brings the records'
            )
        elif not merge:
            newer = _count_newer(present, backup.vector, str(path))
            found += [f'{newer} records here are {_NEWER}'] if newer else []
    if backup.packs is not None and not merge:
        newer = pack_backup.count_newer_packs(node.store, backup.packs)
        found += (
            [f'{newer} packs in {node.store} are {_NEWER}'] if newer else []
        )
    return found


def _count_newer(present: BackendReader, vector: Context, path: str) -> int:
    """Return how many records that are here have writes that a backup has
    not; but for what an agent says of its node, which it says anew."""
    newer = [
        record.seen
        for record in present.everything()
        if record.kind not in AGENT_KINDS
        and not includes(vectors.Vector(vector), record.seen)
    ]
    if newer:
        # What was written while the backup was made may be in it, too.
        _, found, _ = record_files.read(path)
        for record in found:
            vector = join(vector, record.seen)
    return sum(not includes(vectors.Vector(vector), seen) for seen in newer)


def restore(
    folder: Path,
    backup: Backup,
    node: Node,
    progress: ProgressReporter = ignore_progress,
    in_bytes: ProgressReporter = ignore_progress,
) -> Restored:
    """Make a node anew from a backup that was verified, and that nothing is in
    the way of. May be repeated, also after it was cut off.

    :raises StoreUnusable: something uses the chunk store
    :raises StoreFull: there is no room for the packs
    """
    if backup.metadata is None:
        copied, images = _bits(folder, backup, node, progress, in_bytes)
        return _restored(backup, copied, images)
    records = node.records()
    with records.restoring(
        backup.vector,
        f'a backup of {backup.made} was put back, and "glance-geo backup '
        f'restore" may have been cut off: if so, repeat it',
    ):
        _, rejected = metadata.merge_file(
            records, str(folder / backup.metadata.name), progress
        )
        copied, images = _bits(folder, backup, node, progress, in_bytes)
    return dataclasses.replace(
        _restored(backup, copied, images, records), rejected=sorted(rejected)
    )


def _bits(
    folder: Path,
    backup: Backup,
    node: Node,
    progress: ProgressReporter,
    in_bytes: ProgressReporter,
) -> tuple[int, int]:
    """Bring the chunk store back; return how many bytes were copied, and how
    many images it holds."""
    if backup.packs is None:
        return 0, 0
    copied = pack_backup.restore_packs(
        backups.packs_folder(folder),
        backup.packs,
        node.store,
        node.owner,
        in_bytes,
    )
    # By metadata, which is here: copies from other sites are known from it
    # alone, and so is what was deleted.
    rebuilt = stores.rebuild_index(
        node.store, node.owner, node.known(), progress
    )
    return copied, rebuilt.images


def _restored(
    backup: Backup,
    copied: int,
    images: int,
    records: RecordStore | None = None,
) -> Restored:
    return Restored(
        backup.made,
        backup.records,
        len(backup.packs or ()),
        copied,
        images,
        None if records is None else records.incarnation,
        records is not None and bool(records.stale_reason),
    )
