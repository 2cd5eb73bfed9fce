# SPDX-License-Identifier: Apache-2.0
"""Random seeds for generated tests.

Without ``GLANCE_GEO_TEST_SEED``, each test has its own fixed seed, so results
are reproducible. The value ``fresh`` draws a new seed for every test, as the
long suite does. A number is used as the seed of all tests, to repeat a
failure. The seed is printed with the failure. Hypothesis follows the same
variable (``tests/conftest.py``).
"""

import os
import random
import zlib

VARIABLE = 'GLANCE_GEO_TEST_SEED'
FRESH = 'fresh'


def given():
    """Return the value of the seed variable, or None for fixed seeds."""
    return os.environ.get(VARIABLE) or None


def seed_of(name):
    """Print and return the seed for a test name."""
    setting = given()
    if setting is None:
        seed = zlib.crc32(name.encode())
    elif setting == FRESH:
        seed = random.SystemRandom().getrandbits(32)
    else:
        seed = int(setting)
    print(f'{VARIABLE}={seed}')
    return seed


def examples(fixed, other):
    """Return how many examples an expensive test generates.

    :param fixed: the number with fixed seeds, which repeat the same examples
    :param other: the number with any other seed, as in the long suite
    """
    return fixed if given() is None else other
