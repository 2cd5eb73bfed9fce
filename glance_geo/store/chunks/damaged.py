# SPDX-License-Identifier: Apache-2.0
"""Quarantine for indexed chunks that cannot be read.

A quarantined chunk counts as missing, and its row records the reason. Its
bytes stay for as long as an image needs them. The chunk is restored if it
becomes readable again, since a disk failure may be temporary.
"""

import itertools
import sqlite3
import time
from collections.abc import Iterable, Sequence
from typing import Any

from glance_geo.store.chunks import packs
from glance_geo.store.chunks.directory import StoreDirectory
from glance_geo.store.chunks.index import ChunkIndex
from glance_geo.store.chunks.packs import ChunkLocation

_PACKS_PER_QUERY = _NAMES_PER_QUERY = 500


class DamagedChunks:
    """The index table of chunks that were quarantined because they are
    unreadable.

    The methods that quarantine raise ``StoreUnusable`` while the store's disk
    is not mounted.
    """

    def __init__(self, index: ChunkIndex, directory: StoreDirectory):
        self._index = index
        self._directory = directory

    def quarantine(
        self, name: bytes, location: ChunkLocation, reason: str
    ) -> bool:
        """Quarantine an unreadable chunk, so that it counts as missing.

        The bytes stay in the pack for as long as an image needs the chunk.

        :returns: False if the index no longer has the chunk at that location
        """
        with self._index.transaction() as connection:
            return bool(
                self._move(
                    connection,
                    'name = ? AND pack = ? AND offset = ?',
                    (name, location.pack, location.offset),
                    reason,
                )
            )

    def quarantine_beyond(self, ends: dict[int, int], reason: str) -> int:
        """Quarantine the chunks that extend beyond the end of truncated packs.

        :param ends: map from pack number to the actual file size in bytes
        :returns: number of index rows quarantined
        """
        row_count = 0
        with self._index.transaction() as connection:
            pack_ends = list(ends.items())
            # Handle many packs per statement, because each one scans the
            # table.
            for start in range(0, len(pack_ends), _PACKS_PER_QUERY):
                batch = pack_ends[start : start + _PACKS_PER_QUERY]
                placeholders = ','.join('?' * len(batch))
                row_count += self._move(
                    connection,
                    f'pack IN ({placeholders}) AND (WITH '
                    'lost (number, size) AS (VALUES '
                    f'{",".join(["(?, ?)"] * len(batch))}) SELECT offset + '
                    'stored > size FROM lost WHERE number = pack)',
                    [
                        *(pack for pack, _ in batch),
                        *(value for end in batch for value in end),
                    ],
                    reason,
                )
            # Only the bytes that remain in each file count as indexed.
            connection.executemany(
                'UPDATE packs SET entered = ? WHERE id = ?',
                [(size, pack) for pack, size in pack_ends],
            )
        return row_count

    def quarantine_invalid(self) -> int:
        """Quarantine the chunks whose offset or size in the index is out of
        range.

        Only corruption produces such values, and they must not distort totals.
        Scans the entire table.

        :returns: number of index rows quarantined
        """
        condition = (
            'offset NOT BETWEEN ? AND ? OR stored NOT BETWEEN 0 AND ? OR '
            'raw NOT BETWEEN 0 AND ?'
        )
        limits = (
            len(packs.MAGIC),
            packs.OFFSET_MAXIMUM,
            packs.ENTRY_MAXIMUM,
            packs.ENTRY_MAXIMUM,
        )
        # Scan before the transaction starts, to avoid blocking uploads.
        if not self._index.query(
            f'SELECT 1 FROM chunks WHERE {condition} LIMIT 1', limits
        ):
            return 0
        with self._index.transaction() as connection:
            return self._move(
                connection,
                condition,
                limits,
                'the index has an invalid pack location for the chunk',
            )

    def _move(
        self,
        connection: sqlite3.Connection,
        condition: str,
        arguments: Sequence[Any],
        reason: str,
    ) -> int:
        # Without the disk all packs seem lost, but the open index is writable.
        self._directory.check_mounted()
        connection.execute(
            'INSERT OR IGNORE INTO damaged SELECT name, scope, pack, offset, '
            f'stored, raw, codec, ?, ? FROM chunks WHERE {condition}',
            (reason, int(time.time()), *arguments),
        )
        row_count = connection.execute(
            f'DELETE FROM chunks WHERE {condition}', arguments
        ).rowcount
        if row_count:
            # The next garbage collection must recount the stored chunks.
            self._index.flag_garbage(connection)
        return row_count

    def all(self) -> dict[tuple[bytes, ChunkLocation], list[int]]:
        """Return all quarantined chunks.

        :returns: a map from (chunk hash, location) to the numbers of the
            deduplication domains (per-project or shared chunk namespaces) that
            use the chunk
        """
        quarantined: dict[tuple[bytes, ChunkLocation], list[int]] = {}
        for name, domain, *location in self._index.query(
            'SELECT name, scope, pack, offset, stored, raw, codec '
            'FROM damaged ORDER BY pack, offset'
        ):
            quarantined.setdefault(
                (name, ChunkLocation(*location)), []
            ).append(domain)
        return quarantined

    def has(self, name: bytes) -> bool:
        """Return True if the chunk with this hash is in quarantine."""
        return bool(
            self._index.query(
                'SELECT 1 FROM damaged WHERE name = ? LIMIT 1', (name,)
            )
        )

    def has_any(self, names: Iterable[bytes]) -> bool:
        """Return True if a chunk with one of these hashes is in quarantine.

        ``names`` is not consumed if the quarantine is empty.
        """
        if not self._index.query('SELECT 1 FROM damaged LIMIT 1'):
            return False
        remaining = iter(names)
        while batch := list(itertools.islice(remaining, _NAMES_PER_QUERY)):
            if self._index.query(
                'SELECT 1 FROM damaged WHERE name IN '
                f'({",".join("?" * len(batch))}) LIMIT 1',
                batch,
            ):
                return True
        return False

    def restore(self, name: bytes, location: ChunkLocation) -> None:
        """Move a chunk that is readable again from quarantine back into the
        index.
        """
        with self._index.transaction() as connection:
            condition = 'name = ? AND pack = ? AND offset = ?'
            arguments = (name, location.pack, location.offset)
            connection.execute(
                'INSERT OR IGNORE INTO chunks SELECT name, scope, pack, '
                'offset, stored, raw, codec, 0 FROM damaged WHERE '
                f'{condition}',
                arguments,
            )
            connection.execute(
                f'DELETE FROM damaged WHERE {condition}', arguments
            )

    def forget_replaced(self) -> None:
        """Remove the rows of the chunks that have been stored again."""
        with self._index.transaction() as connection:
            connection.execute(
                'DELETE FROM damaged WHERE EXISTS (SELECT 1 FROM chunks WHERE '
                'name = damaged.name AND scope = damaged.scope)'
            )

    def changes(self) -> int:
        """Return a counter for detecting that cached chunk counts are stale.

        The counter changes whenever a chunk is quarantined or restored. The
        result is -1 if the store's index has lost the counter.
        """
        rows = self._index.query("SELECT value FROM meta WHERE key = 'damage'")
        return rows[0][0] if rows and isinstance(rows[0][0], int) else -1
