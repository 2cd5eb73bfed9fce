# SPDX-License-Identifier: Apache-2.0
"""The chunk store's SQLite index, shared by all processes of a node.

The index maps each chunk to its location in a pack, once for each
deduplication domain that uses the chunk. Each row has an epoch, which protects
it from garbage collection; see ``epochs``.
"""

import json
import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec

from glance_geo.core import errors
from glance_geo.store.chunks import schema
from glance_geo.store.chunks.database import REBUILD, IndexDatabase
from glance_geo.store.chunks.packs import ChunkLocation, PackEntry
from glance_geo.store.chunks.schema import SHARED

_NAMES_PER_QUERY = 500
# sqlite3 releases the interpreter lock for each row that it fetches and each
# statement that it runs. In a busy process, waiting for the lock takes longer
# than the SQL, so lookups return one row and inserts contain many.
_ROWS_PER_INSERT = 64
# quote() makes a damaged value of any other type invalid as an integer.
_LOCATIONS_AS_JSON = (
    """printf('{%s}', group_concat(printf('"%s":[%s,%s,%s,%s,%s]', """
    'hex(name), quote(pack), quote(offset), quote(stored), quote(raw), '
    'quote(codec))))'
)
_LOCATIONS = msgspec.json.Decoder(dict[str, ChunkLocation])


def _placeholders(values: Collection[Any]) -> str:
    return ','.join('?' * len(values))


def _names_query(names: Collection[bytes], condition: str) -> str:
    return (
        'SELECT group_concat(hex(name)) FROM chunks '
        f'WHERE name IN ({_placeholders(names)}) AND {condition}'
    )


def _parse_names(rows: Sequence[tuple[Any, ...]]) -> set[bytes]:
    ((text,),) = rows
    return set(map(bytes.fromhex, text.split(','))) if text else set()


def _batches(names: Iterable[bytes]) -> Iterator[list[bytes]]:
    names = list(names)
    for start in range(0, len(names), _NAMES_PER_QUERY):
        yield names[start : start + _NAMES_PER_QUERY]


