# SPDX-License-Identifier: Apache-2.0
"""Packs that writers go on with."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from glance_geo.forks import PerProcess
from glance_geo.store.chunks.index import ChunkIndex
from glance_geo.store.chunks.packs import PackWriter

# Little: what is deleted takes its space until the pack is closed.
_ROOMY = 1024 * 1024


class RoomyPacks:
    """Packs that writers of this process have left, and that have room.

    So small images share packs, and most uploads need not have one entered,
    and named, durably, before they write. They stay locked: others take them
    for being written, and nobody collects them.
    """

    def __init__(self, index: ChunkIndex):
        self._index = index
        # Two processes that append to one opening write over each other.
        self._left: PerProcess[list[PackWriter]] = PerProcess(list)

    def _each(self) -> Iterator[PackWriter]:
        """Yield them; each goes to one thread."""
        left = self._left.get()
        with suppress(IndexError):
            while True:
                yield left.pop()

    def take(self) -> PackWriter | None:
        """Return one that its taker goes on with."""
        for pack in self._each():
            # What was lost of it, or of an index that was put back from a
            # backup, would be hidden by what is written behind it.
            if pack.is_whole and self._index.query(
                'SELECT 1 FROM packs WHERE file = ? AND entered = ?',
                (pack.file, pack.size),
            ):
                return pack
            pack.close()
        return None

    def leave(self, pack: PackWriter) -> None:
        """Take a pack back, all of which is durable and entered."""
        if pack.size < _ROOMY:
            self._left.get().append(pack)
        else:
            pack.close()

    def close(self) -> None:
        """Make them packs that nobody writes."""
        for pack in self._each():
            pack.close()
