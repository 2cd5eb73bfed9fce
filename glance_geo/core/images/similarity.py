# SPDX-License-Identifier: Apache-2.0
"""How many chunks images have in common, by a few of their names (Broder,
1997): the lowest ones of each stand for all."""

import heapq
from collections.abc import Iterable
from typing import NamedTuple

from glance_geo.core.images.manifest import NAME_BYTES

_NAMES = 256
_LAST = b'\xff' * NAME_BYTES


class Sketch(NamedTuple):
    """Some of an image's chunks.

    :ivar names: the lowest ones
    :ivar end: up to here these are all
    """

    names: frozenset[bytes]
    end: bytes


def sketch(segments: Iterable[Iterable[bytes]]) -> Sketch:
    """Return what stands for an image.

    :param segments: the names in each, so that not all are needed at once
    """
    lowest: list[bytes] = []
    for names in segments:
        lowest = heapq.nsmallest(_NAMES, {*lowest, *names})
    end = lowest[-1] if len(lowest) == _NAMES else _LAST
    return Sketch(frozenset(lowest), end)


def shared(image: Sketch, other: Sketch) -> float:
    """Return how much of an image's chunks another one has too, about."""
    told = [name for name in image.names if name <= other.end]
    return len(other.names.intersection(told)) / len(told) if told else 0.0
