# SPDX-License-Identifier: Apache-2.0
"""Frames that carry chunks as deltas against base chunks."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.images import deltas
from glance_geo.core.images.chunker import MAXIMUM
from glance_geo.replication.rpc import framing


class Base:
    """Fake base image with one chunk table."""

    image, manifest = 'image', b'm' * 32

    def __init__(self, chunks):
        self.chunks = chunks

    def read(self, table, index):
        if table != 1:
            raise IndexError(table)
        if self.chunks[index] is None:
            raise errors.ChunkMissing('it went')
        return self.chunks[index]


chunks = st.binary(min_size=1, max_size=500)
BASES = [Base([b'one', b'two' * 100]), Base([b'three' * 50, None])]


def decode_frames(*frames):
    stream = framing.frames(frames, b'')
    reader = framing.FrameReader(stream, framing.BLOB_MAXIMUM)
    return list(framing.ChunkFrameReader(reader, BASES))


@given(st.lists(st.tuples(chunks, st.integers(0, deltas.BASES))))
def test_p2_delta_frames_round_trip(wanted):
    positions = [(0, 1, 1), (1, 1, 0)]
    frames = [b'']
    for data, count in wanted:
        base_positions = positions[:count]
        if base_positions:
            bases = [BASES[which].read(*at) for which, *at in base_positions]
            data = deltas.encode_delta(data, bases)
        frames.append(framing.delta_frame(data, base_positions))
    assert decode_frames(*frames) == [b'', *(data for data, _ in wanted)]


@given(st.binary(min_size=1, max_size=100))
def test_p7_any_frame_decodes_to_a_chunk_or_is_rejected(frame):
    try:
        (chunk,) = decode_frames(frame)
    except (errors.PeerMisbehaved, errors.DeltaBaseMissing):
        return
    assert len(chunk) <= MAXIMUM


@pytest.mark.parametrize('place', [(2, 1, 0), (0, 2, 0), (0, 1, 2)])
def test_p7_a_reference_outside_the_requested_bases_is_rejected(place):
    delta = deltas.encode_delta(b'x', [b'one'])
    with pytest.raises(errors.PeerMisbehaved, match='outside the bases named'):
        decode_frames(framing.delta_frame(delta, [place]))


def test_p7_a_frame_with_too_many_bases_is_rejected():
    delta = deltas.encode_delta(b'x', [b'one'])
    with pytest.raises(errors.PeerMisbehaved, match='too many'):
        decode_frames(
            framing.delta_frame(delta, [(0, 1, 0)] * (deltas.BASES + 1))
        )


def test_a_missing_base_is_not_blamed_on_the_provider():
    with pytest.raises(errors.DeltaBaseMissing):
        decode_frames(framing.delta_frame(b'x', [(1, 1, 1)]))
