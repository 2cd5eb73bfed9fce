# SPDX-License-Identifier: Apache-2.0
"""Scrubbing: periodically reads and verifies all stored chunks, at a low rate.

A disk can silently lose data that is rarely read, while other nodes rely on
this replica. Unreadable or corrupt chunks are quarantined, so that they are
downloaded again if the node needs them.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import logging
import os
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.packs import ChunkLocation, PackReader
from glance_geo.store.chunks.shared_state import StoreState

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

# Time between the starts of two passes, and between checkpoints. After a
# restart, at most the last minute of work is repeated.
_PASS_SECONDS = 7 * 86_400
_CHECKPOINT_SECONDS = 60.0
_STATE_KEY = 'scrub'
_BATCH = 128


@dataclasses.dataclass(frozen=True)
class ScrubProgress:
    """The progress of a scrub pass, which verifies every chunk in the store.

    :ivar began: Unix time at which the current or latest pass started
    :ivar ended: Unix time at which a pass last finished; 0 if none has
    :ivar is_over: True if no pass is in progress
    :ivar pack: number of the pack to read next
    :ivar offset: byte position in that pack
    :ivar bytes: bytes read in this pass
    :ivar damaged: damaged chunks found in this pass
    """

    began: int = 0
    ended: int = 0
    is_over: bool = True
    pack: int = 0
    offset: int = 0
    bytes: int = 0
    damaged: int = 0


class Scrubber:
    """Verifies the packs of a chunk store incrementally, in one pass per week.

    Progress is saved in the index and survives a restart. Not thread-safe.
    """

    def __init__(self, store: StoreState):
        self._store = store
        self._saved_at = time.monotonic()
        self.state = ScrubProgress()
        # Start again if the saved progress is corrupt.
        with contextlib.suppress(TypeError, ValueError):
            saved = ScrubProgress(**(store.index.get_meta(_STATE_KEY) or {}))
            if all(
                type(value) in (int, bool) for value in vars(saved).values()
            ):
                self.state = saved

    def step(self, max_bytes: int) -> ScrubProgress:
        """Verify about ``max_bytes`` further bytes, and return the progress of
        the pass.

        Does nothing if the last pass is finished and the next one is not due.
        """
        now, state = int(time.time()), self.state
        if state.is_over:
            # A start time in the future came from a wrong clock.
            if 0 <= now - state.began < _PASS_SECONDS:
                return state
            self.state = ScrubProgress(now, state.ended, False)
        byte_limit = self.state.bytes + max_bytes
        while self.state.bytes < byte_limit:
            rows = self._store.index.query(
                'SELECT id, file, entered FROM packs WHERE id >= ? '
                'ORDER BY id LIMIT 1',
                (self.state.pack,),
            )
            if not rows:
                self._update_state(is_over=True, ended=now)
                self._save_state()
                break
            ((pack, file, indexed_bytes),) = rows
            self._read(pack, file, indexed_bytes, byte_limit)
        if time.monotonic() >= self._saved_at + _CHECKPOINT_SECONDS:
            self._save_state()
        return self.state

    def _update_state(self, **changes: Any) -> None:
        self.state = dataclasses.replace(self.state, **changes)

    def _save_state(self) -> None:
        self._saved_at = time.monotonic()
        # Keep scrubbing on a full disk.
        with contextlib.suppress(errors.StoreFull):
            self._store.index.set_meta(
                _STATE_KEY, dataclasses.asdict(self.state)
            )

    def _read(
        self, pack: int, file: str, indexed_bytes: int, byte_limit: int
    ) -> None:
        """Verify the next chunks of a pack.

        :param indexed_bytes: length of the durable part; a writer may still be
            appending after it
        :param byte_limit: stop when the pass has read this many bytes in total
        """
        path = self._store.directory.packs / f'{file}.pack'
        is_torn = False

        def damage(offset: int, text: str) -> None:
            nonlocal is_torn
            is_torn |= offset < indexed_bytes

        start = self.state.offset
        # Cached pages prove nothing about the disk.
        _drop_page_cache(path, start, byte_limit - self.state.bytes)
        entries = packs.entries(path, damage, start)
        with contextlib.suppress(FileNotFoundError):  # Removed by compaction.
            while batch := list(itertools.islice(entries, _BATCH)):
                self._verify(pack, (entry.name for entry in batch))
                last = batch[-1]
                self._update_state(offset=last.offset + last.stored)
                if (
                    self.state.bytes >= byte_limit
                    or self.state.offset >= indexed_bytes
                ):
                    break
        _drop_page_cache(path, start, self.state.offset - start)
        if is_torn:
            # The index still locates the chunks behind damaged headers.
            self._verify(pack, None)
        if self.state.bytes < byte_limit or self.state.offset >= indexed_bytes:
            self._update_state(pack=pack + 1, offset=0)

    def _verify(self, pack: int, names: Iterable[bytes] | None) -> None:
        """Read and verify indexed chunks of a pack.

        :param names: hashes of the chunks to verify; None verifies all, which
            is slow
        """
        condition, hashes = '', list(names or ())
        if names is not None:
            condition = f' AND name IN ({",".join("?" * len(hashes))})'
        reader = PackReader(
            self._store.directory.packs, self._store.index.pack_file
        )
        for name, *location in self._store.index.query(
            'SELECT DISTINCT name, pack, offset, stored, raw, codec FROM '
            f'chunks WHERE pack = ?{condition} ORDER BY offset',
            [pack, *hashes],
        ):
            chunk_location = ChunkLocation(*location)
            failure = verify(self._store, reader, name, chunk_location)
            self._update_state(
                bytes=self.state.bytes + max(1, chunk_location.stored),
                damaged=self.state.damaged + (failure is not None),
            )
            if failure is not None:
                INCIDENTS.failed(
                    f'Scrub of chunk store {self._store.path}',
                    f'chunk {name.hex()}: {failure}',
                    logging.ERROR,
                )


def _drop_page_cache(path: Path, start: int, length: int) -> None:
    """Evict a range of a file from the page cache, so that it is read from
    disk.
    """
    with contextlib.suppress(OSError), open(path, 'rb') as file:
        os.posix_fadvise(
            file.fileno(), start, max(1, length), os.POSIX_FADV_DONTNEED
        )


def verify(
    store: StoreState, reader: PackReader, name: bytes, location: ChunkLocation
) -> str | None:
    """Read and verify one chunk, and quarantine it if it is damaged.

    :returns: a description of the damage; None if the chunk is intact or was
        moved meanwhile
    """
    try:
        stored = reader.read(location.pack, location.offset, location.stored)
        compression.unpack(name, location.codec, stored, location.raw)
    except (errors.ChunkCorrupt, errors.ChunkMissing) as error:
        description = (
            f'{error} (in pack {store.index.pack_file(location.pack)})'
        )
        try:
            if store.damaged.quarantine(name, location, str(error)):
                return f'{description}; the chunk was quarantined'
        except errors.GeoError as quarantine_error:
            return (
                f'{description}; the chunk could not be quarantined: '
                f'{quarantine_error}'
            )
    return None
