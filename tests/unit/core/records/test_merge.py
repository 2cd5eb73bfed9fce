# SPDX-License-Identifier: Apache-2.0
"""P4: merging is commutative, associative and idempotent."""

import itertools

from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.records import (
    codec,
    collisions,
    deletion_markers,
    image_fields,
    resolution,
    validation,
)
from glance_geo.core.records.clock import HybridClock
from glance_geo.core.records.record import (
    Creation,
    Record,
    Sibling,
    covers,
    includes,
    join,
    merge,
    merge_all,
    write,
)
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from tests.support.records.record_histories import FIELDS, SITES, histories


def same(a, b):
    assert codec.decode(codec.encode(a)) == codec.decode(codec.encode(b))
    assert resolution.resolved_values(a) == resolution.resolved_values(b)


@st.composite
def sealed_histories(draw):
    """Like ``histories``, with states that only a newer release reads."""
    states = draw(histories())
    for number, state in enumerate(states):
        if draw(st.booleans()):
            encoded = codec.encode(state)
            states[number] = codec.decode(b'\2' + encoded[1:])
    return states


@given(sealed_histories())
def test_p4_unreadable_states_follow_the_merge_laws(states):
    a, b, c = states
    same(merge(a, b), merge(b, a))
    same(merge(merge(a, b), c), merge(a, merge(b, c)))
    once = merge(a, b)
    same(merge(once, b), once)
    # The merged context covers both inputs, and a sealed part is dropped only
    # if another context includes all of it.
    assert once.seen == join(a.seen, b.seen)
    parts = [once.context, *(part.context for part in once.sealed)]
    for part in (*a.sealed, *b.sealed):
        assert any(includes(seen, part.context) for seen in parts)


@given(histories())
def test_p4_a_deletion_marker_wins_in_either_order(states):
    marker = deletion_markers.make_marker(states[0])
    for merged in (merge(marker, states[1]), merge(states[1], marker)):
        assert merged.is_marker and not merged.fields


KINDS = (
    'image',
    'namespace',
    'task',
    'resource_type',
    'site',
    'holding',
    'placement',
)


@given(histories(), st.sampled_from(KINDS))
def test_p4_every_kind_of_record_merges_in_the_same_way(states, kind):
    for state in states:
        state.kind = kind
        state.creation = (
            state.creation if kind in collisions.USER_KEYED_KINDS else None
        )
    a, b, c = states
    (forward,), (backward,) = (
        collisions.reconcile(a, b),
        collisions.reconcile(b, a),
    )
    same(forward, backward)
    (left,) = collisions.reconcile(forward, c)
    (right,) = collisions.reconcile(a, collisions.reconcile(b, c)[0])
    same(left, right)


@given(histories())
def test_p4_merge_is_commutative(states):
    a, b, _ = states
    same(merge(a, b), merge(b, a))


@given(histories())
def test_p4_merge_is_associative(states):
    a, b, c = states
    same(merge(merge(a, b), c), merge(a, merge(b, c)))


@given(histories())
def test_p4_merge_is_idempotent(states):
    a, b, _ = states
    once = merge(a, b)
    same(merge(once, b), once)
    same(merge(once, once), once)


@given(histories())
def test_p4_merge_keeps_every_value_that_no_write_saw(states):
    a, b, _ = states
    merged = merge(a, b)
    for state, other in ((a, b), (b, a)):
        for field, siblings in state.fields.items():
            for dot, value in siblings.items():
                if not covers(other.context, dot):
                    assert merged.fields[field][dot] == value


@given(histories())
def test_p4_equal_outcomes_are_no_conflict(states):
    """Regression: an image was copied on both sides of a partition. Both sides
    removed their import lock, and the conflict of null with null could not be
    resolved.
    """
    merged = merge_all(states)
    conflicts = resolution.conflicts(merged)
    for field, siblings in merged.fields.items():
        outcomes = [
            resolution.visible_content(value.data)
            for value in siblings.values()
        ]
        if all(outcome == outcomes[0] for outcome in outcomes):
            assert field not in conflicts
        elif field in ('name', 'visibility', 'prop:os'):
            assert [value['shown'] for value in conflicts[field]] == [
                True,
                *[False] * (len(siblings) - 1),
            ]
    # The result does not depend on the merge order.
    for order in itertools.permutations(states):
        assert resolution.conflicts(merge_all(order)) == conflicts


