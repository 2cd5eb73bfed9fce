# SPDX-License-Identifier: Apache-2.0
"""Detects and repairs differences between the index and the pack files.

A pack is registered in the index before its file exists, and a reference is
indexed in the same transaction as its pack entry. A pack that the index does
not list, or an entry without its reference, therefore proves that the index
was lost or replaced by an older one. In that case nothing is removed, and the
packs are the source of truth. A killed writer causes neither condition.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable
from pathlib import Path

from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.store.chunks import packs, references
from glance_geo.store.chunks.locks import is_unused
from glance_geo.store.chunks.packs import PackEntry, PackReader
from glance_geo.store.chunks.shared_state import StoreState
from glance_geo.store.chunks.view import LocalChunkView

LOG = logging.getLogger(__name__)

Key = tuple[str, bytes, str]


def is_empty_pack(path: Path) -> bool:
    """Return True if a pack file has no valid entries or does not exist."""
    try:
        return next(packs.entries(path), None) is None
    except FileNotFoundError:
        return True


def unknown_packs(store: StoreState) -> list[Path]:
    """Return the non-empty pack files that the index does not list."""
    # List the files first: a pack is registered before its file is created,
    # and unregistered after its file is removed.
    files = store.directory.pack_sizes()
    return _filter_unindexed(store, files, set(store.index.packs().values()))


def _filter_unindexed(
    store: StoreState, files: Iterable[str], indexed: set[str]
) -> list[Path]:
    paths = (
        store.directory.packs / f'{file}.pack'
        for file in sorted(set(files) - indexed)
    )
    return [path for path in paths if not is_empty_pack(path)]


def check_packs_indexed(
    store: StoreState, files: Iterable[str], indexed: set[str]
) -> None:
    """Check that the index lists every non-empty pack file.

    :param files: names of the pack files, listed before the index was read
    :param indexed: names of the packs in the index
    :raises StoreUnusable: the index is older than the packs and must be
        rebuilt
    """
    unindexed = _filter_unindexed(store, files, indexed)
    if unindexed:
        raise errors.StoreUnusable(
            f'index {store.directory.index} does not list {len(unindexed)} '
            f"of the store's packs (such as {unindexed[0].name}): the index "
            'was lost or replaced by an older one. Run "glance-geo store '
            'rebuild-index" to rebuild it from the packs'
        )


def reconcile(store: StoreState, thorough: bool = False) -> bool:
    """Update a chunk store's index to match its pack files.

    Quarantines chunks in missing or truncated packs, and recovers images that
    the index has lost. The caller must hold the store's maintenance lock,
    which excludes garbage collection and compaction.

    :param thorough: also scan the entire index for invalid chunk locations,
        and for missing records of which images the store must keep
    :returns: True if the index changed
    :raises StoreUnusable: the directory has packs that the index does not list
    """
    sizes = store.directory.pack_sizes()
    pack_rows = store.index.query('SELECT id, file, entered FROM packs')
    check_packs_indexed(store, sizes, {file for _, file, _ in pack_rows})
    lost: dict[int, int] = {}
    longer: list[Path] = []
    for pack, file, indexed_bytes in pack_rows:
        size = sizes.get(file, 0)
        if size == indexed_bytes:
            continue
        path = store.directory.packs / f'{file}.pack'
        if size < indexed_bytes:
            # The pack may have grown since its size was read.
            size = store.directory.pack_size(file)
            if size < indexed_bytes:
                lost[pack] = size
        elif size > max(indexed_bytes, len(packs.MAGIC)) and is_unused(path):
            longer.append(path)
    if store.damaged.changes() < 0 or store.index.pack_bytes() != sum(
        indexed_bytes for *_, indexed_bytes in pack_rows
    ):
        store.index.recount()
    changed = bool(lost) and bool(
        store.damaged.quarantine_beyond(
            lost, "the chunk's pack is missing or truncated"
        )
    )
    if changed:
        LOG.error(
            'Chunk store %s: %d packs are missing or truncated, and their '
            'chunks are quarantined. Run "glance-geo store check --repair" '
            'to download them again',
            store.path,
            len(lost),
        )
    for path in longer:
        changed |= _recover_pack_tail(store, path)
    if thorough:
        if invalid_count := store.damaged.quarantine_invalid():
            changed = True
            LOG.error(
                'Chunk store %s: quarantined %d chunks because the index '
                'has invalid pack locations for them',
                store.path,
                invalid_count,
            )
        changed |= _recover_references(store)
    return changed


def restore_readable(store: StoreState) -> bool:
    """Restore the quarantined chunks that can be read and verified again.

    This recovers from a disk that was unmounted or failed temporarily.

    :returns: True if any chunk was restored
    """
    changed = False
    reader = PackReader(store.directory.packs, store.index.pack_file)
    for (name, location), _ in store.damaged.all().items():
        try:
            compression.unpack(
                name,
                location.codec,
                reader.read(location.pack, location.offset, location.stored),
                location.raw,
            )
        except (errors.ChunkCorrupt, errors.ChunkMissing):
            continue
        store.damaged.restore(name, location)
        changed = True
    return changed


def parse_references(
    path: Path, entries: Iterable[PackEntry]
) -> dict[bytes, tuple[Key, str]]:
    """Parse the reference entries of a pack into entry name -> (key,
    project).
    """
    parsed: dict[bytes, tuple[Key, str]] = {}
    with open(path, 'rb') as file:
        for entry in entries:
            if entry.kind != packs.REFERENCE:
                continue
            stored = os.pread(file.fileno(), entry.stored, entry.offset)
            try:
                image, manifest, nonce, project = references.parse_blob(
                    compression.unpack(
                        entry.name, entry.codec, stored, entry.raw
                    )
                )
            except (errors.ChunkCorrupt, errors.ManifestInvalid) as error:
                LOG.error(
                    'Pack %s: skipped an unreadable image reference: %s',
                    path.name,
                    error,
                )
                continue
            parsed[entry.name] = (image, manifest, nonce), project
    return parsed


def _filter_lost(
    store: StoreState, parsed: dict[bytes, tuple[Key, str]]
) -> dict[bytes, tuple[Key, str]]:
    def is_known(key: Key) -> bool:
        # A reference that changed domain has an entry in its new domain. An
        # outdated row names an entry that has been garbage-collected.
        stored = store.refs.stored_as(*key)
        if stored is None:
            return False
        domain, blob = stored
        return blob is None or bool(store.index.locate([blob], [domain]))

    return {
        name: (key, project)
        for name, (key, project) in parsed.items()
        if not is_known(key)
    }


def _recover_pack_tail(store: StoreState, path: Path) -> bool:
    """Recover images from the unindexed end of a pack; return True if any was.

    If a power failure or a killed writer left the bytes, none of them was
    acknowledged. If the index lost them, they include an image's reference. A
    complete image is then kept until the metadata shows that it was deleted.
    """
    # Read the size again now that the pack has no writer. The last writer may
    # have indexed this part since, and the image may have been deleted.
    ((indexed_bytes,),) = store.index.query(
        'SELECT entered FROM packs WHERE file = ?', (path.stem,)
    )
    entries = list(packs.entries(path, start=indexed_bytes))
    recovered = False
    missing = _filter_lost(store, parse_references(path, entries))
    for name, (key, project) in missing.items():
        domain = store.index.dedup_domain(project)
        store.index.add(0, domain, path.stem, entries)
        store.refs.add(*key, domain, name)
        present, total, _ = LocalChunkView(
            store, [key[0]], key[1]
        ).chunk_counts()
        if total and present == total:
            recovered = True
            LOG.warning(
                'Chunk store %s: image %s was missing from the index and '
                'has been recovered from pack %s',
                store.path,
                key[0],
                path.stem,
            )
        else:
            store.refs.drop(*key)
    with store.index.transaction(durable=False) as connection:
        connection.execute(
            'UPDATE packs SET entered = ? WHERE file = ?',
            (path.stat().st_size, path.stem),
        )
    return recovered


def _recover_references(store: StoreState) -> bool:
    """Restore the references that the index lost; return True if there were
    any.
    """
    lost = lost_references(store)
    for name, (key, domain) in lost.items():
        store.refs.add(*key, domain, name)
        LOG.warning(
            'Chunk store %s: the reference of image %s was missing from the '
            'index and has been recovered from a pack',
            store.path,
            key[0],
        )
    return bool(lost)


def lost_references(store: StoreState) -> dict[bytes, tuple[Key, int]]:
    """Find the images that the packs record but the index has lost.

    Each upload has a reference, an index record that protects its chunks from
    garbage collection. This function finds lost references through their
    backup copies in the packs.

    :returns: a map from the hash of the pack entry to ((image id, manifest
        hash, nonce that identifies the upload), number of the deduplication
        domain (per-project or shared chunk namespace) that contains the
        chunks)
    """
    shortest = len(references.blob('', b'', '', ''))
    lost: dict[bytes, tuple[Key, int]] = {}
    # One query reads both tables in one snapshot. With two, an image that is
    # uploaded between them and then deleted would look like a lost reference.
    for name, domain, pack, offset in store.index.query(
        'SELECT name, scope, pack, offset FROM chunks WHERE raw BETWEEN '
        '? AND ? AND epoch >= 0 AND name NOT IN '
        '(SELECT blob FROM refs WHERE blob IS NOT NULL) ORDER BY pack, offset',
        (shortest, shortest + references.PROJECT_MAXIMUM),
    ):
        path = store.directory.packs / f'{store.index.pack_file(pack)}.pack'
        try:
            entry = next(
                packs.entries(path, start=offset - packs.HEADER_BYTES), None
            )
            if entry is None or (entry.name, entry.offset) != (name, offset):
                continue
            parsed = parse_references(path, [entry])
        except FileNotFoundError:
            continue  # The pack is lost, or a compaction has just removed it.
        for entry_name, (key, _) in _filter_lost(store, parsed).items():
            lost[entry_name] = key, domain
    return lost
