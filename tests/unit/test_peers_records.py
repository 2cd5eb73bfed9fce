# SPDX-License-Identifier: Apache-2.0
"""What peers send is checked by meaning before it is stored; what fails is
set aside with peer, key and reason, and holds up nothing (P4, P7)."""

import contextlib

import pytest
from hypothesis import given

from glance_geo.core import errors
from glance_geo.core.records import codec, digests, validation
from glance_geo.core.records.record import Creation, Record, Sibling
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.stability_rounds import Round
from glance_geo.db import api
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records import index_terms
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import quarantine
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import anti_entropy
from glance_geo.replication.sync.pull import pull
from tests.property.sync import Peer
from tests.support.callers import ADMIN
from tests.support.record_histories import histories

CREATION = Creation(1, 'lyon', 'n')


def image(**fields):
    dot = ('lyon.1', 3)
    return Record(
        'image',
        'bad',
        CREATION,
        {'lyon.1': 3},
        {
            name.replace('__', ':'): {dot: Sibling(5, value)}
            for name, value in fields.items()
        },
    )


def with_(**changes):
    record = image(name='x')
    for name, value in changes.items():
        setattr(record, name, value)
    return record


BAD = {
    'what a site keeps for itself': with_(kind='local', id='paris/vector'),
    'a kind that nobody has': with_(kind='unheard'),
    'an id without end': with_(id='i' * 5000),
    'an empty id': with_(id=''),
    'an id with a zero': with_(id='a\0b'),
    'a context without end': with_(
        context={'lyon.1': 3, **{f's{n}.1': 1 for n in range(20_000)}}
    ),
    'a name without end': with_(context={'lyon.1': 3, 'x' * 300: 1}),
    'a write without a number': with_(context={'lyon.1': 3, 'x.1': 0}),
    'a value from nowhere': with_(
        fields={'name': {('lyon.1', 9): Sibling(1, 'x')}}
    ),
    'a visibility': image(visibility='everybody'),
    'a name that is none': image(name=['x']),
    'a size that is none': image(data={'size': 'big'}),
    'a size below zero': image(data={'size': -1}),
    'a size without end': image(data={'size': 1 << 63}),
    'data that is none': image(data=7),
    'data with a number for a name': image(data={'size': 1, 7: 'x'}),
    'a deletion': image(deletion={'deleted': 'yes'}),
    'a time past all time': image(created_at=1 << 62),
    'a property': image(prop__os='linux'),
    'a property of no text': image(prop__os={'value': 7, 'removed': False}),
    'a tag': image(tag__red='red'),
    'a member': image(member__x={'id': 'x'}),
    'a location': image(loc__7={'url': 'geo://x'}),
    'a location of no number': image(
        loc__x={
            'url': 'geo://x',
            'metadata': '{}',
            'status': 'active',
            'removed': False,
            'order': [1, 0],
            'site': None,
        }
    ),
    'a location whose metadata is none': image(
        loc__7={
            'url': 'geo://x',
            'metadata': '{',
            'status': 'active',
            'removed': False,
            'order': [1, 0],
            'site': None,
        }
    ),
}
RAW = {
    'nothing': b'',
    'garbage': b'\1garbage',
    'a number past all numbers': codec.encode(
        with_(context={'lyon.1': 1 << 63}, fields={})
    ),
    'a line of creations that is none': codec.encode(
        with_(extra={'replaces': [7]})
    ),
    'a word that is none': b'\0' + framing.pack({'k': 7}),
    'a later version of nothing': b'\7garbage',
}
FRAMES = {
    **{name: codec.encode(record) for name, record in BAD.items()},
    **RAW,
}


@pytest.fixture
def origin():
    made = RecordStore(MemoryBackend(), 'paris')
    for name in ('first', 'last'):
        made.create('image', name, lambda present: {'name': 'x'})
    return made


@pytest.mark.parametrize('name', FRAMES)
def test_p4_a_bad_record_is_set_aside_and_holds_up_no_other(name, origin):
    here = RecordStore(MemoryBackend(), 'rennes')
    frame = FRAMES[name]
    theirs = {**origin.vector(), 'lyon.1': 9}
    origin.advance(theirs)
    bad = Peer(origin, lambda found: [*found[:1], frame, *found[1:]])
    for _ in range(3):  # again and again, and kept once
        pull(here, bad)
        assert {record.id for record in here.list('image')} == {
            'first',
            'last',
        }
        assert [record.key for record in here.everything()] == [
            'image/first',
            'image/last',
        ]
        (aside,) = here.list_quarantine()
        assert (aside.kind, aside.peer, aside.value) == (
            'refused',
            'paris',
            frame,
        )
        assert aside.reason and aside.key
        if name in BAD:
            assert aside.key == BAD[name].key[:1024]
        # Nobody may think that it is here.
        assert here.vector().get('lyon.1', 0) < 3
    anti_entropy.audit(here, bad)
    # Once somebody said so, it is passed over.
    quarantine.discard(here, aside.id)
    pull(here, bad)
    assert not list(here.list_quarantine())
    assert here.vector()['lyon.1'] == 9


