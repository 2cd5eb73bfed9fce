# SPDX-License-Identifier: Apache-2.0
"""How a chunk is stored in a pack: compressed, where that is worthwhile."""

import threading
from collections.abc import Sequence
from typing import Any

import zstandard

from glance_geo.core import errors
from glance_geo.core.images.chunker import Data
from glance_geo.core.images.manifest import name_of

RAW, ZSTD = 0, 1
"""Codecs."""

# A chunk that compression shrinks by less than this is stored as it is.
_WORTHWHILE = 0.94
_BATCHES = 'multi_compress_to_buffer'

_local = threading.local()


def _compressor() -> zstandard.ZstdCompressor:
    compressor = getattr(_local, 'compressor', None)
    if compressor is None:
        compressor = _local.compressor = zstandard.ZstdCompressor(
            level=1, write_content_size=True
        )
    return compressor


def compress(data: Data) -> tuple[int, Data]:
    """Return (codec, stored bytes) of a chunk."""
    small = _compressor().compress(data)
    if len(small) < len(data) * _WORTHWHILE:
        return ZSTD, small
    return RAW, data


def compress_all(chunks: Sequence[Data]) -> list[tuple[int, Data]]:
    """Return (codec, stored bytes) of chunks.

    In one call without Python's lock: 1.2 to 1.5 times as fast as one by
    one, as it is done with a build of zstandard that lacks the call (Debian's,
    and any other that uses the system's libzstd).
    """
    if not (chunks and _BATCHES in zstandard.backend_features):
        return [compress(data) for data in chunks]
    small: Any = _compressor().multi_compress_to_buffer(
        list(chunks), threads=0
    )
    return [
        (ZSTD, memoryview(small[place]))
        if len(small[place]) < len(data) * _WORTHWHILE
        else (RAW, data)
        for place, data in enumerate(chunks)
    ]


def unpack(name: bytes, codec: int, stored: bytes, raw: int) -> bytes:
    """Return a chunk's bytes, verified against its name.

    :raises ChunkCorrupt: wrong bytes, or they would inflate beyond ``raw``
    """
    data = stored
    try:
        if codec == ZSTD:
            decompressor = getattr(_local, 'decompressor', None)
            if decompressor is None:
                decompressor = _local.decompressor = (
                    zstandard.ZstdDecompressor()
                )
            # The frame names its own size: never inflate beyond ours.
            if zstandard.frame_content_size(stored) != raw:
                raise errors.ChunkCorrupt(f'chunk {name.hex()}: bad length')
            data = decompressor.decompress(stored, max_output_size=raw)
        elif codec != RAW:
            raise errors.ChunkCorrupt(f'chunk {name.hex()}: codec {codec}')
    except zstandard.ZstdError as error:
        raise errors.ChunkCorrupt(f'chunk {name.hex()}: {error}') from error
    if len(data) != raw or name_of(data) != name:
        raise errors.ChunkCorrupt(f'chunk {name.hex()}: wrong bytes')
    return data
