# SPDX-License-Identifier: Apache-2.0
"""Checks which images a backup can restore, and which old packs it needs.

A pack that has left the chunk store is pruned from the backup only if no image
needs it: the store may have lost the pack instead of collecting it.
"""

import contextlib
import dataclasses
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from glance_geo.core import backups, replicas
from glance_geo.core.backups import BackupFile
from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.replica_reports import is_complete_replica
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.interfaces.progress import ProgressReporter
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.replication.cluster import membership
from glance_geo.store.chunks import pack_backup
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.inventory import PackInventory


class Need(NamedTuple):
    """The backup requirements of one manifest of one image.

    :ivar is_active: users can download the image
    :ivar is_expected: the node should have a complete replica
    :ivar is_protected: old packs that have missing chunks must be kept
    :ivar is_elsewhere: other nodes report all of the data
    """

    image: str
    manifest: bytes
    is_active: bool
    is_expected: bool
    is_protected: bool
    is_elsewhere: bool


@dataclasses.dataclass(frozen=True)
class Coverage:
    """The result of the check.

    :ivar retained: packs of earlier backups that the new backup must keep
    :ivar covered: ids of the images whose data the backup can restore
    :ivar damaged: ids of the images of which the node has lost data
    """

    retained: Sequence[BackupFile]
    covered: frozenset[str]
    damaged: Sequence[str]


def needs(
    records: RecordReader | None, store: ChunkStore, node: str
) -> list[Need]:
    """Return the backup requirements of all active images, and of any other
    data that the store references.

    :param records: None if the site's metadata cannot be read from here
    """
    uploads = {
        (ref.image, ref.manifest)
        for ref in store.refs.all()
        if ref.nonce != COPY
    }
    stored = store.replicas()
    found, listed = [], set[tuple[str, bytes]]()
    for bits, manifest, is_reported, is_elsewhere, is_spread in _active(
        records, node
    ):
        keys = {(name, manifest) for name in bits.names}
        listed |= keys
        is_stored = not stored.isdisjoint(keys)
        found.append(
            Need(
                bits.image,
                manifest,
                is_active=True,
                is_expected=not uploads.isdisjoint(keys)
                or (is_stored and is_reported and not is_spread),
                # An eviction drops the reference, unless it keeps a shard.
                is_protected=not is_elsewhere or (is_stored and not is_spread),
                is_elsewhere=is_elsewhere,
            )
        )
    # These belong to images in the trash, for example. Without records, the
    # references are all that is known.
    found += (
        Need(
            *key,
            is_active=records is None,
            is_expected=records is None and key in uploads,
            is_protected=True,
            is_elsewhere=False,
        )
        for key in sorted(stored - listed)
    )
    return found


class _Replicas(NamedTuple):
    """The reported replicas of one manifest of an active image."""

    bits: ImageInfo
    manifest: bytes
    is_complete_here: bool
    is_elsewhere: bool
    is_spread: bool


def _active(records: RecordReader | None, node: str) -> Iterator[_Replicas]:
    if records is None:
        return
    nodes = membership.nodes_at(
        site for site in records.list('site') if not membership.retired(site)
    )
    for bits in map(read_image_info, records.list('image')):
        if not bits.ready or not bits.manifests:
            continue
        told = list(replicas.read_reports(records, bits, {node, *nodes}))
        is_spread = Placement(records, bits).spread is not None
        for manifest in bits.manifests:
            reports = [
                each.report
                for each in told
                if each.report['manifest'] == manifest.hex()
            ]
            complete = {
                each['node'] for each in reports if is_complete_replica(each)
            }
            yield _Replicas(
                bits,
                manifest,
                node in complete,
                bool(complete - {node})
                or replicas.has_enough_shards(records, bits, reports),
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
    folder: Path,
    current: Sequence[BackupFile],
    required: Sequence[Need],
    progress: ProgressReporter,
) -> Coverage:
    """Verify every chunk of a backup, and look for each image in it.

    :param folder: the directory of the backup's packs
    :param current: the copies of the packs that the store has now
    :param progress: receives bytes
    """
    paths = {folder / each.name for each in current}
    with contextlib.closing(PackInventory()) as inventory:
        total, done = sum(each.size for each in current), 0
        for each in current:
            progress('verify', done, total)
            inventory.add(folder / each.name)
            done += each.size
        progress('verify', total, total)
        covered, incomplete = set(), []
        for need in required:
            if inventory.sources(need.manifest).is_complete:
                covered.add(need.image)
            elif need.is_protected or need.is_expected:
                incomplete.append(need)
        if incomplete:
            for path in sorted(set(folder.iterdir()) - paths):
                if backups.is_pack(path.name) and _is_readable(path):
                    inventory.add(path)
        old, damaged = set[Path](), set()
        for need in incomplete:
            sources = inventory.sources(need.manifest)
            old |= sources.files - paths
            if sources.is_complete:
                covered.add(need.image)
            if need.is_expected or (
                need.is_active
                and not need.is_elsewhere
                and sources.files - paths
            ):
                damaged.add(need.image)
    retained: list[BackupFile] = []
    for path in sorted(old):
        retained.append(pack_backup.retain(path, [*current, *retained]))
    return Coverage(retained, frozenset(covered), sorted(damaged))
