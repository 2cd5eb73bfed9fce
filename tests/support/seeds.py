# SPDX-License-Identifier: Apache-2.0
"""What generated tests are made from.

The environment alone decides. Without ``GLANCE_GEO_TEST_SEED`` every test is
generated from the same seed each time, its own: nothing fails on a day when
nothing changed. ``fresh`` draws a new one for every test, as the long suite
does; a number is the seed of all, to run again what failed. The seed is shown
with the failure. Hypothesis follows (``tests/conftest.py``).
"""

import os
import random
import zlib

VARIABLE = 'GLANCE_GEO_TEST_SEED'
FRESH = 'fresh'


def given():
    """Return what the environment says; None: the same each time."""
    return os.environ.get(VARIABLE) or None


def seed_of(name):
    """Return the seed of what has a name, and show it."""
    said = given()
    if said is None:
        seed = zlib.crc32(name.encode())
    elif said == FRESH:
        seed = random.SystemRandom().getrandbits(32)
    else:
        seed = int(said)
    print(f'{VARIABLE}={seed}')
    return seed
