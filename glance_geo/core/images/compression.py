# SPDX-License-Identifier: Apache-2.0
"""Compresses chunks with zstd for storage, and verifies them when they are
read.
"""

import threading
from collections.abc import Sequence
from typing import Any, NamedTuple, TypeVar

import zstandard

from glance_geo.core import errors
from glance_geo.core.images.chunker import Data
from glance_geo.core.images.manifest import name_of

RAW = 0
"""The codec of a chunk that is stored uncompressed."""
ZSTD = 1
"""The codec of a chunk that is compressed with Zstandard."""

# A chunk is stored uncompressed unless it shrinks below this ratio.
_MAX_RATIO = 0.94
_BATCHES = 'multi_compress_to_buffer'

_Stored = TypeVar('_Stored', bound=Data)

_local = threading.local()


class StoredChunk(NamedTuple):
    """A chunk in the form in which a chunk store keeps it.

    :ivar stored: the data, encoded with ``codec``
    :ivar raw: uncompressed size in bytes
    """

    codec: int
    stored: bytes
    raw: int

    def unpack(self, name: bytes) -> bytes:
        """Return the chunk's data, verified against the hash ``name``.

        :raises ChunkCorrupt: the data is malformed or has another hash
        """
        return unpack(name, self.codec, self.stored, self.raw)


def _compressor() -> zstandard.ZstdCompressor:
    compressor = getattr(_local, 'compressor', None)
    if compressor is None:
        compressor = _local.compressor = zstandard.ZstdCompressor(
            level=1, write_content_size=True
        )
    return compressor


def compress(data: Data) -> tuple[int, Data]:
    """Return (codec, stored bytes) for a chunk: zstd, or raw if that saves
    under 6%.
    """
    compressed = _compressor().compress(data)
    if len(compressed) < len(data) * _MAX_RATIO:
        return ZSTD, compressed
    return RAW, data


def compress_all(chunks: Sequence[Data]) -> list[tuple[int, Data]]:
    """Compress several chunks, and return (codec, stored bytes) for each.

    One batch call that releases the GIL is 1.2 to 1.5 times as fast as
    separate calls. Builds of zstandard that use the system's libzstd, such as
    Debian's, lack the batch call and compress the chunks one by one.
    """
    if not (chunks and _BATCHES in zstandard.backend_features):
        return [compress(data) for data in chunks]
    compressed: Any = _compressor().multi_compress_to_buffer(
        list(chunks), threads=0
    )
    return [
        (ZSTD, memoryview(compressed[position]))
        if len(compressed[position]) < len(data) * _MAX_RATIO
        else (RAW, data)
        for position, data in enumerate(chunks)
    ]


def unpack(
    name: bytes, codec: int, stored: _Stored, raw: int
) -> _Stored | bytes:
    """Decompress a stored chunk and verify it against its hash.

    :param name: expected hash of the uncompressed data
    :param raw: expected uncompressed size in bytes
    :returns: the data, which is ``stored`` itself if it is not compressed
    :raises ChunkCorrupt: the codec is unknown, decompression fails, or the
        size or hash differs
    """
    data: _Stored | bytes = stored
    try:
        if codec == ZSTD:
            decompressor = getattr(_local, 'decompressor', None)
            if decompressor is None:
                decompressor = _local.decompressor = (
                    zstandard.ZstdDecompressor()
                )
            # Do not trust the frame's declared size beyond the expected one.
            if zstandard.frame_content_size(stored) != raw:
                raise errors.ChunkCorrupt(
                    f'chunk {name.hex()} is corrupt: its compressed data '
                    'declares the wrong length'
                )
            data = decompressor.decompress(
                stored, max_output_size=raw, allow_extra_data=False
            )
        elif codec != RAW:
            raise errors.ChunkCorrupt(
                f'chunk {name.hex()} is corrupt: unknown compression codec '
                f'{codec}'
            )
    except zstandard.ZstdError as error:
        raise errors.ChunkCorrupt(
            f'chunk {name.hex()} is corrupt: {error}'
        ) from error
    if len(data) != raw or name_of(data) != name:
        raise errors.ChunkCorrupt(
            f'chunk {name.hex()} is corrupt: the data does not match its hash'
        )
    return data
