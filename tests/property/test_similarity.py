# SPDX-License-Identifier: Apache-2.0
"""Sketches estimate the fraction of chunks that two images share."""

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
