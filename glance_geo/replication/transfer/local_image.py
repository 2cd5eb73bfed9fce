# SPDX-License-Identifier: Apache-2.0
"""Reads byte ranges of a locally stored image, for encoding and decoding."""

import functools
from collections.abc import Sequence

from glance_geo.core import errors
from glance_geo.core.images.qcow2 import Span
from glance_geo.core.interfaces.chunks import ChunkReader
from glance_geo.core.transfer.blocks import ImageData
from glance_geo.replication.transfer.manifest_index import ManifestIndex

# The references of a block can lie anywhere in its base.
_CACHED_SEGMENTS = 64


class LocalImage:
    """Implements ``encoded_blocks.ImageFile`` on the chunk store. Thread-safe.

    A view is opened for each access, because its open files would keep deleted
    data on disk.
    """

    def __init__(self, store: ChunkReader, data: ImageData):
        self.data = data
        self._view = functools.partial(store.view, [data.image], data.manifest)
        self.index = ManifestIndex(
            data.manifest,
            lambda name: self._view().read(name),
            _CACHED_SEGMENTS,
        )

    def read(self, offset: int, length: int) -> bytes:
        """Return one byte range; see ``read_all``."""
        return self.read_all([Span(offset, length)])[0]

    def read_all(self, spans: Sequence[Span]) -> list[bytes]:
        if any(span.end > self.index.root.size for span in spans):
            raise IndexError(spans)
        listed = [
            list(self.index.chunks_between(span.offset, span.end))
            for span in spans
        ]
        chunks, missing = self._view().load(
            [name for entries in listed for _, name in entries]
        )
        if missing:
            raise errors.ChunkMissing(
                f'chunk {missing[0].hex()} of image {self.data.image} is not '
                'stored on this node'
            )
        results = []
        for span, entries in zip(spans, listed, strict=True):
            parts: list[bytes] = []
            position = span.offset
            for offset, name in entries:
                part = chunks[name][
                    max(0, position - offset) : span.end - offset
                ]
                hole = bytes(max(0, offset - position))
                parts += (hole, part) if hole else (part,)
                position += len(hole) + len(part)
            results.append(b''.join(parts).ljust(span.length, b'\0'))
        return results
