# SPDX-License-Identifier: Apache-2.0
"""P4: version vectors do not grow with each boot or restore, and never cover a
write that the site lacks.
"""

import itertools

import pytest

from glance_geo.core.records import vectors
from glance_geo.core.topology import (
    incarnation_order,
    incarnation_site,
    next_incarnation,
    pruned_key,
)
from tests.support.records.audits import audit
from tests.support.records.sealing import (
    SITES,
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
from tests.support.records.stored_records import digest_of
from tests.support.records.sync import Peer


def identity(record):
    return record.creation.nonce if record.creation else record.key


def check_pruned(stores):
    """Assert that a site which has pruned an incarnation has all its writes
    that exist at any site.
    """
    incarnations = {store.replication.incarnation for store in stores.values()}
    for store in stores.values():
        vector = store.replication.vector()
        # A record that lost a collision has another key at a site that has
        # seen the collision, so records are matched by their creation.
        seen = {
            identity(local_record): local_record.seen
            for local_record in store.everything()
        }
        for other in stores.values():
            for record in other.everything():
                local_context = seen.get(identity(record), {})
                for name, number in record.seen.items():
                    if vector.get(name) != vectors.PRUNED:
                        continue
                    assert name not in incarnations
                    assert local_context.get(name, 0) >= number, (
                        store.site,
                        other.site,
                        record.key,
                        name,
                    )


def has_abandoned_incarnation(store):
    """Return whether a restore took the site back to before an incarnation.

    Incarnations are pruned in order, so such an incarnation stays in the
    vectors until later boots of the site have passed its order.
    """
    return any(
        name != store.replication.incarnation
        and incarnation_site(name) == store.site
        and (incarnation_order(name) or 0)
        >= incarnation_order(store.replication.incarnation)
        for name in store.replication.vector()
    )


def boot_past_abandoned_incarnations(stores):
    for store in stores.values():
        while has_abandoned_incarnation(store):
            store.rollbacks.renew_incarnation()
            sync_stores(stores, rounds=8)
            check_pruned(stores)


def run_random_history(stores, rng, restores):
    """Let sites write, boot, pull, gossip and be restored, in any order.

    :returns: whether a restored site wrote under an incarnation whose order it
        had pruned before the restore; only an audit always finds that write
    """
    actions = ['write', 'write', 'boot', 'bring', 'bring', 'bring', 'gossip']
    snapshots = {name: snapshot(store) for name, store in stores.items()}
    last_pruned = dict.fromkeys(stores, 0)
    needs_audit = False
    for _ in range(rng.randint(20, 120)):
        action = rng.choice([*actions, *(['put back', 'leak'] * restores)])
        site, other = rng.sample(list(stores), 2)
        store = stores[site]
        if action == 'write' and not store.replication.stale_reason:
            write(store, f'i{rng.randint(0, 4)}', f'{rng.random()}')
            order = incarnation_order(store.replication.incarnation)
            needs_audit |= order <= last_pruned[site]
        if action == 'boot':
            store.rollbacks.renew_incarnation()
        if action == 'bring':
            pull_unless_retired(stores, site, other)
        if action == 'gossip':
            gossip(stores, site, other)
        if action == 'leak':
            leak(stores, site, other, f'image/i{rng.randint(0, 4)}')
        if action == 'put back' and rng.random() < 0.3:
            last_pruned[site] = max(
                last_pruned[site],
                store.replication.vector().get(pruned_key(site), 0),
            )
            restore_snapshot(stores, site, snapshots[site])
            store = stores[site]
            store.rollbacks.renew_incarnation()
        if rng.random() < 0.1:
            snapshots[site] = snapshot(store)
        if not restores:
            check_pruned(stores)
    return needs_audit


@pytest.mark.parametrize('restores', (False, True))
def test_p4_vectors_do_not_grow_with_boots(rng, restores):
    for _ in range(20):
        stores = sites(*SITES[: rng.randint(2, 4)])
        needs_audit = run_random_history(stores, rng, restores)
        sync_stores(stores, rounds=8)
        if needs_audit:
            for store, peer in itertools.permutations(stores.values(), 2):
                audit(store, Peer(peer))
            sync_stores(stores, rounds=8)
        check_pruned(stores)
        if restores:
            boot_past_abandoned_incarnations(stores)
        assert not pending_transfers(stores)
        assert len({repr(digest_of(store)) for store in stores.values()}) == 1
        for store in stores.values():
            per_site = [
                incarnation_site(name) for name in store.replication.vector()
            ]
            assert max(map(per_site.count, per_site)) <= 2, (
                store.replication.vector()
            )


def test_p4_an_incarnation_in_no_vector_is_not_pruned_too_early():
    """A restore loses an incarnation of which one peer has a single write."""
    stores = sites('paris', 'rennes')
    backup = snapshot(stores['paris'])
    stores['paris'].rollbacks.renew_incarnation()
    write(stores['paris'], 'i0')
    leak(stores, 'rennes', 'paris', 'image/i0')
    restore_snapshot(stores, 'paris', backup)
    for _ in range(2):
        stores['paris'].rollbacks.renew_incarnation()
    for _ in range(8):  # paris does not pull, so the write stays at rennes
        pull_unless_retired(stores, 'rennes', 'paris')
        gossip(stores, 'paris', 'rennes')
        gossip(stores, 'rennes', 'paris')
    sync_stores(stores, rounds=8)
    assert stores['paris'].get('image', 'i0')
    check_pruned(stores)
    assert not pending_transfers(stores)


def test_p4_a_round_from_before_a_restore_prunes_no_later_incarnation():
    stores = sites('paris', 'rennes')
    sync_stores(stores, rounds=8)  # no round is in progress afterwards
    stores['paris'].rollbacks.renew_incarnation()
    pull_unless_retired(stores, 'rennes', 'paris')
    finished = stores['rennes'].rounds.join_round(
        stores['paris'].rounds.join_round(None, begin=True)
    )
    backup = snapshot(stores['paris'])
    write(stores['paris'], 'i0')
    pull_unless_retired(stores, 'rennes', 'paris')
    restore_snapshot(stores, 'paris', backup)
    stores['paris'].rollbacks.renew_incarnation()
    stores['paris'].rounds.join_round(finished, 'rennes')
    sync_stores(stores, rounds=8)
    assert stores['paris'].get('image', 'i0')
    check_pruned(stores)


def test_p4_the_current_incarnation_is_never_pruned():
    """This holds even if a peer invents a later incarnation; otherwise new
    writes would count as seen at all sites.
    """
    stores = sites(*SITES[:2])
    site = stores[SITES[0]]
    write(site, 'i0', 'x')
    former = site.replication.incarnation
    site.rollbacks.renew_incarnation()
    write(site, 'i1', 'x')
    later = f'{SITES[0]}.9-{0:012x}'
    for store in stores.values():
        store.replication.advance({later: 1})
    sync_stores(stores, rounds=8)
    assert site.replication.vector().get(former) == vectors.PRUNED
    check_pruned(stores)


def test_a_vector_covers_all_writes_of_pruned_incarnations():
    one, two, three = (next_incarnation('paris', order) for order in range(3))
    vector = vectors.Vector({'paris.': 2, three: 7, 'lyon.0af': 4})
    assert vector.get(one) == vector.get(two) == vectors.PRUNED
    assert (vector.get(three), vector.get('lyon.0af')) == (7, 4)
    assert vectors.join_vectors({one: 5, two: 6}, vector) == vector
    assert vectors.ended_incarnations({one: 5, two: 6, three: 7}) == {
        'paris': {one: 5, two: 6}
    }
