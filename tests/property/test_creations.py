# SPDX-License-Identifier: Apache-2.0
"""P4: whatever was created under one key, at however many sites, deleted and
created again, ends under the same keys at all of them."""

import itertools
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.records import codec, collisions
from glance_geo.core.records.clock import HybridClock
from glance_geo.core.records.record import Creation, Record, Sibling
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from tests.property import sync


def absorb(store, record):
    """Take a record into what a site has: key -> record."""
    store.update(collisions.resolve(record, store.get))


def absorbed(found):
    """Return what a site has after records came in an order."""
    store = {}
    for record in found:
        absorb(store, record)
    return store


@st.composite
def families(draw):
    """Return records as they were created at sites that met now and then:
    for one key, where another was deleted, and, by somebody who had no
    reason to, for a key that is kept for another."""
    kind = draw(st.sampled_from(collisions.USER_KEYED_KINDS))
    key = 'k' * draw(st.sampled_from((1, 80)))
    sites = [{}, {}, {}]
    made = []
    for number in range(draw(st.integers(2, 9))):
        store = draw(st.sampled_from(sites))
        for record in draw(st.sampled_from(sites)).copy().values():
            if draw(st.integers(0, 2)):
                absorb(store, record)
        id = draw(
            st.sampled_from(
                sorted({key, *(record.id for record in store.values())})
            )
        )
        if draw(st.integers(0, 7)) == 0 and made:
            id = collisions.displace(made[-1]).id
        present = store.get(f'{kind}/{id}')
        # Later than what it replaces, at least by the clock of its site.
        creation = Creation(
            draw(st.integers(1, 50))
            + (
                present.creation.hlc
                if present
                else draw(st.sampled_from((0, 0, collisions.ISOLATED_OFFSET)))
            ),
            draw(st.sampled_from(('paris', 'rennes'))),
            f'n{number}',
        )
        dot = (f'{creation.site}.{number}', 1)
        record = Record(
            kind,
            id,
            creation,
            {dot[0]: 1},
            {'name': {dot: Sibling(1, f'n{number}')}},
            collisions.replacement_entries(present, lambda record: False),
        )
        store[record.key] = record
        made.append(record)
    return made


@given(families(), st.randoms(use_true_random=False))
def test_p4_creations_of_one_key_end_the_same_in_every_order(made, order):
    outcomes = []
    for _ in range(4):
        shuffled = made + order.sample(made, order.randint(0, len(made)))
        order.shuffle(shuffled)
        outcomes.append(absorbed(shuffled))
    # Sites that met in other orders, or took in each other's outcome.
    a, b = outcomes[:2]
    outcomes.append(absorbed([*a.values(), *b.values()]))
    outcomes.append(absorbed([*b.values(), *a.values()]))
    encoded = [
        {key: codec.encode(record) for key, record in found.items()}
        for found in outcomes
    ]
    assert all(found == encoded[0] for found in encoded[1:])


def test_p4_what_comes_back_to_a_key_that_it_left_is_there():
    """Two creations of one site have their first key in common."""
    root, first, earlier, later, last = (
        Creation(1, 'nantes', '1'),
        Creation(14, 'paris', 'b'),
        Creation(20, 'rennes', 'e'),
        Creation(56, 'paris', '5'),
        Creation(90, 'paris', '4'),
    )

    def made(id, line, place):
        *replaced, creation = line
        return Record(
            'namespace',
            id,
            creation,
            {creation.site: 1},
            {},
            {
                collisions.REPLACES: [
                    [each.hlc, each.site, each.nonce] for each in replaced
                ],
                collisions.MOVED_FROM: 'M',
                collisions.PLACE: place,
            },
        )

    records = [
        made('M@paris', (first, later), ['b', 1]),
        made('M@paris.b', (first, earlier), ['b', 2]),
        made('M@paris', (root, last), ['4', 1]),
    ]
    found = [absorbed(order) for order in itertools.permutations(records)]
    assert all(each == found[0] for each in found)
    assert sorted(each.creation.nonce for each in found[0].values()) == [
        '4',
        '5',
        'e',
    ]


@given(families())
def test_p4_only_what_was_replaced_goes(made):
    replaced = {
        creation.nonce
        for record in made
        for creation in collisions.lineage_of(record)[:-1]
    }
    found = absorbed(made)
    assert {record.creation.nonce for record in made} - replaced <= {
        record.creation.nonce for record in found.values()
    }
    assert len({record.creation.nonce for record in found.values()}) == len(
        found
    )
    assert all(len(record.id) <= 80 for record in found.values())


def history(rng, count, steps):
    """Return sites after random creations, deletions, changes and syncs."""
    now = itertools.count(1_000_000, 7)
    names = ('paris', 'rennes', 'nantes', 'lyon', 'lille')[:count]
    sites = []
    for name in names:
        skew = rng.choice((0, 0, -3000, 5000))
        sites.append(
            RecordStore(
                MemoryBackend(),
                name,
                clock=HybridClock(lambda skew=skew: next(now) + skew),
            )
        )
    for step in range(steps):
        site = rng.choice(sites)
        id = rng.choice('NM')
        present = site.get('namespace', id)
        if rng.random() < 0.45:
            sync.pull(site, rng.choice([s for s in sites if s is not site]))
        elif present is None or resolved_values(present).get('deleted'):
            site.create(
                'namespace',
                id,
                lambda present, n=step: {'owner': f'{n}', 'deleted': False},
            )
        elif rng.random() < 0.5:
            site.update(
                'namespace',
                id,
                lambda present: {'deleted': True, 'deleted_at': 1},
            )
        else:
            site.update(
                'namespace',
                id,
                lambda present, n=step: {'description': f'{n}'},
            )
    return sites


def has(site):
    return {record.key: codec.encode(record) for record in site.everything()}


def check_history(seed):
    rng = random.Random(seed)
    sites = history(rng, rng.choice((3, 4, 5)), rng.randint(10, 60))
    for _ in range(len(sites)):
        pairs = list(itertools.permutations(sites, 2))
        rng.shuffle(pairs)
        for to, source in pairs:
            sync.pull(to, source)
    found = [has(site) for site in sites]
    assert all(each == found[0] for each in found[1:]), (
        seed,
        [sorted(each) for each in found],
    )


def test_p4_namespaces_made_anew_at_five_sites_are_equal_by_syncs_alone(rng):
    seed = rng.getrandbits(32)
    for number in range(100):
        check_history(seed + number)


@pytest.mark.long
def test_p4_namespaces_made_anew_are_equal_for_thousands_of_histories(rng):
    seed = rng.getrandbits(32)
    for number in range(5000):
        check_history(seed + number)
