# SPDX-License-Identifier: Apache-2.0
"""Compaction: packs that are partly dead, or small, are written anew.

A chunk is copied, verified on the way, made durable in its new pack, and only
then does its row point there; the old pack goes last. A kill at any instant
leaves a pack that nothing points to, which the next collection removes.
Readers that had looked a place up find the old pack still open, or look again.
"""

from __future__ import annotations

import dataclasses
import itertools
import logging
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from glance_geo import logs
from glance_geo.core import errors, progress_context
from glance_geo.store.chunks import compression, consistency, locks, packs
from glance_geo.store.chunks.directory import RESERVE
from glance_geo.store.chunks.gc import forget_packs
from glance_geo.store.chunks.locks import PATIENCE_SECONDS, exclusive
from glance_geo.store.chunks.packs import Entry, PackWriter, Place
from glance_geo.store.chunks.shared_state import OpenStore

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_DEAD_SHARE = 0.25
# Near the store's limit.
_TIGHT_SHARE = 0.02
_SMALL = packs.PACK_MAXIMUM // 8
_SMALL_PACKS = 8
_AT_ONCE = 16
_BATCH = 128
_ROWS = 2000
# Compaction frees space, so it may take from the reserve, but for this.
_ROOM = 8 * 1024 * 1024


@dataclasses.dataclass
class Compacted:
    """What a compaction rewrote."""

    packs: int = 0
    copied_bytes: int = 0
    freed_bytes: int = 0


def _candidates(store: OpenStore) -> list[tuple[int, int, Path]]:
    """Return (number, live bytes, path) of the packs that are worth it."""
    sizes = store.folder.pack_sizes()
    worth: list[tuple[float, int, int, Path]] = []
    small: list[tuple[float, int, int, Path]] = []
    least = _TIGHT_SHARE if store.has_disk_pressure() else _DEAD_SHARE
    # Those without are new, or kept for what was set aside in them.
    for pack, file, live in store.index.query(
        'SELECT id, file, live FROM packs WHERE live > 0'
    ):
        size = sizes.get(file, 0)
        if not size:
            continue  # gone, or emptied by somebody
        share, path = 1 - live / size, store.folder.packs / f'{file}.pack'
        if share < least and size >= _SMALL or not locks.is_unused(path):
            continue
        (worth if share >= least else small).append((share, pack, live, path))
    if len(small) >= _SMALL_PACKS:
        worth += small
    return [found[1:] for found in sorted(worth, reverse=True)]


class _TokenBucket:
    """Holds work to a number of bytes a second; 0: as fast as it goes."""

    def __init__(self, rate: float):
        self._rate = rate
        self._began = time.monotonic()
        self._done = 0

    def wait(self, done: int) -> None:
        self._done += done
        if self._rate:
            ahead = self._done / self._rate - (time.monotonic() - self._began)
            if ahead > 0:
                time.sleep(ahead)


