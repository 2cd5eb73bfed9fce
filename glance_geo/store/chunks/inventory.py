# SPDX-License-Identifier: Apache-2.0
"""An inventory of the intact chunks in pack files outside a chunk store.

A backup uses it to prove that its packs contain each image.
"""

import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.images import manifest
from glance_geo.store.chunks import compression, packs
from glance_geo.store.chunks.packs import Entry


class Sources(NamedTuple):
    """Where the chunks of one manifest are.

    :ivar files: the packs that hold the chunks that were found
    :ivar is_complete: every chunk was found
    """

    files: frozenset[Path]
    is_complete: bool


def read_entry(descriptor: int, entry: Entry) -> bytes | None:
    """Return the verified data of a pack entry; None if it is damaged."""
    try:
        stored = packs.read_at(descriptor, entry.offset, entry.stored)
        return compression.unpack(entry.name, entry.codec, stored, entry.raw)
    except (OSError, errors.ChunkCorrupt):
        return None


class Inventory:
    """Maps each chunk to the first added pack that has an intact copy.

    The map is a temporary SQLite database, because it grows with the store.
    """

    def __init__(self) -> None:
        self._files: list[Path] = []
        self._db = sqlite3.connect('')
        self._db.execute(
            'CREATE TABLE chunks (name PRIMARY KEY, file, kind, codec, '
            'offset, stored, raw) WITHOUT ROWID'
        )

    def close(self) -> None:
        self._db.close()

    def add(self, path: Path) -> None:
        """Read a pack, and record the chunks whose hashes are correct."""
        number = len(self._files)
        self._files.append(path)
        with open(path, 'rb') as file, self._db:
            self._db.executemany(
                'INSERT OR IGNORE INTO chunks VALUES (?, ?, ?, ?, ?, ?, ?)',
                (
                    (
                        e.name,
                        number,
                        e.kind,
                        e.codec,
                        e.offset,
                        e.stored,
                        e.raw,
                    )
                    for e in packs.entries(path)
                    if read_entry(file.fileno(), e) is not None
                ),
            )

    def sources(self, name: bytes) -> Sources:
        """Return the packs that hold a manifest and its chunks."""
        files = set(map(self._file_of, self._chunks(name)))
        return Sources(frozenset(filter(None, files)), None not in files)

    def _chunks(self, name: bytes) -> Iterator[bytes | None]:
        """Yield the names that a manifest needs; None for an unknown part."""
        yield name
        try:
            root = manifest.parse_root(self._read(name))
        except (errors.ChunkMissing, errors.ManifestInvalid):
            yield None
            return
        for segment in root.distinct:
            yield segment.name
            try:
                yield from manifest.parse_names(
                    segment, self._read(segment.name)
                )
            except (errors.ChunkMissing, errors.ManifestInvalid):
                yield None

    def _find(self, name: bytes | None) -> tuple[Path, Entry] | None:
        row = self._db.execute(
            'SELECT file, name, kind, codec, offset, stored, raw FROM chunks '
            'WHERE name = ?',
            (name,),
        ).fetchone()
        return None if row is None else (self._files[row[0]], Entry(*row[1:]))

    def _file_of(self, name: bytes | None) -> Path | None:
        found = self._find(name)
        return None if found is None else found[0]

    def _read(self, name: bytes) -> bytes:
        if found := self._find(name):
            with open(found[0], 'rb') as file:
                data = read_entry(file.fileno(), found[1])
            if data is not None:
                return data
        raise errors.ChunkMissing(f'chunk {name.hex()} is in no pack')
