# SPDX-License-Identifier: Apache-2.0
"""An inventory of the intact chunks in pack files outside a chunk store.

A backup uses it to prove that its packs contain each image, and to read single
images.
"""

import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.images import compression, manifest
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.packs import PackEntry

_ZERO_BLOCK_BYTES = 1024 * 1024


class ManifestPacks(NamedTuple):
    """The pack files that contain the chunks of one image.

    :ivar files: the packs in which chunks were found
    :ivar is_complete: True if every chunk was found
    """

    files: frozenset[Path]
    is_complete: bool


def read_entry(descriptor: int, entry: PackEntry) -> bytes | None:
    """Read a pack entry from an open file, and return its verified data; None
    if damaged.
    """
    try:
        stored = packs.read_at(descriptor, entry.offset, entry.stored)
        return compression.unpack(entry.name, entry.codec, stored, entry.raw)
    except (OSError, errors.ChunkCorrupt):
        return None


class PackInventory:
    """Finds the pack files that hold intact copies of an image's chunks.

    The caller adds pack files one by one. Each chunk hash is mapped to the
    first of those files in which the chunk is intact. The map is a temporary
    SQLite database, because it grows with the store.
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

    def sources(self, name: bytes) -> ManifestPacks:
        """Return the pack files that are needed to restore one image.

        These packs contain the image's manifest and its chunks. The result
        also shows whether every chunk was found.

        :param name: hash of the image's manifest
        """
        files = set(map(self._file_of, self._chunks(name)))
        return ManifestPacks(frozenset(filter(None, files)), None not in files)

    def read_image(self, name: bytes) -> Iterator[bytes]:
        """Yield the data of an image, verifying each chunk.

        :param name: hash of the image's manifest
        :raises ChunkMissing: a chunk is not intact in any pack
        :raises ManifestInvalid: the manifest is malformed
        """
        for ref in manifest.parse_root(self._read(name)).segments:
            for extent in manifest.parse_segment(ref, self._read(ref.name)):
                if extent.name is not None:
                    yield self._read(extent.name)
                    continue
                for rest in range(extent.length, 0, -_ZERO_BLOCK_BYTES):
                    yield bytes(min(rest, _ZERO_BLOCK_BYTES))

    def _chunks(self, name: bytes) -> Iterator[bytes | None]:
        """Yield the hashes that a manifest needs, and None for each unreadable
        part.
        """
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

    def _find(self, name: bytes | None) -> tuple[Path, PackEntry] | None:
        row = self._db.execute(
            'SELECT file, name, kind, codec, offset, stored, raw FROM chunks '
            'WHERE name = ?',
            (name,),
        ).fetchone()
        return (
            None if row is None else (self._files[row[0]], PackEntry(*row[1:]))
        )

    def _file_of(self, name: bytes | None) -> Path | None:
        located = self._find(name)
        return None if located is None else located[0]

    def _read(self, name: bytes) -> bytes:
        if located := self._find(name):
            with open(located[0], 'rb') as file:
                data = read_entry(file.fileno(), located[1])
            if data is not None:
                return data
        raise errors.ChunkMissing(
            f'chunk {name.hex()} is not intact in any pack of the backup'
        )
