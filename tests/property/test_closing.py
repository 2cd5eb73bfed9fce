# SPDX-License-Identifier: Apache-2.0
"""P4: an incarnation is closed once all of it is here, in whatever order."""

import pytest

from glance_geo.replication.cluster import retirement
from tests.support.sealing import (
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
def test_p4_what_is_closed_is_here_whole(rng, ends):
    """Generated: writes of paris reach the others in pieces, paris is put
    back or retired, and pulls and gossip go on in any order."""
    for _ in range(30):
        made = sites(*SITES[: rng.randint(2 if ends == 'restored' else 3, 4)])
        paris, others = made['paris'], list(made)[1:]
        kept = snapshot(paris)
        for number in range(rng.randint(1, 6)):
            write(paris, f'i{rng.randint(0, 3)}', f'{number}')
            for key in {record.key for record in paris.list('image')}:
                if rng.random() < 0.4:
                    leak(made, rng.choice(others), 'paris', key)
        old = paris.incarnation
        if ends == 'restored':
            restore_snapshot(made, 'paris', kept)
            made['paris'].renew_incarnation()
        else:
            retirement.retire(made['rennes'], 'paris', 'rennes', force=True)
        for _ in range(rng.randint(0, 40)):
            to, source = rng.sample(list(made), 2)
            rng.choice((pull_unless_retired, pull_unless_retired, gossip))(
                made, to, source
            )
            check_sealed(made)
        for _ in range(2):
            for to in made:
                for source in made:
                    if to != source:
                        gossip(made, to, source)
            sync_stores(made, rounds=3)
            check_sealed(made)
        assert not pending_transfers(made), (old, pending_transfers(made))
