# SPDX-License-Identifier: Apache-2.0
"""Data from a peer is bounded and validated before use (P7)."""

import tracemalloc

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.images.compression import StoredChunk
from glance_geo.core.transfer import encoding
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.wsgi import WSGIResponse


def pieces(data, size):
    return [data[i : i + size] for i in range(0, len(data), size)]


@given(
    st.lists(st.binary(max_size=5000), max_size=10),
    st.binary(max_size=100),
    st.integers(1, 4000),
    st.integers(1, 12),
)
def test_round_trip(items, last, size, level):
    stream = b''.join(framing.frames(items, last, level))
    reader = framing.FrameReader(pieces(stream, size), 5000)
    assert list(reader) == items and reader.last == last


@given(st.integers(0, 400))
def test_a_stream_cut_anywhere_is_noticed(cut):
    stream = b''.join(framing.frames([bytes(range(200)), b'x' * 50], b'end'))
    reader = framing.FrameReader([stream[: min(cut, len(stream) - 5)]], 5000)
    with pytest.raises((errors.Unreachable, errors.PeerMisbehaved)):
        list(reader)


def test_oversized_frame_is_rejected_before_it_is_read():
    stream = b''.join(framing.frames([bytes(10_000_000)], b''))
    assert len(stream) < 10_000
    with pytest.raises(errors.PeerMisbehaved, match='10000000'):
        list(framing.FrameReader([stream], 1000))


def test_a_window_that_is_too_large_is_refused():
    plain = (
        zstandard.ZstdDecompressor()
        .decompressobj()
        .decompress(b''.join(framing.frames([b'x'], b'end')))
    )

    def read(window_log):
        parameters = zstandard.ZstdCompressionParameters(window_log=window_log)
        stream = zstandard.ZstdCompressor(
            compression_params=parameters
        ).compressobj()
        data = stream.compress(plain) + stream.flush()
        return list(framing.FrameReader([data], 100))

    assert read(22) == [b'x']
    with pytest.raises(errors.PeerMisbehaved):
        read(27)


@pytest.mark.parametrize(
    'data', [b'', b'\xc1', b'\xdf\xff\xff\xff\xff', b'\xa5ab']
)
def test_invalid_message_is_rejected(data):
    with pytest.raises(errors.PeerMisbehaved):
        framing.unpack(data)


@pytest.mark.parametrize('empty', [b'\x90', b'\x80'])
def test_a_message_does_not_grow_when_it_is_unpacked(empty):
    count = 3_000_000
    data = b'\xdd' + count.to_bytes(4, 'big') + empty * count
    tracemalloc.start()
    try:
        with pytest.raises(errors.PeerMisbehaved, match='too many'):
            framing.unpack(data)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 48 << 20


def test_a_burst_does_not_make_a_link_seem_faster_than_it_is():
    """Otherwise a 100 Mbit/s link would not use delta encoding."""
    link = encoding.LinkEstimate()
    link.record_transfer(36_000_000, 3.0, False)
    for is_least in (False, True, True):
        link.record_transfer(400_000, 0.01, is_least)
    assert 12e6 < link.rate < 13e6 < encoding.FAST_LINK_RATE
    link.record_transfer(3_000_000, 3.0, False)
    assert link.rate < 6e6


def test_the_level_of_compression_follows_the_link():
    assert [
        encoding.level_for(rate)
        for rate in (None, 100e6, 30e6, 20e6, 12e6, 2e6, 100e3)
    ] == [3, 1, 1, 4, 6, 9, 12]


@pytest.mark.parametrize('size', [1, 3, 4, 5, 1000])
def test_stored_chunks_read_back_from_pieces_of_any_size(size):
    chunks = [StoredChunk(0, b'plain', 5), b'', StoredChunk(1, b'short', 50)]
    items = [chunk and framing.stored_frame(chunk) for chunk in chunks]
    stream = b''.join(framing.stored_frames(items, b'end'))

    def reader_of(data):
        reader = framing.FrameReader(pieces(data, size), 100)
        reader.accepts_stored = True
        return reader

    reader = reader_of(stream)
    assert list(framing.ChunkFrameReader(reader, ())) == chunks
    assert (reader.last, reader.received) == (b'end', len(stream))
    for length in range(len(stream)):
        with pytest.raises((errors.Unreachable, errors.PeerMisbehaved)):
            list(reader_of(stream[:length]))


def test_stored_chunks_are_rejected_unless_they_were_requested():
    with pytest.raises(errors.PeerMisbehaved):
        list(framing.FrameReader(framing.stored_frames([b'x'], b''), 100))


def test_a_second_iteration_continues_after_the_first():
    reader = framing.FrameReader(framing.frames([b'a', b'b'], b'end'), 100)
    assert next(iter(reader)) == b'a'
    assert list(reader) == [b'b'] and reader.last == b'end'


def test_a_batch_has_the_stored_chunks_that_have_arrived():
    """On a slow link, no chunk may wait for the rest of a batch."""
    items = [framing.stored_frame(StoredChunk(0, b'x' * 91, 91))] * 10
    stream = b''.join(framing.stored_frames(items, b'end'))
    reader = framing.FrameReader([stream[:350], stream[350:]], 100)
    reader.accepts_stored = True
    assert [
        (len(batch), reader.received)
        for batch in framing.ChunkFrameReader(reader, ()).batches()
    ] == [(3, 350), (7, len(stream))]


def test_a_flush_sends_the_items_before_the_next_one_is_produced():
    items = iter([b'first', b'second'])
    stream = framing.frames(items, b'', is_flush_due=lambda: True)
    response = WSGIResponse(lambda environ, start: stream, {})
    decompressor = zstandard.ZstdDecompressor().decompressobj()
    assert decompressor.decompress(response.first).endswith(b'first')
    assert list(items) == [b'second']