class ChunkIndex(IndexDatabase):
    """The SQLite index that maps chunk hashes to their locations in pack
    files.

    A chunk has one row for each deduplication domain that uses it.

    :param before_create: called before an empty index is created; raises to
        prevent that
    """

    def __init__(
        self, path: Path, before_create: Callable[[], None] = lambda: None
    ):
        super().__init__(path)
        self._files: dict[int, str] = {}
        if not path.exists() or self._version() != schema.VERSION:
            with self.transaction() as connection:
                schema.prepare(connection, path, before_create)

    def _version(self) -> int:
        return int(self.query('PRAGMA user_version')[0][0])

    # -- domains and packs -------------------------------------------------
    def dedup_domain(self, project: str) -> int:
        """Return the number of a project's deduplication domain.

        The domain is created if it does not exist.

        :param project: project id; '' for the domain that all projects share
        """
        rows = self.query(
            'SELECT id FROM scopes WHERE project = ?', (project,)
        )
        if not rows:
            with self.transaction() as connection:
                connection.execute(
                    'INSERT OR IGNORE INTO scopes (project) VALUES (?)',
                    (project,),
                )
            return self.dedup_domain(project)
        return int(rows[0][0])

    def project(self, domain: int) -> str:
        """Return the id of the project that owns a deduplication domain.

        The result is '' for the domain that all projects share, and for an
        unknown number.
        """
        rows = self.query('SELECT project FROM scopes WHERE id = ?', (domain,))
        return rows[0][0] if rows else ''

    def pack_file(self, pack: int) -> str | None:
        """Return the file name, without suffix, of a pack number; None if it
        is unknown.

        Results are cached, because pack numbers are never reused.
        """
        if pack not in self._files:
            rows = self.query('SELECT file FROM packs WHERE id = ?', (pack,))
            if not rows:
                return None
            self._files[pack] = rows[0][0]
        return self._files[pack]

    def packs(self) -> dict[int, str]:
        """Return pack number -> file name, without suffix, for all registered
        packs.
        """
        return dict(self.query('SELECT id, file FROM packs'))

    def packs_in_use(self) -> set[int]:
        """Return the numbers of the packs that contain an indexed or
        quarantined chunk.

        Scans the entire table. An unused pack stays unused once its writer has
        ended.

        :raises StoreUnusable: a chunk refers to a pack that is not registered
        """
        used = {
            pack
            for (pack,) in self.query(
                'SELECT pack FROM chunks UNION SELECT pack FROM damaged'
            )
        }
        if not used <= set(self.packs()):
            raise errors.StoreUnusable(
                f'index {self.path} is damaged: it has chunks in packs that '
                f'it does not list{REBUILD}'
            )
        return used

    def register(self, file: str, session: str = '') -> None:
        """Durably add a pack to the index, before its file is created.

        :param file: the pack's file name, without suffix
        :param session: id of the upload or download that appends to the pack,
            if any
        """
        with self.transaction() as connection:
            self.insert_pack(connection, file)
            connection.execute(
                'UPDATE sessions SET file = ? WHERE id = ?', (file, session)
            )

    def pack_bytes(self) -> int | None:
        """Return the total size of the packs in bytes, as the index records
        it.

        The result is None if this running total is missing or corrupt.
        """
        rows = self.query("SELECT value FROM meta WHERE key = 'pack_bytes'")
        return (
            rows[0][0]
            if rows and isinstance(rows[0][0], int) and rows[0][0] >= 0
            else None
        )

    def recount(self) -> None:
        """Repair the index's counters after they were lost or corrupted.

        The total size of the packs is recomputed. The counter of quarantine
        changes, which invalidates cached chunk counts, is recreated if it is
        missing.
        """
        with self.transaction() as connection:
            connection.execute(
                "INSERT OR REPLACE INTO meta SELECT 'pack_bytes', "
                'coalesce(sum(entered), 0) FROM packs'
            )
            # A random value, so that no cached count matches it.
            connection.execute(
                'INSERT OR IGNORE INTO meta VALUES '
                "('damage', abs(random() / 2))"
            )

    def active_packs(self) -> list[tuple[str, int]]:
        """List the packs to which running uploads and downloads append.

        :returns: for each pack, its file name and the number of its bytes that
            the index covers so far
        """
        return self.query(
            'SELECT file, entered FROM sessions JOIN packs USING (file)'
        )

    @staticmethod
    def insert_pack(connection: sqlite3.Connection, file: str) -> int:
        """Return a pack's number, registering the pack in this transaction if
        it is new.
        """
        connection.execute(
            'INSERT OR IGNORE INTO packs (file) VALUES (?)', (file,)
        )
        (pack,) = connection.execute(
            'SELECT id FROM packs WHERE file = ?', (file,)
        ).fetchone()
        return int(pack)

    # -- chunks -----------------------------------------------------------
    def locate(
        self, names: Iterable[bytes], domains: Sequence[int]
    ) -> dict[bytes, ChunkLocation]:
        """Return hash -> pack location for those chunks that are stored.

        :param names: hashes of the chunks to look up
        :param domains: the deduplication domains (per-project or shared chunk
            namespaces) to search
        :raises StoreUnusable: an index row is damaged
        """
        locations: dict[bytes, ChunkLocation] = {}
        if not domains:
            return locations
        for batch in _batches(names):
            ((text,),) = self.query(
                f'SELECT {_LOCATIONS_AS_JSON} FROM chunks WHERE name IN '
                f'({_placeholders(batch)}) AND scope IN '
                f'({_placeholders(domains)})',
                [*batch, *domains],
            )
            try:
                found = _LOCATIONS.decode(text)
            except msgspec.DecodeError as error:
                raise errors.StoreUnusable(
                    f'index {self.path} is damaged: a chunk has an invalid '
                    f'location{REBUILD}'
                ) from error
            names_found = map(bytes.fromhex, found)
            locations.update(zip(names_found, found.values(), strict=True))
        return locations

    def find(
        self, names: Iterable[bytes], domains: Sequence[int]
    ) -> set[bytes]:
        """Like ``locate``, but return only the hashes, which is faster."""
        condition = f'scope IN ({_placeholders(domains)})'
        return set[bytes]().union(
            *(self._select(b, condition, *domains) for b in _batches(names))
        )

    def protect_existing(
        self, epoch: int, domain: int, names: Sequence[bytes]
    ) -> set[bytes]:
        """Return the hashes of the stored chunks that a writer can reuse.

        Garbage collection keeps the returned chunks while the writer runs.
        Chunks that all projects share are added to the writer's domain.

        :param epoch: the writer's logical start time; chunks stamped with it
            are safe from garbage collection while the writer runs
        :param domain: number of the writer's deduplication domain (per-project
            or shared chunk namespace)
        :param names: hashes of the chunks that the writer needs
        """
        present: set[bytes] = set()
        for batch in _batches(names):
            stored = self._select(batch, f'scope IN (?, {SHARED})', domain)
            # Garbage collection keeps rows that are as new as a running
            # writer.
            protected = self._select(
                stored, 'scope = ? AND epoch >= ?', domain, epoch
            )
            present |= protected
            if stored - protected:
                present |= self._update_epoch(
                    epoch, domain, list(stored - protected)
                )
        return present

    def _select(
        self, names: Collection[bytes], condition: str, *arguments: int
    ) -> set[bytes]:
        """Return those of the names that have a row that meets a condition."""
        if not names:
            return set()
        return _parse_names(
            self.query(_names_query(names, condition), [*names, *arguments])
        )

    def _update_epoch(
        self, epoch: int, domain: int, names: list[bytes]
    ) -> set[bytes]:
        listed = f'name IN ({_placeholders(names)})'
        with self.transaction(durable=False) as connection:
            connection.execute(
                'UPDATE chunks SET epoch = ?1 WHERE scope = ?2 AND epoch < ?1 '
                f'AND {listed}',
                [epoch, domain, *names],
            )
            connection.execute(
                'INSERT OR IGNORE INTO chunks SELECT name, ?, pack, offset, '
                f'stored, raw, codec, ? FROM chunks WHERE scope = {SHARED} '
                f'AND {listed}',
                [domain, epoch, *names],
            )
            # Garbage collection may have run since the caller's lookup.
            return _parse_names(
                connection.execute(
                    _names_query(names, 'scope = ?'), [*names, domain]
                ).fetchall()
            )

    def copy_to_domain(
        self, epoch: int, domain: int, source: int, names: Sequence[bytes]
    ) -> None:
        """Add stored chunks to another deduplication domain.

        Only index rows are copied, not data.

        :param epoch: the writer's logical start time; chunks stamped with it
            are safe from garbage collection while the writer runs
        :param domain: the target domain
        :param source: the domain that has the chunks
        :param names: hashes of the chunks
        """
        for batch in _batches(names):
            with self.transaction(durable=False) as connection:
                connection.executemany(
                    'INSERT INTO chunks SELECT name, ?1, pack, offset, '
                    'stored, raw, codec, ?2 FROM chunks WHERE name = ?3 AND '
                    'scope = ?4 ON CONFLICT (name, scope) DO UPDATE SET '
                    'epoch = max(epoch, excluded.epoch)',
                    [(domain, epoch, name, source) for name in batch],
                )

    def add(
        self, epoch: int, domain: int, file: str, entries: Iterable[PackEntry]
    ) -> None:
        """Durably index chunks that were already synced to the pack ``file``.

        :param epoch: the writer's logical start time; chunks stamped with it
            are safe from garbage collection while the writer runs
        :param domain: number of the deduplication domain (per-project or
            shared chunk namespace) to add the chunks to
        """
        with self.transaction() as connection:
            self.insert_chunks(connection, epoch, domain, file, entries)

    def insert_chunks(
        self,
        connection: sqlite3.Connection,
        epoch: int,
        domain: int,
        file: str,
        entries: Iterable[PackEntry],
    ) -> None:
        """Index chunks of the pack ``file`` inside the caller's transaction.

        :param epoch: the writer's logical start time; chunks stamped with it
            are safe from garbage collection while the writer runs
        :param domain: number of the deduplication domain (per-project or
            shared chunk namespace) to add the chunks to
        :param entries: the headers of the chunks, which must already be synced
            to the pack
        """
        entries = list(entries)
        if not entries:
            return
        pack = self.insert_pack(connection, file)
        # The last count of live bytes does not include the new chunks.
        connection.execute(
            'UPDATE packs SET entered = max(entered, ?), live = NULL '
            'WHERE id = ?',
            (max(e.offset + e.stored for e in entries), pack),
        )
        # If two writers store the same chunk, the first row stays, and the
        # second copy is garbage until its pack is compacted. Inserting in key
        # order touches fewer B-tree pages.
        rows = sorted(
            (e.name, domain, pack, e.offset, e.stored, e.raw, e.codec, epoch)
            for e in entries
        )
        for start in range(0, len(rows), _ROWS_PER_INSERT):
            batch = rows[start : start + _ROWS_PER_INSERT]
            values = ','.join(['(?, ?, ?, ?, ?, ?, ?, ?)'] * len(batch))
            connection.execute(
                f'INSERT INTO chunks VALUES {values} '
                'ON CONFLICT (name, scope) DO UPDATE SET '
                'epoch = max(epoch, excluded.epoch)',
                [value for row in batch for value in row],
            )

    # -- garbage ----------------------------------------------------------
    @staticmethod
    def flag_garbage(connection: sqlite3.Connection) -> None:
        """Record, in the caller's transaction, that garbage collection may
        have work.
        """
        connection.execute(
            "UPDATE meta SET value = value + 1 WHERE key = 'garbage'"
        )

    def has_garbage(self) -> bool:
        """Return True if chunks may have become unused since the last garbage
        collection.
        """
        counters = dict(
            self.query(
                'SELECT key, value FROM meta WHERE key IN '
                "('garbage', 'collected')"
            )
        )
        # If a counter is lost, assume that there is garbage.
        return (
            len(counters) < 2 or counters['garbage'] != counters['collected']
        )

    # -- statistics -------------------------------------------------------
    def totals(self) -> tuple[int, int, int]:
        """Return (chunk count, uncompressed bytes, stored bytes) of the entire
        store.

        Scans the entire table. A chunk that several projects share is counted
        once.
        """
        return self.query(
            # total() tolerates corrupt values, on which sum() would overflow.
            'SELECT count(*), cast(total(raw) AS INTEGER), '
            'cast(total(stored) AS INTEGER) FROM (SELECT DISTINCT name, '
            'pack, offset, raw, stored FROM chunks)'
        )[0]

    def set_meta(self, key: str, value: Any) -> None:
        """Durably store a small JSON-serializable value under a key in the
        index.
        """
        with self.transaction() as connection:
            connection.execute(
                'INSERT OR REPLACE INTO meta VALUES (?, ?)',
                (key, json.dumps(value)),
            )

    def get_meta(self, key: str) -> Any:
        """Return the JSON value stored under a key in the index, or None."""
        rows = self.query('SELECT value FROM meta WHERE key = ?', (key,))
        return json.loads(rows[0][0]) if rows else None
