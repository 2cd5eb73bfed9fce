# SPDX-License-Identifier: Apache-2.0
"""Delta encoding of chunks against similar chunks, to reduce transfers.

After an image is updated, most new chunks are old chunks with a few bytes
changed. Two chunks are considered similar if they share small content-defined
pieces. Each chunk is represented by the lowest hashes of its pieces (Broder,
1997), so finding the best match costs about as much as reading the chunk. The
delta is a zstd frame that uses the similar chunks, called bases, as its
dictionary.
"""

import zlib
from array import array
from collections import Counter
from collections.abc import Sequence
from typing import Generic, TypeVar

import pyfastcdc
import zstandard

from glance_geo.core import errors
from glance_geo.core.images.chunker import MAXIMUM, Data

# Measured on a rebuilt Debian image: halving the piece size takes a third more
# time and saves 2 %. A second base saves 20 %, and a third base 3 %.
_PIECE = 512
_MIN_HASHES = 16
_BYTES_PER_HASH = 2048
BASES = 2
"""The maximum number of base chunks for one delta."""
# A higher zstd level takes 50 % longer and saves 1 %.
_LEVEL = 2
_CHUNK_NUMBER_BITS = 32

Key = TypeVar('Key')


_CUTTER = pyfastcdc.FastCDC(_PIECE, min_size=_PIECE // 4, max_size=_PIECE * 4)


def fingerprint(data: Data) -> list[int]:
    """Return the lowest 32-bit hashes of a chunk's pieces."""
    hashes = {zlib.crc32(piece.data) for piece in _CUTTER.cut_buf(data)}
    return sorted(hashes)[: max(_MIN_HASHES, len(data) // _BYTES_PER_HASH)]


class SimilarityIndex(Generic[Key]):
    """An index of chunks that finds the chunks most similar to a given one,
    for use as delta bases.

    One thread may allocate and fill the index while other threads search.
    """

    def __init__(self) -> None:
        self._keys: list[Key] = []
        # A hash table whose slots contain a piece's hash and the number of its
        # chunk. Colliding pieces are dropped, which costs 2 %.
        self._pieces = array('Q', [0])

    def allocate(self, size: int) -> None:
        """Prepare an empty index for chunks of ``size`` bytes in total.

        This takes up to 16 bytes of memory for each KiB.
        """
        hashes = max(_MIN_HASHES, size // _BYTES_PER_HASH)
        self._pieces = array('Q', [0]) * (2 << hashes.bit_length())

    def add(self, key: Key, data: Data) -> None:
        """Index a chunk, so that similarity searches can find it.

        :param key: the caller's identifier for the chunk, which searches
            return
        :param data: content of the chunk
        """
        self._keys.append(key)
        for piece_hash in fingerprint(data):
            slot = piece_hash % len(self._pieces)
            # Thousands of chunks can contain the same piece, and one entry is
            # enough.
            if not self._pieces[slot]:
                self._pieces[slot] = piece_hash << _CHUNK_NUMBER_BITS | len(
                    self._keys
                )

    def find(self, data: Data) -> list[Key]:
        """Find the indexed chunks that are most similar to ``data``.

        :returns: the keys under which up to two chunks were added, best match
            first
        """
        matches = Counter[int]()
        for piece_hash in fingerprint(data):
            piece = self._pieces[piece_hash % len(self._pieces)]
            if piece and piece >> _CHUNK_NUMBER_BITS == piece_hash:
                matches[piece % (1 << _CHUNK_NUMBER_BITS)] += 1
        return [
            self._keys[number - 1] for number, _ in matches.most_common(BASES)
        ]


def _dictionary(bases: Sequence[Data]) -> zstandard.ZstdCompressionDict:
    # zstd matches best against the end of the dictionary, so the best base
    # goes last.
    return zstandard.ZstdCompressionDict(
        b''.join(reversed(bases)), dict_type=zstandard.DICT_TYPE_RAWCONTENT
    )


def encode_delta(data: Data, bases: Sequence[Data]) -> bytes:
    """Encode a chunk as a zstd-compressed delta against similar chunks.

    :param bases: contents of the similar chunks, best match first, as
        ``SimilarityIndex.find`` orders them
    """
    return bytes(
        zstandard.ZstdCompressor(
            level=_LEVEL, dict_data=_dictionary(bases)
        ).compress(data)
    )


def decode_delta(delta: bytes, bases: Sequence[Data]) -> bytes:
    """Reconstruct a chunk from a delta against similar chunks.

    The caller must verify the result against the chunk's hash.

    :param bases: contents of the chunks against which the delta was encoded,
        in the same order
    :raises PeerMisbehaved: the delta is malformed, or its content exceeds the
        maximum chunk size
    """
    try:
        if zstandard.frame_content_size(delta) not in range(MAXIMUM + 1):
            raise errors.PeerMisbehaved(
                'a received chunk delta declares no valid length'
            )
        return bytes(
            zstandard.ZstdDecompressor(
                dict_data=_dictionary(bases)
            ).decompress(delta)
        )
    except zstandard.ZstdError as error:
        raise errors.PeerMisbehaved(
            f'a received chunk delta cannot be decoded: {error}'
        ) from error
