# SPDX-License-Identifier: Apache-2.0
"""Estimates which data of two images is similar, without comparing all of it.

A MinHash sketch of the chunk names (Broder, 1997) needs only the manifests.
After an update, most new chunks are old chunks with a few bytes changed, and
compressed images share no chunks at all. Such data is compared by its
*fingerprint*: a sample of the hashes of small, content-defined pieces.
"""

import collections
import heapq
import math
import random
import zlib
from array import array
from collections.abc import Iterable, Iterator, Sequence
from typing import Generic, NamedTuple, TypeVar

import pyfastcdc

from glance_geo.core.images import chunker, qcow2
from glance_geo.core.images.chunker import Data
from glance_geo.core.images.manifest import NAME_BYTES
from glance_geo.core.images.qcow2 import Span

MIN_SHARED_FRACTION = 0.1
"""An image that shares less with another one is not used as its delta base."""

# The expected number of spans in both samples of two equal images.
_OVERLAP = 16
_NAMES = 256
_LAST = b'\xff' * NAME_BYTES
# The average size in bytes of the pieces that are hashed.
_PIECE = 256
# A fingerprint keeps the hash of one in this many pieces, to stay small.
_SAMPLING = 4
_CUTTER = pyfastcdc.FastCDC(_PIECE, min_size=_PIECE // 4, max_size=_PIECE * 4)
# The best matches to return for data of the size of a chunk.
_MATCHES = 3
_KEY_BITS = 32

Key = TypeVar('Key')


def fingerprint(data: Data) -> set[int]:
    """Return the sampled 32-bit hashes of the pieces of some data."""
    hashes = {zlib.crc32(piece.data) for piece in _CUTTER.cut_buf(data)}
    return {value // _SAMPLING for value in hashes if not value % _SAMPLING}


class SimilarityIndex(Generic[Key]):
    """Finds the indexed data that is most similar to other data.

    :param size: the total size in bytes of the data to index. The index takes
        up to 3 % of that.
    """

    def __init__(self, size: int = 0) -> None:
        self._keys: list[Key] = []
        # A hash table whose slots contain a piece's hash and the number of its
        # key. Colliding pieces are dropped.
        hashes = size // (_PIECE * _SAMPLING)
        self._slots = array('Q', [0]) * (2 << hashes.bit_length())

    def add(self, key: Key, data: Data) -> None:
        """Index some data under a key, which ``find`` returns."""
        self._keys.append(key)
        for value in fingerprint(data):
            # Thousands of chunks can contain the same piece, and one entry is
            # enough.
            if not self._slots[slot := value % len(self._slots)]:
                self._slots[slot] = value << _KEY_BITS | len(self._keys)

    def find(self, data: bytes) -> Iterator[dict[Key, int]]:
        """Yield the best matches for each 32 KiB of some data, as the number
        of shared pieces by key.
        """
        for start in range(0, len(data) if self._keys else 0, chunker.AVERAGE):
            matches = collections.Counter(
                entry % (1 << _KEY_BITS)
                for value in fingerprint(data[start : start + chunker.AVERAGE])
                if (entry := self._slots[value % len(self._slots)])
                and entry >> _KEY_BITS == value
            )
            yield {
                self._keys[number - 1]: count
                for number, count in matches.most_common(_MATCHES)
            }


class Sketch(NamedTuple):
    """A MinHash sample of an image's chunks, for estimating similarity.

    :ivar names: the image's lowest chunk names (content hashes)
    :ivar end: the sample contains every name up to and including this value
    """

    names: frozenset[bytes]
    end: bytes


def sketch(segments: Iterable[Iterable[bytes]]) -> Sketch:
    """Compute the MinHash sketch of an image from its chunk names.

    :param segments: the chunk names in batches, so that they need not all be
        in memory at once
    """
    lowest: list[bytes] = []
    for names in segments:
        lowest = heapq.nsmallest(_NAMES, {*lowest, *names})
    end = lowest[-1] if len(lowest) == _NAMES else _LAST
    return Sketch(frozenset(lowest), end)


def shared_fraction(image: Sketch, other: Sketch) -> float:
    """Estimate the fraction of an image's chunks that another image also
    contains, from 0 to 1.
    """
    comparable = [name for name in image.names if name <= other.end]
    return (
        len(other.names.intersection(comparable)) / len(comparable)
        if comparable
        else 0.0
    )


def choose_sample(
    spans: Sequence[Span], rng: random.Random
) -> tuple[list[Span], float]:
    """Return a random selection of an image's spans, and its fraction of all.

    By the birthday paradox, two samples overlap if their size is proportional
    to the square root of the population. For 500 MB, that is about 5 %.
    """
    if not spans:
        return [], 1.0
    # A few large spans can contain most of the data, so count the equivalent
    # number of equal spans (Kish's effective sample size).
    sizes = [qcow2.inflated_size(span) for span in spans]
    population = sum(sizes) ** 2 / sum(size**2 for size in sizes)
    fraction = min(1.0, math.sqrt(_OVERLAP / population))
    return rng.sample(spans, math.ceil(fraction * len(spans))), fraction


class ContentSample:
    """The fingerprints of a random part of an image's inflated data.

    :param fraction: the size of that part, from 0 to 1
    """

    def __init__(self, slices: Iterable[bytes], fraction: float):
        self._hashes = array(
            'I', {value for data in slices for value in fingerprint(data)}
        )
        self._fraction = fraction

    def shared_fraction(self, other: 'ContentSample') -> float:
        """Estimate the fraction of this image's data that another image also
        contains. Sampling error can push the result above 1.
        """
        shared = len(set(self._hashes).intersection(other._hashes))
        return shared / max(1, len(self._hashes)) / other._fraction