def test_p4_a_record_that_comes_from_elsewhere_counts_as_here(origin):
    here, third = (
        RecordStore(MemoryBackend(), name) for name in ('rennes', 'nantes')
    )
    good = image(name='x', visibility='public')
    third.merge(good)
    third.advance({'lyon.1': 3})
    origin.advance({'lyon.1': 3})
    bad = Peer(origin, lambda found: [*found, FRAMES['a visibility']])
    pull(here, bad)
    assert here.vector().get('lyon.1', 0) < 3
    pull(here, Peer(third))
    pull(here, bad)
    assert here.vector()['lyon.1'] == 3
    assert here.get('image', 'bad') == good
    assert not list(here.list_quarantine())  # settled by itself


def test_a_peer_does_not_fill_the_disk(origin, monkeypatch):
    from glance_geo.db.records import quarantine

    monkeypatch.setattr(quarantine, '_MAXIMUM', 5)
    here = RecordStore(MemoryBackend(), 'rennes')
    pull(
        here,
        Peer(
            origin,
            lambda found: [
                *(b'\1%d' % number for number in range(50)),
                *found,
            ],
        ),
    )
    assert here.get('image', 'last') and len(list(here.list_quarantine())) == 5
    assert origin.incarnation not in here.vector()


@given(histories())
def test_p4_whatever_sites_write_is_taken_in(states):
    for state in states:
        if state.context:
            validation.check_record(codec.decode(codec.encode(state)))


def test_p4_whatever_the_data_api_writes_is_taken_in(tmp_path):
    """Every record that its calls make passes the checks."""
    made = api.load(f'sqlite:///{tmp_path}/a.db', site='paris')
    image = made.image_create(
        ADMIN,
        {
            'id': '00000000-0000-4000-8000-000000000000',
            'name': 'x',
            'status': 'active',
            'owner': 'one',
            'visibility': 'shared',
            'size': 1 << 40,
            'min_ram': 1,
            'properties': {'os': 'linux'},
            'locations': [
                {'url': 'file:///x', 'metadata': {}, 'status': 'active'}
            ],
        },
    )
    made.image_member_create(
        ADMIN, {'image_id': image['id'], 'member': 'two', 'can_share': False}
    )
    made.image_tag_set_all(ADMIN, image['id'], ['red'])
    made.task_create(
        ADMIN,
        {'type': 'import', 'status': 'pending', 'owner': 'one', 'input': {}},
    )
    made.metadef_namespace_create(ADMIN, {'namespace': 'N', 'owner': 'one'})
    made.metadef_object_create(ADMIN, 'N', {'name': 'o', 'json_schema': {}})
    made.metadef_resource_type_create(ADMIN, {'name': 't', 'protected': False})
    made.image_destroy(ADMIN, image['id'])
    found = list(made.records.everything())
    assert len(found) >= 4
    for record in found:
        validation.check_record(record)
        list(index_terms.of(record))
    made.close()


# -- whose numbers -----------------------------------------------------------
def test_p4_a_peer_can_not_push_the_numbers_of_this_site(origin):
    """Third sites would take what was not written yet for seen."""
    here, third = (
        RecordStore(MemoryBackend(), name) for name in ('rennes', 'nantes')
    )
    here.create('image', 'mine', lambda present: {'name': 'x'})
    first = here.incarnation
    # Of this generation and of an earlier one.
    here.renew_incarnation()
    here.create('image', 'later', lambda present: {'name': 'x'})
    given = here.vector()
    origin.advance({first: 1 << 30, 'lyon.1': 4})
    pull(here, Peer(origin))
    assert here.vector()[first] == given[first]
    assert here.vector()['lyon.1'] == 4
    origin.advance({here.incarnation: 1000})
    pull(here, Peer(origin))
    assert here.vector()[here.incarnation] <= 2
    pull(here, Peer(origin))  # it may be an older copy: it syncs in first
    here.create('image', 'last', lambda present: {'name': 'x'})
    pull(third, Peer(here))
    assert third.get('image', 'last') and third.get('image', 'mine')


def test_p4_what_nobody_sends_any_more_is_looked_for_once(origin):
    """A peer knows a write of a former generation that is in no record now:
    the site began anew with each exchange."""
    here = RecordStore(MemoryBackend(), 'rennes')
    origin.advance({here.incarnation: 5})
    here.renew_incarnation()
    pull(here, Peer(origin))
    name = here.incarnation
    for _ in range(3):
        pull(here, Peer(origin))
        assert here.incarnation == name and not here.stale_reason


def test_p4_an_absurd_claim_is_refused_and_renews_nothing(origin):
    here = RecordStore(MemoryBackend(), 'rennes')
    name = here.incarnation
    origin.advance({name: (1 << 61)})
    with pytest.raises(errors.PeerMisbehaved, match='claims'):
        pull(here, Peer(origin))
    assert here.incarnation == name
    assert here.vector()[name] == 0


