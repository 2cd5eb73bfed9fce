# SPDX-License-Identifier: Apache-2.0
"""A pool of small, open packs that later write sessions append to."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from glance_geo.forks import PerProcess
from glance_geo.store.chunks.index import ChunkIndex
from glance_geo.store.chunks.packs import PackWriter

# Small, because deleted data in a pack is not freed until the pack is closed.
_REUSE_BELOW_BYTES = 1024 * 1024


class OpenPacks:
    """A per-process pool of open pack files that later writes append to.

    A finished upload or download leaves its pack here. Reusing packs lets
    small images share a pack, and saves most uploads from durably registering
    and creating a file. Pooled packs stay locked, so other processes treat
    them as being written and do not garbage-collect them.
    """

    def __init__(self, index: ChunkIndex):
        self._index = index
        # After a fork, two processes sharing a file would overwrite each
        # other.
        self._pool: PerProcess[list[PackWriter]] = PerProcess(list)

    def _drain(self) -> Iterator[PackWriter]:
        """Remove and yield the pooled packs; each is given to only one
        thread.
        """
        pool = self._pool.get()
        with suppress(IndexError):
            while True:
                yield pool.pop()

    def acquire(self) -> PackWriter | None:
        """Take an open pack file from the pool, to append chunks to it.

        :returns: None if the pool has no usable pack
        """
        for pack in self._drain():
            # Appending would hide that the file was truncated, or that an
            # older index was restored from a backup.
            if pack.is_intact and self._index.query(
                'SELECT 1 FROM packs WHERE file = ? AND entered = ?',
                (pack.file, pack.size),
            ):
                return pack
            pack.close()
        return None

    def release(self, pack: PackWriter) -> None:
        """Keep a pack file open so that a later write can append to it.

        A pack that has reached 1 MiB is closed instead.

        :param pack: a pack whose chunks are all synced to disk and indexed
        """
        if pack.size < _REUSE_BELOW_BYTES:
            self._pool.get().append(pack)
        else:
            pack.close()

    def close(self) -> None:
        """Close all pooled packs, which makes them eligible for garbage
        collection.
        """
        for pack in self._drain():
            pack.close()
