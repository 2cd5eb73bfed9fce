# SPDX-License-Identifier: Apache-2.0
"""Selects the gossip peers with which a site exchanges records.

With hundreds of sites, a full mesh is too expensive, so each of N sites uses
ceil(log2 N) + 2 peers. Its successor on a hash ring of all site names keeps
the network connected when sites fail. Nearby peers make most exchanges cheap.
Random peers keep every site within a few hops, like Chord's fingers and
HyParView's random views.
"""

import functools
import hashlib
import math
import random
from collections.abc import Callable, Collection, Mapping

# Number of sites whose turn it is at each core site during one draw.
_TURNS_PER_CORE = 4


def degree(sites: int) -> int:
    """Return how many gossip peers each site uses in a cluster of ``sites``
    sites.
    """
    return math.ceil(math.log2(max(1, sites))) + 2


def select_gossip_peers(
    site: str,
    distances: Mapping[str, float | None],
    unreachable: Collection[str],
    draw: int,
) -> frozenset[str]:
    """Select the sites with which ``site`` exchanges metadata by gossip.

    The peers are its successor on a hash ring of the site names, its nearest
    sites, and some random sites.

    :param distances: round-trip time in seconds to each other site, or None if
        it has not been measured
    :param unreachable: sites that have recently failed to respond; one of them
        is selected anyway, to detect that a link has recovered
    :param draw: seed of the random selection; change it to select other peers
    """
    count = degree(len(distances) + 1)
    if len(distances) <= count:
        return frozenset(distances)
    rng = random.Random(f'{site} {draw}')
    reachable = sorted(distances.keys() - unreachable)
    peers = {rng.choice(sorted(unreachable))} if unreachable else set()
    if reachable:
        peers.add(_next_on_ring(site, reachable))
    # Sort by a per-site hash. If sorted by name, all sites would select the
    # same unmeasured peers. With a shuffle, one site joining or leaving would
    # change the entire selection.
    reachable.sort(key=lambda other: _hash(f'{site} {draw} {other}'))
    near = sorted(
        reachable,
        key=lambda other: (
            math.inf if (rtt := distances[other]) is None else rtt
        ),
    )
    peers.update(near[: count // 2])
    remaining = [other for other in reachable if other not in peers]
    peers.update(remaining[: max(0, count - len(peers))])
    return frozenset(peers)


def core_peer(
    site: str, others: Collection[str], cores: Collection[str], draw: int
) -> str | None:
    """Return the core site with which ``site`` must sync during a draw.

    Deletion markers and arbitration come from core sites, so no site may
    depend on edge sites alone. The sites take turns, because hundreds of
    permanent peers would overload the link of a core site.

    :param others: all other member sites
    :param cores: the reachable core sites among ``others``
    :returns: None if it is not the turn of ``site``
    """
    if not cores:
        return None
    period = math.ceil((len(others) + 1) / (len(cores) * _TURNS_PER_CORE))
    rank = sum(other < site for other in others)
    turn, wait = divmod(rank + draw, period)
    return None if wait else sorted(cores)[turn % len(cores)]


def _hash(text: str) -> bytes:
    return hashlib.blake2b(text.encode(), digest_size=8).digest()


@functools.lru_cache(8192)
def _ring_position(name: str) -> bytes:
    return _hash(name)


def _next_on_ring(site: str, others: Collection[str]) -> str:
    """Return the successor of ``site`` on the hash ring, among ``others``."""
    return min(others, key=_ring_sort_key(site))


def ring_order(site: str, others: Collection[str]) -> list[str]:
    """Return ``others`` in their order on the hash ring of site names,
    starting after ``site``.
    """
    return sorted(others, key=_ring_sort_key(site))


def _ring_sort_key(site: str) -> Callable[[str], tuple[bool, bytes]]:
    after = _ring_position(site)
    return lambda other: (
        _ring_position(other) <= after,
        _ring_position(other),
    )
