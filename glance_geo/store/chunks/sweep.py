# SPDX-License-Identifier: Apache-2.0
"""The sweep phase of garbage collection: removes unmarked index rows and
counts the rest.

It processes one range of chunk hashes at a time, so that memory use does not
grow with the store.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from glance_geo.core import errors, progress_context
from glance_geo.core.images.manifest import ChunkFilter
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.mark import GCRoot, group_by_manifest, mark
from glance_geo.store.chunks.marks import MarkSet, ranges
from glance_geo.store.chunks.shared_state import StoreState
from glance_geo.store.chunks.view import SnapshotView

_NAMES_PER_PASS = 8_000_000
"""Chunk hashes marked per range, which takes about 100 MB of memory."""
_ROWS = 20_000
_DELETES = 2_000


class SweepCounts:
    """Counts the chunks that a garbage collection keeps and removes.

    :ivar live: pack number -> bytes of that pack that are still needed
    :ivar removed: number of chunks whose last index row was removed
    :ivar removed_bytes: compressed size of these chunks
    """

    def __init__(self, store: StoreState, refs: Sequence[GCRoot]):
        self.removed = self.removed_bytes = 0
        self.live: dict[int, int] = defaultdict(int)
        self.totals: dict[str, Any] = dict.fromkeys(
            (
                'chunks',
                'unique_bytes',
                'stored_bytes',
                'evictable_bytes',
                'logical_bytes',
            ),
            0,
        )
        images: set[str] = set()
        for manifest, group in group_by_manifest(refs):
            domains = {ref.image: ref.domain for ref in group}
            for image, domain in domains.items():
                images.add(image)
                with suppress(errors.ChunkMissing, errors.ManifestInvalid):
                    self.totals['logical_bytes'] += (
                        SnapshotView(store, [image], manifest, [domain])
                        .manifest()
                        .size
                    )
        self.totals['images'] = len(images)

    def add_chunk(self, rows: list[tuple[Any, ...]], evictable: bool) -> None:
        """Count a chunk that garbage collection keeps in the statistics.

        :param rows: the chunk's index rows, one for each deduplication domain
            (per-project or shared chunk namespace) that uses it
        :param evictable: True if only evictable replicas need the chunk
        """
        for pack, _, stored, raw in {row[2:6] for row in rows}:
            self.live[pack] += stored + packs.HEADER_BYTES
            self.totals['chunks'] += 1
            self.totals['unique_bytes'] += raw
            self.totals['stored_bytes'] += stored
            if evictable:
                self.totals['evictable_bytes'] += stored

    def save(self, store: StoreState, garbage: int) -> None:
        """Durably save the results of a garbage collection in the index.

        The results are the store's statistics and the bytes still needed in
        each pack.

        :param garbage: value, when the collection started, of the counter of
            changes that may create garbage; a different value later shows that
            another collection is needed
        """
        pack_numbers = store.index.packs()
        with store.index.transaction() as connection:
            connection.executemany(
                'UPDATE packs SET live = ? WHERE id = ?',
                [(self.live.get(pack, 0), pack) for pack in pack_numbers],
            )
            connection.execute(
                "UPDATE meta SET value = ? WHERE key = 'collected'", (garbage,)
            )
        store.index.set_meta(
            'statistics', {**self.totals, 'at': int(time.time())}
        )


def _rows(
    store: StoreState, low: bytes, high: bytes
) -> Iterator[list[tuple[Any, ...]]]:
    """Yield the index rows of each chunk whose hash is in [low, high)."""
    after, domain = low, -1
    pending: list[tuple[Any, ...]] = []
    while True:
        # Read in pages: one long read would prevent the WAL from shrinking.
        rows = store.index.query(
            'SELECT name, scope, pack, offset, stored, raw, epoch FROM '
            'chunks WHERE (name, scope) > (?, ?) AND name < ? '
            'ORDER BY name, scope LIMIT ?',
            (after, domain, high, _ROWS),
        )
        for row in rows:
            if pending and pending[0][0] != row[0]:
                yield pending
                pending = []
            pending.append(row)
        if len(rows) < _ROWS:
            break
        after, domain = rows[-1][:2]
    if pending:
        yield pending


def sweep(
    store: StoreState,
    refs: Sequence[GCRoot],
    min_epoch: int,
    evictable: Container[tuple[str, bytes]],
    partial: Mapping[tuple[str, bytes], ChunkFilter],
    counts: SweepCounts,
) -> None:
    """Remove unused chunks from the index, as part of garbage collection.

    A chunk is unused if no image and no running writer needs it. The removals
    become durable when the caller saves ``counts`` to the index.

    :param refs: all images whose chunks must be kept
    :param min_epoch: logical start time of the oldest running writer; chunks
        that were written or reused at or after that time are kept
    :param evictable: (image id, manifest hash) of the replicas that could be
        evicted; affects only the statistics
    :param partial: for partial replicas, maps (image id, manifest hash) to a
        predicate that selects the chunks to keep
    :param counts: statistics of kept and removed chunks, updated even if the
        call fails
    :raises UnreadableManifests: a damaged manifest hides which chunks an image
        needs
    """
    ((total,),) = store.index.query('SELECT count(*) FROM chunks')
    seen = 0
    for low, high in ranges(total, _NAMES_PER_PASS):
        required, evictable_marks = mark(
            store, refs, low, high, evictable, partial
        )
        dead: list[tuple[Any, ...]] = []
        for rows in _rows(store, low, high):
            progress_context.report('chunks', seen, total)
            seen += len(rows)
            live, only_evictable = [], True
            for row in rows:
                name, domain, epoch = row[0], row[1], row[6]
                if epoch >= min_epoch or required.has(domain, name):
                    live.append(row)
                    only_evictable = False
                elif evictable_marks.has(domain, name):
                    live.append(row)
                else:
                    dead.append(row)
            counts.add_chunk(live, only_evictable)
            if len(dead) >= _DELETES:
                _delete(store, min_epoch, dead, counts)
                dead = []
        _delete(store, min_epoch, dead, counts)
        _prune_quarantine(store, low, high, (required, evictable_marks))


def _delete(
    store: StoreState,
    min_epoch: int,
    dead: list[tuple[Any, ...]],
    counts: SweepCounts,
) -> None:
    if not dead:
        return
    with store.index.transaction(durable=False) as connection:
        connection.executemany(
            'DELETE FROM chunks WHERE name = ? AND scope = ? AND epoch < ?',
            [(name, domain, min_epoch) for name, domain, *_ in dead],
        )
        for name, pack, offset, stored in {
            (row[0], *row[2:5]) for row in dead
        }:
            # A writer may have reused the chunk since its row was read.
            remaining_row = connection.execute(
                'SELECT 1 FROM chunks WHERE name = ? AND pack = ? AND '
                'offset = ?',
                (name, pack, offset),
            ).fetchone()
            if remaining_row is None:
                counts.removed += 1
                counts.removed_bytes += stored
            else:
                counts.live[pack] += stored + packs.HEADER_BYTES


def _prune_quarantine(
    store: StoreState, low: bytes, high: bytes, marks: Collection[MarkSet]
) -> None:
    """Remove the quarantine rows of chunks that are unused or have been
    replaced.
    """
    rows = store.index.query(
        'SELECT name, scope FROM damaged WHERE name >= ? AND name < ? '
        'ORDER BY name',
        (low, high),
    )
    obsolete = [
        (name, domain)
        for name, domain in rows
        if not any(mark_set.has(domain, name) for mark_set in marks)
        or store.index.locate([name], [domain])
    ]
    if obsolete:
        with store.index.transaction(durable=False) as connection:
            connection.executemany(
                'DELETE FROM damaged WHERE name = ? AND scope = ?', obsolete
            )
