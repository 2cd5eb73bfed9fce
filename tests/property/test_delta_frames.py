# SPDX-License-Identifier: Apache-2.0
"""Frames that carry chunks as deltas against other images."""

import itertools
import random
import zlib

import pytest
from glance_geo.core.transfer.delta_frames import (
    SLICE_BYTES,
    BaseSlice,
    ChunkPlace,
    DataPiece,
    Delta,
    FrameDecoder,
    FrameEncoder,
    IndexedSlice,
    Run,
    RunPiece,
    encode_frame,
)
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.images import deltas, qcow2
from glance_geo.core.images.manifest import SEGMENT_MAXIMUM
from glance_geo.core.images.qcow2 import Layout, Span
from glance_geo.replication.rpc import framing
from tests.support.qcow2_images import CLUSTER, compress, disk, update


class File:
    """An image in memory; without data, an image that was deleted."""

    image, manifest = 'image', b'm' * 32

    def __init__(self, data):
        self.data = data

    def read(self, offset, length):
        if self.data is None:
            raise errors.ChunkMissing('the image was deleted')
        if offset + length > len(self.data):
            raise IndexError(offset)
        return self.data[offset : offset + length]


OLD = File(disk(random.Random(1), 3 * CLUSTER))
NEW = File(compress(update(random.Random(2), OLD.data), cluster_bits=12))
SIZE = len(NEW.data)
LAYOUT = qcow2.read_layout(NEW.read, SIZE)
INDEX = deltas.SimilarityIndex()
INDEX.allocate(len(OLD.data))
for start in range(0, len(OLD.data), CLUSTER):
    INDEX.add(
        IndexedSlice(OLD.manifest, Span(start, CLUSTER), 0),
        OLD.read(start, CLUSTER),
    )

offsets = st.sets(st.integers(0, SIZE), max_size=12).map(sorted)


def encode(ranges, layout=LAYOUT):
    encoder = FrameEncoder(NEW, layout, {0: OLD}, INDEX)
    return [
        encoder.encode(NEW.data[start:end], ChunkPlace(start, SIZE))
        for start, end in ranges
    ]


def decode(*frames):
    stream = framing.frames(frames, b'')
    reader = framing.FrameReader(stream, framing.BLOB_MAXIMUM)
    return list(framing.ChunkFrameReader(reader, [OLD, File(None)]))


@given(offsets, st.randoms(use_true_random=True))
def test_p2_any_selection_of_chunks_is_restored(cuts, shuffler):
    ranges = list(itertools.pairwise(cuts))
    ranges = shuffler.sample(ranges, shuffler.randint(0, len(ranges)))
    assert decode(b'', *encode(ranges)) == [
        b'',
        *(NEW.data[start:end] for start, end in ranges),
    ]


@given(offsets)
def test_p2_a_wrong_layout_does_not_change_the_data(cuts):
    cuts = sorted({*cuts, *(run.offset for run in LAYOUT)})
    layout = Layout(12, itertools.pairwise(cuts))
    assert decode(*encode([(0, SIZE)], layout)) == [NEW.data]


def test_p5_a_run_that_spans_several_chunks_is_sent_once():
    ranges = itertools.pairwise(range(LAYOUT[0].offset, SIZE, 2000))
    assert sum(map(len, encode(ranges))) < SIZE / 10


def test_p5_a_run_is_not_inflated_for_a_few_of_its_bytes():
    start = LAYOUT[1].offset
    encoder = FrameEncoder(NEW, LAYOUT, {0: OLD}, INDEX)
    frame = encoder.encode(NEW.read(start, 20), ChunkPlace(start, start + 20))
    assert len(frame) < 30


def test_a_large_segment_of_the_manifest_fits_in_a_frame():
    encoder = FrameEncoder(NEW, LAYOUT, {0: OLD}, INDEX)
    segment = bytes(SEGMENT_MAXIMUM)
    assert decode(encoder.encode(segment, None)) == [segment]


(VALID,) = encode([(LAYOUT[1].offset, LAYOUT[1].end)])


@given(
    st.binary(min_size=1, max_size=100)
    | st.builds(
        lambda at, other: VALID[:at] + other + VALID[at + 1 :],
        st.integers(0, len(VALID)),
        st.binary(max_size=9),
    )
)
def test_p7_any_frame_decodes_to_a_chunk_or_is_rejected(frame):
    try:
        (chunk,) = decode(frame)
    except (errors.PeerMisbehaved, errors.DeltaUnusable):
        return
    assert 0 < len(chunk) <= SEGMENT_MAXIMUM


@pytest.mark.parametrize(
    'ref',
    [
        BaseSlice(2, 0, 1),
        BaseSlice(-1, 0, 1),
        BaseSlice(0, len(OLD.data), 1),
        BaseSlice(0, 0, 1, number=1),
        BaseSlice(0, 0, 100, cluster_bits=1),
    ],
)
def test_p7_a_reference_outside_the_requested_bases_is_rejected(ref):
    delta = deltas.encode_delta(b'x', [b'one'])
    with pytest.raises(errors.PeerMisbehaved, match='outside the bases named'):
        decode(encode_frame([DataPiece(delta, (ref,))]))


def _run_of_zeros(slices, size=SLICE_BYTES):
    checksum = zlib.crc32(qcow2.deflate(bytes(slices * size), 21))
    return RunPiece(0, 1, Run(21, checksum, [Delta(bytes(size))] * slices))


EXCESSIVE = {
    'bases': lambda: [
        DataPiece(
            deltas.encode_delta(b'x', [b'one']),
            (BaseSlice(0, 0, 1),) * (deltas.BASES + 1),
        )
    ],
    'pieces': lambda: [DataPiece(b'x')] * 129,
    'chunk size': lambda: [DataPiece(bytes(SLICE_BYTES))] * 9,
    'run size': lambda: [_run_of_zeros(17)],
    'inflated size': lambda: [_run_of_zeros(16)] * 4,
    'short slices': lambda: [_run_of_zeros(2, size=1)],
}


@pytest.mark.parametrize('pieces', EXCESSIVE.values(), ids=EXCESSIVE)
def test_p7_a_frame_that_exceeds_a_limit_is_rejected(pieces):
    with pytest.raises(errors.PeerMisbehaved):
        FrameDecoder([OLD]).decode(encode_frame(pieces()))


def test_a_missing_base_is_not_blamed_on_the_provider():
    with pytest.raises(errors.DeltaUnusable):
        decode(encode_frame([DataPiece(b'x', (BaseSlice(1, 0, 1),))]))


def test_p7_a_small_frame_cannot_demand_unbounded_reads_of_a_base():
    empty = deltas.encode_delta(b'', [b'base'])
    pieces = [
        DataPiece(empty, (BaseSlice(0, offset, qcow2.MAX_RUN_BYTES),))
        for offset in range(127)
    ]
    decoder = FrameDecoder([File(bytes(3 << 20))])
    with pytest.raises(errors.DeltaUnusable, match='too much'):
        decoder.decode(encode_frame([*pieces, DataPiece(b'chunk')]))
