# SPDX-License-Identifier: Apache-2.0
"""P4: vectors do not grow with each boot and each restore, and say of no write
that it is here which is not."""

import itertools

import pytest

from glance_geo.core.records import vectors
from glance_geo.core.topology import (
    incarnation_order,
    incarnation_site,
    next_incarnation,
    pruned_key,
)
from glance_geo.replication.sync.anti_entropy import audit
from tests.property.sync import Peer
from tests.support.sealing import (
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


def identity(record):
    return record.creation.nonce if record.creation else record.key


def check_settled(made):
    """Whoever counts an incarnation as settled has all that any site has."""
    incarnations = {store.incarnation for store in made.values()}
    for store in made.values():
        mine = store.vector()
        # A record that lost a collision has another key at a site that has
        # seen the collision, so records are matched by their creation.
        seen = {identity(each): each.seen for each in store.everything()}
        for other in made.values():
            for record in other.everything():
                here = seen.get(identity(record), {})
                for name, number in record.seen.items():
                    if mine.get(name) != vectors.PRUNED:
                        continue
                    assert name not in incarnations
                    assert here.get(name, 0) >= number, (
                        store.site,
                        other.site,
                        record.key,
                        name,
                    )


def has_abandoned_incarnation(store):
    """Return whether a restore took the site back to before an incarnation.

    Incarnations are settled in order, so such an incarnation stays in the
    vectors until later boots of the site have passed its order.
    """
    return any(
        name != store.incarnation
        and incarnation_site(name) == store.site
        and (incarnation_order(name) or 0)
        >= incarnation_order(store.incarnation)
        for name in store.vector()
    )


def boot_past_abandoned_incarnations(made):
    for store in made.values():
        while has_abandoned_incarnation(store):
            store.renew_incarnation()
            sync_stores(made, rounds=8)
            check_settled(made)


def run_random_history(made, rng, restores):
    """Let sites write, boot, pull, gossip and be restored, in any order.

    :returns: whether a restored site wrote under an incarnation whose order it
        had settled before the restore; only an audit always finds that write
    """
    acts = ['write', 'write', 'boot', 'bring', 'bring', 'bring', 'gossip']
    kept = {name: snapshot(store) for name, store in made.items()}
    last_settled = dict.fromkeys(made, 0)
    needs_audit = False
    for _ in range(rng.randint(20, 120)):
        act = rng.choice([*acts, *(['put back', 'leak'] * restores)])
        site, other = rng.sample(list(made), 2)
        store = made[site]
        if act == 'write' and not store.stale_reason:
            write(store, f'i{rng.randint(0, 4)}', f'{rng.random()}')
            order = incarnation_order(store.incarnation)
            needs_audit |= order <= last_settled[site]
        if act == 'boot':
            store.renew_incarnation()
        if act == 'bring':
            pull_unless_retired(made, site, other)
        if act == 'gossip':
            gossip(made, site, other)
        if act == 'leak':
            leak(made, site, other, f'image/i{rng.randint(0, 4)}')
        if act == 'put back' and rng.random() < 0.3:
            last_settled[site] = max(
                last_settled[site], store.vector().get(pruned_key(site), 0)
            )
            restore_snapshot(made, site, kept[site])
            store = made[site]
            store.renew_incarnation()
        if rng.random() < 0.1:
            kept[site] = snapshot(store)
        if not restores:
            check_settled(made)
    return needs_audit


@pytest.mark.parametrize('restores', (False, True))
def test_p4_vectors_do_not_grow_with_boots(rng, restores):
    for _ in range(20):
        made = sites(*SITES[: rng.randint(2, 4)])
        needs_audit = run_random_history(made, rng, restores)
        sync_stores(made, rounds=8)
        if needs_audit:
            for store, peer in itertools.permutations(made.values(), 2):
                audit(store, Peer(peer))
            sync_stores(made, rounds=8)
        check_settled(made)
        if restores:
            boot_past_abandoned_incarnations(made)
        assert not pending_transfers(made)
        assert len({repr(store.digests()) for store in made.values()}) == 1
        for store in made.values():
            per_site = [incarnation_site(name) for name in store.vector()]
            assert max(map(per_site.count, per_site)) <= 2, store.vector()


def test_p4_an_incarnation_that_no_vector_names_is_not_settled_too_early():
    """A restore loses an incarnation of which one peer has a single write."""
    made = sites('paris', 'rennes')
    kept = snapshot(made['paris'])
    made['paris'].renew_incarnation()
    write(made['paris'], 'i0')
    leak(made, 'rennes', 'paris', 'image/i0')
    restore_snapshot(made, 'paris', kept)
    for _ in range(2):
        made['paris'].renew_incarnation()
    for _ in range(8):  # paris does not pull, so the write stays at rennes
        pull_unless_retired(made, 'rennes', 'paris')
        gossip(made, 'paris', 'rennes')
        gossip(made, 'rennes', 'paris')
    sync_stores(made, rounds=8)
    assert made['paris'].get('image', 'i0')
    check_settled(made)
    assert not pending_transfers(made)


def test_p4_a_round_from_before_a_restore_settles_no_later_incarnation():
    made = sites('paris', 'rennes')
    sync_stores(made, rounds=8)  # no round is in progress afterwards
    made['paris'].renew_incarnation()
    pull_unless_retired(made, 'rennes', 'paris')
    finished = made['rennes'].join_round(
        made['paris'].join_round(None, begin=True)
    )
    kept = snapshot(made['paris'])
    write(made['paris'], 'i0')
    pull_unless_retired(made, 'rennes', 'paris')
    restore_snapshot(made, 'paris', kept)
    made['paris'].renew_incarnation()
    made['paris'].join_round(finished, 'rennes')
    sync_stores(made, rounds=8)
    assert made['paris'].get('image', 'i0')
    check_settled(made)


def test_p4_the_present_name_is_never_settled():
    """Though a site made up a later one: what is written next would pass for
    seen everywhere."""
    made = sites(*SITES[:2])
    site = made[SITES[0]]
    write(site, 'i0', 'x')
    former = site.incarnation
    site.renew_incarnation()
    write(site, 'i1', 'x')
    later = f'{SITES[0]}.9-{0:012x}'
    for store in made.values():
        store.advance({later: 1})
    sync_stores(made, rounds=8)
    assert site.vector().get(former) == vectors.PRUNED
    check_settled(made)


def test_a_vector_says_of_what_is_settled_that_all_is_there():
    one, two, three = (next_incarnation('paris', order) for order in range(3))
    vector = vectors.Vector({'paris.': 2, three: 7, 'lyon.0af': 4})
    assert vector.get(one) == vector.get(two) == vectors.PRUNED
    assert (vector.get(three), vector.get('lyon.0af')) == (7, 4)
    assert vectors.join_vectors({one: 5, two: 6}, vector) == vector
    assert vectors.ended_incarnations({one: 5, two: 6, three: 7}) == {
        'paris': {one: 5, two: 6}
    }