def test_p4_what_was_written_while_a_pull_ran_is_no_older_copy(origin):
    """A write that a peer had heard of before its answer came made the site
    take another name."""
    here = RecordStore(MemoryBackend(), 'rennes')
    name = here.incarnation

    def meanwhile(found):
        here.create('image', 'new', lambda present: {'name': 'x'})
        return found

    peer = Peer(origin, meanwhile)
    vector = origin.vector()
    origin.vector = lambda: {**vector, name: 1}
    pull(here, peer)
    assert here.incarnation == name


def test_p4_nobody_has_more_of_this_site_than_there_is(origin):
    """What was believed of a third site let tombstones be forgotten."""
    lie = Round(
        9,
        'nantes',
        entered=frozenset((origin.site, 'nantes')),
        least={origin.incarnation: 1000},
    )
    found = origin.join_round(lie, 'nantes')
    assert found.id == (10, origin.site), 'it did not enter that one'
    assert found.floor == 10, 'what was found before counts no more'
    assert found.least == origin.vector()


VECTORS = (
    [],
    'x',
    {1: 1},
    {'a.1': 'x'},
    {'a.1': -1},
    {'a.1': True},
    {'a.1': 1 << 63},
    {'a\0': 1},
    {'x' * 300: 1},
    {f's{n}.1': 1 for n in range(20_000)},
)


@pytest.mark.parametrize('found', VECTORS, ids=range(len(VECTORS)))
def test_p7_vectors_are_checked_by_meaning(found, origin):
    with pytest.raises(errors.PeerMisbehaved):
        validation.parse_vector(found)
    here = RecordStore(MemoryBackend(), 'rennes')
    before = here.vector()

    class Wrong(Peer):
        @contextlib.contextmanager
        def records(self, vector, bootstrap=False, **going_on):
            with super().records(vector, bootstrap) as frames:
                frames.last = framing.pack(found)
                yield frames

    with pytest.raises(errors.PeerMisbehaved):
        pull(here, Wrong(origin))
    assert here.vector() == before


def test_p7_digests_buckets_and_keys_are_checked_by_meaning(origin):
    peer = Peer(origin)
    validation.parse_indexes(peer.digest({})['indexes'])
    for wrong in (None, 'kind/image', [7], ['é'], ['x' * 65], ['x'] * 300):
        with pytest.raises(errors.PeerMisbehaved):
            validation.parse_indexes(wrong)
    asked = {'index': 'kind/image', 'after': b'', 'until': None}
    found = peer.digest(asked)
    validation.parse_range_digest(found)
    for change in (
        {'digest': None},
        {'digest': b'x'},
        {'count': -1},
        {'count': True},
        {'count': 1 << 63},
    ):
        with pytest.raises(errors.PeerMisbehaved):
            validation.parse_range_digest({**found, **change})
    for change in (
        {'index': None},
        {'index': 7},
        {'index': 'x' * 65},
        {'after': None},
        {'after': 'a'},
        {'until': 7},
        {'until': b'x' * 1025},
    ):
        with pytest.raises(errors.PeerMisbehaved):
            peer.digest({**asked, **change})
    for wrong in (b'a', b'b', b'd', b'x' * 1025, 'c', 7):
        with pytest.raises(errors.PeerMisbehaved):
            validation.parse_range_end({'through': wrong}, b'b', b'c')
    assert validation.parse_range_end({'through': b'bb'}, b'b', b'c') == b'bb'
    for wrong in (
        [],
        [{}, {}],
        [{}, None, None],
        [{}, {}, 'x'],
        [{}, {'a': -1}, None],
        [{'a': 'x'}, {}, b''],
    ):
        with pytest.raises(errors.PeerMisbehaved):
            validation.parse_page_trailer(wrong, {})
    # What a site keeps for itself is nobody's to ask for.
    for index in ('kind/local', 'aside/damaged/', 'seen/paris.1'):
        assert not peer.digest({'index': index, 'after': b'', 'each': True})[
            'records'
        ]
    good = bytes(digests.BYTES)
    for wrong in (
        [],
        {'local/paris/vector': good},
        {'image/': good},
        {'image/x': b'short'},
        {'x': good},
        {7: good},
        {'image/' + 'x' * 5000: good},
    ):
        with pytest.raises(errors.PeerMisbehaved):
            validation.parse_bucket(wrong)
    for wrong in (
        {},
        ['local/paris/vector'],
        ['image/'],
        ['x'],
        [7],
        ['image/' + 'x' * 5000],
        ['image/a\0b'],
    ):
        with pytest.raises(errors.PeerMisbehaved):
            validation.parse_keys(wrong, 10)
    assert validation.parse_bucket({'image/x': good, 'image/y': b''})
    with pytest.raises(errors.PeerMisbehaved):
        validation.parse_keys(['image/x'] * 11, 10)


def test_p4_an_audit_takes_in_only_what_it_asked_for(origin):
    here = RecordStore(MemoryBackend(), 'rennes')
    peer = Peer(origin, lambda found: [codec.encode(image(name='x')), *found])
    anti_entropy.audit(here, peer)
    assert here.get('image', 'bad') is None
    assert resolved_values(here.get('image', 'last')) == {'name': 'x'}
    assert {aside.reason for aside in here.list_quarantine()} == {
        'the peer sent a record that was not requested'
    }
