# SPDX-License-Identifier: Apache-2.0
"""Records from peers are validated before they are stored. Invalid records are
quarantined with the peer, key and reason, and block nothing (P4, P7).
"""

import contextlib

import pytest
from hypothesis import given

from glance_geo.core import errors
from glance_geo.core.records import codec, digests, validation
from glance_geo.core.records.pages import RecordPage
from glance_geo.core.records.record import Creation, Record, Sibling
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.stability_rounds import Round
from glance_geo.db import api
from glance_geo.db.records import index_terms
from glance_geo.operations import quarantine
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.rpc.messages import DigestRequest, DigestResponse
from glance_geo.replication.sync.pull import pull
from tests.support.records import audits
from tests.support.records.callers import ADMIN
from tests.support.records.record_histories import histories
from tests.support.records.stored_records import memory_store
from tests.support.records.sync import Peer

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
    store = memory_store('paris')
    for name in ('first', 'last'):
        store.create('image', name, lambda present: {'name': 'x'})
    return store


@pytest.mark.parametrize('name', FRAMES)
def test_p4_bad_record_is_quarantined_and_blocks_no_other(name, origin):
    local = memory_store('rennes')
    frame = FRAMES[name]
    peer_vector = {**origin.replication.vector(), 'lyon.1': 9}
    origin.replication.advance(peer_vector)
    bad = Peer(origin, lambda frames: [*frames[:1], frame, *frames[1:]])
    for _ in range(3):  # repeated, but quarantined only once
        pull(local, bad)
        assert {record.id for record in local.list('image')} == {
            'first',
            'last',
        }
        assert [record.key for record in local.everything()] == [
            'image/first',
            'image/last',
        ]
        (quarantined,) = local.quarantine.pending()
        assert (quarantined.kind, quarantined.peer, quarantined.value) == (
            'refused',
            'paris',
            frame,
        )
        assert quarantined.reason and quarantined.key
        if name in BAD:
            assert quarantined.key == BAD[name].key[:1024]
        # The vector must not cover the rejected write.
        assert local.replication.vector().get('lyon.1', 0) < 3
    audits.audit(local, bad)
    # After an operator discards the record, it is skipped.
    quarantine.discard(local, quarantined.id)
    pull(local, bad)
    assert not list(local.quarantine.pending())
    assert local.replication.vector()['lyon.1'] == 9


def test_p4_valid_record_from_another_peer_clears_the_quarantine(origin):
    local, third = (memory_store(name) for name in ('rennes', 'nantes'))
    good = image(name='x', visibility='public')
    third.merge(good)
    third.replication.advance({'lyon.1': 3})
    origin.replication.advance({'lyon.1': 3})
    bad = Peer(origin, lambda frames: [*frames, FRAMES['a visibility']])
    pull(local, bad)
    assert local.replication.vector().get('lyon.1', 0) < 3
    pull(local, Peer(third))
    pull(local, bad)
    assert local.replication.vector()['lyon.1'] == 3
    assert local.get('image', 'bad') == good
    assert not list(local.quarantine.pending())  # released automatically


def test_a_peer_does_not_fill_the_disk(origin, monkeypatch):
    from glance_geo.db.records import quarantine

    monkeypatch.setattr(quarantine, '_MAXIMUM', 5)
    local = memory_store('rennes')
    pull(
        local,
        Peer(
            origin,
            lambda frames: [
                *(
                    codec.encode(with_(kind='unheard', id=str(n)))
                    for n in range(50)
                ),
                b'\1undecodable',
                *frames,
            ],
        ),
    )
    assert (
        local.get('image', 'last')
        and len(list(local.quarantine.pending())) == 5
    )
    assert origin.replication.incarnation not in local.replication.vector()


@given(histories())
def test_p4_every_replicated_state_passes_validation(states):
    for state in states:
        if state.context:
            validation.check_record(codec.decode(codec.encode(state)))


