# SPDX-License-Identifier: Apache-2.0
"""Rebuilds a chunk store's index from its packs.

Uploads store their references in the packs, but downloaded replicas are known
only from the metadata. All chunks are first indexed in a temporary
deduplication domain. Each image then moves the chunks that it needs into its
own domain, and the next garbage collection removes the rest.
"""

from __future__ import annotations

import dataclasses
import itertools
import logging
import os
import time
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from glance_geo.core import errors
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.store.chunks import consistency, inventory, packs
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.directory import sync_directory
from glance_geo.store.chunks.locks import exclusive
from glance_geo.store.chunks.packs import PackEntry

LOG = logging.getLogger(__name__)

_NEW = 'index.db.new'
# The temporary domain. No project can have this name.
_TEMPORARY_DOMAIN = '\n(found in packs)'
_ENTRIES = 20_000


@dataclasses.dataclass(frozen=True)
class ListedLocation:
    """An image location from the metadata, used to rebuild the chunk index.

    :ivar manifest: hash of the image's manifest
    :ivar nonce: identifies the upload, or is ``COPY`` for a downloaded replica
    :ivar project: project to deduplicate with; '' for the data that all
        projects share
    """

    image: str
    manifest: bytes
    nonce: str
    project: str


@dataclasses.dataclass
class IndexRebuildResult:
    """The numbers of packs, chunks and images that an index rebuild found.

    :ivar unknown: images that the metadata does not list, because they were
        deleted, are newer than the metadata, or have unreadable records
    :ivar damaged: damaged regions that were skipped in the packs
    """

    packs: int = 0
    chunks: int = 0
    images: int = 0
    unknown: int = 0
    damaged: int = 0


def rebuild(
    path: str | os.PathLike[str],
    owner: str,
    listed: Iterable[ListedLocation],
    progress: ProgressReporter = ignore_progress,
    has_metadata: Callable[[str], bool] = lambda image: False,
) -> IndexRebuildResult:
    """Replace a chunk store's index with one that is rebuilt from its packs.

    No other process may use the store meanwhile. The old index is kept under a
    timestamped name.

    :param owner: identifies the store and node that may use the directory
    :param listed: the image locations in the metadata whose data may be in
        this store
    :param has_metadata: returns True if an image's record was readable;
        incomplete data of such an image is dropped unless it is in ``listed``
    :raises StoreUnusable: the store is in use
    """
    directory = Path(path)
    _remove(directory / _NEW)
    result = IndexRebuildResult()
    store = ChunkStore(path, owner, index=_NEW)
    with _require_unused(store), _remove_on_failure(store):
        pack_refs = _scan(store, result, progress)
        refs = {key: (project, False) for key, project in pack_refs}
        uploads = {(image, manifest) for image, manifest, _ in refs}
        # The metadata has the image's current project.
        for item in listed:
            refs[item.image, item.manifest, item.nonce] = (item.project, True)
        _restore_references(
            store, refs, uploads, has_metadata, result, progress
        )
        store.index.query('PRAGMA wal_checkpoint(TRUNCATE)')
        store.close()
        _swap(directory)
    LOG.info('Chunk store %s: rebuilt the index: %s', path, result)
    return result


@contextmanager
def _require_unused(store: ChunkStore) -> Iterator[None]:
    with exclusive(store) as is_locked:
        active_sessions = [
            path
            for path in store.directory.sessions.iterdir()
            if path.suffix != packs.TEMPORARY_SUFFIX
            and store.is_session_alive(path.name)
        ]
        if not is_locked or active_sessions:
            raise errors.StoreUnusable(
                f'chunk store {store.path} is in use: stop glance-api and '
                'glance-geo-agent on this node first'
            )
        yield


@contextmanager
def _remove_on_failure(store: ChunkStore) -> Iterator[None]:
    """Remove the partial index after a failure, since the disk may be full."""
    try:
        yield
    except BaseException:
        store.close()
        _remove(store.path / _NEW)
        raise


def _remove(path: Path) -> None:
    for suffix in ('', '-wal', '-shm'):
        path.with_name(path.name + suffix).unlink(missing_ok=True)


