# SPDX-License-Identifier: Apache-2.0
"""Encoded blocks restore their chunks exactly, at a bounded cost (P2, P7)."""

import contextlib
import functools
import itertools
import random
from typing import NamedTuple

import msgspec
import pytest
import zstandard
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from glance_geo.core import errors
from glance_geo.core.images import qcow2
from glance_geo.core.images.qcow2 import Layout
from glance_geo.core.images.similarity import SimilarityIndex
from glance_geo.core.transfer import encoded_blocks
from glance_geo.core.transfer.blocks import Block, positions_in
from glance_geo.core.transfer.encoded_blocks import Piece
from tests.support.harness import seeds
from tests.support.image_data.qcow2_images import (
    CLUSTER,
    compress,
    disk,
    update,
)


class File(NamedTuple):
    """An image in memory; without data, an image that was deleted."""

    data: bytes | None

    def read(self, offset, length):
        if self.data is None:
            raise errors.ChunkMissing('the image was deleted')
        if offset + length > len(self.data):
            raise IndexError(offset)
        return self.data[offset : offset + length]

    def read_all(self, spans):
        return [self.read(span.offset, span.length) for span in spans]

    @property
    def layout(self):
        return qcow2.read_layout(self.read, len(self.data))

    def block(self, cuts=None):
        """Return the block between some offsets; by default, one chunk."""
        ranges = list(itertools.pairwise(cuts or (0, len(self.data))))
        return Block(
            0,
            [bytes([n]) for n in range(len(ranges))],
            [stop - start for start, stop in ranges],
            [start for start, _ in ranges],
        )


class Update:
    """Two versions of a disk, raw or as compressed qcow2 files."""

    def __init__(self, cluster_bits):
        rng = random.Random(1)
        # One L2 table of 512 bytes describes only 64 clusters.
        size = max(2 * CLUSTER, 1 << cluster_bits)
        old = disk(rng, size)[: 32768 if cluster_bits == 9 else None]
        self.base, self.image = (
            File(compress(data, 6, cluster_bits) if cluster_bits else data)
            for data in (old, update(rng, old))
        )
        self.layout = self.image.layout
        self.start = self.layout[0].offset if cluster_bits else 0
        self.stop = len(self.image.data)
        self.index = SimilarityIndex(len(old))
        layout = self.base.layout
        spans = list(layout.split(self.start, len(self.base.data)))
        contents = encoded_blocks.inflate_all(self.base, spans)
        for span, data in zip(spans, contents, strict=True):
            self.index.add(span, data)

    def encode(self, block, mask=1, layout=None):
        layout = self.layout if layout is None else layout
        return encoded_blocks.parse(
            encoded_blocks.encode(
                self.image, layout, block, mask, self.base, self.index
            )
        )

    def check(self, block, mask=1, layout=None):
        """Assert that the selected chunks are restored; return the block."""
        encoded = self.encode(block, mask, layout)
        assert encoded_blocks.decode(encoded, block, self.base) == {
            n: self.image.read(block.offsets[n], block.lengths[n])
            for n in positions_in(mask)
        }
        return encoded


update_with = functools.cache(Update)


def random_block(rng, pair):
    """Return a block anywhere in the image, and a mask."""
    offsets = range(max(0, pair.start - 1000), pair.stop + 1)
    block = pair.image.block(sorted(rng.sample(offsets, rng.randint(2, 65))))
    everything = (1 << len(block.names)) - 1
    return block, rng.choice([everything, rng.randint(0, everything)])


@pytest.mark.parametrize('cluster_bits', [0, 9, 12, 16])
@settings(max_examples=seeds.examples(15, 100))
@given(st.integers(0, 2**32))
def test_p2_any_selection_of_chunks_is_restored(cluster_bits, seed):
    pair = update_with(cluster_bits)
    pair.check(*random_block(random.Random(seed), pair))


def test_p2_chunks_of_a_2_mib_cluster_are_restored(rng):
    pair = update_with(21)
    for _ in range(seeds.examples(2, 20)):
        pair.check(*random_block(rng, pair))


