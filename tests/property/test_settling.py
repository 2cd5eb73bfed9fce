# SPDX-License-Identifier: Apache-2.0
"""P4: vectors do not grow with each boot and each restore, and say of no write
that it is here which is not."""

import pytest

from glance_geo.core.records import vectors
from glance_geo.core.topology import (
    incarnation_order,
    incarnation_site,
    next_incarnation,
)
from tests.support.closing import (
    SITES,
    bring,
    gossip,
    leak,
    meet,
    put_back,
    sites,
    snapshot,
    still_sent,
    write,
)


def check_settled(made):
    """Whoever counts an incarnation as settled has all that any site has."""
    incarnations = {store.incarnation for store in made.values()}
    for store in made.values():
        mine = store.vector()
        for other in made.values():
            for record in other.everything():
                here = store.seen_at(record.key)
                for name, number in record.seen.items():
                    if mine.get(name) != vectors.SETTLED:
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
            meet(made, rounds=8)
            check_settled(made)


@pytest.mark.parametrize('restores', (False, True))
def test_p4_vectors_do_not_grow_with_boots(rng, restores):
    """Generated: sites write, boot and are put back, records come alone, and
    pulls and rounds go on in any order."""
    acts = ['write', 'write', 'boot', 'bring', 'bring', 'bring', 'gossip']
    for _ in range(20):
        made = sites(*SITES[: rng.randint(2, 4)])
        kept = {name: snapshot(store) for name, store in made.items()}
        for _ in range(rng.randint(20, 120)):
            act = rng.choice([*acts, *(['put back', 'leak'] * restores)])
            site, other = rng.sample(list(made), 2)
            store = made[site]
            if act == 'write' and not store.behind:
                write(store, f'i{rng.randint(0, 4)}', f'{rng.random()}')
            if act == 'boot':
                store.renew_incarnation()
            if act == 'bring':
                bring(made, site, other)
            if act == 'gossip':
                gossip(made, site, other)
            if act == 'leak':
                leak(made, site, other, f'image/i{rng.randint(0, 4)}')
            if act == 'put back' and rng.random() < 0.3:
                put_back(made, site, kept[site])
                store = made[site]
                store.renew_incarnation()
            if rng.random() < 0.1:
                kept[site] = snapshot(store)
            if not restores:
                check_settled(made)
        meet(made, rounds=8)
        check_settled(made)
        if restores:
            boot_past_abandoned_incarnations(made)
        assert not still_sent(made)
        assert len({repr(store.digests()) for store in made.values()}) == 1
        for store in made.values():
            per_site = [incarnation_site(name) for name in store.vector()]
            assert max(map(per_site.count, per_site)) <= 2, store.vector()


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
    meet(made, rounds=8)
    assert site.vector().get(former) == vectors.SETTLED
    check_settled(made)


def test_a_vector_says_of_what_is_settled_that_all_is_there():
    one, two, three = (next_incarnation('paris', order) for order in range(3))
    vector = vectors.Vector({'paris.': 2, three: 7, 'lyon.0af': 4})
    assert vector.get(one) == vector.get(two) == vectors.SETTLED
    assert (vector.get(three), vector.get('lyon.0af')) == (7, 4)
    assert vectors.joined({one: 5, two: 6}, vector) == vector
    assert vectors.ended({one: 5, two: 6, three: 7}) == {
        'paris': {one: 5, two: 6}
    }
