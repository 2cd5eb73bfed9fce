# SPDX-License-Identifier: Apache-2.0
"""Divides the chunks of an image among several sites (``geo_policy=spread``).

Each site stores a shard: the chunks that rendezvous hashing assigns to it. No
site has to store the complete image.
"""

import dataclasses
import functools
import hashlib
from collections.abc import Collection


def replicas_per_chunk(requested: int, sites: int) -> int:
    """Return the replica count for an image that is divided among sites.

    Each chunk is stored at this number of sites. The result is at least 1, and
    otherwise less than ``sites``, so that not every site stores the complete
    image.

    :param requested: number of replicas that the policy requests
    :param sites: number of sites that share the image
    """
    return max(1, min(requested, sites - 1))


def shard_size(size: int, replicas: int, sites: int) -> int:
    """Estimate the bytes per site of an image that is divided among sites.

    :param size: image size in bytes
    :param replicas: number of sites that store each chunk
    :param sites: number of sites that share the image
    """
    return -(-size * replicas // max(1, sites))


def sites_for_chunk(
    chunk: bytes, sites: Collection[str], replicas: int
) -> list[str]:
    """Return the sites that store a chunk of a sharded image, preferred site
    first.

    The sites are selected by rendezvous hashing of the first byte of the
    chunk's ID. Adding or removing a site therefore moves no chunks between the
    other sites.

    :param replicas: number of sites to return
    """
    return sorted(
        sites,
        key=lambda site: hashlib.blake2b(
            site.encode(), digest_size=8, key=chunk[:1]
        ).digest(),
    )[:replicas]


def layout_id(sites: Collection[str], replicas: int) -> str:
    """Return a hexadecimal ID for the assignment of an image's chunks to
    sites.

    The ID changes if the set of sites or the number of replicas per chunk
    changes.
    """
    text = '\n'.join([str(replicas), *sorted(sites)])
    return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()


@dataclasses.dataclass(frozen=True)
class Shard:
    """One site's share of an image whose chunks are divided among sites.

    :ivar site: site that stores this subset of the chunks
    :ivar sites: all sites that share the image
    :ivar replicas: number of sites that store each chunk
    """

    site: str
    sites: tuple[str, ...]
    replicas: int

    def has(self, chunk: bytes) -> bool:
        """Return True if a chunk is in this site's share of the image.

        :param chunk: ID of the chunk
        """
        return chunk[0] in _first_bytes(self)

    @property
    def fraction(self) -> float:
        """Approximate fraction of the image that the site stores (0 to 1)."""
        return len(_first_bytes(self)) / 256


@functools.lru_cache(256)
def _first_bytes(shard: Shard) -> frozenset[int]:
    """Return the first bytes of the chunk IDs that belong to a shard."""
    return frozenset(
        first
        for first in range(256)
        if shard.site
        in sites_for_chunk(bytes([first]), shard.sites, shard.replicas)
    )
