# SPDX-License-Identifier: Apache-2.0
"""Chunks as differences from others that they resemble.

After an update most new chunks are old ones with some bytes changed. Two
chunks resemble each other that share small content-defined pieces; each chunk
is known by its few lowest hashes of pieces (Broder, 1997), so that looking for
the best one costs no more than reading it. The difference itself is zstd's,
with the other chunks as its dictionary.
"""

import heapq
import zlib
from array import array
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Generic, TypeVar

import pyfastcdc
import zstandard

from glance_geo.core import errors
from glance_geo.core.images.chunker import MAXIMUM, Data

# Of a rebuilt Debian, pieces half as long cost a third more time and save 2 %;
# a second chunk in the dictionary saves a fifth, a third one 3 %.
_PIECE = 512
_HASHES = 16
BASES = 2
"""How many chunks one may be told by the difference from."""
# A higher one takes half as long again, and saves 1 %.
_LEVEL = 2
_PLACE_BITS = 32

Key = TypeVar('Key')


class SimilarityIndex(Generic[Key]):
    """Some chunks, and which of them others resemble.

    One thread may add chunks while others look for some.

    :param most: how many chunks there may be; each takes up to 256 bytes, and
        its key
    """

    def __init__(self, most: int) -> None:
        self._cutter = pyfastcdc.FastCDC(
            _PIECE, min_size=_PIECE // 4, max_size=_PIECE * 4
        )
        self._keys: list[Key] = []
        # Hash of a piece, and which chunk has it, at the place that the hash
        # says. That some find their place taken costs 2 %.
        self._pieces = array('Q', bytes(8 << (most * _HASHES).bit_length()))

    def _hashes(self, data: Data) -> Iterable[int]:
        return heapq.nsmallest(
            _HASHES,
            {zlib.crc32(piece.data) for piece in self._cutter.cut_buf(data)},
        )

    def add(self, key: Key, data: Data) -> None:
        """Add a chunk.

        :param key: what ``find`` is to return
        """
        self._keys.append(key)
        for each in self._hashes(data):
            place = each % len(self._pieces)
            # Of equal pieces, which chunks have by thousands, one is enough.
            if not self._pieces[place]:
                self._pieces[place] = each << _PLACE_BITS | len(self._keys)

    def find(self, data: Data) -> list[Key]:
        """Return the chunks that one resembles most, best first; none, or
        ``BASES`` at most."""
        found = Counter[int]()
        for each in self._hashes(data):
            piece = self._pieces[each % len(self._pieces)]
            if piece and piece >> _PLACE_BITS == each:
                found[piece % (1 << _PLACE_BITS)] += 1
        return [self._keys[at - 1] for at, _ in found.most_common(BASES)]


def _dictionary(bases: Sequence[Data]) -> zstandard.ZstdCompressionDict:
    # What is nearest to the data is found best.
    return zstandard.ZstdCompressionDict(
        b''.join(reversed(bases)), dict_type=zstandard.DICT_TYPE_RAWCONTENT
    )


def difference(data: Data, bases: Sequence[Data]) -> bytes:
    """Return what a chunk has that others have not.

    :param bases: the others, best first; as ``SimilarityIndex.find`` names them
    """
    return bytes(
        zstandard.ZstdCompressor(
            level=_LEVEL, dict_data=_dictionary(bases)
        ).compress(data)
    )


def joined(delta: bytes, bases: Sequence[Data]) -> bytes:
    """Return the chunk that ``difference`` was told.

    Whether it is the right one is for its name to say.

    :raises PeerMisbehaved: it is none, or longer than a chunk may be
    """
    try:
        if zstandard.frame_content_size(delta) not in range(MAXIMUM + 1):
            raise errors.PeerMisbehaved('a difference that names no length')
        return bytes(
            zstandard.ZstdDecompressor(
                dict_data=_dictionary(bases)
            ).decompress(delta)
        )
    except zstandard.ZstdError as error:
        raise errors.PeerMisbehaved(f'a difference: {error}') from error
