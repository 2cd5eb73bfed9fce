# SPDX-License-Identifier: Apache-2.0
"""Real and synthetic network topologies, as round-trip time matrices.

The real ones are the graphs of topohub (P. Jurkiewicz: "TopoHub: A repository
of reference Gabriel graph and real-world topologies for networking research",
SoftwareX 24, 2023), which give node positions and link lengths.
"""

import heapq
import importlib.resources
import json
import math
import random
from collections.abc import Iterator
from typing import Any, NamedTuple

from benchlib import Unavailable

# A round trip over 100 km of fibre takes 1 ms, and each router adds a fraction
# of that.
_KM_PER_MS = 100.0
_HOP_MS = 0.2
_MAX_SITES = 500


class Topology(NamedTuple):
    """A network of sites.

    :ivar rtt: round-trip time in ms between each pair of sites
    """

    name: str
    rtt: list[list[float]]


def real(most: int | None = None) -> Iterator[Topology]:
    """Yield topohub's graphs, sampling 500 sites from larger ones.

    :param most: skip graphs with more nodes than this; None means no limit
    :raises Unavailable: topohub is not installed
    """
    try:
        directory = importlib.resources.files('topohub.data')
    except ModuleNotFoundError:
        raise Unavailable(
            'topohub is not installed: pip install -r '
            'tools/bench-requirements.txt'
        )
    for name, path in _files(directory, ''):
        graph = json.loads(path.read_text())
        if most is None or len(graph['nodes']) <= most:
            yield Topology(name, _round_trips(graph))


def _files(directory: Any, prefix: str) -> Iterator[tuple[str, Any]]:
    for entry in sorted(directory.iterdir(), key=lambda its: its.name):
        if entry.is_dir():
            yield from _files(entry, f'{prefix}{entry.name}/')
        elif entry.name.endswith('.json'):
            yield prefix + entry.name.removesuffix('.json'), entry


def _round_trips(graph: dict[str, Any]) -> list[list[float]]:
    links: dict[Any, dict[Any, float]] = {
        node['id']: {} for node in graph['nodes']
    }
    for edge in graph['edges']:
        took = edge['dist'] / _KM_PER_MS + _HOP_MS
        for one, other in (
            (edge['source'], edge['target']),
            (edge['target'], edge['source']),
        ):
            links[one][other] = min(took, links[one].get(other, math.inf))
    # Some graphs are disconnected: use the largest component.
    left, nodes = dict.fromkeys(links), list[Any]()
    while left:
        part = list(_shortest_rtts(next(iter(left)), links))
        nodes = max(nodes, part, key=len)
        for node in part:
            del left[node]
    if len(nodes) > _MAX_SITES:
        nodes = random.Random(1).sample(nodes, _MAX_SITES)
    rows = (_shortest_rtts(node, links) for node in nodes)
    return [[row[node] for node in nodes] for row in rows]


def _shortest_rtts(
    node: Any, links: dict[Any, dict[Any, float]]
) -> dict[Any, float]:
    """Return the RTT in ms to each reachable node (Dijkstra's algorithm)."""
    distances, queue, number = dict[Any, float](), [(0.0, 0, node)], 0
    while queue:
        distance, _, node = heapq.heappop(queue)
        if node in distances:
            continue
        distances[node] = distance
        for other, link_rtt in links[node].items():
            if other not in distances:
                number += 1  # tie-breaker: node IDs may not be comparable
                heapq.heappush(queue, (distance + link_rtt, number, other))
    return distances


def generated(sites: int, seed: int) -> Topology:
    """Return a synthetic topology of sites clustered around towns.

    Larger towns have more sites. Each site has its own access link, and one in
    fifty is a satellite link.
    """
    rng = random.Random(f'{sites} {seed}')
    towns = [
        (rng.uniform(0, 20), rng.uniform(0, 15))
        for _ in range(max(3, sites // 8))
    ]
    places = []
    for number in range(sites):
        x, y = towns[int(len(towns) * rng.random() ** 2)]
        link = 250.0 if number % 50 == 49 else rng.uniform(0.2, 4)
        places.append((x + rng.gauss(0, 1), y + rng.gauss(0, 1), link))
    return Topology(
        f'generated/{sites}/{seed}',
        [
            [
                0.0 if one is other else _rtt_between(one, other)
                for other in places
            ]
            for one in places
        ],
    )


def _rtt_between(
    one: tuple[float, float, float], other: tuple[float, float, float]
) -> float:
    return math.dist(one[:2], other[:2]) + one[2] + other[2]
