# SPDX-License-Identifier: Apache-2.0
"""Index and packs, held against each other.

A pack is entered in the index before there is such a file, and a reference
and its entry in a pack in one step. So a pack that the index does not know,
or an entry without its reference, says that the index was lost or replaced by
an older one: nothing is removed then, and the packs are asked. A writer that
was killed leaves neither.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable
from pathlib import Path

from glance_geo.core import errors
from glance_geo.store.chunks import compression, packs, references
from glance_geo.store.chunks.locks import is_unused
from glance_geo.store.chunks.packs import Entry, PackReader
from glance_geo.store.chunks.shared_state import OpenStore
from glance_geo.store.chunks.view import ChunkView

LOG = logging.getLogger(__name__)

Key = tuple[str, bytes, str]


def holds_nothing(path: Path) -> bool:
    """Say whether there is no entry in a pack's file, or no file."""
    try:
        return next(packs.entries(path), None) is None
    except FileNotFoundError:
        return True


def unknown_packs(store: OpenStore) -> list[Path]:
    """Return the packs that hold something and that the index has not."""
    # In this order: a pack is entered before it has a file, and its file is
    # removed before it is forgotten.
    files = store.folder.pack_sizes()
    return _unknown(store, files, set(store.index.packs().values()))


def _unknown(
    store: OpenStore, files: Iterable[str], known: set[str]
) -> list[Path]:
    paths = (
        store.folder.packs / f'{file}.pack'
        for file in sorted(set(files) - known)
    )
    return [path for path in paths if not holds_nothing(path)]


def refuse_unknown(
    store: OpenStore, files: Iterable[str], known: set[str]
) -> None:
    """Refuse an index that is older than the packs.

    :param files: the packs that there were before it was asked
    :param known: those that it has
    :raises StoreUnusable: saying how to make it anew
    """
    found = _unknown(store, files, known)
    if found:
        raise errors.StoreUnusable(
            f'{store.folder.index} does not know {len(found)} of the packs '
            f'beside it (such as {found[0].name}): it was lost, or an older '
            f'one was put back. "glance-geo store rebuild-index" makes it '
            f'anew from the packs'
        )


def agree(store: OpenStore, thorough: bool = False) -> bool:
    """Bring the index in line with its packs; say if it was not.

    Under the lock of collections.

    :param thorough: look for lost references too, in the whole index
    :raises StoreUnusable: there are packs that it does not know
    """
    sizes = store.folder.pack_sizes()
    known = store.index.query('SELECT id, file, entered FROM packs')
    refuse_unknown(store, sizes, {file for _, file, _ in known})
    lost: dict[int, int] = {}
    longer: list[Path] = []
    for pack, file, entered in known:
        size = sizes.get(file, 0)
        if size == entered:
            continue
        path = store.folder.packs / f'{file}.pack'
        if size < entered:
            # Perhaps it was written since it was looked at.
            size = store.folder.pack_size(file)
            if size < entered:
                lost[pack] = size
        elif size > max(entered, len(packs.MAGIC)) and is_unused(path):
            longer.append(path)
    if store.damaged.changes() < 0 or store.index.pack_bytes() != sum(
        entered for *_, entered in known
    ):
        store.index.recount()
    changed = bool(lost) and bool(
        store.damaged.set_aside_beyond(
            lost, 'its pack is missing or cut short'
        )
    )
    if changed:
        LOG.error(
            'Chunk store %s: %d packs are missing or cut short; what '
            'they held is set aside',
            store.path,
            len(lost),
        )
    for path in longer:
        changed |= _ask_end(store, path)
    if thorough:
        if impossible := store.damaged.set_aside_impossible():
            changed = True
            LOG.error(
                'Chunk store %s: the index named places that no pack '
                'has, of %d chunks; they are set aside',
                store.path,
                impossible,
            )
        changed |= _ask_entries(store)
    return changed


def take_back(store: OpenStore) -> bool:
    """Take back what was set aside and can be read after all.

    A disk that was not mounted, or failed for a while.
    """
    changed = False
    reader = PackReader(store.folder.packs, store.index.pack_file)
    for (name, place), _ in store.damaged.all().items():
        try:
            compression.unpack(
                name,
                place.codec,
                reader.read(place.pack, place.offset, place.stored),
                place.raw,
            )
        except (errors.ChunkCorrupt, errors.ChunkMissing):
            continue
        store.damaged.restore(name, place)
        changed = True
    return changed


def _found(
    path: Path, entries: Iterable[Entry]
) -> dict[bytes, tuple[Key, str]]:
    """Return the references among some entries: name -> (key, project)."""
    found: dict[bytes, tuple[Key, str]] = {}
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
                LOG.error('Pack %s: a reference is lost: %s', path.name, error)
                continue
            found[entry.name] = (image, manifest, nonce), project
    return found


def _missing(
    store: OpenStore, found: dict[bytes, tuple[Key, str]]
) -> dict[bytes, tuple[Key, str]]:
    def is_known(key: Key) -> bool:
        # One that moved has an entry of its new domain; an older row of it
        # names one that was collected since.
        known = store.refs.stored_as(*key)
        if known is None:
            return False
        domain, blob = known
        return blob is None or bool(store.index.places([blob], [domain]))

    return {
        name: (key, project)
        for name, (key, project) in found.items()
        if not is_known(key)
    }


def _ask_end(store: OpenStore, path: Path) -> bool:
    """Ask the end of a pack that was never entered what it holds.

    It was being written when the power went, or its writer was killed: then
    nothing of it was acknowledged. Or the index lost it: then it names an
    image, which is kept if it is whole, until metadata says otherwise.
    """
    # Asked now that nobody writes the pack any more: its last writer may have
    # entered that end since it was looked at, and somebody deleted the image.
    ((entered,),) = store.index.query(
        'SELECT entered FROM packs WHERE file = ?', (path.stem,)
    )
    entries = list(packs.entries(path, start=entered))
    kept = False
    missing = _missing(store, _found(path, entries))
    for name, (key, project) in missing.items():
        domain = store.index.dedup_domain(project)
        store.index.add(0, domain, path.stem, entries)
        store.refs.enter(*key, domain, name)
        here, total, _ = ChunkView(store, [key[0]], key[1]).chunk_counts()
        if total and here == total:
            kept = True
            LOG.warning(
                'Chunk store %s: image %s was found in pack %s; the '
                'index had lost it',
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
    return kept


def _ask_entries(store: OpenStore) -> bool:
    """Look for entries of references whose reference the index lost."""
    lost = lost_references(store)
    for name, (key, domain) in lost.items():
        store.refs.enter(*key, domain, name)
        LOG.warning(
            'Chunk store %s: the reference of image %s was lost from '
            'the index, and found in a pack',
            store.path,
            key[0],
        )
    return bool(lost)


def lost_references(store: OpenStore) -> dict[bytes, tuple[Key, int]]:
    """Return references that the index lost: entry -> (key, domain)."""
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
        path = store.folder.packs / f'{store.index.pack_file(pack)}.pack'
        if not path.exists():
            continue
        entry = next(
            packs.entries(path, start=offset - packs.HEADER_BYTES), None
        )
        if entry is not None and (entry.name, entry.offset) == (name, offset):
            for each, (key, _) in _missing(
                store, _found(path, [entry])
            ).items():
                lost[each] = key, domain
    return lost
