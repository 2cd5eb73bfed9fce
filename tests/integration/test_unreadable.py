# SPDX-License-Identifier: Apache-2.0
"""P4: what can't be read at one site is never taken for what is not there,
and nobody counts as seen what was not sent or not stored."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.records import codec, digests
from glance_geo.core.records.record import (
    Creation,
    Record,
    Unreadable,
    includes,
)
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.migration import copy
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.rpc import framing, peer_server
from glance_geo.replication.sync import (
    anti_entropy,
    bootstrap,
    stability_rounds,
)
from glance_geo.replication.sync.pull import pull
from tests.property.sync import Peer
from tests.support import audits, metadata_backends
from tests.support.damage import DAMAGES, damage
from tests.support.record_histories import histories

each_way = audits.each_way  # a fixture, of every test
pytestmark = pytest.mark.usefixtures('each_way')

NAMES = ('paris', 'rennes', 'nantes')


def sites(count, folder=None, name='memory'):
    made = [
        RecordStore(open_backend(metadata_backends.url(name, folder)), site)
        for site in NAMES[:count]
    ]
    made[0].create('image', 'i', lambda present: {'name': 'stays'})
    made[0].create('image', 'k', lambda present: {'name': 'k'})
    for to, source in itertools.permutations(made, 2):
        pull(to, Peer(source))
    return made


@pytest.mark.parametrize('count', (2, 3))
@pytest.mark.parametrize('how', DAMAGES)
@pytest.mark.parametrize('name', ('memory', 'sqlite'))
def test_p4_a_damaged_row_is_removed_nowhere_and_comes_back(
    name, how, count, tmp_path, rng
):
    made = sites(count, str(tmp_path), name)
    good = made[1].get('image', 'i')
    damage(made[0], 'image/i', how)
    with pytest.raises((errors.RecordCorrupt, errors.RecordTooNew)):
        made[0].get('image', 'i')
    # The others meet the damaged site first, in every way that there is.
    for _ in range(2):
        for to in made[1:]:
            pull(to, Peer(made[0]))
            anti_entropy.audit(to, Peer(made[0]))
            assert to.get('image', 'i') == good
    made[0].digests()
    assert list(made[0].unreadable) == ['image/i']
    pairs = list(itertools.permutations(made, 2))
    rng.shuffle(pairs)
    for to, source in pairs:
        anti_entropy.audit(to, Peer(source))
    assert all(store.get('image', 'i') == good for store in made)
    assert not made[0].unreadable
    assert len({store.digests() for store in made}) == 1
    (kept,) = made[0].list_quarantine()
    assert (kept.kind, kept.key) == ('damaged', 'image/i')
    for store in made:
        store.backend.close()


@pytest.mark.parametrize('how', DAMAGES)
def test_p4_nobody_counts_as_seen_what_a_damaged_site_did_not_send(how):
    paris, rennes = sites(2)
    paris.update('image', 'i', lambda present: {'name': 'stays'})
    paris.create('image', 'last', lambda present: {'name': 'x'})
    last = paris.vector()[paris.incarnation]
    pull(rennes, Peer(paris))
    damage(paris, 'image/i', how)
    nantes = RecordStore(MemoryBackend(), 'nantes')
    words = []
    pull(nantes, Peer(paris), unsent=words.append)
    assert [(word.key, word.dot) for word in words] == [
        ('image/i', (paris.incarnation, last - 1))
    ]
    # What is behind it came; the vector does not say that it did too.
    assert resolved_values(nantes.get('image', 'last'))['name'] == 'x'
    assert nantes.vector()[paris.incarnation] == last - 2
    assert list(rennes.newer(nantes.vector()))
    pull(nantes, Peer(rennes))
    assert nantes.get('image', 'i') == rennes.get('image', 'i')
    assert nantes.vector()[paris.incarnation] == last
    pull(nantes, Peer(paris), unsent=words.append)
    assert len(words) == 1  # it has it now


@pytest.mark.parametrize('how', DAMAGES)
def test_p4_a_bootstrap_from_a_damaged_site_names_what_it_lacks(how):
    paris, rennes = sites(2)
    damage(paris, 'image/i', how)
    nantes = RecordStore(MemoryBackend(), 'nantes')
    found = bootstrap.run(nantes, _Bootstrap(paris, nantes))
    assert found.lacking == ['image/i']
    assert nantes.get('image', 'k')
    # The bootstrapped site can't bring others to remove theirs.
    anti_entropy.audit(rennes, Peer(nantes))
    assert rennes.get('image', 'i')
    pull(nantes, Peer(rennes))
    assert nantes.get('image', 'i') == rennes.get('image', 'i')


class _Bootstrap(Peer):
    def __init__(self, origin, here):
        super().__init__(origin)


def test_p4_a_forgotten_row_is_asked_back_and_never_removed_elsewhere():
    for count in (2, 3):
        made = sites(count)
        good = made[1].get('image', 'i')
        made[0].backend.delete('image/i')
        for to, source in itertools.permutations(made, 2):
            anti_entropy.audit(to, Peer(source))
        assert [store.get('image', 'i') for store in made] == [good] * count


def test_p4_two_against_two_is_settled_by_what_there_is():
    """A vote of those who lack it never came to an end, two against two."""
    made = [RecordStore(MemoryBackend(), name) for name in (*NAMES, 'lyon')]
    made[0].create('image', 'i', lambda present: {'name': 'x'})
    for to, source in itertools.permutations(made, 2):
        pull(to, Peer(source))
    for store in made[2:]:
        store.backend.delete('image/i')
    for to, source in itertools.permutations(made, 2):
        anti_entropy.audit(to, Peer(source))
    assert all(store.get('image', 'i') for store in made)


def test_p4_tombstones_wait_while_a_sites_record_can_not_be_read():
    """A member whose record is damaged was no member: what it lacked was
    forgotten without it."""
    paris = RecordStore(MemoryBackend(), 'paris')
    for name in NAMES:
        paris.update('site', name, lambda present: {'site': {'name': 'x'}})
    damage(paris, 'site/nantes', 'empty')
    assert len(list(paris.list('site'))) == 2
    with pytest.raises(errors.RecordCorrupt, match='nantes'):
        list(paris.sites())
    with pytest.raises(errors.RecordCorrupt, match='nantes'):
        paris.is_stable(paris.get('site', 'paris'))


def test_p4_tombstones_wait_for_a_site_that_the_index_lost():
    paris, rennes = (RecordStore(MemoryBackend(), name) for name in NAMES[:2])
    for store in (paris, rennes):
        store.update(
            'site', store.site, lambda present: {'site': {'name': 'x'}}
        )
    pull(paris, Peer(rennes))
    stability_rounds.exchange(paris, Peer(rennes))
    paris.update('image', 'i', lambda present: {'name': 'x'})
    image = paris.get('image', 'i')
    assert not paris.is_stable(image)
    for positions in paris.backend._indexes.values():
        positions[:] = [each for each in positions if each[1] != 'site/rennes']
    assert not paris.is_stable(image)
    pull(rennes, Peer(paris))
    stability_rounds.exchange(paris, Peer(rennes))
    assert paris.is_stable(image)


def test_p8_locations_of_an_unreadable_image_are_not_given_up():
    paris, rennes = (RecordStore(MemoryBackend(), name) for name in NAMES[:2])
    paris.create('image', 'i', lambda present: {'name': 'x'})
    rennes.create('image', 'i', lambda present: {'name': 'y'})
    pull(paris, Peer(rennes))
    (aside,) = [record for record in paris.list('image') if record.id != 'i']
    damage(paris, aside.key, 'cut short')
    with pytest.raises(errors.RecordCorrupt):
        paris.images_of('i')


@given(histories(), st.data())
def test_no_flipped_bit_passes_for_another_record(states, data):
    value = codec.encode(states[0])
    at = data.draw(st.integers(8, 8 * len(value) - 1))
    flipped = bytearray(value)
    flipped[at // 8] ^= 1 << at % 8
    with pytest.raises(errors.RecordCorrupt):
        codec.decode(bytes(flipped))


@given(st.binary(max_size=300))
def test_whatever_bytes_are_no_record_say_so(data):
    for value in (data, b'\1' + data, b'\2' + data):
        try:
            codec.decode(value)
        except (errors.RecordCorrupt, errors.RecordTooNew):
            pass


def test_records_without_a_checksum_are_read():
    record = Record('image', 'i', Creation(1, 'paris', 'n'), {'paris.1': 4})
    early = b'\1' + framing.pack(
        {
            'k': 'image',
            'i': 'i',
            'b': [1, 'paris', 'n'],
            'c': [['paris.1', 4]],
            'f': {},
        }
    )
    assert codec.decode(early) == record


@pytest.mark.parametrize('name', ('vector', 'round'))
@pytest.mark.parametrize('value', (b'', b'\x81', b'\x93\1\2\3', b'\xc1'))
def test_p4_a_damaged_vector_claims_nothing(name, value):
    paris, rennes = sites(2)
    stability_rounds.exchange(rennes, Peer(paris))
    at = f'local/rennes/{name}'
    rennes.backend.put(at, value, rennes.backend.get(at).token, ())
    before = rennes.vector()
    assert includes(rennes.vector(), {rennes.incarnation: 0})
    pull(rennes, Peer(paris))
    stability_rounds.exchange(rennes, Peer(paris))
    assert includes(rennes.vector(), before)
    assert (
        rennes.vector()[paris.incarnation] == paris.vector()[paris.incarnation]
    )
    assert rennes.round('going').entered == {'paris', 'rennes'}


def test_what_is_unreadable_at_both_sites_is_named_and_not_asked_for():
    paris, rennes = sites(2)
    for store in (paris, rennes):
        damage(store, 'image/i', 'zeros')
    (found, _), _ = rennes.list_digests('kind/image', b'', None, 10)
    assert (found.key, found.digest) == ('image/i', digests.UNREADABLE)
    found = anti_entropy.audit(rennes, Peer(paris))
    assert (found.merged, found.dropped, found.unreadable) == (0, 0, 1)


def test_a_record_too_long_to_be_sent_holds_up_no_other(monkeypatch):
    paris, rennes = sites(2)
    paris.create(
        'image', 'long', lambda present: {'tag:' + 'x' * 5000: [0, 0]}
    )
    paris.create('image', 'last', lambda present: {'name': 'x'})
    monkeypatch.setattr(framing, 'RECORD_MAXIMUM', 2000)
    sent = [
        codec.decode_frame(frame)
        for frame in peer_server.encode_for_peer(
            paris.newer(rennes.vector()), rennes.vector()
        )
    ]
    assert [type(found) for found in sent] == [Unreadable, Record]
    assert sent[0].dot == (
        paris.incarnation,
        paris.vector()[paris.incarnation] - 1,
    )


def test_p4_a_copy_of_a_damaged_engine_claims_no_more_than_it_has():
    paris, rennes = sites(2)
    damage(paris, 'image/i', 'cut short')
    target = RecordStore(MemoryBackend(), 'paris')
    source = copy.RecordSource(paris)
    assert source.count() == 2
    source.copy_to(target, lambda: None)
    assert not list(source.find_differences(target, lambda: None))
    assert list(source.unreadable) == ['image/i']
    assert list(rennes.newer(target.vector()))
    pull(target, Peer(rennes))
    assert target.get('image', 'i') == rennes.get('image', 'i')


@pytest.mark.parametrize('noted', [True, False])
def test_p8_locations_of_an_image_that_the_index_lost_are_not_given_up(noted):
    """One that moved aside from its id has its bits under that id still."""
    paris, rennes = (RecordStore(MemoryBackend(), name) for name in NAMES[:2])
    paris.create('image', 'i', lambda present: {'name': 'x'})
    rennes.create('image', 'i', lambda present: {'name': 'y'})
    pull(paris, Peer(rennes))
    (aside,) = [record for record in paris.list('image') if record.id != 'i']
    paris.update(
        'image',
        'i',
        lambda present: {
            'deletion': {'deleted': True, 'deleted_at': 1, 'status': 'deleted'}
        },
    )
    if not noted:  # by an earlier version, or damaged since
        paris.backend.delete('local/paris/moved')
        paris.check_index()
    for positions in paris.backend._indexes.values():
        positions[:] = [each for each in positions if each[1] != aside.key]
    assert aside in paris.images_of('i')
    assert paris.check_index().missing_entries == [aside.key]
    assert len(paris.images_of('i')) == 2
