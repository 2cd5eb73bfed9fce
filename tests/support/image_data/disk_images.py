# SPDX-License-Identifier: Apache-2.0
"""Generate compressible text for disk images."""

import random


def text_of(size, seed=1):
    rng = random.Random(seed)
    words = [rng.randbytes(4).hex() for _ in range(500)]
    return ' '.join(rng.choices(words, k=size // 8)).encode()[:size]
