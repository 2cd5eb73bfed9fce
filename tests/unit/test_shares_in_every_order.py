# SPDX-License-Identifier: Apache-2.0
"""P8: sites that give up what is not in their share of an image leave each
chunk somewhere, in whatever order they do, also while the decision changes
which share is whose. As in ``test_evictions_in_every_order``."""

import contextlib
import functools

from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.placement import replica_set
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.shards import Shard, sites_for_chunk
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.replicas import shards
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.store.chunks.references import COPY, Reference
from tests.support.interleaving import every_order, step
from tests.unit.test_evictions_in_every_order import IMAGE, MANIFEST, Later

SITES = ('paris', 'rennes', 'nantes')


BEFORE, AFTER = ('paris', 'rennes'), ('paris', 'nantes')


def _some_chunks():
    """Return one chunk for each way in which the sites can keep it."""
    found = {}
    for first in range(256):
        name = bytes([first])
        ways = [
            tuple(sites_for_chunk(name, sites, copies))
            for sites, copies in ((SITES, 2), (BEFORE, 1), (AFTER, 1))
        ]
        found.setdefault(tuple(ways), name)
    return frozenset(found.values())


CHUNKS = _some_chunks()


class Store(LocalChunks):
    """A store that has some chunks of one image."""

    def __init__(self, chunks):
        self.chunks = set(chunks)

    def view(self, images, manifest):
        return self

    def chunk_counts(self, keeps=all_chunks):
        # The manifest is a chunk, too.
        wanted = {chunk for chunk in CHUNKS if keeps(chunk)}
        here = len(wanted & self.chunks)
        return here + 1, len(wanted) + 1, here + 1

    def verify(self, keeps=all_chunks):
        step()
        return True  # that it is there is looked at afterwards

    def find_image_id(self, images, manifest):
        return IMAGE

    def lease(self, replicas, node):
        pass

    def mark_partial(self, image, manifest):
        pass

    def drop_replica(self, image, manifest):
        self.chunks.clear()


class Known:
    """Records that do not change: each order would read them again."""

    def __init__(self, log):
        self.get = functools.cache(log.get)
        self.images_of = functools.cache(log.images_of)


class Records:
    """What one site knows: of two decisions the one that it heard of last."""

    def __init__(self, logs):
        self._logs = logs
        self.heard = 0

    def __getattr__(self, name):
        return getattr(self._logs[self.heard], name)


class Node:
    """A site, and what it does."""

    def __init__(self, site, logs, chunks, world):
        self.site = site
        self.log = Records(logs)
        self.store = Store(chunks)
        self.world = world
        self.heard = []
        self.evictor = Evictor(site, self.log, self.store, self.others)
        self.evictor._verifier._reader.submit = Later

    def others(self, image, manifest):
        return [
            Link(self, node)
            for node in self.world.nodes.values()
            if node is not self
        ]

    def free(self):
        """Give up what is not in the site's share, and have it collected."""
        with contextlib.suppress(errors.ImageDataUnavailable):
            self.evictor.shards.trim_to_shard(IMAGE)
        step()
        given_up = dict(self.evictor.shards.trimmed)
        step()
        for share in given_up.values():
            self.store.chunks = set(filter(share.has, self.store.chunks))
        step()
        self.evictor.shards.mark_freed(given_up)

    def hear(self):
        """Hear of the later decision, and fetch what that has here."""
        self.log.detect_rollback = 1
        step()
        found = shards.read_shard_set(self.log, self.world.bits)
        share = Shard(self.site, found.sites, found.chunk_replicas)
        if self.site not in found.sites:
            return
        for node in self.world.nodes.values():
            self.store.chunks |= set(filter(share.has, node.store.chunks))

    def hear_and_evict(self):
        self.hear()
        with contextlib.suppress(errors.ImageDataUnavailable):
            self.evictor.evict(Reference(IMAGE, MANIFEST, COPY))


class Link:
    """How one site asks another one."""

    def __init__(self, near, far):
        self.site = far.site
        self._near, self._far = near, far

    def ask(self, path, asked):
        assert path == shards.CALL
        step()
        try:
            answer = self._far.evictor.grant_shard_lease(
                self._near.site, asked
            )
        except errors.PeerRefused:
            self._near.detect_rollback.append(False)
            step()  # the answer is under way
            raise
        self._near.detect_rollback.append(True)
        step()
        return answer


class World:
    """The sites, and the least copies that each chunk may have."""

    def __init__(self, logs, having, least):
        self._least = least
        self.bits = read_image_info(logs[0].get('image', IMAGE))
        self.nodes = {}
        for site, chunks in having.items():
            self.nodes[site] = Node(site, logs, chunks, self)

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
                node.log.detect_rollback,
                len(node.evictor.shards._leaving),
                frozenset(node.evictor.shards.trimmed.items()),
                len(node.evictor._verifier._read),
                *node.heard,
            )
            for node in self.nodes.values()
        )


def decided(each, *decisions):
    """Return the records by one decision after the other.

    :param each: how many sites keep each chunk
    """
    made = []
    for sites in decisions:
        log = RecordStore(MemoryBackend(), 'paris')
        its = {'geo_policy': 'spread', 'geo_replicas': str(each)}
        uploads.record(log, 'paris', IMAGE, MANIFEST, 10, **its)
        found = replica_set.to_document(
            ReplicaSet(sites, 'so it is', each, 0, each)
        )
        log.update('placement', IMAGE, lambda _, its=found: {'decision': its})
        made.append(Known(log))
    return made


def test_p8_sites_that_free_at_once_leave_two_of_each_chunk():
    logs = decided(2, SITES)
    its_share = set(filter(Shard('nantes', SITES, 2).has, CHUNKS))
    having = {'paris': CHUNKS, 'rennes': CHUNKS, 'nantes': its_share}

    def begin():
        world = World(logs, having, 2)
        return world, [world.nodes[site].free for site in BEFORE]

    ends = every_order(begin)
    assert min(
        sum(len(node.store.chunks) for node in world.nodes.values())
        for world in ends
    ) == 2 * len(CHUNKS)


def test_p8_nothing_is_lost_while_the_decision_changes():
    """One site frees by the earlier one, another by the later, and each chunk
    has one copy."""
    logs = decided(1, BEFORE, AFTER)
    having = {
        'paris': CHUNKS,
        'rennes': set(filter(Shard('rennes', BEFORE, 1).has, CHUNKS)),
        'nantes': set(),
    }

    def begin():
        nodes = (world := World(logs, having, 1)).nodes
        return world, [
            nodes['paris'].free,
            nodes['paris'].hear,  # perhaps while it frees something
            nodes['nantes'].hear,
            nodes['rennes'].hear_and_evict,
        ]

    assert any(
        not world.nodes['rennes'].store.chunks for world in every_order(begin)
    )
