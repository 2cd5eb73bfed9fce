# SPDX-License-Identifier: Apache-2.0
"""Reads of a remote image under seeded faults, in simulated time (P2, P5, P6).

``paris`` has the image, ``brest`` has a third of it, and ``rennes`` and
``nantes`` read it with different encodings. ``test_transfers`` runs each fault
once with real processes. As there, a fault is a generator that yields the
seconds until its next step.

The image is unrelated to any other, or it is a raw or compressed update of an
image that all sites have, so that every fault also meets deltas.
"""

import dataclasses
from types import SimpleNamespace
from unittest import mock

import pytest
from glance_geo.core.transfer.encoding import EncodingMode

from glance_geo.core import errors
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.core.transfer.token_bucket import BURST_SECONDS
from glance_geo.replication.transfer import sources
from glance_geo.store.chunks import check
from glance_geo.store.download import ImageReader, NoSource
from tests.faults import simulated_cloud, transfer_faults
from tests.faults.transfer_sites import HELPER, ORIGIN, READERS
from tests.support import qcow2_images

make_cloud = simulated_cloud.make_cloud  # a fixture

_RATE = 1_000_000
_DEADLINE_SECONDS = 300
# Each fault may repeat the requests that were in flight when it began.
_RETRANSMIT_FRACTION = 0.3
_ENCODINGS = dict(
    zip(READERS, (EncodingMode.STORED, EncodingMode.AUTO), strict=True)
)
_UPDATES = {
    'no update': None,
    'raw update': lambda data: bytes.fromhex(data.decode()),
    'qcow2 update': qcow2_images.compress,
}
"""Functions that convert a disk to an incompressible image."""


@dataclasses.dataclass
class Read:
    """A client that reads an image or a range of it."""

    site: simulated_cloud.Site
    image: simulated_cloud.Image
    start: int = 0
    length: int | None = None
    received: bytearray = dataclasses.field(
        default_factory=bytearray, repr=False
    )
    error: errors.GeoError | None = None
    has_ended: bool = False

    def run(self, source=None):
        site, image = self.site, self.image
        try:
            pieces, _ = ImageReader(
                site.store,
                image.id,
                image.manifest,
                source or site.agent.storage,
            ).read(self.start, self.length)
            for piece in pieces:
                self.received += piece
        except errors.GeoError as error:
            self.error = error
        self.has_ended = True

    def check(self, may_fail=False):
        """Check the data (P2). Only a read that has not begun may fail."""
        if self.error:
            assert may_fail and not self.received, f'P2: {self}'
        else:
            is_correct = (
                self.received == self.image.data[self.start :][: self.length]
            )
            assert is_correct, f'P2: {self}'


