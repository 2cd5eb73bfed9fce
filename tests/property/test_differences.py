# SPDX-License-Identifier: Apache-2.0
"""Chunks that come as the difference from others."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.images import deltas
from glance_geo.core.images.chunker import MAXIMUM
from glance_geo.replication.rpc import delta_frames


class Base:
    """An image of one table."""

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


def joined(*frames):
    return list(delta_frames.DeltaFrameReader(frames, BASES))


@given(st.lists(st.tuples(chunks, st.integers(0, deltas.BASES))))
def test_p2_chunks_come_back_from_their_frames(wanted):
    places = [(0, 1, 1), (1, 1, 0)]
    frames = [b'']
    for data, count in wanted:
        told = places[:count]
        if told:
            bases = [BASES[which].read(*at) for which, *at in told]
            data = deltas.encode_delta(data, bases)
        frames.append(delta_frames.frame(data, told))
    assert joined(*frames) == [b'', *(data for data, _ in wanted)]


@given(st.binary(min_size=1, max_size=100))
def test_p7_whatever_a_frame_has_it_is_a_chunk_or_refused(frame):
    try:
        (found,) = joined(frame)
    except (errors.PeerMisbehaved, errors.DeltaBaseMissing):
        return
    assert len(found) <= MAXIMUM


@pytest.mark.parametrize('place', [(2, 1, 0), (0, 2, 0), (0, 1, 2)])
def test_p7_nothing_is_told_by_what_was_not_named(place):
    delta = deltas.encode_delta(b'x', [b'one'])
    with pytest.raises(errors.PeerMisbehaved, match='outside the bases named'):
        joined(delta_frames.frame(delta, [place]))


def test_p7_nor_by_more_chunks_than_help():
    delta = deltas.encode_delta(b'x', [b'one'])
    with pytest.raises(errors.PeerMisbehaved, match='too many'):
        joined(delta_frames.frame(delta, [(0, 1, 0)] * (deltas.BASES + 1)))


def test_a_base_that_went_is_no_fault_of_the_provider():
    with pytest.raises(errors.DeltaBaseMissing):
        joined(delta_frames.frame(b'x', [(1, 1, 1)]))
