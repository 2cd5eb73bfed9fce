# SPDX-License-Identifier: Apache-2.0
"""Placement under faults (P1 to P4, P7, P8).

Clients create, place, read and delete images at all sites. Acknowledged
changes must converge and replicas must match the policies.
``placement_rounds`` defines the workload and checks, and ``placement_faults``
the faults. Each fault runs once with real processes; ``tests/model``
repeats the faults with many seeds.
"""

import pytest

from tests.faults.placement_faults import ALL, disk_full, restored, two_decide
from tests.faults.placement_rounds import Round, Sites
from tests.faults.real_sites import ReusableSites

pytestmark = pytest.mark.system


@pytest.fixture(scope='module')
def kept(tmp_path_factory):
    sites = ReusableSites(tmp_path_factory, Sites)
    yield sites
    sites.stop()


def _run_rounds(kept, rng, rounds, fault):
    for number in range(rounds):
        seed = rng.getrandbits(32)
        print(f'Round {number + 1}, seed {seed}: {fault.__name__}')
        Round(kept.get(), seed, 9 if rounds == 1 else 15).run(fault)


@pytest.mark.parametrize('fault', ALL, ids=lambda fault: fault.__name__)
def test_images_are_placed_while_something_fails(kept, rng, fault):
    if fault is disk_full and not kept.get().has_disk:
        pytest.skip('mounting a tmpfs needs root')
    _run_rounds(kept, rng, 1, fault)


@pytest.mark.long
def test_images_are_placed_while_two_homes_decide(kept, rng):
    _run_rounds(kept, rng, 1, two_decide)


@pytest.mark.long
def test_images_are_placed_while_sites_are_restored(kept, rng):
    """The simulation has no backups, so this fault is repeated here."""
    _run_rounds(kept, rng, 10, restored)