@given(
    st.sampled_from(('name', 'prop:os', 'data', 'min_disk', 'owner')),
    st.recursive(
        st.none() | st.booleans() | st.integers() | st.text(),
        lambda inner: st.dictionaries(st.text(), inner),
    ),
)
def test_p4_no_field_conflicts_over_one_value_written_twice(field, value):
    creation = Creation(1, 'paris', 'n')
    if field == 'prop:os':
        value = {'value': value, 'removed': False}
    # Maps may come in another order.
    other = dict(reversed(value.items())) if isinstance(value, dict) else value
    a = write(Record('image', 'i', creation), 'paris', 1, {field: value}, 1)
    b = write(Record('image', 'i', creation), 'rennes', 2, {field: other}, 1)
    assert not resolution.conflicts(merge(a, b))


@given(histories())
def test_codec_round_trip_keeps_unknown_entries(states):
    record = states[0].copy()
    record.extra['from_a_newer_release'] = {'x': [1, b'2']}
    assert codec.decode(codec.encode(record)) == record


def test_equal_records_have_equal_bytes():
    """Regression: unknown entries in a different order made the digests of two
    sites differ permanently.
    """
    a = Record('image', 'i', extra={'x': 1, 'y': 2})
    b = Record('image', 'i', extra={'y': 2, 'x': 1})
    assert a == b and codec.encode(a) == codec.encode(b)


@given(histories())
def test_p4_displacing_and_merging_commute(states):
    a, b, _ = states
    same(
        collisions.displace(merge(a, b)),
        merge(collisions.displace(a), collisions.displace(b)),
    )


@given(histories(), histories())
def test_p4_two_creations_of_one_id_converge(one, two):
    first, second = one[0], two[0]
    second = second.copy()
    second.creation = Creation(2, 'rennes', 'm')
    second.context = {f'{k}2': v for k, v in second.context.items()}
    second.fields = {
        field: {
            (f'{dot[0]}2', dot[1]): value for dot, value in siblings.items()
        }
        for field, siblings in second.fields.items()
    }
    if not first.context or not second.context:
        return
    forward = collisions.reconcile(first, second)
    backward = collisions.reconcile(second, first)
    assert [codec.encode(r) for r in forward] == [
        codec.encode(r) for r in backward
    ]
    kept, moved = forward
    assert kept.creation == first.creation and kept.id == 'i'
    assert moved.id != 'i'
    assert resolution.resolved_values(moved)['visibility'] == 'private'


def test_p4_a_namespace_deleted_and_created_again_replaces_the_old():
    a, b = (RecordStore(MemoryBackend(), site) for site in SITES[:2])
    a.create('namespace', 'N', lambda present: {'owner': 'one'})
    b.merge(a.get('namespace', 'N'))
    b.update('namespace', 'N', lambda present: {'description': 'old'})
    a.update('namespace', 'N', lambda present: {'deleted': True})
    a.create('namespace', 'N', lambda present: {'owner': 'two'})
    for target, origin in ((a, b), (b, a), (a, b)):
        for record in list(origin.list('namespace')):
            target.merge(record)
    for store in (a, b):
        (record,) = store.list('namespace')
        assert resolution.resolved_values(record) == {'owner': 'two'}


def test_p4_writing_a_key_after_a_displacement_keeps_both_records():
    """Regression: a site's later writes must not count as having seen its
    earlier writes under the same key.
    """
    stores = {}
    for number, site in enumerate(SITES):
        stores[site] = RecordStore(
            MemoryBackend(),
            site,
            clock=HybridClock(lambda n=number: 1000 + n * 4000),
        )
    paris, rennes, nantes = stores.values()

    def pull(to, source):
        vector = source.replication.vector()
        for record in list(source.replication.newer(to.replication.vector())):
            to.merge(record)
        to.replication.advance(vector)

    nantes.create('image', 'j', lambda present: {'name': 'nantes'})
    pull(paris, nantes)
    rennes.create('image', 'j', lambda present: {'name': 'rennes'})
    pull(nantes, rennes)
    nantes.update('image', 'j', lambda present: {'name': 'both'})
    pull(paris, nantes)
    for to, source in itertools.permutations(stores.values(), 2):
        pull(to, source)
    for store in stores.values():
        assert sorted(
            resolution.resolved_values(record)['name']
            for record in store.list('image')
        ) == ['both', 'nantes']


