# SPDX-License-Identifier: Apache-2.0
"""Mark-and-sweep garbage collection of unreferenced chunks (guarantee P8).

``mark`` and ``sweep`` remove index rows, and then the packs without rows are
deleted. The chunks of running writers are protected by ``epochs``, so safety
does not depend on clocks or on the duration of any operation.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Container, Mapping
from pathlib import Path

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images.manifest import ChunkFilter
from glance_geo.core.images.unreferenced import COPY
from glance_geo.store.chunks import consistency, packs, readers
from glance_geo.store.chunks.directory import sync_directory
from glance_geo.store.chunks.locks import (
    LOCK_TIMEOUT_SECONDS,
    exclusive,
    unlocked_packs,
)
from glance_geo.store.chunks.mark import NOTHING, GCRoot, UnreadableManifests
from glance_geo.store.chunks.shared_state import StoreState
from glance_geo.store.chunks.sweep import SweepCounts, sweep
from glance_geo.store.chunks.view import LocalChunkView

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)


@dataclasses.dataclass
class ChunkGCResult:
    """The result of a garbage collection of the chunk store.

    :ivar ran: False if the run was skipped, because there was no garbage or
        other maintenance held the lock
    :ivar chunks: number of chunks removed
    :ivar stored_bytes: compressed size of these chunks
    :ivar packs: number of pack files deleted
    :ivar blocked: ids of images whose damaged manifests stopped the run,
        because the chunks that they need are unknown
    """

    ran: bool = False
    chunks: int = 0
    stored_bytes: int = 0
    packs: int = 0
    blocked: list[str] = dataclasses.field(default_factory=list)


@dataclasses.dataclass
class _GCSnapshot:
    """The state that a garbage collection reads in its first transaction.

    :ivar downloads: manifests without a reference that are still being read
    :ivar before: the oldest epoch that a running writer uses
    :ivar garbage: value of the counter of changes that produce garbage
    :ivar unlocked: packs that no writer has open
    :ivar dead: sessions whose process has exited
    """

    refs: list[GCRoot]
    downloads: list[GCRoot]
    before: int
    garbage: int
    unlocked: list[Path]
    dead: list[str]


def collect(
    store: StoreState,
    evictable: Container[tuple[str, bytes]] = (),
    always: bool = True,
    kept: Mapping[tuple[str, bytes], ChunkFilter] = NOTHING,
) -> ChunkGCResult:
    """Remove the chunks and packs that no image and no running transfer needs.

    Safe to run during uploads and downloads.

    :param evictable: (image id, manifest hash) of the replicas that could be
        evicted; affects only the statistics
    :param always: if True, run even if there is no new garbage, and wait up to
        a minute for other maintenance to finish; if False, skip the run in
        both cases
    :param kept: for partial replicas, maps (image id, manifest hash) to a
        predicate that selects the chunks to keep
    :raises StoreUnusable: the index is damaged or does not match the packs
    """
    result = ChunkGCResult()
    with exclusive(
        store, LOCK_TIMEOUT_SECONDS if always else 0.0
    ) as is_locked:
        if not is_locked:
            return result
        store.open_packs.close()  # Allow their removal too.
        changed = consistency.reconcile(store)
        if not (
            always
            or changed
            or store.index.has_garbage()
            or store.dead_sessions()
        ):
            return result
        result.ran = True
        _check_index(store)
        consistency.reconcile(store, thorough=True)
        work = f'Garbage collection in chunk store {store.path}'
        try:
            start = _begin(store)
            counts = SweepCounts(store, start.refs)
            roots = [*start.refs, *start.downloads]
            sweep(store, roots, start.before, evictable, kept, counts)
        except UnreadableManifests as error:
            result.blocked = sorted(error.images)
            INCIDENTS.failed(
                work,
                'the manifests of these images are damaged: '
                f'{", ".join(result.blocked)}. Garbage collection is blocked '
                'until you run "glance-geo store check --repair", or delete '
                'the images and purge them from the trash',
                logging.ERROR,
            )
        else:
            INCIDENTS.succeeded(work)
            # This commit also makes the row deletions durable. Otherwise a
            # crash could bring back rows whose packs have been removed.
            counts.save(store, start.garbage)
            _remove_packs(store, start, result)
        finally:
            _end_sweep(store)
        result.chunks = counts.removed
        result.stored_bytes = counts.removed_bytes
        for session in start.dead:
            store.remove_session_file(session)
        for directory in (store.directory.packs, store.directory.sessions):
            packs.remove_stale_temporary_files(directory)
    if result.chunks or result.packs:
        LOG.info(
            'Chunk store %s: garbage collection removed %d chunks (%d '
            'bytes) and %d packs',
            store.path,
            result.chunks,
            result.stored_bytes,
            result.packs,
        )
    return result


def _check_index(store: StoreState) -> None:
    """Check the integrity of the index before anything is removed based on it.

    :raises StoreUnusable: the index is damaged and must be rebuilt
    """
    # quick_check does not detect keys that are out of order, which make
    # lookups miss existing rows.
    (verdict, *_), *_ = store.index.query('PRAGMA integrity_check(1)')
    if verdict == 'ok':
        verdict = (
            ', '.join(
                f'a value has the wrong type in table {table}'
                for table in store.index.mistyped_tables()
            )
            or 'ok'
        )
    if verdict != 'ok':
        raise errors.StoreUnusable(
            f'index {store.directory.index} is damaged ({verdict}): run '
            '"glance-geo store rebuild-index" to rebuild it from the packs'
        )
    store.index.packs_in_use()


def _begin(store: StoreState) -> _GCSnapshot:
    dead = store.dead_sessions()
    with store.index.transaction() as connection:
        before = store.epochs.begin_gc(connection, store.is_session_alive)
        refs = [
            GCRoot(*row)
            for row in connection.execute(
                'SELECT manifest, image, scope, nonce = ?, blob FROM refs',
                (COPY,),
            )
        ]
        # Set in this transaction, so that no reference can be added unnoticed.
        store.sweep_roots = {(ref.image, ref.manifest) for ref in refs}
        # Recreate the counters if they were lost. The unlocked packs are
        # listed in this transaction: only a locked pack can still gain rows.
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
            # A later run must collect their chunks.
            store.index.flag_garbage(connection)
        return _GCSnapshot(
            refs,
            [
                GCRoot(name, image='', domain=domain, is_copy=True, entry=None)
                for name, domain in downloads
            ],
            before,
            garbage,
            unlocked_packs(store),
            dead,
        )


def _end_sweep(store: StoreState) -> None:
    """Correct the cached counts of the replicas that were added meanwhile.

    A replica that is read again just after its eviction looks complete until
    the sweep has removed the chunks that the read did not use.
    """
    roots = store.sweep_roots
    if roots is None:
        return
    try:
        for ref in store.refs.all():
            key = ref.image, ref.manifest
            if key in roots or not store.refs.cached_count(*key):
                continue
            view = LocalChunkView(store, [ref.image], ref.manifest)
            present, total, _ = view.chunk_counts()
            if not present == total > 0:
                store.refs.mark_partial(*key)
    finally:
        store.sweep_roots = None


def _remove_packs(
    store: StoreState, start: _GCSnapshot, result: ChunkGCResult
) -> None:
    """Delete the pack files that no index row refers to."""
    # Query the index again instead of trusting the counts of the sweep.
    in_use = store.index.packs_in_use()
    numbers = {file: pack for pack, file in store.index.packs().items()}
    for path in start.unlocked:
        pack = numbers.get(path.stem)
        if (
            consistency.is_empty_pack(path)
            if pack is None
            else pack not in in_use
        ):
            store.remove_pack(path.stem)
            result.packs += 1
    # Include packs whose files were removed by an earlier, interrupted run.
    unregister_packs(
        store,
        [
            pack
            for file, pack in numbers.items()
            if pack not in in_use and not _has_file(store, file)
        ],
    )


def _has_file(store: StoreState, file: str) -> bool:
    # Check the temporary name first: a new writer renames it to the final one.
    return any(
        (store.directory.packs / f'{file}{suffix}').exists()
        for suffix in (f'.pack{packs.TEMPORARY_SUFFIX}', '.pack')
    )


def unregister_packs(store: StoreState, removed: list[int]) -> None:
    """Remove the index rows of packs whose files have been deleted.

    :param removed: the numbers of these packs
    """
    if removed:
        # A power failure must not bring back a file that the index does not
        # list.
        sync_directory(store.directory.packs)
        with store.index.transaction(durable=False) as connection:
            connection.executemany(
                'DELETE FROM packs WHERE id = ?', [(pack,) for pack in removed]
            )