@pytest.mark.parametrize('cluster_bits', [0, 9, 16, 21])
def test_p5_an_update_is_much_smaller_than_its_chunks(cluster_bits):
    pair = update_with(cluster_bits)
    encoded = pair.check(pair.image.block([pair.start, pair.stop]))
    assert encoded.name == ('qcow2-delta' if cluster_bits else 'delta')
    assert len(encoded.frame) < 0.1 * (pair.stop - pair.start)


def test_p5_without_a_base_a_block_is_compressed(rng):
    image = File(disk(rng, CLUSTER))
    block = image.block()
    encoded = encoded_blocks.parse(
        encoded_blocks.encode(
            image, Layout(), block, 1, None, SimilarityIndex()
        )
    )
    assert encoded.name == 'compressed' and len(encoded.frame) < 0.6 * CLUSTER
    assert encoded_blocks.decode(encoded, block, None) == {0: image.data}


@settings(max_examples=seeds.examples(15, 100))
@given(st.integers(0, 2**32))
def test_p2_a_wrong_layout_does_not_change_the_data(seed):
    pair, rng = update_with(12), random.Random(seed)
    cuts = {run.offset for run in pair.layout}
    cuts.update(rng.sample(range(pair.stop), rng.randint(0, 12)))
    layout = Layout(rng.choice([9, 12, 16]), itertools.pairwise(sorted(cuts)))
    pair.check(*random_block(rng, pair), layout)


def test_p5_a_cluster_is_not_inflated_for_a_few_of_its_bytes():
    pair = update_with(16)
    encoded = pair.check(pair.image.block([pair.start, pair.start + 100]))
    assert encoded.pieces == [Piece(100)]


@pytest.fixture
def sample():
    """A valid encoded block, its description in the manifest, and its base."""
    pair = update_with(16)
    block = pair.image.block([pair.start, pair.stop])
    return pair.encode(block), block, pair.base


def test_p7_a_damaged_block_decodes_or_is_rejected(sample, rng):
    encoded, block, base = sample
    for _ in range(100):
        data = bytearray(msgspec.msgpack.encode(encoded))
        data[rng.randrange(rng.choice([60, len(data)]))] = rng.randrange(256)
        with contextlib.suppress(errors.PeerMisbehaved, errors.DeltaUnusable):
            damaged = encoded_blocks.parse(
                data[: rng.choice([None, None, -1])]
            )
            chunks = encoded_blocks.decode(damaged, block, base)
            assert list(map(len, chunks.values())) == block.lengths


FORGERIES = {
    'unlisted chunks': {'mask': 3},
    'a reference outside the base': {'references': [(1 << 40, 1, 0)]},
    'unbounded reads of the base': {'references': [(0, 100_000, 0)] * 512},
    'unbounded inflation': {'references': [(0, 1, 21)] * 512},
    'tiny clusters': {'references': [(0, 1, 1)]},
    'a large expansion': {
        'pieces': [Piece(16 << 20)],
        'frame': zstandard.compress(bytes(16 << 20)),
    },
    'a frame of another size': {'frame': zstandard.compress(b'x')},
    'too little data': {
        'pieces': [Piece(1)],
        'frame': zstandard.compress(b'x'),
    },
    'no frame': {'frame': b''},
}


@pytest.mark.parametrize('fields', FORGERIES.values(), ids=FORGERIES)
def test_p7_a_forged_block_is_rejected(sample, fields):
    encoded, block, base = sample
    with pytest.raises(errors.PeerMisbehaved):
        encoded_blocks.decode(replace(encoded, **fields), block, base)


def test_local_obstacles_are_not_blamed_on_the_sender(sample):
    encoded, block, base = sample
    with pytest.raises(errors.DeltaUnusable, match='deleted'):
        encoded_blocks.decode(encoded, block, File(None))
    with pytest.raises(errors.DeltaUnusable, match='does not reproduce'):
        encoded_blocks.decode(replace(encoded, deflater=1), block, base)
