# SPDX-License-Identifier: Apache-2.0
"""P8: sites that evict at once leave as many copies as an image should have,
in whatever order their questions, answers and removals follow each other. The
evictors are the real ones; the stores have one image each, and the links
deliver when it is their turn."""

import functools
from concurrent.futures import Future

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.placement import replica_set
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.store.chunks.references import COPY, Reference
from tests.support.interleaving import every_order, step

IMAGE = '11111111-2222-3333-4444-555555555555'
MANIFEST = bytes(32)
SITES = ('paris', 'lyon', 'rennes', 'nantes')


class Later(Future):
    """Is worked out by whoever waits for it, and not by another thread."""

    def __init__(self, work, *arguments):
        super().__init__()
        self._work = lambda: work(*arguments)

    def result(self, timeout=None):
        if not self.done():
            found = self._work()
            if not self.done():  # somebody else waited, too
                self.set_result(found)
        return super().result()


class Store(LocalChunks):
    """A store that has an image, until it gives that up."""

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

    def lease(self, replicas, node):
        assert self.has

    def drop_replica(self, image, manifest):
        self.has = False


class Node:
    """A site, and the way to it."""

    def __init__(self, site, log, world):
        self.site = site
        self.store = Store()
        self.world = world
        self.heard = []
        self.evictor = Evictor(site, log, self.store, self.others)
        self.evictor._verifier._reader.submit = Later

    def others(self, image, manifest):
        return [
            Link(self, node)
            for node in self.world.nodes.values()
            if node is not self
        ]

    def evict(self):
        copy = Reference(IMAGE, MANIFEST, COPY)
        try:
            self.evictor.evict(copy)
        except errors.ImageDataUnavailable:
            self.heard.append('stays')


class Link:
    """How one site asks another one."""

    def __init__(self, near, far):
        self.site = far.site
        self._near, self._far = near, far

    def keep(self, image, manifest):
        if not self._near.detect_rollback:
            step()
        try:
            self._far.evictor.grant_lease(self._near.site, image, manifest)
        except errors.PeerRefused:
            self._near.detect_rollback.append(False)
            step()  # the answer is under way
            raise
        self._near.detect_rollback.append(True)
        step()


class Records:
    """The records of a site as they are now: each order would read them
    again."""

    def __init__(self, log):
        sites = list(log.sites())
        self.sites = lambda: sites
        self.get = functools.cache(log.get)
        self.images_of = functools.cache(log.images_of)


class World:
    """The sites that have the image."""

    def __init__(self, log, having, least):
        self._least = least
        self.nodes = {}
        for site in having:
            self.nodes[site] = Node(site, log, self)

    @property
    def copies(self):
        return sum(node.store.has for node in self.nodes.values())

    def check(self):
        assert self.copies >= self._least

    def state(self):
        return tuple(
            (
                node.store.has,
                len(node.evictor.shards._leaving),
                len(node.evictor._verifier._read),
                *node.heard,
            )
            for node in self.nodes.values()
        )


@pytest.fixture
def log():
    found = RecordStore(MemoryBackend(), 'paris')
    for site in SITES:
        said = {'name': site, 'node': f'{site}/{site}', 'reads': 1}
        found.update('site', site, lambda _, said=said: {'site': said})
    return found


def evicting(log, having, least, sites, change=lambda node: None):
    """Have some sites evict at once; return how many copies each order
    leaves."""

    records = Records(log)

    def begin():
        world = World(records, having, least)
        for node in world.nodes.values():
            change(node)
        return world, [world.nodes[site].evict for site in sites]

    return {world.copies for world in every_order(begin)}


def test_p8_two_that_evict_at_once_leave_one_copy(log):
    uploads.record(log, 'paris', IMAGE, MANIFEST, 10)
    # The home has lost its own.
    two = ('rennes', 'nantes')
    assert evicting(log, two, 1, two) == {1, 2}


def test_p8_three_that_evict_at_once_leave_one_copy(log):
    uploads.record(log, 'paris', IMAGE, MANIFEST, 10)
    three = ('lyon', 'rennes', 'nantes')
    assert min(evicting(log, three, 1, three)) == 1


@pytest.mark.parametrize(
    'having, least',
    [
        (SITES, 2),
        # One of those that should have it has not yet.
        (('paris', 'rennes', 'nantes'), 2),
        # There are fewer than there should be: none goes.
        (('rennes', 'nantes'), 2),
    ],
)
def test_p8_as_many_copies_stay_as_placement_asks_for(log, having, least):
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


def test_a_promise_of_who_gives_its_own_copy_up_would_be_found(log):
    """What these tests can find: without the one rule, both copies go."""
    uploads.record(log, 'paris', IMAGE, MANIFEST, 10)

    class Forgetful(set):
        def add(self, copy):
            """It does not remember."""

    def forget(node):
        node.evictor.shards._leaving = Forgetful()

    two = ('rennes', 'nantes')
    with pytest.raises(AssertionError):
        evicting(log, two, 1, two, forget)
