# SPDX-License-Identifier: Apache-2.0
"""The chunk store's index, in SQLite, shared by the processes of a node.

It says what is in which pack and which project has it. What a writer relies
on has the writer's epoch, which ``epochs`` explains.
"""

import json
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

from glance_geo.core import errors
from glance_geo.store.chunks import schema
from glance_geo.store.chunks.database import REBUILD, Database
from glance_geo.store.chunks.packs import Entry, Place
from glance_geo.store.chunks.schema import SHARED

_NAMES_PER_QUERY = 500


def _marks(values: Sequence[Any]) -> str:
    return ','.join('?' * len(values))


def _parts(names: Iterable[bytes]) -> Iterator[list[bytes]]:
    names = list(names)
    for start in range(0, len(names), _NAMES_PER_QUERY):
        yield names[start : start + _NAMES_PER_QUERY]


class ChunkIndex(Database):
    """What is in the packs, and for whom.

    :param made_anew: whether it may begin empty; asked before it does
    """

    def __init__(
        self, path: Path, made_anew: Callable[[], None] = lambda: None
    ):
        super().__init__(path)
        self._files: dict[int, str] = {}
        if not path.exists() or self._version() != schema.VERSION:
            with self.transaction() as connection:
                schema.prepare(connection, path, made_anew)

    def _version(self) -> int:
        return int(self.query('PRAGMA user_version')[0][0])

    # -- domains and packs -------------------------------------------------
    def dedup_domain(self, project: str) -> int:
        """Return the number of a project's domain, made if need be."""
        known = self.query(
            'SELECT id FROM scopes WHERE project = ?', (project,)
        )
        if not known:
            with self.transaction() as connection:
                connection.execute(
                    'INSERT OR IGNORE INTO scopes (project) VALUES (?)',
                    (project,),
                )
            return self.dedup_domain(project)
        return int(known[0][0])

    def project(self, domain: int) -> str:
        found = self.query(
            'SELECT project FROM scopes WHERE id = ?', (domain,)
        )
        return found[0][0] if found else ''

    def pack_file(self, pack: int) -> str | None:
        """Return the file name of a pack; numbers are never used twice."""
        if pack not in self._files:
            found = self.query('SELECT file FROM packs WHERE id = ?', (pack,))
            if not found:
                return None
            self._files[pack] = found[0][0]
        return self._files[pack]

    def packs(self) -> dict[int, str]:
        return dict(self.query('SELECT id, file FROM packs'))

    def packs_in_use(self) -> set[int]:
        """Return the packs that any row needs; reads the whole table.

        No row comes to need a pack that none needs, once its writer is gone.

        :raises StoreUnusable: rows need packs that are not known
        """
        used = {
            pack
            for (pack,) in self.query(
                'SELECT pack FROM chunks UNION SELECT pack FROM damaged'
            )
        }
        if not used <= set(self.packs()):
            raise errors.StoreUnusable(
                f'{self.path} has lost packs that its chunks are in{REBUILD}'
            )
        return used

    def register(self, file: str, session: str = '') -> None:
        """Enter a pack, durably, before there is such a file.

        :param session: the writer that writes it
        """
        with self.transaction() as connection:
            self.enter_pack(connection, file)
            connection.execute(
                'UPDATE sessions SET file = ? WHERE id = ?', (file, session)
            )

    def pack_bytes(self) -> int | None:
        """Return what was entered of the packs; None if it is not known."""
        found = self.query("SELECT value FROM meta WHERE key = 'pack_bytes'")
        return (
            found[0][0]
            if found and isinstance(found[0][0], int) and found[0][0] >= 0
            else None
        )

    def recount(self) -> None:
        """Begin anew what was lost of the counts that triggers keep."""
        with self.transaction() as connection:
            connection.execute(
                "INSERT OR REPLACE INTO meta SELECT 'pack_bytes', "
                'coalesce(sum(entered), 0) FROM packs'
            )
            # As no count was ever noted with.
            connection.execute(
                'INSERT OR IGNORE INTO meta VALUES '
                "('damage', abs(random() / 2))"
            )

    def being_written(self) -> list[tuple[str, int]]:
        """Return (file, what was entered of it) of live writers' packs."""
        return self.query(
            'SELECT file, entered FROM sessions JOIN packs USING (file)'
        )

    @staticmethod
    def enter_pack(connection: sqlite3.Connection, file: str) -> int:
        """Return a pack's number, given within the transaction if new."""
        connection.execute(
            'INSERT OR IGNORE INTO packs (file) VALUES (?)', (file,)
        )
        (pack,) = connection.execute(
            'SELECT id FROM packs WHERE file = ?', (file,)
        ).fetchone()
        return int(pack)

    # -- chunks -----------------------------------------------------------
    def places(
        self, names: Iterable[bytes], domains: Sequence[int]
    ) -> dict[bytes, Place]:
        """Return the places of those of the chunks that some domains have."""
        found: dict[bytes, Place] = {}
        if not domains:
            return found
        for part in _parts(names):
            for name, *place in self.query(
                'SELECT name, pack, offset, stored, raw, codec FROM '
                f'chunks WHERE name IN ({_marks(part)}) AND scope IN '
                f'({_marks(domains)})',
                [*part, *domains],
            ):
                if any(type(number) is not int for number in place):
                    raise errors.StoreUnusable(
                        f'{self.path} is damaged: chunk {name.hex()} is at '
                        f'{place}{REBUILD}'
                    )
                found[name] = Place(*place)
        return found

    def rely_on(
        self, epoch: int, domain: int, names: Sequence[bytes]
    ) -> set[bytes]:
        """Return the chunks that are here for a domain, kept for a writer.

        What all projects share is entered for the domain too.

        :param epoch: in which the writer began
        """
        present: set[bytes] = set()
        for part in _parts(names):
            rows = self._rows(self.query, part, domain)
            # No collection takes a row that is as young as a live writer.
            safe = {name for name, s, e in rows if s == domain and e >= epoch}
            old = list({name for name, _, _ in rows} - safe)
            present |= safe
            if old:
                present |= self._lift(epoch, domain, old)
        return present

    @staticmethod
    def _rows(
        query: Any, names: list[bytes], domain: int
    ) -> list[tuple[bytes, int, int]]:
        return list(
            query(
                'SELECT name, scope, epoch FROM chunks WHERE name IN '
                f'({_marks(names)}) AND scope IN (?, {SHARED})',
                [*names, domain],
            )
        )

    def _lift(self, epoch: int, domain: int, names: list[bytes]) -> set[bytes]:
        # Looked up anew: a collection may have come between.
        with self.transaction(durable=False) as connection:
            rows = self._rows(connection.execute, names, domain)
            own = {name for name, s, _ in rows if s == domain}
            connection.executemany(
                'UPDATE chunks SET epoch = ?1 WHERE name = ?2 AND scope = ?3 '
                'AND epoch < ?1',
                [(epoch, name, domain) for name in own],
            )
            shared = {name for name, _, _ in rows} - own
            connection.executemany(
                'INSERT INTO chunks SELECT name, ?, pack, offset, stored, '
                f'raw, codec, ? FROM chunks WHERE name = ? AND scope = '
                f'{SHARED}',
                [(domain, epoch, name) for name in shared],
            )
            return own | shared

    def enter(
        self, epoch: int, domain: int, source: int, names: Sequence[bytes]
    ) -> None:
        """Enter what one domain has for another one too, for a writer."""
        for part in _parts(names):
            with self.transaction(durable=False) as connection:
                connection.executemany(
                    'INSERT INTO chunks SELECT name, ?1, pack, offset, '
                    'stored, raw, codec, ?2 FROM chunks WHERE name = ?3 AND '
                    'scope = ?4 ON CONFLICT (name, scope) DO UPDATE SET '
                    'epoch = max(epoch, excluded.epoch)',
                    [(domain, epoch, name, source) for name in part],
                )

    def add(
        self, epoch: int, domain: int, file: str, entries: Iterable[Entry]
    ) -> None:
        """Enter chunks whose bytes are on stable storage in a pack."""
        with self.transaction() as connection:
            self.enter_chunks(connection, epoch, domain, file, entries)

    def enter_chunks(
        self,
        connection: sqlite3.Connection,
        epoch: int,
        domain: int,
        file: str,
        entries: Iterable[Entry],
    ) -> None:
        """Enter chunks of a pack within a transaction."""
        entries = list(entries)
        if not entries:
            return
        pack = self.enter_pack(connection, file)
        # What was alive of it when that was counted says nothing of these.
        connection.execute(
            'UPDATE packs SET entered = max(entered, ?), live = NULL '
            'WHERE id = ?',
            (max(e.offset + e.stored for e in entries), pack),
        )
        # Two writers may store one chunk: the first keeps its row, the
        # other's bytes are dead weight until its pack is rewritten. In the
        # order of the names, which the tree's pages like.
        connection.executemany(
            'INSERT INTO chunks VALUES (?, ?, ?, ?, ?, ?, ?, ?) '
            'ON CONFLICT (name, scope) DO UPDATE SET '
            'epoch = max(epoch, excluded.epoch)',
            sorted(
                (
                    e.name,
                    domain,
                    pack,
                    e.offset,
                    e.stored,
                    e.raw,
                    e.codec,
                    epoch,
                )
                for e in entries
            ),
        )

    # -- garbage ----------------------------------------------------------
    @staticmethod
    def more_garbage(connection: sqlite3.Connection) -> None:
        """Note that there may be something for a collection."""
        connection.execute(
            "UPDATE meta SET value = value + 1 WHERE key = 'garbage'"
        )

    def has_garbage(self) -> bool:
        found = dict(
            self.query(
                'SELECT key, value FROM meta WHERE key IN '
                "('garbage', 'collected')"
            )
        )
        # A count that was lost tells nothing.
        return len(found) < 2 or found['garbage'] != found['collected']

    # -- statistics -------------------------------------------------------
    def totals(self) -> tuple[int, int, int]:
        """Return (chunks, raw bytes, stored bytes); reads the whole table.

        What several domains share is counted once.
        """
        return self.query(
            # A sum of damaged numbers is one too: "sum" would fail.
            'SELECT count(*), cast(total(raw) AS INTEGER), '
            'cast(total(stored) AS INTEGER) FROM (SELECT DISTINCT name, '
            'pack, offset, raw, stored FROM chunks)'
        )[0]

    def note(self, key: str, value: Any) -> None:
        """Keep something small, durably."""
        with self.transaction() as connection:
            connection.execute(
                'INSERT OR REPLACE INTO meta VALUES (?, ?)',
                (key, json.dumps(value)),
            )

    def noted(self, key: str) -> Any:
        found = self.query('SELECT value FROM meta WHERE key = ?', (key,))
        return json.loads(found[0][0]) if found else None
