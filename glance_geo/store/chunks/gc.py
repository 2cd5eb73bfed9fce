# SPDX-License-Identifier: Apache-2.0
"""Collection: chunks that nothing refers to are removed (P8).

Mark (``needed``) and sweep (``sweep``) over the index, then the packs that no
row needs go. What a live writer relies on has an epoch that is as young as the
writer (see ``epochs``), so nothing depends on clocks or on how long anything
takes.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Container, Mapping
from pathlib import Path

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images.manifest import Keeps
from glance_geo.core.images.unreferenced import COPY
from glance_geo.store.chunks import consistency, packs, readers
from glance_geo.store.chunks.directory import sync_folder
from glance_geo.store.chunks.locks import (
    PATIENCE_SECONDS,
    exclusive,
    unlocked_packs,
)
from glance_geo.store.chunks.mark import NOTHING, Kept, Unreadable
from glance_geo.store.chunks.shared_state import OpenStore
from glance_geo.store.chunks.sweep import Counts, sweep

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)


@dataclasses.dataclass
class Collected:
    """What a collection removed, and whether it ran.

    :ivar blocked: images whose manifests can't be read, though they were
        here: what they need is not known, so nothing was removed
    """

    ran: bool = False
    chunks: int = 0
    stored_bytes: int = 0
    packs: int = 0
    blocked: list[str] = dataclasses.field(default_factory=list)


@dataclasses.dataclass
class _Start:
    """The state that a garbage collection reads in its first transaction.

    :ivar downloads: manifests that have no reference, and are being read
    """

    refs: list[Kept]
    downloads: list[Kept]
    before: int
    garbage: int
    unlocked: list[Path]
    dead: list[str]


def collect(
    store: OpenStore,
    evictable: Container[tuple[str, bytes]] = (),
    always: bool = True,
    kept: Mapping[tuple[str, bytes], Keeps] = NOTHING,
) -> Collected:
    """Remove what no reference and no writer needs.

    May run beside uploads, reads and fetches. One that is needed ``always``
    waits a minute for another to end; any other leaves the work to that.

    :param evictable: (image, manifest) of copies that could go, for the
        statistics
    :param always: also if nothing became garbage since the last time
    :param kept: (image, manifest) of those of which only some chunks are
        needed -> which
    :raises StoreUnusable: index and packs disagree, or the index is damaged
    """
    result = Collected()
    with exclusive(store, PATIENCE_SECONDS if always else 0.0) as free:
        if not free:
            return result
        store.roomy.close()  # they can go, too
        changed = consistency.agree(store)
        if not (
            always
            or changed
            or store.index.has_garbage()
            or store.dead_sessions()
        ):
            return result
        result.ran = True
        _check_index(store)
        consistency.agree(store, thorough=True)
        start = _begin(store)
        counts = Counts(store, start.refs)
        work = f'Collection in chunk store {store.path}'
        try:
            roots = [*start.refs, *start.downloads]
            sweep(store, roots, start.before, evictable, kept, counts)
        except Unreadable as found:
            result.blocked = sorted(found.images)
            INCIDENTS.failed(
                work,
                f'the manifest of images {", ".join(result.blocked)} is '
                f'damaged; nothing is collected until "glance-geo store check '
                f'--repair" has fetched it, or they are deleted',
                logging.ERROR,
            )
        else:
            INCIDENTS.worked(work)
            # Durable, and with it all that went before: rows must not come
            # back when their packs are gone.
            counts.note(store, start.garbage)
            _remove_packs(store, start, result)
        result.chunks = counts.removed
        result.stored_bytes = counts.removed_bytes
        for session in start.dead:
            store.remove_session_file(session)
        for folder in (store.folder.packs, store.folder.sessions):
            packs.remove_unnamed(folder)
    if result.chunks or result.packs:
        LOG.info(
            'Chunk store %s: collected %d chunks, %d bytes, %d packs',
            store.path,
            result.chunks,
            result.stored_bytes,
            result.packs,
        )
    return result


def _check_index(store: OpenStore) -> None:
    """Refuse to remove anything on what a damaged index says.

    :raises StoreUnusable: saying how to make it anew
    """
    # A quick_check passes keys that are out of order, among which a search
    # does not find what is there.
    (first, *_), *_ = store.index.query('PRAGMA integrity_check(1)')
    if first == 'ok':
        first = (
            ', '.join(
                f'a value of a wrong type in {table}'
                for table in store.index.mistyped()
            )
            or 'ok'
        )
    if first != 'ok':
        raise errors.StoreUnusable(
            f'{store.folder.index} is damaged ({first}): "glance-geo store '
            f'rebuild-index" makes it anew from the packs'
        )
    store.index.packs_in_use()


def _begin(store: OpenStore) -> _Start:
    dead = store.dead_sessions()
    with store.index.transaction() as connection:
        before = store.epochs.begin_collection(connection, store.alive)
        refs = [
            Kept(*row)
            for row in connection.execute(
                'SELECT manifest, image, scope, nonce = ?, blob FROM refs',
                (COPY,),
            )
        ]
        # Packs without rows that nobody writes now are leftovers; of the
        # others, rows may still come.
        connection.execute(
            'INSERT OR IGNORE INTO meta VALUES '
            "('garbage', 1), ('collected', 0)"
        )
        (garbage,) = connection.execute(
            "SELECT value FROM meta WHERE key = 'garbage'"
        ).fetchone()
        downloads = set(readers.locked(store))
        downloads.difference_update((ref.manifest, ref.domain) for ref in refs)
        if downloads:
            # Their chunks are garbage for a later collection.
            store.index.more_garbage(connection)
        return _Start(
            refs,
            [
                Kept(name, image='', domain=domain, is_copy=True, entry=None)
                for name, domain in downloads
            ],
            before,
            garbage,
            unlocked_packs(store),
            dead,
        )


def _remove_packs(store: OpenStore, start: _Start, result: Collected) -> None:
    """Remove the packs that nothing needs."""
    # Looked up now, whatever was counted: see ``packs_in_use``.
    in_use = store.index.packs_in_use()
    numbers = {file: pack for pack, file in store.index.packs().items()}
    for path in start.unlocked:
        pack = numbers.get(path.stem)
        if (
            consistency.holds_nothing(path)
            if pack is None
            else pack not in in_use
        ):
            store.remove_pack(path.stem)
            result.packs += 1
    # Those too whose file an earlier collection had removed when it died.
    forget_packs(
        store,
        [
            pack
            for file, pack in numbers.items()
            if pack not in in_use and not _has_file(store, file)
        ],
    )


def _has_file(store: OpenStore, file: str) -> bool:
    # In this order: a writer that has just begun renames the one to the other.
    return any(
        (store.folder.packs / f'{file}{suffix}').exists()
        for suffix in (f'.pack{packs.UNNAMED}', '.pack')
    )


def forget_packs(store: OpenStore, gone: list[int]) -> None:
    """Forget packs whose files were removed."""
    if gone:
        # No file may come back, after a power cut, that is not known.
        sync_folder(store.folder.packs)
        with store.index.transaction(durable=False) as connection:
            connection.executemany(
                'DELETE FROM packs WHERE id = ?', [(pack,) for pack in gone]
            )
