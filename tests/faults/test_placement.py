# SPDX-License-Identifier: Apache-2.0
"""P1 to P4, P7, P8: whatever fails while clients make, place, read and delete
images at all sites, what they were told is so in the end, and images are where
they should be.

``placement_rounds`` says what happens and what is looked at,
``placement_faults`` what fails.
"""

import pytest

from tests.faults.placement_faults import ALL, disk_full, two_decide
from tests.faults.placement_rounds import Round, Sites
from tests.faults.real_sites import KeptSites
from tests.support.tiers import variants

pytestmark = pytest.mark.system


@pytest.fixture(scope='module')
def kept(tmp_path_factory):
    made = KeptSites(tmp_path_factory, Sites)
    yield made
    made.stop()


def _let_strike(kept, rng, rounds, fault):
    for number in range(rounds):
        seed = rng.getrandbits(32)
        print(f'Round {number + 1}, seed {seed}: {fault.__name__}')
        Round(kept.get(), seed, 9 if rounds == 1 else 15).run(fault)


@pytest.mark.parametrize('rounds', variants((1, 10), (1,)))
@pytest.mark.parametrize('fault', ALL, ids=lambda fault: fault.__name__)
def test_images_are_placed_while_something_fails(kept, rng, fault, rounds):
    if fault is disk_full and not kept.get().has_disk:
        pytest.skip('mounting a tmpfs needs root')
    _let_strike(kept, rng, rounds, fault)


@pytest.mark.long
def test_images_are_placed_while_two_homes_decide(kept, rng):
    _let_strike(kept, rng, 10, two_decide)
