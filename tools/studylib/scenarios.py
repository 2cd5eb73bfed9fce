# SPDX-License-Identifier: Apache-2.0
"""Fault scenarios during writes. Sites must converge and lose no image."""

import dataclasses
import uuid
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from glance_geo.core import errors
from glance_geo.core.records import digests
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.cluster import retirement
from glance_geo.replication.sync.peer_sync import Intervals
from studylib.cloud import Cloud, Progress, image
from studylib.sites import Node, Site

_INTERVALS = Intervals(sync=5.0, tombstones=20.0, audit=300.0)
_WRITE_SECONDS = 0.5
_FAULT_SECONDS = 60.0
_CONVERGENCE_SECONDS = 600.0
# Too short for the other nodes of a site to notice that a node has resumed.
_MOMENT_SECONDS = 0.1
# The share of writes that are creations.
_NEW = 0.5
# The share of creations and updates together. The rest are deletions.
_CHANGED = 0.9


class Writers:
    """Writes to images at random sites.

    :ivar made: image -> the site that created it
    :ivar deleted: ids of the deleted images
    """

    def __init__(self, cloud: Cloud):
        self._cloud = cloud
        self.made: dict[str, str] = {}
        self.deleted: set[str] = set()
        self.count = 0

    def write(self) -> None:
        """Write once."""
        cloud = self._cloud
        sites = cloud.sites
        site = sites[cloud.rng.choice(sorted(sites))]
        kind = cloud.rng.random()
        here = sorted(self.made.keys() - self.deleted)
        try:
            if kind < _NEW or not here:
                id = str(uuid.uuid4())
                site.write(id, lambda _: image(self.count))
                self.made[id] = site.name
            else:
                self._change(site, cloud.rng.choice(here), kind >= _CHANGED)
        except errors.GeoError:
            return  # a stale or retired site rejects writes
        self.count += 1

    def _change(self, site: Site, id: str, deletes: bool) -> None:
        if site.records.get('image', id) is None:
            return
        at = self._cloud.clock.now
        site.write(
            id,
            lambda present: (
                {
                    'deletion': {
                        'status': 'deleted',
                        'deleted': True,
                        'deleted_at': int(at * 1e6),
                        'seen': dict(present.context),
                    }
                }
                if deletes
                else {'name': f'renamed at {at} by {site.name}'}
            ),
        )
        if deletes:
            self.deleted.add(id)

    def run_for(self, seconds: float) -> None:
        """Keep writing for ``seconds`` of simulated time."""
        ends = self._cloud.clock.now + seconds
        while self._cloud.clock.now < ends:
            self.write()
            self._cloud.clock.run(_WRITE_SECONDS)
            _check_leaders(self._cloud)


def _check_leaders(cloud: Cloud) -> None:
    """Raise RuntimeError if a site has more than one leader."""
    for name, site in cloud.sites.items():
        if sum(node.is_leader for node in site.nodes) > 1:
            raise RuntimeError(f'site {name} has more than one leader')


def _is_live(record: Any) -> bool:
    """Return whether a record exists and is not deleted."""
    return not (
        record is None
        or record.is_marker
        or (resolved_values(record).get('deletion') or {}).get('deleted')
    )


def _differing(cloud: Cloud) -> int:
    """Return how many records are not the same at all sites."""
    states = [
        {record.key: digests.digest(record) for record in site.states()}
        for site in cloud.sites.values()
    ]
    return len(
        {
            key
            for state in states[1:]
            for key, _ in state.items() ^ states[0].items()
        }
    )


def _wait_until_equal(cloud: Cloud, most: float) -> int:
    """Wait up to ``most`` seconds for convergence; count differing records."""
    began = cloud.clock.now
    while (differing := _differing(cloud)) and (
        cloud.clock.now < began + most
    ):
        # Comparing the sites costs more than simulating them.
        cloud.clock.run(max(1.0, (cloud.clock.now - began) / 10))
    return differing


def _all_to_all(cloud: Cloud) -> Iterator[tuple[str, str]]:
    for one in cloud.sites:
        for other in cloud.sites:
            if one != other:
                yield one, other


