# SPDX-License-Identifier: Apache-2.0
"""Removing the index's rows of chunks that nothing needs, and counting what
stays.

A range of names at a time, so that memory does not grow with the store.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from glance_geo.core import errors, progress_context
from glance_geo.core.images.manifest import Keeps
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.mark import GCRoot, group_by_manifest, mark
from glance_geo.store.chunks.marks import MarkSet, ranges
from glance_geo.store.chunks.shared_state import OpenStore
from glance_geo.store.chunks.view import SnapshotView

_NAMES_PER_PASS = 8_000_000
"""Names marked at a time: about 100 MB while they are."""
_ROWS = 20_000
_DELETES = 2_000


class Counts:
    """What a sweep has left, and what it has removed.

    :ivar live: number of a pack -> bytes of it that are needed
    :ivar removed: chunks that no row names any more
    :ivar removed_bytes: what those take in their packs
    """

    def __init__(self, store: OpenStore, refs: Sequence[GCRoot]):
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
        for manifest, its in group_by_manifest(refs):
            domains = {ref.image: ref.domain for ref in its}
            for image, domain in domains.items():
                images.add(image)
                with suppress(errors.ChunkMissing, errors.ManifestInvalid):
                    self.totals['logical_bytes'] += (
                        SnapshotView(store, [image], manifest, [domain])
                        .manifest()
                        .size
                    )
        self.totals['images'] = len(images)

    def place(self, rows: list[tuple[Any, ...]], evictable: bool) -> None:
        """Count the rows of one name."""
        for pack, _, stored, raw in {row[2:6] for row in rows}:
            self.live[pack] += stored + packs.HEADER_BYTES
            self.totals['chunks'] += 1
            self.totals['unique_bytes'] += raw
            self.totals['stored_bytes'] += stored
            if evictable:
                self.totals['evictable_bytes'] += stored

    def note(self, store: OpenStore, garbage: int) -> None:
        """Keep what was counted, durably.

        :param garbage: how often something had become garbage when the
            collection began
        """
        known = store.index.packs()
        with store.index.transaction() as connection:
            connection.executemany(
                'UPDATE packs SET live = ? WHERE id = ?',
                [(self.live.get(pack, 0), pack) for pack in known],
            )
            connection.execute(
                "UPDATE meta SET value = ? WHERE key = 'collected'", (garbage,)
            )
        store.index.set_meta(
            'statistics', {**self.totals, 'at': int(time.time())}
        )


def _rows(
    store: OpenStore, low: bytes, high: bytes
) -> Iterator[list[tuple[Any, ...]]]:
    """Yield the rows of each name in a range."""
    after, domain = low, -1
    pending: list[tuple[Any, ...]] = []
    while True:
        # Page by page: one long read would keep the log from shrinking.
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
    store: OpenStore,
    refs: Sequence[GCRoot],
    before: int,
    evictable: Container[tuple[str, bytes]],
    partly: Mapping[tuple[str, bytes], Keeps],
    counts: Counts,
) -> None:
    """Remove the rows that no reference and no live writer needs.

    Not durable by itself: ``Counts.note`` makes it so.

    :param refs: all references that there are
    :param before: the epoch before which no live writer relies on a row
    :param evictable: (image, manifest) of copies that could go
    :param partly: of those of which not all is needed -> what is
    :param counts: counted in, also when this fails
    :raises Unreadable: what some images need is not known
    """
    ((total,),) = store.index.query('SELECT count(*) FROM chunks')
    seen = 0
    for low, high in ranges(total, _NAMES_PER_PASS):
        kept, spare = mark(store, refs, low, high, evictable, partly)
        dead: list[tuple[Any, ...]] = []
        for rows in _rows(store, low, high):
            progress_context.tell('chunks', seen, total)
            seen += len(rows)
            live, only_spare = [], True
            for row in rows:
                name, domain, epoch = row[0], row[1], row[6]
                if epoch >= before or kept.has(domain, name):
                    live.append(row)
                    only_spare = False
                elif spare.has(domain, name):
                    live.append(row)
                else:
                    dead.append(row)
            counts.place(live, only_spare)
            if len(dead) >= _DELETES:
                _delete(store, before, dead, counts)
                dead = []
        _delete(store, before, dead, counts)
        _forgive(store, low, high, (kept, spare))


def _delete(
    store: OpenStore, before: int, dead: list[tuple[Any, ...]], counts: Counts
) -> None:
    if not dead:
        return
    with store.index.transaction(durable=False) as connection:
        connection.executemany(
            'DELETE FROM chunks WHERE name = ? AND scope = ? AND epoch < ?',
            [(name, domain, before) for name, domain, *_ in dead],
        )
        for name, pack, offset, stored in {
            (row[0], *row[2:5]) for row in dead
        }:
            # A writer may have come to rely on it since it was read.
            rest = connection.execute(
                'SELECT 1 FROM chunks WHERE name = ? AND pack = ? AND '
                'offset = ?',
                (name, pack, offset),
            ).fetchone()
            if rest is None:
                counts.removed += 1
                counts.removed_bytes += stored
            else:
                counts.live[pack] += stored + packs.HEADER_BYTES


def _forgive(
    store: OpenStore, low: bytes, high: bytes, marks: Collection[MarkSet]
) -> None:
    """Forget what was set aside and nothing needs any more, or is here
    again."""
    rows = store.index.query(
        'SELECT name, scope FROM damaged WHERE name >= ? AND name < ? '
        'ORDER BY name',
        (low, high),
    )
    done = [
        (name, domain)
        for name, domain in rows
        if not any(each.has(domain, name) for each in marks)
        or store.index.locate([name], [domain])
    ]
    if done:
        with store.index.transaction(durable=False) as connection:
            connection.executemany(
                'DELETE FROM damaged WHERE name = ? AND scope = ?', done
            )
