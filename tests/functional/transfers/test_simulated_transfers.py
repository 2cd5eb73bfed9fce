# SPDX-License-Identifier: Apache-2.0
"""Reads of a remote image under seeded faults, in simulated time (P2, P5-P8).

paris has the image, and brest has all or a third of it. rennes reads it in the
stored form and nantes in the encoded form, so every fault meets both. A fault
is a generator that yields the seconds until its next step.
"""

import contextlib
import dataclasses
import itertools
import random
import shutil
from concurrent.futures import Future
from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.transfer.token_bucket import BURST_SECONDS
from tests.support.attacks import malicious_senders as attacks
from tests.support.cloud.fixtures import open_cloud
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.node import Node
from tests.support.cloud.replicas import MB
from tests.support.image_data import updates
from tests.support.image_data.packs import problems

pytestmark = pytest.mark.faults

_RATE = 500_000
_DEADLINE_SECONDS = 300
# The fraction of the image that may be sent twice without a fault.
_OVERHEAD = 0.15
# The same for each fault, which may repeat the requests in flight.
_RETRANSMIT_FRACTION = 0.5


@dataclasses.dataclass
class Read:
    """A client that reads an image or a range of it."""

    node: Node
    start: int = 0
    length: int | None = None
    future: Future = dataclasses.field(default_factory=Future)

    def check(self, data, may_fail):
        """Check the data (P2). Only a read that has not begun may fail."""
        if error := self.future.exception():
            assert isinstance(error, RequestFailed), repr(error)
            has_begun = isinstance(error.__cause__, errors.GeoError)
            assert may_fail and not has_begun, f'P2: {self.node}: {error}'
        else:
            expected = data[self.start :][: self.length]
            is_correct = self.future.result() == expected
            assert is_correct, f'P2: wrong data at {self.node}'