# -- faults ---------------------------------------------------------------
def _cuts(cloud: Cloud, writers: Writers) -> set[str]:
    """Partition the cloud into two halves, and cut some links within each."""
    names = sorted(cloud.sites)
    half = {*cloud.rng.sample(names, len(names) // 2)}
    cloud.network.cuts = {
        (one, other)
        for one, other in _all_to_all(cloud)
        if (one in half) != (other in half) or cloud.rng.random() < 0.2
    }
    writers.run_for(_FAULT_SECONDS)
    cloud.network.cuts = set()
    return set()


def _one_way(cloud: Cloud, writers: Writers) -> set[str]:
    """Cut one direction between half of all pairs of sites."""
    cloud.network.cuts = {
        (one, other)
        for one, other in _all_to_all(cloud)
        if one < other and cloud.rng.random() < 0.5
    }
    writers.run_for(_FAULT_SECONDS)
    cloud.network.cuts = set()
    return set()


def _restored(cloud: Cloud, writers: Writers) -> set[str]:
    """Restore one site from a backup while the others write."""
    name = cloud.rng.choice(sorted(cloud.sites))
    backend = cloud.sites[name].records.backend
    backup = backend.snapshot()
    writers.run_for(_FAULT_SECONDS / 2)
    cloud.sites.pop(name).stop()
    writers.run_for(_FAULT_SECONDS / 4)
    backend.restore(backup)
    cloud.start_site(name, backend)
    writers.run_for(_FAULT_SECONDS / 4)
    return {name}


def _join_and_retire(cloud: Cloud, writers: Writers) -> set[str]:
    """Two sites join, and two others are retired."""
    gone = cloud.rng.sample(sorted(cloud.sites), 2)
    for name in cloud.awaited[:2]:
        cloud.start_site(name)
        writers.run_for(_FAULT_SECONDS / 4)
    for name in gone:
        cloud.sites.pop(name).stop()
        writers.run_for(_FAULT_SECONDS / 4)
        by = min(cloud.sites)
        retirement.retire(cloud.sites[by].records, name, by, force=True)
        cloud.sites[by].syncs.written()
    return {*gone}


def _nodes(cloud: Cloud, writers: Writers) -> set[str]:
    """Kill or pause the leader at half of the sites.

    The next leader is paused just before it changes a record.

    :raises RuntimeError: a site has two leaders, or a resumed node overwrites
        the record of its successor
    """
    chosen = cloud.rng.sample(sorted(cloud.sites), len(cloud.sites) // 2)
    sites = [cloud.sites[name] for name in chosen]
    first, second = {}, dict[str, Node]()

    def pause(node: Node) -> None:
        if second.setdefault(node.site, node) is node:
            node.pause()

    for place, site in enumerate(sites):
        first[site.name] = site.leader
        for node in site.nodes:
            node.on_announce = pause
        if place % 2:
            site.leader.pause()
        else:
            site.leader.stop()
    writers.run_for(_FAULT_SECONDS / 2)
    third = {site.name: site.leader for site in sites}
    for site in sites:
        second[site.name].resume()
    cloud.clock.run(_MOMENT_SECONDS)
    for site in sites:
        record = site.records.get('site', site.name)
        assert record is not None
        if (
            site.leader is not third[site.name]
            or resolved_values(record)['site']['node'] != site.leader.name
        ):
            raise RuntimeError(
                f'a paused node of site {site.name} acted as leader after it '
                'resumed'
            )
    writers.run_for(_FAULT_SECONDS / 4)
    for place, site in enumerate(sites):
        if place % 2:
            first[site.name].resume()
        else:
            site.replace(first[site.name])
    writers.run_for(_FAULT_SECONDS / 4)
    return set()


class Scenario(NamedTuple):
    """A fault scenario.

    :ivar inject: runs it; returns the sites that may lose their latest writes
    :ivar nodes: number of nodes per site
    """

    inject: Callable[[Cloud, Writers], set[str]]
    nodes: int = 1


SCENARIOS = {
    'cuts': Scenario(_cuts),
    'one-way links': Scenario(_one_way),
    'restored backup': Scenario(_restored),
    'joins and retirements': Scenario(_join_and_retire),
    'nodes that stop': Scenario(_nodes, nodes=3),
}


@dataclasses.dataclass
class Outcome:
    """The result of a scenario.

    :ivar writes: number of writes during the scenario
    :ivar seconds: time until the sites converged
    :ivar differing: number of records that still differed at the end
    :ivar lost: number of missing images that unaffected sites had created
    """

    scenario: str
    writes: int
    seconds: float
    differing: int
    lost: int

    @property
    def is_good(self) -> bool:
        return not (self.differing or self.lost)


def run(name: str, sites: int, seed: int, progress: Progress) -> Outcome:
    """Run a fault scenario, and wait for the sites to converge.

    :raises RuntimeError: an invariant was violated during the scenario
    """
    scenario = SCENARIOS[name]
    cloud = Cloud(
        sites,
        2 * sites,
        seed,
        lambda text: None,
        _INTERVALS,
        awaited=2,
        nodes=scenario.nodes,
    )
    with cloud.clock.ticking():
        cloud.start()
        cloud.clock.run(2 * _INTERVALS.sync)
        writers = Writers(cloud)
        progress(f'{name}: {sites} sites write')
        affected = scenario.inject(cloud, writers)
        began = cloud.clock.now
        progress(f'{name}: waiting for convergence')
        differing = _wait_until_equal(cloud, _CONVERGENCE_SECONDS)
        site = next(iter(cloud.sites.values()))
        lost = [
            id
            for id in writers.made.keys() - writers.deleted
            if writers.made[id] not in affected
            and not _is_live(site.records.get('image', id))
        ]
        return Outcome(
            name, writers.count, cloud.clock.now - began, differing, len(lost)
        )
