# SPDX-License-Identifier: Apache-2.0
"""Sets of sites, represented as integers in which bit N stands for site N.

With this representation, two integer operations check whether a few sites are
close to all of 500 others.
"""

import functools
import itertools
from collections.abc import Iterable, Iterator

_DIGIT_TO_FLAG = bytes(digit == ord('1') for digit in range(256))


def union(sites: Iterable[int]) -> int:
    """Encode a set of sites as an integer with one bit per site.

    :param sites: the sites' numbers; site number N sets bit N
    """
    return functools.reduce(lambda bitset, site: bitset | 1 << site, sites, 0)


def from_digits(digits: bytes) -> int:
    """Return the bitset for a string of ASCII ``0`` and ``1`` digits.

    Site N is in the set if the digit at index N is ``1``.
    """
    return int(digits[::-1] or b'0', 2)


def to_flags(sites: int) -> bytes:
    """Expand a bitset to one byte per site: 1 for a member, 0 otherwise.

    The result ends at the highest site number in the set.
    """
    return f'{sites:b}'[::-1].encode().translate(_DIGIT_TO_FLAG)


def iter_sites(sites: int) -> Iterator[int]:
    """Return an iterator over the site numbers in a bitset, lowest first."""
    return itertools.compress(itertools.count(), to_flags(sites))


def first(sites: int) -> int:
    """Return the lowest site number in a bitset, which must not be empty."""
    return (sites & -sites).bit_length() - 1
