# SPDX-License-Identifier: Apache-2.0
"""Simulate the traffic of hundreds of sites: idle, on change and in audits."""

import dataclasses
import gc
import statistics
import uuid
from typing import Any

from glance_geo.replication.sync.peer_sync import Intervals
from studylib.clock import PEER_SELECTION_SECONDS
from studylib.cloud import Cloud, Progress, image
from studylib.network import Traffic

_CHANGES = 3
# After this time, no site forwards the change any more.
_SETTLED_SECONDS = 3.0
_LOST_SECONDS = 120.0
DRAW_INTERVAL = 600.0


@dataclasses.dataclass
class Spread:
    """How one change propagated to all sites.

    :ivar hops: maximum number of hops from the writer
    :ivar seconds: time until the last site had the change
    :ivar sends: number of times that the record crossed a link
    :ivar messages: number of change notifications and pulls
    :ivar questions: most write verification requests that one site served
    """

    hops: int
    seconds: float
    sends: int
    messages: int
    questions: int


class _PropagationTrace:
    """Follows one change from site to site."""

    def __init__(self, cloud: Cloud, writer: str):
        self._clock = cloud.clock
        self._began = cloud.clock.now
        self.hops = {writer: 0}
        self.seconds = 0.0
        cloud.network.on_response = self._on_response

    def _on_response(self, site: str, source: str) -> None:
        if site not in self.hops:
            self.hops[site] = self.hops.get(source, 0) + 1
            self.seconds = self._clock.now - self._began


def spread(cloud: Cloud) -> Spread:
    """Write at one site, and return how the change propagated.

    :raises TimeoutError: the change does not reach all sites
    """
    writer = cloud.rng.choice(sorted(cloud.sites))
    way = _PropagationTrace(cloud, writer)
    cloud.network.forget()
    id = str(uuid.uuid4())
    before = _count_received(cloud)
    cloud.sites[writer].write(id, lambda _: image(0))
    cloud.clock.run(
        _LOST_SECONDS, until=lambda: len(way.hops) == len(cloud.sites)
    )
    cloud.clock.run(_SETTLED_SECONDS)
    unreached = [
        name
        for name, site in cloud.sites.items()
        if site.records.get('image', id) is None
    ]
    if unreached:
        raise TimeoutError(f'a change never reached {", ".join(unreached)}')
    network = cloud.network
    return Spread(
        max(way.hops.values()),
        way.seconds,
        _count_received(cloud) - before,
        network.calls['/v1/hint'] + network.calls['/v1/records'],
        max(network.questions.values()),
    )


def _count_received(cloud: Cloud) -> int:
    """Return how many records sites have sent each other."""
    return sum(site.records.received for site in cloud.sites.values())


def _rates(cloud: Cloud, seconds: float) -> dict[str, float]:
    """Return the mean and the highest rate of the sites, in bytes/s."""

    def most(way: str) -> float:
        return max(getattr(each, way) for each in traffic) / seconds

    traffic: list[Traffic] = [*cloud.network.traffic.values()]
    return {
        'mean': statistics.fmean(each.out for each in traffic) / seconds,
        'most_out': most('out'),
        'most_in': most('into'),
    }


def _idle(cloud: Cloud, progress: Progress) -> dict[str, Any]:
    """Measure the traffic of idle sites."""
    interval = cloud.intervals.sync
    progress('agents start')
    cloud.clock.run(1.2 * interval)
    progress('idle')
    cloud.network.forget()
    cloud.clock.run(interval)
    pulls = _rates(cloud, interval)
    progress('choosing new gossip peers')
    cloud.clock.run(PEER_SELECTION_SECONDS - cloud.clock.now)
    cloud.network.forget()
    # Each site chooses its gossip peers once per interval.
    cloud.clock.run(1.2 * interval)
    both = _rates(cloud, 1.2 * interval)
    drawn = max(0.0, both['mean'] - pulls['mean'])
    return {'pulls': pulls, 'drawing': drawn * 1.2 * interval / DRAW_INTERVAL}


def audits(cloud: Cloud) -> dict[str, int]:
    """Return the bytes of an audit of equal sites, and with a record missing.

    :raises RuntimeError: the audit does not restore the record
    """
    site, other = [*cloud.sites.values()][:2]
    sync = site.syncs[other.name]
    for each in (site, other):
        each.leader.read_records()
    sizes = {}
    key = next(f'image/{each.id}' for each in site.records.list('image'))
    for name in ('same', 'one_differs'):
        if name == 'one_differs':
            site.records.backend.delete(key)
        cloud.network.forget()
        healed = sync.maintenance.repaired
        sync.maintenance.audit()
        if sync.maintenance.repaired - healed != (name == 'one_differs'):
            raise RuntimeError('an audit did not repair the differing record')
        sizes[name] = sum(
            number
            for path, number in cloud.network.bytes.items()
            if path in ('/v1/ranges', '/v1/digest', '/v1/states')
        )
    return sizes


def run(
    sites: int, records: int, seed: int, progress: Progress, nodes: int = 1
) -> dict[str, Any]:
    """Simulate and measure a cloud of ``sites`` sites and ``records`` images.

    :param nodes: number of nodes per site
    :raises TimeoutError, RuntimeError: the sites did not converge
    """
    # Python's garbage collector would spend most of the run on scanning
    # millions of long-lived objects.
    gc.disable()
    cloud = Cloud(sites, records, seed, progress, nodes=nodes)
    gc.freeze()
    gc.enable()
    with cloud.clock.ticking():
        cloud.start()
        idle = _idle(cloud, progress)
        changes = []
        for number in range(_CHANGES):
            progress(f'change {number + 1} of {_CHANGES}')
            changes.append(spread(cloud))
        progress('audits')
        audited = audits(cloud)
        partners = statistics.fmean(
            sum(sync.peer.is_gossip_peer for sync in site.syncs.values())
            for site in cloud.sites.values()
        )
    # Half of an audit's bytes go each way, and each site is audited as often
    # as it audits.
    idle['audits'] = partners * audited['same'] / Intervals().audit
    idle['all'] = idle['pulls']['mean'] + idle['drawing'] + idle['audits']
    return {
        'sites': sites,
        'nodes': nodes,
        'records': records,
        'partners': round(partners, 1),
        'idle': idle,
        'spread': [dataclasses.asdict(each) for each in changes],
        'audit': audited,
    }


def summary(results: dict[str, Any]) -> dict[str, Any]:
    """Return the figures by which a cloud is judged."""
    return {
        'idle_bytes_per_s': round(results['idle']['all']),
        'spread_hops': max(change['hops'] for change in results['spread']),
        'spread_seconds': round(
            max(change['seconds'] for change in results['spread']), 1
        ),
        'spread_sends_per_site': round(
            max(change['sends'] for change in results['spread'])
            / results['sites'],
            2,
        ),
        'spread_questions': max(
            change['questions'] for change in results['spread']
        ),
        'audit_bytes': results['audit']['one_differs'],
    }
