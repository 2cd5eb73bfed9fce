# SPDX-License-Identifier: Apache-2.0
"""Checks which images a backup can restore, and which old packs it needs.

A pack that is no longer in the chunk store is pruned from the backup only if
no image needs it, because the store may have lost the pack instead of
garbage-collecting it.
"""

import contextlib
import dataclasses
from collections.abc import Iterator, Mapping, Sequence, Set
from pathlib import Path
from typing import NamedTuple

from glance_geo.core import backups
from glance_geo.core.backups import BackupFile
from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.interfaces.progress import ProgressReporter
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.replicas import lookup, safety
from glance_geo.replication.cluster import membership, retirement
from glance_geo.store.chunks import pack_backup
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.inventory import PackInventory


class BackupRequirement(NamedTuple):
    """The data of one image that a node's backup is checked for.

    The flags determine how the backup treats missing chunks of the image.

    :ivar manifest: ID of the image's manifest
    :ivar is_active: users can download the image
    :ivar is_expected: the node should have a complete replica
    :ivar is_protected: pack files of earlier backups must be kept if they
        contain chunks that the node has lost
    :ivar is_elsewhere: other nodes report that they have all of the data
    """

    image: str
    manifest: bytes
    is_active: bool
    is_expected: bool
    is_protected: bool
    is_elsewhere: bool


@dataclasses.dataclass(frozen=True)
class BackupCoverage:
    """Which images a backup can restore, and which old pack files that
    requires.

    :ivar retained: pack files of earlier backups that the new backup must keep
    :ivar covered: IDs of the images whose data the backup can restore
    :ivar damaged: IDs of the images for which the node has lost data
    :ivar for_deleted: further old pack files that deleted images need
    """

    retained: Sequence[BackupFile]
    covered: frozenset[str]
    damaged: Sequence[str]
    for_deleted: Sequence[BackupFile] = ()


def list_requirements(
    records: RecordReader | None,
    store: ChunkStore,
    node: str,
    reachable: Set[str] | None = None,
) -> list[BackupRequirement]:
    """Return what a node's backup must contain for each image.

    The result covers all active images, and any other data that the chunk
    store references.

    :param records: None if the site's metadata cannot be read from this node
    :param node: cluster-wide name of this node
    :param reachable: as for ``retirement.lasting_nodes``
    """
    uploads = {
        (ref.image, ref.manifest)
        for ref in store.refs.all()
        if ref.nonce != COPY
    }
    stored = store.replicas()
    requirements, listed = [], set[tuple[str, bytes]]()
    for (
        image_info,
        manifest,
        is_reported,
        is_elsewhere,
        is_confirmed,
        is_spread,
    ) in _list_active_replicas(records, node, reachable):
        keys = {(name, manifest) for name in image_info.names}
        listed |= keys
        is_stored = not stored.isdisjoint(keys)
        requirements.append(
            BackupRequirement(
                image_info.image,
                manifest,
                is_active=True,
                is_expected=not uploads.isdisjoint(keys)
                or (is_stored and is_reported and not is_spread),
                # An eviction drops the reference, unless it keeps a shard.
                is_protected=not is_confirmed or (is_stored and not is_spread),
                is_elsewhere=is_elsewhere,
            )
        )
    # The remaining data belongs, for example, to images in the trash. Without
    # records, the store's references are the only information available.
    requirements += (
        BackupRequirement(
            *key,
            is_active=records is None,
            is_expected=records is None and key in uploads,
            is_protected=True,
            is_elsewhere=False,
        )
        for key in sorted(stored - listed)
    )
    return requirements


class _Replicas(NamedTuple):
    """The reported replicas of one manifest of an active image.

    :ivar is_confirmed: like ``is_elsewhere``, but only reachable nodes count
    """

    image_info: ImageInfo
    manifest: bytes
    is_complete_here: bool
    is_elsewhere: bool
    is_confirmed: bool
    is_spread: bool