class _Rewriter:
    """Copies live chunks into new packs."""

    def __init__(
        self, store: OpenStore, pace: _TokenBucket, result: Compacted
    ):
        self._store = store
        self._pace = pace
        self._result = result
        self._writer: PackWriter | None = None

    def pack(
        self, pack: int, path: Path, expected: int, stopped: Callable[[], bool]
    ) -> bool:
        """Copy a pack's live chunks; say whether all of it was looked at."""
        moved = self._walk(pack, path, packs.entries(path), stopped)
        if moved is None:
            return False
        self._point(pack, moved)
        copied = sum(to.stored + packs.HEADER_BYTES for _, to in moved)
        # Headers are damaged, but the index knows what they led to. Or
        # something was deleted since: then nothing is found here.
        return copied >= expected or self.rest(pack, path, stopped)

    def rest(
        self,
        pack: int,
        path: Path,
        stopped: Callable[[], bool] = lambda: False,
    ) -> bool:
        """Copy what the index still has in a pack; as ``pack``."""
        moved = self._walk(pack, path, self._of_index(pack), stopped)
        if moved is None:
            return False
        self._point(pack, moved)
        return True

    def _of_index(self, pack: int) -> list[Entry]:
        return [
            Entry(name, packs.DATA, codec, offset, stored, raw)
            for name, codec, offset, stored, raw in self._store.index.query(
                'SELECT DISTINCT name, codec, offset, stored, raw FROM '
                'chunks WHERE pack = ? ORDER BY offset',
                (pack,),
            )
        ]

    def _walk(
        self,
        pack: int,
        path: Path,
        entries: Iterable[Entry],
        stopped: Callable[[], bool],
    ) -> list[tuple[Entry, Entry]] | None:
        moved: list[tuple[Entry, Entry]] = []
        entries = iter(entries)
        with open(path, 'rb') as file:
            while batch := list(itertools.islice(entries, _BATCH)):
                if stopped():
                    return None
                moved += self._copy(pack, file.fileno(), batch)
        return moved

    def _live(self, pack: int, batch: list[Entry]) -> set[tuple[bytes, int]]:
        marks = ','.join('?' * len(batch))
        return set(
            self._store.index.query(
                f'SELECT name, offset FROM chunks WHERE name IN ({marks}) AND '
                'pack = ?',
                [*(entry.name for entry in batch), pack],
            )
        )

    def _copy(
        self, pack: int, descriptor: int, batch: list[Entry]
    ) -> list[tuple[Entry, Entry]]:
        moved = []
        live = self._live(pack, batch)
        for entry in batch:
            if (entry.name, entry.offset) not in live:
                continue
            try:
                stored = packs.read_at(descriptor, entry.offset, entry.stored)
                compression.unpack(entry.name, entry.codec, stored, entry.raw)
            except (errors.ChunkCorrupt, OSError) as error:
                LOG.error(
                    'Chunk store %s: %s; set aside', self._store.path, error
                )
                self._store.damaged.set_aside(
                    entry.name,
                    Place(
                        pack,
                        entry.offset,
                        entry.stored,
                        entry.raw,
                        entry.codec,
                    ),
                    str(error),
                )
                continue
            if self._writer is None:
                self._writer = PackWriter(
                    self._store.folder.packs, self._store.index.register
                )
            moved.append(
                (
                    entry,
                    self._writer.append(
                        entry.name, entry.kind, entry.codec, stored, entry.raw
                    ),
                )
            )
            self._result.copied_bytes += entry.stored
            self._pace.wait(entry.stored)
        return moved

    def _point(self, pack: int, moved: list[tuple[Entry, Entry]]) -> None:
        """Make the copies durable, then the rows point to them."""
        if not moved:
            return
        assert self._writer is not None
        self._writer.sync()
        index = self._store.index
        for start in range(0, len(moved), _ROWS):
            # Short steps, that uploads do not wait for; the last one makes
            # all of them durable, before the old pack goes.
            last = start + _ROWS >= len(moved)
            with index.transaction(durable=last) as connection:
                new = index.enter_pack(connection, self._writer.file)
                connection.execute(
                    'UPDATE packs SET entered = ? WHERE id = ?',
                    (self._writer.size, new),
                )
                connection.executemany(
                    'UPDATE chunks SET pack = ?, offset = ? WHERE name = ? '
                    'AND pack = ? AND offset = ?',
                    [
                        (new, to.offset, to.name, pack, was.offset)
                        for was, to in moved[start : start + _ROWS]
                    ],
                )
        if self._writer.size >= packs.PACK_MAXIMUM:
            self.close()

    def close(self) -> None:
        if self._writer is not None:
            self._writer.close()
            self._writer = None


def _remove(
    store: OpenStore,
    rewriter: _Rewriter,
    done: list[tuple[int, Path, int]],
    result: Compacted,
) -> None:
    """Remove the packs that were copied, if nothing needs them any more.

    Whatever was counted: the index is asked. What was set aside in a pack
    stays in it, as long as an image needs it.
    """
    if not done:
        return
    in_use = store.index.packs_in_use()
    for pack, path, _ in done:
        if pack in in_use:
            rewriter.rest(pack, path)
    in_use = store.index.packs_in_use()
    gone = [each for each in done if each[0] not in in_use]
    for _, path, size in gone:
        store.remove_pack(path.stem)
        result.packs += 1
        result.freed_bytes += size
    forget_packs(store, [pack for pack, _, _ in gone])
    done.clear()


def compact(
    store: OpenStore, rate: float, stopped: Callable[[], bool]
) -> Compacted:
    """Rewrite the packs that the last collection found partly dead.

    May run beside uploads, reads and fetches. One without a rate waits a
    minute for another to end; a slow one leaves the work to that.

    :param rate: bytes to copy in a second; 0: as fast as it goes
    :param stopped: asked now and then; work is left for the next time
    """
    result = Compacted()
    with exclusive(store, 0.0 if rate else PATIENCE_SECONDS) as free:
        if not free:
            return result
        consistency.agree(store)
        rewriter = _Rewriter(store, _TokenBucket(rate), result)
        done: list[tuple[int, Path, int]] = []
        work = f'Compaction in chunk store {store.path}'
        try:
            worth = _candidates(store)
            for pack, live, path in progress_context.counted('packs', worth):
                size = path.stat().st_size
                if live + _ROOM > store.folder.free() + RESERVE:
                    _remove(store, rewriter, done, result)
                if live + _ROOM > store.folder.free() + RESERVE:
                    INCIDENTS.failed(
                        work,
                        f'no room for the {live} bytes of a pack that '
                        f'are alive',
                    )
                    continue
                if stopped() or not rewriter.pack(pack, path, live, stopped):
                    continue
                INCIDENTS.worked(work)
                done.append((pack, path, size))
                if len(done) >= _AT_ONCE:
                    _remove(store, rewriter, done, result)
            _remove(store, rewriter, done, result)
        finally:
            rewriter.close()
    if result.packs:
        LOG.info(
            'Chunk store %s: %d packs of %d bytes rewritten; %d bytes '
            'were alive',
            store.path,
            result.packs,
            result.freed_bytes,
            result.copied_bytes,
        )
    result.freed_bytes -= result.copied_bytes
    return result
