# SPDX-License-Identifier: Apache-2.0
"""P8: sites that trim an image to their shards never lose a chunk, under any
interleaving and even while the shard assignment changes.

The method is that of ``test_eviction_interleavings``.
"""

import contextlib

import pytest
from geolab import uploads

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.placement import replica_set
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.shards import Shard, sites_for_chunk
from glance_geo.core.replicas.eviction import EvictionCandidate, EvictionKind
from glance_geo.replication.replicas import leases
from tests.support.harness.interleaving import CachedRecords, every_order, step
from tests.support.records.stored_records import memory_store
from tests.unit.replication.replicas.test_eviction_interleavings import (
    IMAGE,
    MANIFEST,
    Node,
)

SITES = ('paris', 'rennes', 'nantes')


BEFORE = ('paris', 'rennes')
AFTER = ('paris', 'nantes')


def _some_chunks():
    """Return one chunk for each possible assignment of a chunk to sites."""
    by_assignment = {}
    for first in range(256):
        name = bytes([first])
        ways = [
            tuple(sites_for_chunk(name, sites, copies))
            for sites, copies in ((SITES, 2), (BEFORE, 1), (AFTER, 1))
        ]
        by_assignment.setdefault(tuple(ways), name)
    return frozenset(by_assignment.values())


CHUNKS = _some_chunks()


class Store(LocalChunks):
    """A store that holds some chunks of one image."""

    def __init__(self, chunks):
        self.chunks = set(chunks)

    def view(self, images, manifest):
        return self

    def chunk_counts(self, keeps=all_chunks):
        # The manifest is a chunk, too.
        wanted = {chunk for chunk in CHUNKS if keeps(chunk)}
        present = len(wanted & self.chunks)
        return present + 1, len(wanted) + 1, present + 1

    def verify(self, keeps=all_chunks):
        step()
        return True  # presence is checked afterwards

    def find_image_id(self, images, manifest):
        return IMAGE

    def sync(self):
        pass

    def mark_partial(self, image, manifest):
        pass

    def drop_replica(self, image, manifest, uploads):
        self.chunks.clear()


class Records:
    """The records of one site, with the latest decision it received."""

    def __init__(self, record_stores):
        self._logs = record_stores
        self.current = 0

    def __getattr__(self, name):
        return getattr(self._logs[self.current], name)


class ShardNode(Node):
    """A site and the operations that it can run."""

    def before_request(self):
        step()

    def free(self):
        """Trim the image to the site's shard and garbage-collect the rest."""
        with contextlib.suppress(errors.ImageDataUnavailable):
            self.evictor.trim_to_shard(IMAGE, MANIFEST)
        step()
        trimmed = self.evictor.scheduled_trims()
        step()
        for shard in trimmed.values():
            self.store.chunks = set(filter(shard.has, self.store.chunks))
        step()
        self.evictor.finish_trims(trimmed)

    def receive_reports(self):
        """Receive the later decision and fetch the shard that it assigns."""
        self.log.current = 1
        step()
        shard_set = decisions.read_shard_set(self.log, self.world.image_info)
        shard = Shard(self.site, shard_set.sites, shard_set.chunk_replicas)
        if self.site not in shard_set.sites:
            return
        for node in self.world.nodes.values():
            self.store.chunks |= set(filter(shard.has, node.store.chunks))

    def receive_and_evict(self):
        self.receive_reports()
        with contextlib.suppress(errors.ImageDataUnavailable):
            self.evictor.evict(
                EvictionCandidate(EvictionKind.CACHED, IMAGE, MANIFEST)
            )


class World:
    """The sites, and the minimum replica count of each chunk."""

    def __init__(self, record_stores, chunks_by_site, least):
        self._least = least
        self.image_info = read_image_info(record_stores[0].get('image', IMAGE))
        self.nodes = {}
        for site, chunks in chunks_by_site.items():
            self.nodes[site] = ShardNode(
                site, Records(record_stores), Store(chunks), self
            )

    def check(self):
        for chunk in CHUNKS:
            copies = sum(
                chunk in node.store.chunks for node in self.nodes.values()
            )
            assert copies >= self._least, (chunk, self.state())

    def state(self):
        return tuple(
            (
                frozenset(node.store.chunks),
                node.log.current,
                len(node.leases._evictions),
                frozenset(node.leases.scheduled_trims().items()),
                len(node.leases._verified),
                *node.responses,
            )
            for node in self.nodes.values()
        )


def decided(each, *shard_sets):
    """Return one view of the records for each decision.

    :param each: number of sites that keep each chunk
    """
    views = []
    for sites in shard_sets:
        records = memory_store('paris')
        for site in SITES:
            records.update('site', site, lambda _: {'site': {'role': 'core'}})
        properties = {'geo_policy': 'spread', 'geo_replicas': str(each)}
        uploads.record(records, 'paris', IMAGE, MANIFEST, 10, **properties)
        document = replica_set.to_document(
            ReplicaSet(sites, 'so it is', each, 0, each)
        )
        records.update(
            'placement', IMAGE, lambda _, value=document: {'decision': value}
        )
        views.append(CachedRecords(records))
    return views


def test_p8_concurrent_trimming_leaves_two_replicas_of_each_chunk():
    record_stores = decided(2, SITES)
    nantes_shard = set(filter(Shard('nantes', SITES, 2).has, CHUNKS))
    chunks_by_site = {
        'paris': CHUNKS,
        'rennes': CHUNKS,
        'nantes': nantes_shard,
    }

    def begin():
        world = World(record_stores, chunks_by_site, 2)
        return world, [world.nodes[site].free for site in BEFORE]

    outcomes = every_order(begin)
    assert min(
        sum(len(node.store.chunks) for node in world.nodes.values())
        for world in outcomes
    ) == 2 * len(CHUNKS)


def test_p8_nothing_is_lost_while_the_decision_changes():
    """Two sites free single-replica chunks under different decisions."""
    record_stores = decided(1, BEFORE, AFTER)
    chunks_by_site = {
        'paris': CHUNKS,
        'rennes': set(filter(Shard('rennes', BEFORE, 1).has, CHUNKS)),
        'nantes': set(),
    }

    def begin():
        nodes = (world := World(record_stores, chunks_by_site, 1)).nodes
        return world, [
            nodes['paris'].free,
            nodes['paris'].receive_reports,  # possibly while it frees chunks
            nodes['nantes'].receive_reports,
            nodes['rennes'].receive_and_evict,
        ]

    assert any(
        not world.nodes['rennes'].store.chunks for world in every_order(begin)
    )


def test_lease_granted_before_a_trim_is_collected_is_detected(monkeypatch):
    """A self-check: a trim must count as an eviction until it is done."""
    monkeypatch.setattr(
        leases.LeaseManager,
        '_is_evicting',
        lambda self, subject: bool(self._evictions),
    )
    with pytest.raises(AssertionError):
        test_p8_nothing_is_lost_while_the_decision_changes()
