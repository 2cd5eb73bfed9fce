# SPDX-License-Identifier: Apache-2.0
"""Making the index anew from the packs.

Uploads wrote their references into the packs; copies are known from metadata
alone. Everything is entered under a domain of its own first, and each image
then takes what it refers to; the next collection removes the rest.
"""

from __future__ import annotations

import dataclasses
import itertools
import logging
import os
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from glance_geo.core import errors
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.store.chunks import compression, inventory, packs, references
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.directory import sync_directory
from glance_geo.store.chunks.locks import exclusive
from glance_geo.store.chunks.packs import Entry

LOG = logging.getLogger(__name__)

_NEW = 'index.db.new'
# No project can be called so.
_FOUND = '\n(found in packs)'
_ENTRIES = 20_000


@dataclasses.dataclass(frozen=True)
class Listed:
    """What metadata says of one location: whose it is, if uploaded here."""

    image: str
    manifest: bytes
    nonce: str
    project: str


@dataclasses.dataclass
class Rebuilt:
    """What a rebuild found.

    :ivar unknown: images among them that metadata does not list: deleted
        before, more recent than the metadata, or not to be read in it
    """

    packs: int = 0
    chunks: int = 0
    images: int = 0
    unknown: int = 0
    damaged: int = 0


def rebuild(
    path: str | os.PathLike[str],
    owner: str,
    listed: Iterable[Listed],
    progress: ProgressReporter = ignore_progress,
    knows: Callable[[str], bool] = lambda image: False,
) -> Rebuilt:
    """Replace a store's index by one made from its packs.

    Nothing else may use the store meanwhile. The old index is kept beside.

    :param listed: the images whose bits may be here, as metadata knows them
    :param knows: says whether the metadata of an image was read, so that
        what it does not list is given up
    :raises StoreUnusable: something uses the store
    """
    folder = Path(path)
    _remove(folder / _NEW)
    result = Rebuilt()
    store = ChunkStore(path, owner, index=_NEW)
    with _unused(store), _removed_if_it_fails(store):
        found = _scan(store, result, progress)
        refs = {
            (image, manifest, nonce): (project, False)
            for image, manifest, nonce, project in found
        }
        # Metadata knows better whose an image is now.
        for item in listed:
            refs[item.image, item.manifest, item.nonce] = (item.project, True)
        _enter(store, refs, knows, result, progress)
        store.index.query('PRAGMA wal_checkpoint(TRUNCATE)')
        store.close()
        _swap(folder)
    LOG.info('Chunk store %s: index made anew: %s', path, result)
    return result


@contextmanager
def _unused(store: ChunkStore) -> Iterator[None]:
    with exclusive(store) as free:
        used = [
            path
            for path in store.folder.sessions.iterdir()
            if path.suffix != packs.UNNAMED and store.alive(path.name)
        ]
        if not free or used:
            raise errors.StoreUnusable(
                f'{store.path} is in use: stop glance-api and '
                f'glance-geo-agent of this node first'
            )
        yield


@contextmanager
def _removed_if_it_fails(store: ChunkStore) -> Iterator[None]:
    """Leave no half of an index: on a full disk it is in the way."""
    try:
        yield
    except BaseException:
        store.close()
        _remove(store.path / _NEW)
        raise


def _remove(path: Path) -> None:
    for suffix in ('', '-wal', '-shm'):
        path.with_name(path.name + suffix).unlink(missing_ok=True)


def _swap(folder: Path) -> None:
    index = folder / 'index.db'
    kept = f'index.db.{time.strftime("%Y%m%dT%H%M%S")}'
    for suffix in ('-wal', '-shm', ''):
        old = folder / f'index.db{suffix}'
        if old.exists():
            old.rename(folder / f'{kept}{suffix}')
    (folder / _NEW).rename(index)
    _remove(folder / _NEW)
    sync_directory(folder)


def _scan(
    store: ChunkStore, result: Rebuilt, progress: ProgressReporter
) -> list[tuple[str, bytes, str, str]]:
    """Enter every entry of every pack; return the references among them."""
    domain = store.index.dedup_domain(_FOUND)
    refs: list[tuple[str, bytes, str, str]] = []
    files = store.pack_files()

    def damage(offset: int, text: str) -> None:
        result.damaged += 1
        LOG.error('Pack %s, byte %d: %s', path.name, offset, text)

    for done, path in enumerate(files):
        progress('packs', done, len(files))
        result.packs += 1
        entries = packs.entries(path, damage)
        while batch := list(itertools.islice(entries, _ENTRIES)):
            _prefer_intact(store, domain, path, batch)
            _enter_entries(store, domain, path, batch)
            result.chunks += len(batch)
            refs += _references(path, batch)
    progress('packs', len(files), len(files))
    return refs


def _prefer_intact(
    store: ChunkStore, domain: int, path: Path, batch: list[Entry]
) -> None:
    """Remove the rows of chunks of which a batch has another, intact copy.

    A chunk that was damaged and fetched again is in two packs, and the copy
    that was entered first may be the damaged one.
    """
    entered = store.index.locate([entry.name for entry in batch], [domain])
    if not entered:
        return
    with open(path, 'rb') as file:
        intact = [
            (entry.name, domain)
            for entry in batch
            if entry.name in entered
            and inventory.read_entry(file.fileno(), entry) is not None
        ]
    with store.index.transaction(durable=False) as connection:
        connection.executemany(
            'DELETE FROM chunks WHERE name = ? AND scope = ?', intact
        )


def _enter_entries(
    store: ChunkStore, domain: int, path: Path, batch: list[Entry]
) -> None:
    # Each reference is entered once more with its image, where it is wanted.
    # Its entry here must not pass for one that the index has lost: then a
    # collection would take back what metadata gives up.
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


def _references(
    path: Path, batch: list[Entry]
) -> Iterator[tuple[str, bytes, str, str]]:
    with open(path, 'rb') as file:
        for entry in batch:
            if entry.kind == packs.REFERENCE:
                stored = os.pread(file.fileno(), entry.stored, entry.offset)
                try:
                    yield references.parse_blob(
                        compression.unpack(
                            entry.name, entry.codec, stored, entry.raw
                        )
                    )
                except (errors.ChunkCorrupt, errors.ManifestInvalid) as error:
                    LOG.error(
                        'Pack %s: a reference is lost: %s', path.name, error
                    )


def _enter(
    store: ChunkStore,
    refs: dict[tuple[str, bytes, str], tuple[str, bool]],
    knows: Callable[[str], bool],
    result: Rebuilt,
    progress: ProgressReporter,
) -> None:
    """Give each image what it refers to."""
    domain = store.index.dedup_domain(_FOUND)
    images: set[str] = set()
    unknown: set[str] = set()
    for done, ((image, manifest, nonce), (project, listed)) in enumerate(
        refs.items()
    ):
        progress('images', done, len(refs))
        if nonce == COPY and not store.index.locate([manifest], [domain]):
            continue  # no part of it is here
        store.refs.enter(image, manifest, nonce, domain)
        here, total, _ = store.view([image], manifest).chunk_counts()
        if not listed and here != total and knows(image):
            # It was given up, and its chunks have gone in part.
            store.refs.drop(image, manifest, nonce)
            continue
        store.share(image, project)
        (images if listed else unknown).add(image)
    result.images = len(images | unknown)
    result.unknown = len(unknown - images)
    progress('images', len(refs), len(refs))
