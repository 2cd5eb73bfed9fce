# SPDX-License-Identifier: Apache-2.0
"""A download bypasses a source that sends bad blocks or withholds them, in
the stored and in the encoded form (P2, P5).
"""

import pytest
from msgspec.structs import replace

from glance_geo.core.images import compression
from glance_geo.core.transfer import blocks
from glance_geo.replication.rpc.messages import BlockResponse
from tests.support.attacks import malicious_senders as attacks
from tests.support.cloud.images import RequestFailed
from tests.support.image_data import updates
from tests.support.image_data.packs import flip_data, problems

pytestmark = pytest.mark.hostile

_ONE_BLOCK = 1_400_000


class Download:
    """An image that paris and all other sites have, except for the reader."""

    def __init__(self, cloud, rng, encoding, size=_ONE_BLOCK):
        self.cloud, self.encoding = cloud, encoding
        paris, self.reader, *others = cloud
        self.sources = [paris, *others]
        self.image, self.data = updates.create(
            cloud, paris, rng, encoding, size
        )
        cloud.sync()
        for node in others:
            assert node.images.download(self.image) == self.data
        self.reader.restart(
            transfer_encoding='stored' if encoding == 'stored' else 'smallest'
        )
        cloud.sleep(5)
        cloud.sync()

    def attacked(self, attack):
        """Begin an attack with the first whole block in the chosen form."""
        return attacks.first_source(
            self.cloud,
            self.sources,
            attack,
            lambda response: (
                len(response.chunks) > 1
                if self.encoding == 'stored'
                else response.encoded
            ),
        )

    def read(self):
        """Read and check the image; return the simulated seconds."""
        clock = self.cloud.environment.monotonic
        started_at = clock()
        read = self.cloud.background(self.reader.images.download, self.image)
        self.cloud.wait_for(read.done, 60)
        seconds, is_correct = clock() - started_at, read.result() == self.data
        assert is_correct and self.reader.has(self.image)
        # A bad chunk that had been stored would be reported or quarantined.
        assert problems(self.reader.store, sample_fraction=1.0) == []
        assert not self.reader.store.damaged.changes()
        return seconds

    @property
    def failures(self):
        """The kinds of failed requests that the reader counts, by site."""
        failures = self.reader.status().transfers.received.failures
        return {site: set(kinds) for site, kinds in failures.items()}


def cases(*groups):
    """Return the parameters for some pairs of (attacks, encodings)."""
    return [
        pytest.param(attack, encoding, id=f'{attack.__name__}-{encoding}')
        for kinds, encodings in groups
        for attack in kinds
        for encoding in encodings
    ]


BOTH_FORMS = 'stored', 'delta'


@pytest.mark.parametrize(
    'attack, encoding',
    cases(
        (
            [attacks.corrupt, attacks.truncated, attacks.oversized],
            ['stored', *updates.ENCODINGS],
        ),
        (
            [attacks.interrupt, attacks.endless, attacks.bomb, attacks.empty],
            BOTH_FORMS,
        ),
        ([attacks.forged, attacks.foreign_zlib], BOTH_FORMS),
        ([attacks.beyond_the_base, attacks.unoffered_base], ['delta']),
        ([attacks.one_chunk], ['stored']),
    ),
)
def test_p2_a_bad_block_is_rejected_and_fetched_elsewhere(
    cloud, rng, attack, encoding
):
    download = Download(cloud, rng, encoding)
    with download.attacked(attack) as attacker:
        download.read()
    assert download.failures == {attacker.node.site: {'invalid'}}
    # The source backs off, and so gets no second chance. An unknown zlib is
    # no fault, so it is asked for the stored form first.
    assert len(attacker.requests) <= 1 + (attack is attacks.foreign_zlib)


@pytest.mark.parametrize(
    'attack, encoding',
    cases(
        ([attacks.stalls, attacks.trickles, attacks.pending], BOTH_FORMS),
        ([attacks.lacks, attacks.refers], ['stored']),
    ),
)
def test_p5_a_withheld_block_is_fetched_elsewhere_before_a_timeout(
    cloud, rng, attack, encoding
):
    download = Download(cloud, rng, encoding)
    with download.attacked(attack) as attacker:
        assert download.read() < 15
    assert attacker.requests
    assert download.failures.keys() <= {attacker.node.site}


@pytest.mark.parametrize(
    'attack, encoding',
    cases(
        ([attacks.corrupt, attacks.pending], BOTH_FORMS),
        ([attacks.foreign_zlib, attacks.refers, attacks.stalls], ['stored']),
    ),
)
def test_p2_a_read_fails_if_its_only_source_misbehaves(
    make_cloud, rng, attack, encoding
):
    cloud = make_cloud('paris', 'rennes', read_stall_timeout=5)
    download = Download(cloud, rng, encoding)
    with download.attacked(attack):
        read = cloud.background(
            download.reader.images.download, download.image
        )
        cloud.wait_for(read.done, 200)
        with pytest.raises(RequestFailed, match='paris'):
            read.result()
    download.read()


def test_p5_a_source_cannot_hide_the_others(cloud, rng):
    """It names them as members of its swarm, which have no blocks yet."""

    def attack(exchange):
        if len(exchange.honest.chunks) > 1:
            return attacks.trickles(exchange)
        names = [node.name for node in download.sources]
        names.remove(attacker.node.name)
        return replace(exchange.honest, members=names)

    download = Download(cloud, rng, 'stored')
    with attacks.first_source(cloud, download.sources, attack) as attacker:
        assert download.read() < 15
    assert any(blocks.is_data(r.number) for r in attacker.requests)


def test_p2_a_bad_manifest_is_fetched_elsewhere(cloud, rng):
    download = Download(cloud, rng, 'stored', 100_000)
    with attacks.first_source(
        cloud, download.sources, attacks.corrupt
    ) as attacker:
        download.read()
    assert not blocks.is_data(attacker.requests[0].number)
    assert download.failures == {attacker.node.site: {'invalid'}}


def test_p2_a_chunk_that_was_not_requested_is_rejected(cloud, rng):
    chunk = compression.StoredChunk(compression.RAW, b'x', 1)

    def attack(exchange):
        return BlockResponse(exchange.honest.chunks | {63: chunk})

    download = Download(cloud, rng, 'stored', 300_000)
    with download.attacked(attack) as attacker:
        download.read()
    assert download.failures == {attacker.node.site: {'invalid'}}


def test_p2_senders_quarantine_their_damaged_chunks(cloud, rng):
    """Neither sender has an intact block, but together they have."""
    download = Download(cloud, rng, 'stored')
    places = range(150_000, _ONE_BLOCK, 150_000)
    for number, node in enumerate(download.sources):
        packs = node.store.directory.packs
        flip_data(packs, download.data, *places[number::2])
    assert download.read() < 5
    for node in download.sources:
        assert node.store.damaged.changes()
    # Each sender is told once, and then checks all the requested chunks.
    failures = download.reader.status().transfers.received.failures
    assert failures == {'paris': {'invalid': 1}, 'nantes': {'invalid': 1}}
