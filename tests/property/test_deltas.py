# SPDX-License-Identifier: Apache-2.0
"""Delta encoding of chunks against similar base chunks."""

import random

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.images import deltas
from glance_geo.core.images.chunker import MAXIMUM

chunks = st.binary(max_size=4096)


@given(chunks, st.lists(chunks, min_size=1, max_size=deltas.BASES))
def test_p2_delta_round_trip(data, bases):
    assert deltas.decode_delta(deltas.encode_delta(data, bases), bases) == data


@given(st.integers(0, 2**32), st.integers(0, 24), st.integers(0, 31))
def test_p5_a_modified_chunk_matches_its_base_and_has_a_small_delta(
    seed, changes, which
):
    rng = random.Random(seed)
    base_chunks = {bytes([n]) * 32: rng.randbytes(32768) for n in range(32)}
    index = deltas.SimilarityIndex()
    index.allocate(32 * 32768)
    for name, data in base_chunks.items():
        index.add(name, data)
    name = bytes([which]) * 32
    changed = bytearray(base_chunks[name])
    for _ in range(changes):
        at = rng.randrange(len(changed))
        if rng.random() < 0.5:
            changed[at] ^= 1 << rng.randrange(8)
        else:
            changed[at:at] = rng.randbytes(rng.randrange(40))
    matches = index.find(bytes(changed))
    assert matches[0] == name
    delta = deltas.encode_delta(
        changed, [base_chunks[match] for match in matches]
    )
    assert len(delta) < 200 + 80 * changes


def test_an_unrelated_chunk_matches_no_base():
    index = deltas.SimilarityIndex()
    index.allocate(32 * 32768)
    index.add(b'a' * 32, random.Random(1).randbytes(32768))
    assert index.find(random.Random(2).randbytes(32768)) == []
    assert index.find(b'') == []


INVALID = {
    'too long': zstandard.compress(bytes(MAXIMUM + 1)),
    'no length': zstandard.ZstdCompressor(write_content_size=False).compress(
        b'x'
    ),
    'wrong magic number': b'x' + deltas.encode_delta(b'x', [b'base'])[1:],
    'another base': deltas.encode_delta(
        bytes(range(256)), [bytes(range(256))]
    ),
}


@pytest.mark.parametrize('delta', INVALID.values(), ids=INVALID)
def test_p7_invalid_deltas_are_rejected(delta):
    with pytest.raises(errors.PeerMisbehaved):
        deltas.decode_delta(delta, [b'base'])


@given(st.binary(min_size=1, max_size=200))
def test_p7_a_truncated_delta_is_rejected(data):
    delta = deltas.encode_delta(data, [b'base'])
    for length in range(len(delta)):
        with pytest.raises(errors.PeerMisbehaved):
            deltas.decode_delta(delta[:length], [b'base'])
