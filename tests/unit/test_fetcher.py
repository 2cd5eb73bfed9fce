# SPDX-License-Identifier: Apache-2.0
"""The fetcher in simulated time, between two real chunk stores."""

import collections
import contextlib
import gc
import io
import random

import pytest
from glance_geo.core.transfer.arrivals import DEFAULT_HEDGE_BUDGET
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.replication.transfer.download import Download
from glance_geo.replication.transfer.seeder import Seeder

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.replication.replicas.inventory import ReplicaChanges
from glance_geo.replication.transfer.fetcher import Fetcher, FetchSettings
from glance_geo.replication.transfer.manifest_index import (
    ManifestIndex,
    ManifestTable,
)
from glance_geo.replication.transfer.throttle import Traffic
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.upload import upload
from tests.support.chunks import IMAGE

DATA = random.Random(5).randbytes(2_000_000)


class Origin:
    """A provider that has the image.

    :ivar sent: how often each chunk was sent
    :ivar delay: seconds per chunk
    :ivar rejections: number of further requests that are rejected as busy
    """

    def __init__(self, clock, view, site):
        self.clock, self.view, self.site = clock, view, site
        self.label = f'site {site}'
        self.sent = collections.Counter()
        self.delay = 0.01
        self.rejections = 0

    @contextlib.contextmanager
    def chunks(self, image, manifest, names, priority=None):
        if self.rejections:
            self.rejections -= 1
            raise errors.PeerBusy('too many concurrent requests')
        yield self._frames(names[: getattr(names, 'limit', None)])

    def _frames(self, names):
        for name in names:
            self.clock.sleep(self.delay)
            self.sent[name] += 1
            yield self.view.read(name)


class Node:
    """A node at rennes, with paris as the only source at first."""

    def __init__(self, runtime, simulation, origin_store, store):
        self.simulation, self.store = simulation, store
        self.manifest = upload(
            origin_store,
            IMAGE,
            '0' * 16,
            io.BytesIO(DATA),
            len(DATA),
            'sha512',
        ).manifest
        self.view = origin_store.view([IMAGE], self.manifest)
        self.names = [
            extent.name
            for ref in self.view.manifest().segments
            for extent in self.view.segment(ref)
        ]
        self.origins = [Origin(runtime.clock, self.view, 'paris')]
        self.traffic = Traffic(
            runtime.clock, 'rennes', None, None, RateSchedule(), {}
        )
        self.fetcher = Fetcher(
            runtime,
            FetchSettings('rennes/rennes', 30.0, DEFAULT_HEDGE_BUDGET),
            store,
            self,
            Seeder(runtime, 'rennes/rennes'),
            self.traffic.tracker,
            ReplicaChanges(runtime, store),
        )

    def permit(self, image, manifest):
        return ''

    tenant = permit

    def outage_start(self, image, manifest, since):
        return float('-inf')

    def candidates(self, image, manifest):
        return [
            Candidate(
                f'{origin.site}/{origin.site}',
                self.traffic.limited(origin, origin.site),
                SourceRank.COMPLETE,
            )
            for origin in self.origins
        ]

    def run(self, *calls):
        """Run functions concurrently, and return their results."""
        results = []
        for call in calls:
            self.simulation.after(
                0.0, lambda call=call: results.append(call())
            )
        self.simulation.run(600, lambda: len(results) == len(calls))
        assert len(results) == len(calls)
        return results

    def pull(self):
        return self.fetcher.pull(IMAGE, self.manifest)

    def read_unstored(self):
        chunks = self.fetcher.read(
            IMAGE, self.manifest, self.names, use_store=False
        )
        return b''.join(chunks[name] for name in self.names)


@pytest.fixture
def node(runtime, simulation, tmp_path):
    with (
        contextlib.closing(ChunkStore(tmp_path / 'paris')) as origin_store,
        contextlib.closing(ChunkStore(tmp_path / 'rennes')) as store,
    ):
        created = Node(runtime, simulation, origin_store, store)
        yield created
        created.fetcher.close_idle_sessions(force=True)


