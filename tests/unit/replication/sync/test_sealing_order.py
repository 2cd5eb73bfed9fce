# SPDX-License-Identifier: Apache-2.0
"""P4: an incarnation is sealed once all its writes have arrived, in any
order.
"""

import pytest

from glance_geo.replication.cluster import retirement
from tests.support.harness import seeds
from tests.support.records.sealing import (
    SITES,
    check_sealed,
    gossip,
    leak,
    pending_transfers,
    pull_unless_retired,
    restore_snapshot,
    sites,
    snapshot,
    sync_stores,
    write,
)


@pytest.mark.parametrize('ends', ('restored', 'retired'))
def test_p4_a_sealed_incarnation_is_fully_replicated(rng, ends):
    """Random histories: the writes of paris reach the other sites partially,
    paris is restored or retired, and pulls and gossip continue in any order.
    """
    for _ in range(seeds.examples(12, 30)):
        stores = sites(
            *SITES[: rng.randint(2 if ends == 'restored' else 3, 4)]
        )
        paris, others = stores['paris'], list(stores)[1:]
        backup = snapshot(paris)
        for number in range(rng.randint(1, 6)):
            write(paris, f'i{rng.randint(0, 3)}', f'{number}')
            for key in {record.key for record in paris.list('image')}:
                if rng.random() < 0.4:
                    leak(stores, rng.choice(others), 'paris', key)
        old = paris.replication.incarnation
        if ends == 'restored':
            restore_snapshot(stores, 'paris', backup)
            stores['paris'].rollbacks.renew_incarnation()
        else:
            retirement.retire(stores['rennes'], 'paris', 'rennes', force=True)
        for _ in range(rng.randint(0, 40)):
            to, source = rng.sample(list(stores), 2)
            rng.choice((pull_unless_retired, pull_unless_retired, gossip))(
                stores, to, source
            )
            check_sealed(stores)
        for _ in range(2):
            for to in stores:
                for source in stores:
                    if to != source:
                        gossip(stores, to, source)
            sync_stores(stores, rounds=3)
            check_sealed(stores)
        assert not pending_transfers(stores), (old, pending_transfers(stores))