class Round:
    """One round of reads, faults and checks.

    :ivar cuts_links: whether reads may fail before their first byte
    :ivar repeatable: fraction of the image that a reader may receive twice
    """

    def __init__(self, cloud):
        self.cloud, self.rng = cloud, cloud.rng
        self.sites = SimpleNamespace(helper=cloud[HELPER])
        self.cuts_links = False
        self.repeatable = 0.0
        self._reads = []
        self._faults_running = 0

    def some_seconds(self, most):
        return self.rng.uniform(0.05, most)

    @property
    def is_moving(self):
        """Whether a read is still running."""
        return not all(read.has_ended for read in self._reads)

    def restart(self, site):
        """Start a new agent at a site, and repeat its interrupted reads."""
        site.start(
            transfer_rate=RateSchedule(_RATE),
            transfer_encoding=_ENCODINGS.get(site.name, EncodingMode.AUTO),
        )
        for read in self._reads:
            if read.site is site and not read.has_ended:
                read.received.clear()
                self.cloud.clock.after(0, read.run, site.process)

    def _create_image(self, convert):
        origin = self.cloud[ORIGIN]
        size = self.rng.randrange(3_000_000, 5_000_000)
        if convert is None:
            return origin.create(size)
        disk = qcow2_images.disk(self.rng, 2 * size)
        origin.upload(convert(disk), geo_policy='everywhere')
        self.cloud.clock.run(30)
        return origin.upload(convert(qcow2_images.update(self.rng, disk, 0.3)))

    def run(self, *faults, update='no update'):
        cloud, clock, rng = self.cloud, self.cloud.clock, self.rng
        image = self._create_image(_UPDATES[update])
        size = len(image.data)
        clock.run(5)
        Read(cloud[HELPER], image, size // 3, size // 3).run()
        for name in READERS:
            cloud[name].stop()
            self.restart(cloud[name])
        clock.run(5)
        cloud.network.forget()
        started_at = clock.now
        self._reads = [
            Read(cloud[name], image, *byte_range)
            for name in READERS
            for byte_range in (
                (),
                (rng.randrange(size), rng.randrange(1, size // 4)),
                (rng.randrange(size), rng.randrange(1, size // 4)),
            )
        ]
        for read in self._reads:
            clock.after(0, read.run, read.site.process)
        # Readers soon have the helper's chunks and stop asking it, so half of
        # the rounds begin with the faults.
        clock.run(rng.choice((0, rng.uniform(0, 0.6))) * size / _RATE)
        assert self.is_moving, 'the faults must begin during the reads'
        for fault in faults:
            self.repeatable += _RETRANSMIT_FRACTION
            self._faults_running += 1
            clock.after(0, lambda fault=fault: self._inject(fault))
        assert clock.wait_for(
            lambda: not (self.is_moving or self._faults_running),
            _DEADLINE_SECONDS,
        ), self._reads
        for read in self._reads:
            read.check(may_fail=self.cuts_links)
        self._check_traffic(size, clock.now - started_at)
        self._check_recovery(image)

    def _inject(self, fault):
        for seconds in fault(self):
            self.cloud.clock.wait(seconds)
        self._faults_running -= 1

    def _check_traffic(self, size, seconds):
        for name in READERS:
            received = self.cloud.network.traffic[name].into
            assert received <= (1 + self.repeatable) * size, f'P5: {name}'
            assert received <= 1.05 * _RATE * (seconds + BURST_SECONDS), (
                f'P6: {name}'
            )

    def _check_recovery(self, image):
        """Check that each reader obtains an intact replica after the fault."""
        self.cloud.clock.run(30)
        for name in READERS:
            site = self.cloud[name]
            for source in (site.agent.storage, NoSource()):
                read = Read(site, image)
                read.run(source)
                read.check()
            damage = list(check.check(site.store, sample_fraction=1.0))
            assert not damage, f'P2: {name}'


def _some_links(stage):
    """Return the link from a reader to the origin, or to all other sites."""
    stage.cuts_links = True
    reader = stage.rng.choice(READERS)
    others = stage.rng.choice(([ORIGIN], simulated_cloud.ZONES))
    return {(reader, other) for other in others if other != reader}


def one_way(stage):
    """Requests in one direction time out."""
    links = {
        stage.rng.choice((link, link[::-1]))
        for link in sorted(_some_links(stage))
    }
    stage.cloud.network.cuts |= links
    yield stage.some_seconds(5.0)
    stage.cloud.network.cuts -= links


def flapping(stage):
    """Links fail and recover several times."""
    links = _some_links(stage)
    for _ in range(stage.rng.randrange(3, 10)):
        stage.cloud.network.cuts |= links
        yield stage.some_seconds(0.3)
        stage.cloud.network.cuts -= links
        yield stage.some_seconds(0.5)


def delay_spikes(stage):
    """A round trip sometimes takes up to three seconds."""
    network, links = stage.cloud.network, _some_links(stage)
    latency = network.latency
    for _ in range(stage.rng.randrange(1, 4)):
        delay = stage.some_seconds(1.5)
        with mock.patch.object(
            network,
            'latency',
            lambda *link, delay=delay: (
                delay if link in links else latency(*link)
            ),
        ):
            yield stage.some_seconds(1.0)
        yield stage.some_seconds(0.5)


def killed(stage):
    """Agents are killed and started again."""
    stage.cuts_links = True
    for _ in range(stage.rng.randrange(1, 3)):
        site = stage.cloud[stage.rng.choice((ORIGIN, *READERS))]
        site.kill()
        yield stage.some_seconds(0.5)
        stage.restart(site)


def store_full(stage):
    """A reader's chunk store reaches its size limit."""
    # Chunks that could not be stored are downloaded again.
    stage.repeatable += 1.0
    store = stage.cloud[stage.rng.choice(READERS)].store
    store.limit = store.used_bytes() + stage.rng.randrange(1, 1_000_000)
    yield stage.some_seconds(5.0)
    store.limit = 0


_OF_PEERS = (
    transfer_faults.wrong_bytes,
    transfer_faults.stalls,
    transfer_faults.lies,
    transfer_faults.inflates,
)
_OF_LINKS = (one_way, flapping, delay_spikes)
_KINDS = (_OF_PEERS, _OF_LINKS, (killed,), (store_full,))


def _rounds(regular, long):
    """Return the (update, rounds) parameters of regular and long runs."""
    plain, *updates = _UPDATES
    return [
        *((update, regular) for update in _UPDATES),
        pytest.param(plain, long, marks=pytest.mark.long),
        *(
            pytest.param(update, long // 4, marks=pytest.mark.long)
            for update in updates
        ),
    ]


def _run_rounds(make_cloud, rng, rounds, update, choose_faults):
    for _ in range(rounds):
        seed, faults = rng.getrandbits(32), choose_faults()
        print(f'Seed {seed}:', *(fault.__name__ for fault in faults))
        with make_cloud(seed) as cloud:
            Round(cloud).run(*faults, update=update)


@pytest.mark.parametrize('update, rounds', _rounds(1, 20))
@pytest.mark.parametrize(
    'fault',
    [fault for kind in _KINDS for fault in kind],
    ids=lambda fault: fault.__name__,
)
def test_p2_p5_p6_reads_survive_a_fault(
    make_cloud, rng, fault, update, rounds
):
    _run_rounds(make_cloud, rng, rounds, update, lambda: [fault])


@pytest.mark.parametrize('update, rounds', _rounds(2, 60))
def test_p2_p5_p6_reads_survive_concurrent_faults(
    make_cloud, rng, update, rounds
):
    def choose_faults():
        kinds = rng.sample(_KINDS, rng.randint(2, len(_KINDS)))
        return [rng.choice(kind) for kind in kinds]

    _run_rounds(make_cloud, rng, rounds, update, choose_faults)


def test_the_checks_detect_unverified_chunks(make_cloud, monkeypatch):
    """A wrong chunk either stays in the store, or is downloaded again."""
    monkeypatch.setattr(sources, '_matches', lambda name, payload: True)
    with pytest.raises(AssertionError, match=r'^P[25]: '):
        for seed in range(8):
            with make_cloud(seed) as cloud:
                Round(cloud).run(transfer_faults.wrong_bytes)


@pytest.mark.parametrize(
    'update, encoding',
    list(zip(_UPDATES, ('compressed', 'delta', 'qcow2-delta'), strict=True)),
)
def test_the_rounds_cover_every_encoding(make_cloud, update, encoding):
    with make_cloud(1) as cloud:
        Round(cloud).run(transfer_faults.lies, update=update)
        trackers = [cloud[n].agent.transfers.traffic.tracker for n in READERS]
        assert [
            tracker.get_stats(cloud.images[-1].manifest).encoding
            for tracker in trackers
        ] == ['stored', encoding]
