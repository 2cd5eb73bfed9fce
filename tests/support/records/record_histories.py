# SPDX-License-Identifier: Apache-2.0
"""Hypothesis strategies for records that several sites changed."""

import itertools

from hypothesis import strategies as st

from glance_geo.core.records.record import (
    REMOVED,
    Creation,
    Record,
    merge,
    write,
)

SITES = ('paris', 'rennes', 'nantes')


FIELDS = (
    'name',
    'owner',
    'visibility',
    'tag:red',
    'prop:os',
    'deactivated',
    'deletion',
    'member:blue',
    'updated_at',
)


VALUES = {
    'owner': st.sampled_from(('tenant', 'other')),
    'name': st.sampled_from(('a', 'b', 'c')),
    'visibility': st.sampled_from(('public', 'private', 'shared')),
    'tag:red': st.just([1, 0]),
    'prop:os': st.fixed_dictionaries(
        {'value': st.sampled_from('xyz'), 'removed': st.booleans()}
    ),
    'deactivated': st.booleans(),
    'deletion': st.sampled_from(
        (
            {'status': 'deleted', 'deleted': True},
            {'status': 'pending_delete', 'deleted': True},
            {'status': None, 'deleted': False},
        )
    ),
    'member:blue': st.fixed_dictionaries(
        {
            'id': st.integers(1, 3),
            'removed': st.booleans(),
            'can_share': st.just(False),
            'created_at': st.just(0),
        }
    ),
    'updated_at': st.integers(0, 9),
}


@st.composite
def changes(draw):
    names = draw(st.sets(st.sampled_from(FIELDS), min_size=1, max_size=3))
    return {
        name: (REMOVED if draw(st.integers(0, 4)) == 0 else draw(VALUES[name]))
        for name in sorted(names)
    }


@st.composite
def histories(draw):
    """Return states of one record at three sites after writes and merges."""
    creation = Creation(1, 'paris', 'n')
    states = {site: Record('image', 'i', creation) for site in SITES}
    counters = dict.fromkeys(SITES, 0)
    hlc = itertools.count(1)
    for _ in range(draw(st.integers(0, 10))):
        site = draw(st.sampled_from(SITES))
        if draw(st.booleans()):
            counters[site] += 1
            states[site] = write(
                states[site], site, next(hlc), draw(changes()), counters[site]
            )
        else:
            other = draw(st.sampled_from(SITES))
            states[site] = merge(states[site], states[other])
    return list(states.values())
