# SPDX-License-Identifier: Apache-2.0
"""P4: records that are created, deleted and recreated under one key at any
number of sites end up under the same keys at all sites.
"""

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
from tests.support.harness.tiers import variants
from tests.support.records import sync


def absorb(store, record):
    """Merge a record into a site's state, a dict of key -> record."""
    store.update(collisions.resolve(record, store.get))


def absorbed(records):
    """Return a site's state after merging the records in the given order."""
    store = {}
    for record in records:
        absorb(store, record)
    return store


@st.composite
def families(draw):
    """Return records created at sites that sync occasionally.

    The records are created under one key, often replacing an earlier record,
    and sometimes under a key that is reserved for a displaced record.
    """
    kind = draw(st.sampled_from(collisions.USER_KEYED_KINDS))
    key = 'k' * draw(st.sampled_from((1, 80)))
    sites = [{}, {}, {}]
    records = []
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
        if draw(st.integers(0, 7)) == 0 and records:
            id = collisions.displace(records[-1]).id
        present = store.get(f'{kind}/{id}')
        # Later than the replaced record, at least by the clock of its site.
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
        records.append(record)
    return records


@given(families(), st.randoms(use_true_random=False))
def test_p4_creations_of_one_key_converge_in_any_order(made, order):
    outcomes = []
    for _ in range(4):
        shuffled = made + order.sample(made, order.randint(0, len(made)))
        order.shuffle(shuffled)
        outcomes.append(absorbed(shuffled))
    # Sites that synced in different orders, or merged each other's results.
    a, b = outcomes[:2]
    outcomes.append(absorbed([*a.values(), *b.values()]))
    outcomes.append(absorbed([*b.values(), *a.values()]))
    encoded = [
        {key: codec.encode(record) for key, record in state.items()}
        for state in outcomes
    ]
    assert all(state == encoded[0] for state in encoded[1:])


def test_p4_a_record_that_returns_to_a_former_key_is_kept():
    """Two creations of one site are first displaced to the same key."""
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
                    [item.hlc, item.site, item.nonce] for item in replaced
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
    states = [absorbed(order) for order in itertools.permutations(records)]
    assert all(item == states[0] for item in states)
    assert sorted(item.creation.nonce for item in states[0].values()) == [
        '4',
        '5',
        'e',
    ]


@given(families())
def test_p4_only_replaced_records_disappear(made):
    replaced = {
        creation.nonce
        for record in made
        for creation in collisions.lineage_of(record)[:-1]
    }
    state = absorbed(made)
    assert {record.creation.nonce for record in made} - replaced <= {
        record.creation.nonce for record in state.values()
    }
    assert len({record.creation.nonce for record in state.values()}) == len(
        state
    )
    assert all(len(record.id) <= 80 for record in state.values())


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


def encoded_records(site):
    return {
        record.key: codec.encode(record.content)
        for record in site.everything()
    }


def check_history(seed):
    rng = random.Random(seed)
    sites = history(rng, rng.choice((3, 4, 5)), rng.randint(10, 60))
    for _ in range(len(sites)):
        pairs = list(itertools.permutations(sites, 2))
        rng.shuffle(pairs)
        for to, source in pairs:
            sync.pull(to, source)
    states = [encoded_records(site) for site in sites]
    assert all(state == states[0] for state in states[1:]), (
        seed,
        [sorted(state) for state in states],
    )


@pytest.mark.parametrize('count', variants((100, 5000), (100,)))
def test_p4_recreated_namespaces_converge_by_sync_alone(rng, count):
    seed = rng.getrandbits(32)
    for number in range(count):
        check_history(seed + number)
