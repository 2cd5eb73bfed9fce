# SPDX-License-Identifier: Apache-2.0
"""P8: no image is lost while sites evict, trim and drain under faults.

The lease managers, lease clients and evictors are real, and run in simulated
time. The stores and the network are fakes. The home site of the images is
lost, so only leases protect the last replica. Every site is permanently short
of space, and keeps downloading the data that it has evicted.
"""

import collections
import contextlib
import dataclasses
import functools
import random
import threading

import pytest
from geolab import uploads
from studylib.clock import Clock, Process

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.placement import replica_set
from glance_geo.core.placement.capacity import Capacity
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.replication.replicas.leases import (
    DrainLeases,
    LeaseClient,
    LeaseManager,
    LeaseNeed,
)
from glance_geo.replication.rpc import messages
from glance_geo.store.chunks.references import COPY, Reference
from tests.support.harness.interleaving import CachedRecords
from tests.support.records.stored_records import memory_store

SITES = ('paris', 'lyon', 'rennes', 'nantes')
LAYOUTS = [
    ('paris', 'lyon'),
    ('lyon', 'rennes', 'nantes'),
    ('rennes', 'nantes'),
    ('paris', 'rennes'),
]
CACHED = [f'{n}1111111-2222-3333-4444-555555555555' for n in '123']
SPREAD = [f'{n}1111111-2222-3333-4444-555555555555' for n in '45']
MANIFESTS = {image: image[0].encode() * 32 for image in CACHED + SPREAD}
CHUNKS = frozenset(bytes([first]) for first in range(16))
SECONDS = 600
RPC_TIMEOUT = 4.0


class ImageLost(AssertionError):
    """The remaining sites no longer have all data of an image."""


@functools.cache
def metadata(layout, draining):
    """Return the records as a site sees them.

    :param layout: the sites among which the spread images are divided
    :param draining: the site itself if it is draining, otherwise None
    """
    records = memory_store('metz')
    for site in SITES:
        info = {'name': site, 'node': f'{site}/{site}', 'reads': 1}
        info['role'] = 'core'
        records.update('site', site, lambda _, info=info: {'site': info})
    if draining:
        membership.set_leaving(records, draining, True)
    for image in CACHED:
        uploads.record(records, 'metz', image, MANIFESTS[image], 10)
    decision = replica_set.to_document(ReplicaSet(layout, 'a test', 1, 0, 1))
    for image in SPREAD:
        uploads.record(
            records,
            'metz',
            image,
            MANIFESTS[image],
            10,
            geo_policy='spread',
            geo_replicas='1',
        )
        records.update(
            'placement', image, lambda _: {replica_set.FIELD: decision}
        )
    return CachedRecords(records)


@dataclasses.dataclass
class SiteRecords:
    """One site's records, which may lag behind the current placement."""

    layout: tuple = LAYOUTS[0]
    draining: str | None = None

    def __getattr__(self, name):
        return getattr(metadata(self.layout, self.draining), name)


@dataclasses.dataclass
class View:
    """The chunks of one image in a ``Store``."""

    store: 'Store'
    image: str

    def chunk_counts(self, keeps=all_chunks):
        if self.image not in self.store.chunks:
            return 0, 0, 0
        wanted = set(filter(keeps, CHUNKS))
        present = len(wanted & self.store.chunks[self.image])
        # The manifest is a chunk, too.
        return present + 1, len(wanted) + 1, present + 1

    def verify(self, keeps=all_chunks):
        present, total, _ = self.chunk_counts(keeps)
        # Some verifications take longer than a lease request waits.
        self.store.cluster.pause(0.7)
        return present == total > 0


