# SPDX-License-Identifier: Apache-2.0
"""Estimates how much data two images share, without comparing all of it.

A MinHash sketch of the chunk names (Broder, 1997) needs only the manifests.
Compressed images share no chunks, so they are compared by random samples of
their inflated data instead.
"""

import heapq
import math
import random
from array import array
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from glance_geo.core.images import deltas, qcow2
from glance_geo.core.images.manifest import NAME_BYTES
from glance_geo.core.images.qcow2 import Span

MIN_SHARED_FRACTION = 0.1
"""An image that shares less with another one is not used as its delta base."""

# The expected number of spans in both samples of two equal images.
_OVERLAP = 16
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
            'I',
            {value for data in slices for value in deltas.fingerprint(data)},
        )
        self._fraction = fraction

    def shared_fraction(self, other: 'ContentSample') -> float:
        """Estimate the fraction of this image's data that another image also
        contains. Sampling error can push the result above 1.
        """
        shared = len(set(self._hashes).intersection(other._hashes))
        return shared / max(1, len(self._hashes)) / other._fraction
