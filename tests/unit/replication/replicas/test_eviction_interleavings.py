# SPDX-License-Identifier: Apache-2.0
"""P8: concurrent evictions leave the required number of replicas under every
interleaving of requests, responses and removals.

The evictors are real. Each fake store holds one image, and the fake links
deliver a message when the scheduler selects them.
"""

import contextlib

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.placement import replica_set
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.replicas.eviction import EvictionCandidate, EvictionKind
from glance_geo.replication.replicas import leases
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.replication.runtime.runtime import Runtime
from tests.support.harness.interleaving import CachedRecords, every_order, step
from tests.support.records.stored_records import memory_store

IMAGE = '11111111-2222-3333-4444-555555555555'
MANIFEST = bytes(32)
SITES = ('paris', 'lyon', 'rennes', 'nantes')


class InlineRuntime(Runtime):
    """A runtime without time, in which a task that waits runs the jobs."""

    def __init__(self):
        super().__init__(self, self, None)
        self._jobs = []

    def monotonic(self):
        return 0.0

    def limit(self, concurrency):
        return self

    def slot(self, clock):
        return contextlib.nullcontext()

    def spawn(self, name, job):
        self._jobs.append(job)

    def wait(self, event, timeout):
        # A job stays listed while it runs, so that a second waiter runs it too
        # and can finish first.
        while not event.is_set():
            job = self._jobs[-1]
            job()
            if job in self._jobs:
                self._jobs.remove(job)
        return True


class Store(LocalChunks):
    """A store that holds one image until it is evicted."""

    has = True

    def view(self, images, manifest):
        return self

    def chunk_counts(self, keeps=None):
        return (1, 1, 10) if self.has else (0, 0, 0)

    def verify(self, keeps=None):
        step()
        return self.has

    def find_image_id(self, images, manifest):
        return IMAGE if self.has else None

    def cached_count(self, image, manifest):
        return None

    def sync(self):
        pass

    def drop_replica(self, image, manifest, uploads):
        self.has = False


class Node:
    """A site with its evictor and store."""

    def __init__(self, site, log, store, world):
        self.site = site
        self.log = log
        self.store = store
        self.world = world
        self.responses = []
        runtime = InlineRuntime()
        self.leases = leases.LeaseManager(runtime, site, log, self.store)
        self.evictor = Evictor(
            runtime, site, log, self.store, self.leases, self, self
        )

    def report_evicted(self, image):
        pass

    def lease_grantors(self, image, manifest):
        return [
            Link(self, node)
            for node in self.world.nodes.values()
            if node is not self
        ]

    def before_request(self):
        if not self.responses:
            step()

    def evict(self):
        copy = EvictionCandidate(EvictionKind.CACHED, IMAGE, MANIFEST)
        try:
            self.evictor.evict(copy)
        except errors.ImageDataUnavailable:
            self.responses.append('stays')


class Link:
    """The RPC connection from one site to another."""

    def __init__(self, near, far):
        self.site = far.site
        self._near, self._far = near, far

    def call(self, route, request):
        self._near.before_request()
        response = self._far.leases.grant(request)
        self._near.responses.append(response.results[0] is True)
        step()  # the response is in flight
        return response


class World:
    """The sites that hold the image."""

    def __init__(self, log, having, least):
        self._least = least
        self.nodes = {}
        for site in having:
            self.nodes[site] = Node(site, log, Store(), self)

    @property
    def copies(self):
        return sum(node.store.has for node in self.nodes.values())

    def check(self):
        assert self.copies >= self._least

    def state(self):
        return tuple(
            (
                node.store.has,
                len(node.leases._evictions),
                len(node.leases._verified),
                *node.responses,
            )
            for node in self.nodes.values()
        )


@pytest.fixture
def log():
    records = memory_store('paris')
    for site in SITES:
        site_info = {'name': site, 'node': f'{site}/{site}', 'reads': 1}
        site_info['role'] = 'core'  # One lease then permits an eviction.
        records.update(
            'site', site, lambda _, site_info=site_info: {'site': site_info}
        )
    return records


def evicting(log, having, least, sites, change=lambda node: None):
    """Evict concurrently and return the replica count of each order."""

    records = CachedRecords(log)

    def begin():
        world = World(records, having, least)
        for node in world.nodes.values():
            change(node)
        return world, [world.nodes[site].evict for site in sites]

    return {world.copies for world in every_order(begin)}


def test_p8_two_concurrent_evictions_leave_one_replica(log):
    uploads.record(log, 'paris', IMAGE, MANIFEST, 10)
    # The home has lost its replica.
    two = ('rennes', 'nantes')
    assert evicting(log, two, 1, two) == {1, 2}


def test_p8_three_concurrent_evictions_leave_one_replica(log):
    uploads.record(log, 'paris', IMAGE, MANIFEST, 10)
    three = ('lyon', 'rennes', 'nantes')
    assert min(evicting(log, three, 1, three)) == 1


@pytest.mark.parametrize(
    'having, least',
    [
        (SITES, 2),
        # One selected site has no replica yet.
        (('paris', 'rennes', 'nantes'), 2),
        # No replica is spare, so none is evicted.
        (('rennes', 'nantes'), 2),
    ],
)
def test_p8_evictions_keep_the_required_replica_count(log, having, least):
    uploads.record(
        log,
        'paris',
        IMAGE,
        MANIFEST,
        10,
        geo_policy='replicas',
        geo_replicas='2',
    )
    decision = ReplicaSet(('lyon', 'paris'), 'so it is', 2)
    log.update(
        'placement',
        IMAGE,
        lambda _: {replica_set.FIELD: replica_set.to_document(decision)},
    )
    assert min(evicting(log, having, least, ('rennes', 'nantes'))) == least


def test_lease_granted_during_eviction_is_detected(log):
    """A self-check: without the lease rule, both replicas are lost."""
    uploads.record(log, 'paris', IMAGE, MANIFEST, 10)

    def forget(node):
        node.leases.evicting = lambda key: contextlib.nullcontext()

    two = ('rennes', 'nantes')
    with pytest.raises(AssertionError):
        evicting(log, two, 1, two, forget)
