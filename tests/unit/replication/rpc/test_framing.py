# SPDX-License-Identifier: Apache-2.0
"""Data from a peer is bounded and validated before use (P7)."""

import tracemalloc

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.wsgi import WSGIResponse


def pieces(data, size):
    return [data[i : i + size] for i in range(0, len(data), size)]


@given(
    st.lists(st.binary(max_size=5000), max_size=10),
    st.binary(max_size=100),
    st.integers(1, 4000),
)
def test_round_trip(items, last, size):
    stream = b''.join(framing.frames(items, last))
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


def test_a_second_iteration_continues_after_the_first():
    reader = framing.FrameReader(framing.frames([b'a', b'b'], b'end'), 100)
    assert next(iter(reader)) == b'a'
    assert list(reader) == [b'b'] and reader.last == b'end'


def test_a_flush_sends_the_items_before_the_next_one_is_produced():
    items = iter([b'first', b'second'])
    stream = framing.frames(items, b'', is_flush_due=lambda: True)
    response = WSGIResponse(lambda environ, start: stream, {})
    decompressor = zstandard.ZstdDecompressor().decompressobj()
    assert decompressor.decompress(response.first).endswith(b'first')
    assert list(items) == [b'second']