def _swap(directory: Path) -> None:
    index = directory / 'index.db'
    backup_name = f'index.db.{time.strftime("%Y%m%dT%H%M%S")}'
    for suffix in ('-wal', '-shm', ''):
        old = directory / f'index.db{suffix}'
        if old.exists():
            old.rename(directory / f'{backup_name}{suffix}')
    (directory / _NEW).rename(index)
    _remove(directory / _NEW)
    sync_directory(directory)


def _scan(
    store: ChunkStore, result: IndexRebuildResult, progress: ProgressReporter
) -> list[tuple[consistency.Key, str]]:
    """Index every entry of every pack, and return the image references among
    them.
    """
    domain = store.index.dedup_domain(_TEMPORARY_DOMAIN)
    refs: list[tuple[consistency.Key, str]] = []
    files = store.pack_files()

    def damage(offset: int, text: str) -> None:
        result.damaged += 1
        LOG.error('Pack %s is damaged at byte %d: %s', path.name, offset, text)

    for done, path in enumerate(files):
        progress('packs', done, len(files))
        result.packs += 1
        entries = packs.entries(path, damage)
        while batch := list(itertools.islice(entries, _ENTRIES)):
            _prefer_intact(store, domain, path, batch)
            _index_entries(store, domain, path, batch)
            result.chunks += len(batch)
            refs += consistency.parse_references(path, batch).values()
    progress('packs', len(files), len(files))
    return refs


def _prefer_intact(
    store: ChunkStore, domain: int, path: Path, batch: list[PackEntry]
) -> None:
    """Remove the rows of chunks of which a batch has another, intact copy.

    A chunk that was damaged and downloaded again is in two packs, and the copy
    that was indexed first may be the damaged one.
    """
    indexed = store.index.locate([entry.name for entry in batch], [domain])
    if not indexed:
        return
    with open(path, 'rb') as file:
        intact = [
            (entry.name, domain)
            for entry in batch
            if entry.name in indexed
            and inventory.read_entry(file.fileno(), entry) is not None
        ]
    with store.index.transaction(durable=False) as connection:
        connection.executemany(
            'DELETE FROM chunks WHERE name = ? AND scope = ?', intact
        )


def _index_entries(
    store: ChunkStore, domain: int, path: Path, batch: list[PackEntry]
) -> None:
    # Reference entries get epoch -1 (released), and are indexed again with
    # their image if it is kept. Otherwise garbage collection would treat them
    # as lost references and restore images that the metadata has deleted.
    for epoch, is_reference in ((0, False), (-1, True)):
        store.index.add(
            epoch,
            domain,
            path.stem,
            [
                entry
                for entry in batch
                if (entry.kind == packs.REFERENCE) == is_reference
            ],
        )


def _restore_references(
    store: ChunkStore,
    refs: dict[tuple[str, bytes, str], tuple[str, bool]],
    uploads: Container[tuple[str, bytes]],
    has_metadata: Callable[[str], bool],
    result: IndexRebuildResult,
    progress: ProgressReporter,
) -> None:
    """Create each image's reference, and move its chunks into its project's
    domain.

    :param uploads: (image ID, manifest) of the references in the packs
    """
    domain = store.index.dedup_domain(_TEMPORARY_DOMAIN)
    images: set[str] = set()
    unknown: set[str] = set()
    for done, ((image, manifest, nonce), (project, listed)) in enumerate(
        refs.items()
    ):
        progress('images', done, len(refs))
        # A reference without its manifest blocks garbage collection. That is
        # right only if the packs show that the upload may be here.
        may_be_damaged = nonce != COPY and (
            (image, manifest) in uploads or result.damaged
        )
        if not (may_be_damaged or store.index.locate([manifest], [domain])):
            continue  # This node has no part of the image.
        store.refs.add(image, manifest, nonce, domain)
        present, total, _ = store.view([image], manifest).chunk_counts()
        if not listed and present != total and has_metadata(image):
            # The image was deleted, and some of its chunks are already
            # collected.
            store.refs.drop(image, manifest, nonce)
            continue
        store.share(image, project)
        (images if listed else unknown).add(image)
    result.images = len(images | unknown)
    result.unknown = len(unknown - images)
    progress('images', len(refs), len(refs))