@given(
    st.lists(
        st.tuples(
            st.sampled_from(('change', 'delete', 'tag', 'meet', 'meet')),
            st.sampled_from(SITES),
            st.sampled_from(SITES),
        ),
        max_size=14,
    )
)
def test_p4_only_concurrent_writes_override_a_deletion(steps):
    """A write made with knowledge of a deletion never overrides it, unless the
    image data was already in the trash; the data is then kept for safety.
    """
    stores = {site: RecordStore(MemoryBackend(), site) for site in SITES}
    stores['paris'].create('image', 'i', lambda present: {'name': 'first'})
    for site in SITES[1:]:
        stores[site].merge(stores['paris'].get('image', 'i'))
    knows = {site: set() for site in SITES}
    deletions, changes = {}, {}
    in_trash = False

    def deletion(present):
        return {
            'deletion': {
                'status': 'deleted',
                'deleted': True,
                'deleted_at': 1,
                'seen': dict(present.context),
            }
        }

    for number, (step, site, other) in enumerate(steps):
        if step == 'meet':
            stores[site].merge(stores[other].get('image', 'i'))
            knows[site] |= knows[other]
        elif step == 'delete':
            if not knows[site] & deletions.keys():
                deletions[number] = set(knows[site])
                stores[site].update('image', 'i', deletion)
                knows[site].add(number)
        else:
            changes[number] = set(knows[site])
            in_trash |= (
                resolution.conflicting_deletion_time(
                    stores[site].get('image', 'i')
                )
                is not None
            )
            field = 'name' if step == 'change' else f'tag:{number}'
            write = {field: str(number) if step == 'change' else [number, 0]}
            stores[site].update(
                'image',
                'i',
                lambda present, write=write: resolution.acknowledge_deletion(
                    present, write
                ),
            )
            knows[site].add(number)
    for site in SITES[1:]:
        stores['paris'].merge(stores[site].get('image', 'i'))
    unknown = [
        change
        for change, before in changes.items()
        if not before & deletions.keys()
        and not any(change in known for known in deletions.values())
    ]
    conflict_time = resolution.conflicting_deletion_time(
        stores['paris'].get('image', 'i')
    )
    if deletions and unknown:
        assert conflict_time is not None
    elif not in_trash:
        assert conflict_time is None


ANYTHING = (
    None,
    True,
    0,
    -1,
    5,
    1 << 60,
    '',
    'x',
    'private',
    [],
    [1, 0],
    {},
    {'removed': True},
    {'removed': False, 'value': 'x'},
    {'status': 'active', 'bound': True},
    {'deleted': True},
    {'by': 'paris'},
    {'by': 'paris', 'admitted': {'by': 'lyon'}},
    {'id': 5, 'removed': False, 'can_share': True, 'created_at': 1},
)


def is_valid_value(kind, field, data):
    creation = (
        Creation(1, 'paris', 'n')
        if kind in collisions.USER_KEYED_KINDS
        else None
    )
    try:
        validation.check_record(
            Record(
                kind,
                'i',
                creation,
                {'paris.1': 1},
                {field: {('paris.1', 1): Sibling(1, data)}},
            )
        )
    except errors.RecordInvalid:
        return False
    return True


def test_p4_all_valid_values_can_be_compared():
    """Two values that cannot be compared would make every read of the record
    fail.
    """
    fields = {
        'image': (
            *FIELDS,
            *image_fields.PLAIN,
            *image_fields.TIMES,
            'data',
            'home',
            'mstatus:5',
            'accepted',
        ),
        'namespace': ('id', 'owner', 'deleted', *image_fields.TIMES),
        'task': ('status', 'deleted', 'expires_at', *image_fields.TIMES),
        'site': ('site', 'retired', 'location_keys'),
        'holding': ('holding', 'holdings'),
        'placement': ('decision', 'staged:paris'),
    }
    count = 0
    for kind, names in fields.items():
        for field in names:
            valid_values = [
                data for data in ANYTHING if is_valid_value(kind, field, data)
            ]
            for pair in itertools.permutations(valid_values, 2):
                resolution.resolve(
                    field,
                    {
                        (f'{site}.1', 1): Sibling(1, data)
                        for site, data in zip(SITES, pair, strict=False)
                    },
                )
                count += 1
    assert count > 400
