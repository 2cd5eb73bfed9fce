# SPDX-License-Identifier: Apache-2.0
"""Estimates of how similar two images are, and the search for similar data."""

import random

from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.images import similarity

names = st.sets(st.binary(min_size=32, max_size=32), max_size=60)


@given(names, names)
def test_the_fraction_is_exact_for_few_chunks(some, others):
    fraction = similarity.shared_fraction(
        similarity.sketch([some]), similarity.sketch([others, some & others])
    )
    assert fraction == (len(some & others) / len(some) if some else 0.0)


@given(st.integers(0, 2**32), st.integers(0, 10), st.integers(1, 5))
def test_any_part_of_a_large_image_approximates_the_fraction(
    seed, tenths, parts
):
    rng = random.Random(seed)
    other = [rng.randbytes(32) for _ in range(4_000)]
    image = [
        rng.choice(other) if rng.random() * 10 < tenths else rng.randbytes(32)
        for _ in range(4_000 // parts)
    ]
    fraction = similarity.shared_fraction(
        similarity.sketch([image]),
        similarity.sketch([other[:1500], other[1500:]]),
    )
    assert abs(fraction - tenths / 10) < 0.35


def index_of(chunks):
    index = similarity.SimilarityIndex(sum(map(len, chunks)))
    for number, data in enumerate(chunks):
        index.add(number, data)
    return index


@given(st.integers(0, 2**32), st.integers(0, 24), st.integers(0, 31))
def test_p5_a_modified_chunk_matches_its_original(seed, changes, number):
    rng = random.Random(seed)
    chunks = [rng.randbytes(32768) for _ in range(32)]
    changed = bytearray(chunks[number])
    for _ in range(changes):
        at = rng.randrange(len(changed))
        if rng.random() < 0.5:
            changed[at] ^= 1 << rng.randrange(8)
        else:
            changed[at:at] = rng.randbytes(rng.randrange(40))
    assert list(next(index_of(chunks).find(bytes(changed)))) == [number]


def test_unrelated_data_matches_nothing(rng):
    index = index_of([rng.randbytes(32768)])
    assert not any(index.find(rng.randbytes(32768)))
    assert not any(index.find(b''))
