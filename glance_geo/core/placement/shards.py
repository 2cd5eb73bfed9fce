# SPDX-License-Identifier: Apache-2.0
"""Which chunks of an image each site keeps, where none has to have it whole:
pure functions."""

import dataclasses
import functools
import hashlib
from collections.abc import Collection


def copies_of_each(wanted: int, sites: int) -> int:
    """Return how many of some sites keep each chunk: at least one does without
    it, or all would have the whole image."""
    return max(1, min(wanted, sites - 1))


def share(size: int, copies: int, sites: int) -> int:
    """Return about how many bytes of an image each of some sites keeps.

    :param copies: of each chunk
    """
    return -(-size * copies // max(1, sites))


def keepers(chunk: bytes, sites: Collection[str], copies: int) -> list[str]:
    """Return the sites that keep a chunk, the first one to be asked first.

    The first byte of its name says which. When a site comes or goes, nothing
    moves between two others (rendezvous hashing).
    """
    return sorted(
        sites,
        key=lambda site: hashlib.blake2b(
            site.encode(), digest_size=8, key=chunk[:1]
        ).digest(),
    )[:copies]


def mark(sites: Collection[str], copies: int) -> str:
    """Return a name for which chunks each of some sites keeps."""
    text = '\n'.join([str(copies), *sorted(sites)])
    return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()


@dataclasses.dataclass(frozen=True)
class Shard:
    """What one of several sites keeps of an image.

    :ivar sites: all of them
    :ivar copies: how many of them keep each chunk
    """

    site: str
    sites: tuple[str, ...]
    copies: int

    def has(self, chunk: bytes) -> bool:
        """Say whether a chunk is in it."""
        return chunk[0] in _first_bytes(self)

    @property
    def part(self) -> float:
        """How much of an image it is, about, from 0 to 1."""
        return len(_first_bytes(self)) / 256


@functools.lru_cache(256)
def _first_bytes(share: Shard) -> frozenset[int]:
    """Return how the names of a share's chunks begin."""
    return frozenset(
        first
        for first in range(256)
        if share.site in keepers(bytes([first]), share.sites, share.copies)
    )
