# SPDX-License-Identifier: Apache-2.0
"""Read byte ranges of a locally stored image, for delta compression."""

import contextlib
from collections.abc import Iterable, Iterator

import cachetools

from glance_geo.core import errors
from glance_geo.core.images.qcow2 import Span
from glance_geo.core.interfaces.chunks import ChunkView
from glance_geo.replication.transfer.manifest_index import (
    ManifestIndex,
    TableCache,
)

# Consecutive ranges usually share a chunk.
_CACHED_CHUNKS = 16


class LocalImage:
    """Implements ``delta_frames.ImageFile`` on the chunk store.

    Not thread-safe. Keep an instance only briefly, as it holds files open.
    """

    def __init__(
        self, image: str, manifest: bytes, view: ChunkView, cache: TableCache
    ):
        self.image = image
        self.manifest = manifest
        self.tables = ManifestIndex(lambda: view, cache)
        self._view = view
        self._table_cache = cache
        self._chunks: cachetools.LRUCache[bytes, bytes] = cachetools.LRUCache(
            _CACHED_CHUNKS
        )

    def clone(self) -> 'LocalImage':
        """Return an instance for use in another thread."""
        return LocalImage(
            self.image, self.manifest, self._view, self._table_cache
        )

    @property
    def size(self) -> int:
        """The size of the image in bytes. Can raise ``ChunkMissing``."""
        return self.tables.root.size

    def chunks(self) -> Iterator[tuple[bytes, Span]]:
        """Yield the name and the byte range of each chunk in the stored part
        of the manifest. A repeated segment is listed only once.
        """
        with contextlib.suppress(errors.ChunkMissing):
            starts = self.tables.table(0).starts
            for ref, number in self.tables.root.numbers.items():
                offset = starts[number - 1]
                with contextlib.suppress(errors.ChunkMissing):
                    for extent in self._view.segment(ref):
                        if extent.name:
                            yield extent.name, Span(offset, extent.length)
                        offset += extent.length

    def read(self, offset: int, length: int) -> bytes:
        end = offset + length
        if end > self.size:
            raise IndexError(end)
        listed = list(self._chunks_between(offset, end))
        chunks = self._load([name for _, name in listed])
        data = bytearray(length)  # Holes remain zero.
        for start, name in listed:
            part = chunks[name][max(0, offset - start) : end - start]
            position = max(0, start - offset)
            data[position : position + len(part)] = part
        return bytes(data)

    def preload(self, spans: Iterable[Span]) -> None:
        """Cache the first chunks of some spans, with one index query."""
        with contextlib.suppress(errors.ChunkMissing):
            names = dict.fromkeys(
                name
                for span in spans
                for _, name in self._chunks_between(span.offset, span.end)
            )
            self._load(list(names)[:_CACHED_CHUNKS])

    def _chunks_between(
        self, start: int, end: int
    ) -> Iterator[tuple[int, bytes]]:
        """Yield the offset and the name of each chunk in a byte range."""
        for number in self.tables.table(0).between(start, end):
            table = self.tables.table(number + 1)
            for index in table.between(start, end):
                yield table.starts[index], table[index]

    def _load(self, names: list[bytes]) -> dict[bytes, bytes]:
        chunks = {
            name: self._chunks[name] for name in names if name in self._chunks
        }
        if uncached := [name for name in names if name not in chunks]:
            loaded, missing = self._view.load(uncached)
            if missing:
                raise errors.ChunkMissing(
                    f'chunk {missing[0].hex()} of image {self.image} is not '
                    'stored on this node'
                )
            self._chunks.update(loaded)
            chunks.update(loaded)
        return chunks