class Store(LocalChunks):
    """A chunk store that is always full. It survives restarts."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.chunks = {image: set(CHUNKS) for image in MANIFESTS}

    def view(self, images, manifest):
        return View(self, min(images))

    def find_image_id(self, images, manifest):
        return next(iter(self.chunks.keys() & images), None)

    def cached_replicas(self, image=None):
        if image not in self.chunks:
            return []
        return [Reference(image, MANIFESTS[image], COPY)]

    def cached_count(self, image, manifest):
        return None

    def capacity(self):
        return Capacity(used=1000, limit=10)

    def live_bytes(self):
        return 1000

    def manifests_being_read(self):
        return ()

    def is_exposed_to_gc(self, image, manifest):
        return False

    def sync(self):
        pass

    def mark_partial(self, image, manifest):
        pass

    def drop_replica(self, image, manifest, uploads):
        self.chunks.pop(image, None)


class Link:
    """Delivers the RPCs from one site to another, or loses them."""

    def __init__(self, near, far):
        self.site = far.site
        self._near, self._far = near, far

    def call(self, route, request):
        near, far, cluster = self._near, self._far, self._near.cluster
        responses, responded = [], threading.Event()

        def serve():
            if not cluster.is_connected(near, far):
                return
            received = messages.decode(
                messages.encode(request), route.request, 'the request'
            )
            response = far.leases.grant(received)
            cluster.pause(0.3)
            if cluster.is_connected(near, far) and cluster.rng.random() > 0.1:
                responses.append(response)
                responded.set()
            else:
                cluster.events['lost response'] += 1

        # The request may arrive after the caller has timed out or restarted.
        cluster.simulation.after(
            cluster.rng.expovariate(1 / 0.5), serve, far.process
        )
        if not near.runtime.clock.wait(responded, RPC_TIMEOUT):
            raise errors.Unreachable(f'site {far.site} did not respond')
        return responses[0]


class Node:
    """The only node of a site."""

    def __init__(self, cluster, site):
        self.cluster, self.site = cluster, site
        self.records = SiteRecords()
        self.store = Store(cluster)
        self.process = None
        self.drain_number = 0

    def restart(self):
        """Kill the agent wherever it is, and start a new one."""
        cluster, site = self.cluster, self.site
        if self.process is not None:
            self.process.end()
        self.process = Process(cluster.simulation)
        self.runtime = runtime = cluster.simulation.runtime(self.process)
        self.links = {
            node.site: Link(self, node)
            for node in cluster.nodes
            if node is not self
        }
        self.leases = LeaseManager(runtime, site, self.records, self.store)
        self.evictor = Evictor(
            runtime, site, self.records, self.store, self.leases, self, self
        )
        self.drain_leases = DrainLeases(LeaseClient(runtime, site), site)
        for action, mean_seconds in (
            (self.free_space, 2),
            (self.collect_garbage, 15),
            (self.evict_for_operator, 3),
            (self.download, 4),
            (self.receive_placement, 8),
            (self.drain, 2),
        ):
            cluster.repeat(action, mean_seconds, self.process)

    def lease_grantors(self, image, manifest):
        return self.cluster.rng.sample([*self.links.values()], len(self.links))

    def report_evicted(self, image):
        self.cluster.events['eviction'] += 1

    def image_info(self, image):
        return read_image_info(self.records.get('image', image))

    def free_space(self):
        for image in SPREAD:
            self.evictor.track_shard(self.image_info(image))
        self.evictor.free_space(MANIFESTS)

    def collect_garbage(self):
        trims = self.evictor.scheduled_trims()
        self.cluster.pause(2.0)
        for (image, _), shard in trims.items():
            if image in self.store.chunks:
                self.store.chunks[image] &= set(filter(shard.has, CHUNKS))
                self.cluster.events['trim'] += 1
        self.evictor.finish_trims(trims)

    def evict_for_operator(self):
        with contextlib.suppress(errors.ReplicaRequired):
            self.evictor.evict_image(self.cluster.rng.choice([*MANIFESTS]))

    def download(self):
        """Copy the chunks of one image from the reachable sites."""
        image = self.cluster.rng.choice([*MANIFESTS])
        for node in self.cluster.nodes:
            if self.cluster.is_connected(self, node):
                self.store.chunks.setdefault(image, set()).update(
                    node.store.chunks.get(image, ())
                )

    def receive_placement(self):
        self.records.layout = self.cluster.layout

    def drain(self):
        """Make one pass of a drain, and destroy the site once it is safe."""
        if not self.records.draining:
            return
        drain_number, needs = self.drain_number, []
        for image, manifest in MANIFESTS.items():
            shard_set = decisions.read_shard_set(
                self.records, self.image_info(image)
            )
            if shard_set is None:
                if self.store.chunks.get(image) == CHUNKS:
                    needs.append(LeaseNeed(image, manifest))
            elif self.site in shard_set.sites:
                return
            else:
                needs.append(
                    LeaseNeed.for_shards(image, manifest, shard_set, self.site)
                )
        # The reports are as stale as can be: all sites claim to have the data.
        refused = self.drain_leases.acquire(
            dict.fromkeys(needs, SITES), self.links
        )
        if not refused and drain_number == self.drain_number:
            self.cluster.events['drain'] += 1
            self.store.chunks.clear()
            self.records.draining = None
            self.restart()

    def start_or_cancel_drain(self):
        self.records.draining = None if self.records.draining else self.site
        self.drain_number += 1
        self.drain_leases.clear()


class Cluster:
    """The sites, and the faults that happen to them.

    :ivar events: how often each kind of event has happened
    """

    def __init__(self, simulation, seed):
        self.simulation = simulation
        self.rng = random.Random(seed)
        self.events = collections.Counter()
        self.layout = LAYOUTS[0]
        self._minority = set()
        self.nodes = [Node(self, site) for site in SITES]
        for node in self.nodes:
            node.restart()
        for fault, mean_seconds in (
            (self._partition, 20),
            (self._restart, 30),
            (self._skew_clock, 20),
            (self._change_placement, 15),
            (self._start_or_cancel_drain, 12),
        ):
            self.repeat(fault, mean_seconds, None)

    def pause(self, mean_seconds):
        self.simulation.wait(self.rng.expovariate(1 / mean_seconds))

    def repeat(self, action, mean_seconds, process):
        def loop():
            while True:
                self.pause(mean_seconds)
                action()

        self.simulation.after(0.0, loop, process)

    def is_connected(self, one, other):
        return (one.site in self._minority) == (other.site in self._minority)

    def _partition(self):
        size = self.rng.choice([0, 0, 0, 1, 2])
        self._minority = set(self.rng.sample(SITES, size))

    def _restart(self):
        self.rng.choice(self.nodes).restart()

    def _skew_clock(self):
        clock = self.rng.choice(self.nodes).runtime.clock
        clock.skew = self.rng.uniform(-1e6, 1e6)

    def _change_placement(self):
        draining = {node.records.draining for node in self.nodes}
        self.layout = self.rng.choice(
            [*filter(draining.isdisjoint, LAYOUTS)] or LAYOUTS
        )

    def _start_or_cancel_drain(self):
        draining = [node for node in self.nodes if node.records.draining]
        # With more draining sites, too few would be left to grant leases.
        candidates = draining if len(draining) > 1 else self.nodes
        self.rng.choice(candidates).start_or_cancel_drain()

    def check(self):
        """Raise ``ImageLost`` unless every image can still be read."""
        for image in MANIFESTS:
            replicas = [
                node.store.chunks.get(image, set()) for node in self.nodes
            ]
            if image in SPREAD:
                replicas = [set().union(*replicas)]
            if CHUNKS not in replicas:
                raise ImageLost(f'{image} at {self.simulation.now:.1f} s')

    def run(self, seconds):
        # The simulation evaluates the condition after each of its steps.
        self.simulation.run(seconds, until=self.check)


@pytest.mark.parametrize(
    'seed',
    [
        *range(4),
        *(pytest.param(n, marks=pytest.mark.long) for n in range(4, 100)),
    ],
)
def test_p8_no_image_is_lost_under_faults(simulation, seed):
    cluster = Cluster(simulation, seed)
    cluster.run(SECONDS)
    assert cluster.events['eviction'] > 50
    assert cluster.events['trim'] and cluster.events['lost response']


@pytest.mark.parametrize(
    'rule, replacement',
    [
        pytest.param(
            'evicting',
            lambda self, key: contextlib.nullcontext(),
            id='lease-during-eviction',
        ),
        pytest.param(
            '_is_draining', lambda self: False, id='lease-during-drain'
        ),
    ],
)
def test_an_image_is_lost_if_a_rule_is_removed(monkeypatch, rule, replacement):
    """A self-check: the simulation notices each missing rule."""
    monkeypatch.setattr(LeaseManager, rule, replacement)
    with pytest.raises(ImageLost):
        for seed in range(20):
            Cluster(Clock(seed), seed).run(SECONDS)
