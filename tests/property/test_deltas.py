# SPDX-License-Identifier: Apache-2.0
"""Chunks as differences from others."""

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
def test_p2_a_chunk_comes_back_from_its_difference(data, bases):
    assert deltas.decode_delta(deltas.encode_delta(data, bases), bases) == data


@given(st.integers(0, 2**32), st.integers(0, 24), st.integers(0, 31))
def test_p5_a_chunk_that_changed_is_found_and_small(seed, changes, which):
    rng = random.Random(seed)
    known = {bytes([n]) * 32: rng.randbytes(32768) for n in range(32)}
    resemblance = deltas.SimilarityIndex(32)
    for name, data in known.items():
        resemblance.add(name, data)
    name = bytes([which]) * 32
    changed = bytearray(known[name])
    for _ in range(changes):
        at = rng.randrange(len(changed))
        if rng.random() < 0.5:
            changed[at] ^= 1 << rng.randrange(8)
        else:
            changed[at:at] = rng.randbytes(rng.randrange(40))
    found = resemblance.find(bytes(changed))
    assert found[0] == name
    delta = deltas.encode_delta(changed, [known[each] for each in found])
    assert len(delta) < 200 + 80 * changes


def test_what_resembles_nothing_is_said_to():
    resemblance = deltas.SimilarityIndex(32)
    resemblance.add(b'a' * 32, random.Random(1).randbytes(32768))
    assert resemblance.find(random.Random(2).randbytes(32768)) == []
    assert resemblance.find(b'') == []


@given(st.binary(max_size=200))
def test_p7_bytes_that_are_no_difference_are_refused(delta):
    try:
        deltas.decode_delta(delta, [b'base'])
    except errors.PeerMisbehaved:
        pass


@pytest.mark.parametrize(
    'delta',
    [
        zstandard.ZstdCompressor().compress(bytes(MAXIMUM + 1)),
        zstandard.ZstdCompressor(write_content_size=False).compress(b'x'),
    ],
    ids=['too long', 'of no length'],
)
def test_p7_a_difference_inflates_to_no_more_than_a_chunk(delta):
    with pytest.raises(errors.PeerMisbehaved):
        deltas.decode_delta(delta, [b'base'])