class Round:
    """One round of reads, faults and checks.

    :ivar cuts_links: whether reads may fail before their first byte
    :ivar repeatable: fraction of the image that a reader may receive twice
    """

    def __init__(self, cloud, seed, encoding):
        self.cloud, self.rng = cloud, random.Random(seed)
        self.origin, self.helper = cloud.add('paris'), cloud.add('brest')
        self.readers = [
            cloud.add('rennes', transfer_encoding='stored'),
            cloud.add('nantes', transfer_encoding='smallest'),
        ]
        cloud.start()
        size = self.rng.randrange(2_500_000, 3_500_000)
        self.image, self.data = updates.create(
            cloud, self.origin, self.rng, encoding, size
        )
        cloud.sync()
        self.network = cloud.environment.network
        self.cuts_links = False
        self.repeatable = _OVERHEAD
        self._reads = []

    def some_seconds(self, most):
        return self.rng.uniform(0.05, most)

    @property
    def is_moving(self):
        """Whether a read is still running."""
        return not all(read.future.done() for read in self._reads)

    def restart(self, node):
        """Start a killed node, and repeat its interrupted reads."""
        node.start()
        for read in self._reads:
            if read.node is node and not read.future.done():
                self._begin(read)

    def _begin(self, read):
        read.future = self.cloud.background(
            read.node.images.download, self.image, read.start, read.length
        )

    def run(self, *faults):
        cloud, rng, size = self.cloud, self.rng, len(self.data)
        has_attack = any(fault in _OF_PEERS for fault in faults)
        part = () if has_attack else (size // 3, size // 3)
        self.helper.images.download(self.image, *part)
        for node in self.readers:
            node.reload(transfer_rate=_RATE)
        cloud.sleep(5)
        self.network.bytes.clear()
        started_at = cloud.environment.monotonic()
        self._reads = [
            Read(node, *byte_range)
            for node in self.readers
            for byte_range in (
                (),
                (rng.randrange(size), rng.randrange(1, size // 8)),
                (rng.randrange(size), rng.randrange(1, size // 8)),
            )
        ]
        for read in self._reads:
            self._begin(read)
        cloud.sleep(rng.choice((0, rng.uniform(0, 0.4))) * size / _RATE)
        assert self.is_moving, 'the faults must begin during the reads'
        self.repeatable += _RETRANSMIT_FRACTION * len(faults)
        injected = [cloud.background(self._inject, fault) for fault in faults]
        cloud.wait_for(
            lambda: not self.is_moving and all(f.done() for f in injected),
            _DEADLINE_SECONDS,
        )
        for future in injected:
            future.result()
        for read in self._reads:
            read.check(self.data, may_fail=self.cuts_links)
        self._check_traffic(cloud.environment.monotonic() - started_at)
        self._check_recovery()

    def _inject(self, fault):
        for seconds in fault(self):
            self.cloud.sleep(seconds)

    def _check_traffic(self, seconds):
        for node in self.readers:
            received = sum(
                self.network.bytes[other.site, node.site]
                for other in self.cloud
            )
            most = (1 + self.repeatable) * len(self.data)
            assert received <= most, f'P5: {node}'
            most = 1.05 * _RATE * (seconds + BURST_SECONDS)
            assert received <= most, f'P6: {node}'

    def _check_recovery(self):
        """Check that each reader obtains an intact replica after the fault."""
        for node in self.readers:
            is_correct = node.images.download(self.image) == self.data
            assert is_correct and node.has(self.image), f'P2: {node}'
            damage = problems(node.store, sample_fraction=1.0)
            assert not (damage or node.store.damaged.changes()), f'P2: {node}'


# -- faults -------------------------------------------------------------------
def _peer_fault(attack):
    def fault(stage):
        """A source misbehaves for a while after its next request."""
        sources = stage.origin, stage.helper
        with attacks.first_source(stage.cloud, sources, attack) as attacker:
            while not attacker.requests and stage.is_moving:
                yield 0.05
            yield stage.some_seconds(5.0)

    fault.__name__ = attack.__name__
    return fault


def _some_links(stage):
    """Return the links from the readers to the origin, or to all sites."""
    stage.cuts_links = True
    others = stage.rng.choice(([stage.origin], stage.cloud))
    return {
        (reader.site, other.site)
        for reader, other in itertools.product(stage.readers, others)
        if other is not reader
    }


def one_way(stage):
    """Requests in one direction time out."""
    links = {
        stage.rng.choice((link, link[::-1]))
        for link in sorted(_some_links(stage))
    }
    stage.cloud.cuts |= links
    yield stage.some_seconds(5.0)
    stage.cloud.cuts -= links


def flapping(stage):
    """Links fail and recover several times."""
    links = _some_links(stage)
    for _ in range(stage.rng.randrange(3, 10)):
        stage.cloud.cuts |= links
        yield stage.some_seconds(0.3)
        stage.cloud.cuts -= links
        yield stage.some_seconds(0.5)


def delay_spikes(stage):
    """A round trip sometimes takes up to three seconds."""
    for _ in range(stage.rng.randrange(1, 4)):
        delay = stage.some_seconds(1.5)
        with mock.patch('tests.support.cloud.network._LATENCY_SECONDS', delay):
            yield stage.some_seconds(1.0)
        yield stage.some_seconds(0.5)


def killed(stage):
    """The origin and the readers are killed and started again."""
    stage.cuts_links = True
    # Concurrent faults start in any order, and some modify a running agent.
    yield 0.01
    for node in stage.rng.sample([stage.origin, *stage.readers], 3):
        node.kill()
        yield stage.some_seconds(0.5)
        stage.restart(node)
        yield stage.some_seconds(1.0)


def store_full(stage):
    """The readers' chunk stores reach their size limits."""
    # Chunks that could not be stored are downloaded again.
    stage.repeatable += 1.0
    stores = [node.agent._store for node in stage.readers]
    for store in stores:
        store.limit = store.used_bytes() + stage.rng.randrange(1, MB)
    yield stage.some_seconds(5.0)
    for store in stores:
        store.limit = 0


def cache_deleted(stage):
    """An operator deletes the encoded blocks, again and again."""
    for _ in range(5):
        yield stage.some_seconds(1.0)
        for node in stage.cloud:
            shutil.rmtree(node.data / 'chunks' / 'encoded', ignore_errors=True)


def collected(stage):
    """The readers collect garbage, which must spare their downloads."""
    for node in stage.readers * 2:
        yield stage.some_seconds(1.0)
        with contextlib.suppress(TimeoutError):  # The node has been killed.
            node.attempt('store', 'gc', timeout=5)


_OF_PEERS = [
    _peer_fault(attack)
    for attack in (
        attacks.corrupt,
        attacks.truncated,
        attacks.stalls,
        attacks.trickles,
        attacks.lacks,
        attacks.pending,
    )
]
_KINDS = (
    _OF_PEERS,
    [one_way, flapping, delay_spikes],
    [killed],
    [store_full, cache_deleted, collected],
)
_FAULTS = [fault for kind in _KINDS for fault in kind]


# -- tests --------------------------------------------------------------------
@contextlib.contextmanager
def _round(rng, encoding, *faults):
    seed = rng.getrandbits(32)
    print(f'Seed {seed}: {encoding},', *(fault.__name__ for fault in faults))
    with open_cloud(seed) as cloud:
        stage = Round(cloud, seed, encoding)
        stage.run(*faults)
        yield stage


def _run_round(rng, encoding, *faults):
    with _round(rng, encoding, *faults):
        pass


def _some_faults(rng):
    kinds = rng.sample(_KINDS, rng.randint(2, len(_KINDS)))
    return [rng.choice(kind) for kind in kinds]


@pytest.mark.parametrize(
    'fault, encoding',
    list(zip(_FAULTS, itertools.cycle(updates.ENCODINGS))),
    ids=lambda value: getattr(value, '__name__', value),
)
def test_p2_p5_p6_reads_survive_a_fault(rng, fault, encoding):
    _run_round(rng, encoding, fault)


@pytest.mark.parametrize('encoding', updates.ENCODINGS)
def test_the_rounds_cover_both_forms_of_a_block(rng, encoding):
    with _round(rng, encoding) as stage:
        trackers = [n.agent.transfers.traffic.tracker for n in stage.readers]
        record = stage.origin.records.get('image', stage.image)
        (manifest,) = read_image_info(record).manifests
        assert [
            tracker.get_stats(stage.image, manifest).encoding
            for tracker in trackers
        ] == ['stored', encoding]


def test_p8_concurrent_faults_leave_nothing_behind(rng):
    with _round(rng, 'delta', *map(rng.choice, _KINDS)) as stage:
        for image in stage.origin.images.list():
            stage.origin.images.delete(image)
            stage.origin.run('trash', 'purge', image)

        def is_empty(node):
            node.run('store', 'gc')
            store = node.store
            return not (
                store.refs.all()
                or store.index.totals()[0]
                or list(store.dead_sessions())
                or list(store.path.glob('encoded/*'))
            )

        stage.cloud.sleep(30)
        stage.cloud.wait_for(lambda: all(map(is_empty, stage.cloud)))


@pytest.mark.long
@pytest.mark.parametrize('encoding', updates.ENCODINGS)
@pytest.mark.parametrize('number', range(30))
def test_p2_p5_p6_reads_survive_random_faults(rng, encoding, number):
    _run_round(rng, encoding, rng.choice(_FAULTS))
    _run_round(rng, encoding, *_some_faults(rng))


def test_the_checks_detect_unverified_chunks(rng, monkeypatch):
    monkeypatch.setattr(compression.StoredChunk, 'unpack', _unverified)
    with pytest.raises(AssertionError, match=r'^P2: '):
        _run_round(rng, 'compressed', _OF_PEERS[0])


def _unverified(chunk, name):
    with contextlib.suppress(errors.ChunkCorrupt):
        return compression.unpack(name, *chunk)
    return chunk.stored