def _list_active_replicas(
    records: RecordReader | None, node: str, reachable: Set[str] | None
) -> Iterator[_Replicas]:
    if records is None:
        return
    sites = [s for s in records.list('site') if not membership.retired(s)]
    nodes = {node, *membership.nodes_at(sites)}
    lasting = {node, *retirement.lasting_nodes(sites, reachable)}
    for image_info in map(read_image_info, records.list_complete('image')):
        if not image_info.ready or not image_info.manifests:
            continue
        stored_reports = list(lookup.read_reports(records, image_info, nodes))
        is_spread = Placement(records, image_info).spread is not None
        for manifest in image_info.manifests:
            reports = [
                entry.report
                for entry in stored_reports
                if entry.report.manifest == manifest.hex()
            ]
            replicas = lookup.replicas_of(records, image_info, reports)
            # The node's own shard counts, because this backup contains it.
            own = replicas.complete & {node}
            yield _Replicas(
                image_info,
                manifest,
                bool(own),
                bool(safety.find_sources(replicas, nodes - own).nodes),
                bool(safety.find_sources(replicas, lasting - own).nodes),
                is_spread,
            )


def _is_readable(path: Path) -> bool:
    """Return False for a file that a restore could not copy."""
    try:
        pack_backup.digest(path)
    except OSError:
        return False
    return True


def check(
    directory: Path,
    current: Sequence[BackupFile],
    required: Sequence[BackupRequirement],
    deleted: Mapping[str, Sequence[bytes]],
    progress: ProgressReporter,
) -> BackupCoverage:
    """Verify every chunk of a backup, and find the images it can restore.

    :param directory: directory that contains the backup's pack files
    :param current: backup copies of the packs that the chunk store has now
    :param required: the images whose data the backup should contain
    :param deleted: image ID -> manifests, for the deleted images to keep
    :param progress: receives the number of verified bytes
    """
    paths = {directory / pack.name for pack in current}
    with contextlib.closing(PackInventory()) as inventory:
        total, done = sum(pack.size for pack in current), 0
        for pack in current:
            progress('verify', done, total)
            inventory.add(directory / pack.name)
            done += pack.size
        progress('verify', total, total)
        covered, incomplete = set(), []
        for requirement in required:
            if inventory.sources(requirement.manifest).is_complete:
                covered.add(requirement.image)
            elif requirement.is_protected or requirement.is_expected:
                incomplete.append(requirement)
        if incomplete or deleted:
            for path in sorted(set(directory.iterdir()) - paths):
                if backups.is_pack(path.name) and _is_readable(path):
                    inventory.add(path)
        old, damaged = set[Path](), set()
        for requirement in incomplete:
            sources = inventory.sources(requirement.manifest)
            old |= sources.files - paths
            if sources.is_complete:
                covered.add(requirement.image)
            if requirement.is_expected or (
                requirement.is_active
                and not requirement.is_elsewhere
                and sources.files - paths
            ):
                damaged.add(requirement.image)
        needed, intact = _find_deleted(inventory, deleted)
    retained: list[BackupFile] = []
    for path in sorted(old):
        retained.append(pack_backup.retain(path, [*current, *retained]))
    for_deleted = [
        BackupFile(path.name, path.stat().st_size, pack_backup.digest(path))
        for path in sorted(needed - paths - old)
    ]
    return BackupCoverage(
        retained, frozenset(covered | intact), sorted(damaged), for_deleted
    )


def _find_deleted(
    inventory: PackInventory, deleted: Mapping[str, Sequence[bytes]]
) -> tuple[set[Path], set[str]]:
    """Return the packs that deleted images need, and the complete images."""
    files, complete = set[Path](), set()
    for image, manifests in deleted.items():
        for sources in map(inventory.sources, manifests):
            files |= sources.files
            if sources.is_complete:
                complete.add(image)
    return files, complete
