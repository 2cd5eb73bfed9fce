# SPDX-License-Identifier: Apache-2.0
"""Transfers under faults (P1, P2, P5 to P8).

Clients get correct data or a clear error, and traffic and disk contents stay
within bounds. ``transfer_rounds`` defines the workload and checks, and
``transfer_faults`` the faults. Each fault runs once with real processes;
``test_simulated_transfers`` repeats the faults with many seeds.
"""

import pytest

from tests.faults.real_sites import ReusableSites
from tests.faults.transfer_faults import (
    ALL,
    OF_DISKS,
    OF_LINKS,
    OF_PEERS,
    killed,
)
from tests.faults.transfer_rounds import Round
from tests.faults.transfer_sites import Sites
from tests.support.polling import poll


@pytest.fixture(scope='module')
def kept(tmp_path_factory):
    sites = ReusableSites(tmp_path_factory, Sites)
    yield sites
    sites.stop()


def _run_rounds(kept, rng, rounds, choose):
    for number in range(rounds):
        seed, faults = rng.getrandbits(32), choose()
        names = ', '.join(fault.__name__ for fault in faults)
        print(f'Round {number + 1}, seed {seed}: {names}')
        Round(kept.get(), seed).run(*faults)


@pytest.mark.parametrize('fault', ALL, ids=lambda fault: fault.__name__)
def test_images_move_while_something_fails(kept, rng, fault):
    if fault in OF_DISKS and not kept.get().has_disk:
        pytest.skip('mounting a tmpfs needs root')
    _run_rounds(kept, rng, 1, lambda: [fault])


@pytest.mark.long
def test_images_move_while_several_things_fail(kept, rng):
    kinds = [OF_PEERS, OF_LINKS, [killed]]
    if kept.get().has_disk:
        kinds.append(OF_DISKS)

    def choose():
        some = rng.sample(kinds, rng.randrange(2, len(kinds) + 1))
        return [rng.choice(kind) for kind in some]

    _run_rounds(kept, rng, 10, choose)


def test_p8_nothing_is_left_of_images_that_are_deleted(kept, rng):
    """This includes leftovers from the faults of earlier tests."""
    _run_rounds(kept, rng, 1, lambda: [])

    def is_empty(site):
        site.collect()
        site.store.collect()  # the packs that glance-api wrote last
        return not (
            site.store.refs.all()
            or site.store.index.totals()[0]
            or site.store.pack_files()
        )

    for site in kept.get():
        assert poll(lambda its=site: is_empty(its), 60, 0.02), (
            site.name,
            site.store.refs.all(),
            site.store.index.totals(),
            site.store.pack_files(),
        )