def test_p4_every_data_api_write_passes_validation(tmp_path):
    """Every record that the data API writes passes validation."""
    data_api = api.load(f'sqlite:///{tmp_path}/a.db', site='paris')
    image = data_api.image_create(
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
    data_api.image_member_create(
        ADMIN, {'image_id': image['id'], 'member': 'two', 'can_share': False}
    )
    data_api.image_tag_set_all(ADMIN, image['id'], ['red'])
    data_api.task_create(
        ADMIN,
        {'type': 'import', 'status': 'pending', 'owner': 'one', 'input': {}},
    )
    data_api.metadef_namespace_create(
        ADMIN, {'namespace': 'N', 'owner': 'one'}
    )
    data_api.metadef_object_create(
        ADMIN, 'N', {'name': 'o', 'json_schema': {}}
    )
    data_api.metadef_resource_type_create(
        ADMIN, {'name': 't', 'protected': False}
    )
    data_api.image_destroy(ADMIN, image['id'])
    records = list(data_api.records.everything())
    assert len(records) >= 4
    for record in records:
        validation.check_record(record)
        list(index_terms.of(record))
    data_api.close()


# -- claims about the writes of this site -----------------------------------


def test_p4_lost_write_causes_no_repeated_renewal(origin):
    """Regression test: a peer knew an old write that no record contains any
    more, and the site started a new incarnation at every pull.
    """
    local = memory_store('rennes')
    origin.replication.advance({local.replication.incarnation: 5})
    local.rollbacks.renew_incarnation()
    pull(local, Peer(origin))
    name = local.replication.incarnation
    for _ in range(3):
        pull(local, Peer(origin))
        assert (
            local.replication.incarnation == name
            and not local.replication.stale_reason
        )


def test_p4_an_absurd_claim_is_refused_and_renews_nothing(origin):
    local = memory_store('rennes')
    name = local.replication.incarnation
    origin.replication.advance({name: (1 << 61)})
    with pytest.raises(errors.PeerMisbehaved, match='claims'):
        pull(local, Peer(origin))
    assert local.replication.incarnation == name
    assert local.replication.vector()[name] == 0


def test_p4_write_during_a_pull_is_not_a_rollback(origin):
    """Regression test: a write that the peer learned of before it responded
    made the site start a new incarnation.
    """
    local = memory_store('rennes')
    name = local.replication.incarnation

    def meanwhile(frames):
        local.create('image', 'new', lambda present: {'name': 'x'})
        return frames

    peer = Peer(origin, meanwhile)
    vector = origin.replication.vector()
    origin.replication.vector = lambda: {**vector, name: 1}
    pull(local, peer)
    assert local.replication.incarnation == name


def test_p4_round_cannot_claim_unwritten_local_writes(origin):
    """Regression test: a false claim by a third site let tombstones be
    collected.
    """
    lie = Round(
        9,
        'nantes',
        entered=frozenset((origin.site, 'nantes')),
        least={origin.replication.incarnation: 1000},
    )
    joined = origin.rounds.join_round(lie, 'nantes')
    assert joined.id == (10, origin.site), 'it did not enter that one'
    assert joined.floor == 10, 'what was found before counts no more'
    assert joined.least == origin.replication.vector()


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
def test_p7_vectors_are_validated(found, origin):
    with pytest.raises(errors.PeerMisbehaved):
        validation.parse_vector(found)
    local = memory_store('rennes')
    before = local.replication.vector()

    class Wrong(Peer):
        @contextlib.contextmanager
        def records(self, vector, bootstrap=False, **continuation):
            with super().records(vector, bootstrap) as frames:
                frames.last = framing.pack(found)
                yield frames

    with pytest.raises(errors.PeerMisbehaved):
        pull(local, Wrong(origin))
    assert local.replication.vector() == before


def test_p7_digests_buckets_and_keys_are_validated(origin):
    peer = Peer(origin)

    def decode(kind, **fields):
        return messages.convert(fields, kind, 'the message')

    decode(DigestResponse, indexes=peer.digest(DigestRequest()).indexes)
    for invalid in (None, 'kind/image', [7], ['é'], ['x' * 65], ['x'] * 300):
        with pytest.raises(errors.PeerMisbehaved):
            decode(DigestResponse, indexes=invalid)
    request = {'index': 'kind/image', 'after': b''}
    honest = peer.digest(decode(DigestRequest, **request))
    response = {'count': honest.count}
    assert decode(DigestResponse, **response) == honest
    for change in ({'count': -1}, {'count': True}, {'count': 1 << 63}):
        with pytest.raises(errors.PeerMisbehaved):
            decode(DigestResponse, **{**response, **change})
    for change in (
        {'index': None},
        {'index': 7},
        {'index': 'x' * 65},
        {'after': None},
        {'after': 'a'},
        {'after': b'x' * 1025},
    ):
        with pytest.raises(errors.PeerMisbehaved):
            decode(DigestRequest, **{**request, **change})
    for invalid in (b'a', b'b', b'x' * 1025, 'c', 7):
        with pytest.raises(errors.PeerMisbehaved):
            validation.parse_cursor(invalid, b'b')
    assert validation.parse_cursor(b'bb', b'b') == b'bb'
    for invalid in (
        [],
        [{}, {}],
        {},
        [{}, {}, None],
        [{}, {}, 'x', 1],
        [{}, {'a': -1}, None, 1],
        [{'a': 'x'}, {}, b'', 1],
    ):
        with pytest.raises(errors.PeerMisbehaved):
            validation.parse_page_trailer(invalid, {})
    # Peers cannot request the local state of a site.
    for index in ('kind/local', 'aside/damaged/', 'seen/paris.1'):
        assert not peer.digest(DigestRequest(index=index)).count
    good = bytes(digests.BYTES)
    for invalid in (
        [],
        {'local/paris/vector': good},
        {'image/': good},
        {'image/x': b'short'},
        {'x': good},
        {7: good},
        {'image/' + 'x' * 5000: good},
    ):
        with pytest.raises(errors.PeerMisbehaved):
            validation.parse_bucket(invalid)
    for invalid in (
        {},
        ['local/paris/vector'],
        ['image/'],
        ['x'],
        [7],
        ['image/' + 'x' * 5000],
        ['image/a\0b'],
    ):
        with pytest.raises(errors.PeerMisbehaved):
            validation.parse_keys(invalid, 10)
    assert validation.parse_bucket({'image/x': good, 'image/y': b''})
    with pytest.raises(errors.PeerMisbehaved):
        validation.parse_keys(['image/x'] * 11, 10)


def test_p4_audit_accepts_only_requested_records(origin):
    local = memory_store('rennes')
    peer = Peer(
        origin, lambda frames: [codec.encode(image(name='x')), *frames]
    )
    audits.audit(local, peer)
    assert local.get('image', 'bad') is None
    assert resolved_values(local.get('image', 'last')) == {'name': 'x'}
    assert {
        quarantined.reason for quarantined in local.quarantine.pending()
    } == {'the peer sent a record that was not requested'}


def test_p4_page_trailers_have_the_four_items_that_0_10_0_requires():
    known = {'paris.1': 5, 'rennes.1': 2}
    newer = known | {'paris.1': 7}
    trailer = [{'paris.1': 7}, None, None, 1]
    assert RecordPage(newer).trailer(known) == trailer
    assert validation.parse_page_trailer(trailer, known) == (newer, None, None)