def test_p5_concurrent_pulls_fetch_the_manifest_and_each_chunk_once(node):
    node.run(node.pull, node.pull, node.pull)
    present, total, _ = node.store.view([IMAGE], node.manifest).chunk_counts()
    assert present == total == node.origins[0].sent.total()


def test_a_read_retries_the_manifest_request_at_a_busy_source(node):
    node.origins[0].rejections = 3
    node.run(lambda: node.fetcher.read(IMAGE, node.manifest, [node.manifest]))
    assert not node.store.view([IMAGE], node.manifest).missing([node.manifest])


def test_reads_fail_together_if_their_only_source_stays_busy(node):
    node.origins[0].rejections = 1000

    def read():
        with pytest.raises(errors.ImageDataUnavailable, match='too many'):
            node.fetcher.read(IMAGE, node.manifest, [node.manifest])
        return node.simulation.now

    assert all(4 <= seconds < 5 for seconds in node.run(*[read] * 5))


def test_p5_concurrent_pass_through_reads_fetch_each_chunk_once(node):
    assert node.run(*[node.read_unstored] * 3) == [DATA] * 3
    assert node.run(node.read_unstored) == [DATA]
    assert node.origins[0].sent == dict.fromkeys(node.names, 1)
    assert node.fetcher.chunks_received == 0


@pytest.mark.parametrize('call', [Node.pull, Node.read_unstored])
def test_p6_the_limit_holds_for_both_destinations(node, simulation, call):
    node.traffic.set_limits(RateSchedule(), {'paris': RateSchedule(50_000)})
    node.run(lambda: call(node))
    assert 0.95 < simulation.now / (len(DATA) / 50_000) < 1.2
    assert set(node.origins[0].sent.values()) == {1}


def test_p6_a_pass_through_read_leaves_a_slow_source(
    node, runtime, simulation
):
    node.origins[0].delay = 10.0
    node.origins.append(Origin(runtime.clock, node.view, 'nantes'))
    assert node.run(node.read_unstored) == [DATA]
    assert simulation.now < 10


def test_p7_the_memory_cache_does_not_serve_another_image(node):
    node.run(node.read_unstored)
    node.origins.clear()

    def read_other():
        with pytest.raises(errors.ImageDataUnavailable):
            node.fetcher.read('other', node.manifest, node.names, False)

    node.run(read_other)


def test_p2_a_download_without_any_source_fails(node, simulation):
    """The manifest is stored, so no request for it reports the failure."""
    node.run(node.pull)
    node.origins.clear()
    simulation.run(61)
    node.fetcher.close_idle_sessions()
    ((name, position),) = (
        node.store.view([IMAGE], node.manifest).locate(node.names[:1]).items()
    )
    node.store.damaged.quarantine(name, position, 'damaged')

    def pull():
        with pytest.raises(errors.ImageDataUnavailable, match='no other site'):
            node.pull()

    node.run(pull)


def test_no_state_of_an_image_outlives_its_download(node, simulation):
    def count_objects():
        gc.collect()
        return sum(
            type(found) in (Download, ManifestTable)
            for found in gc.get_objects()
        )

    before = count_objects()
    node.run(node.pull, node.read_unstored)
    assert count_objects() > before
    simulation.run(130)
    node.fetcher.close_idle_sessions()
    assert count_objects() <= before
    assert not node.fetcher._memory._entries
    assert not list(node.store.directory.sessions.iterdir())
    simulation.run(3600)
    node.fetcher.close_idle_sessions()
    assert node.traffic.tracker.get_stats(node.manifest) is None


def test_p9_a_manifest_that_is_lost_during_a_pull_is_not_blamed_on_the_source(
    node, monkeypatch, caplog
):
    def names(index, positions):
        raise errors.ChunkMissing('the segment is not stored on this node')

    def pull():
        with pytest.raises(errors.ImageDataUnavailable) as failure:
            node.pull()
        return str(failure.value)

    with monkeypatch.context() as patch:
        patch.setattr(ManifestIndex, 'names', names)
        (message,) = node.run(pull)
    assert 'local manifest' in message and 'paris' not in message
    assert not any(record.exc_info for record in caplog.records)
    node.run(node.pull)
    assert not node.store.view([IMAGE], node.manifest).missing(node.names)
