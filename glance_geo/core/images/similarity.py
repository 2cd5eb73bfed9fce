# SPDX-License-Identifier: Apache-2.0
"""Estimates how many chunks two images share, without comparing all chunks.

Each image is represented by a MinHash sketch that contains its lowest chunk
hashes (Broder, 1997).
"""

import heapq
from collections.abc import Iterable
from typing import NamedTuple

from glance_geo.core.images.manifest import NAME_BYTES

_NAMES = 256
_LAST = b'\xff' * NAME_BYTES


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
