# SPDX-License-Identifier: Apache-2.0
"""P4: an unreadable record is never treated as absent, and no version vector
covers a write that was not sent or not stored.
"""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.records import codec, digests
from glance_geo.core.records.record import Record, Unreadable, includes
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends import open_backend
from glance_geo.db.migration import copy
from glance_geo.db.records.local_state import load_round
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.api import record_handlers
from glance_geo.replication.rpc import framing
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import bootstrap, gc
from glance_geo.replication.sync.pull import pull
from tests.support.records import audits
from tests.support.records.damage import DAMAGES, damage
from tests.support.records.record_histories import histories
from tests.support.records.stored_records import digest_of, memory_store
from tests.support.records.sync import Peer
from tests.support.servers import metadata_backends

NAMES = ('paris', 'rennes', 'nantes', 'lyon')


def sites(count, directory=None, name='memory'):
    stores = [
        RecordStore(open_backend(metadata_backends.url(name, directory)), site)
        for site in NAMES[:count]
    ]
    stores[0].create('image', 'i', lambda present: {'name': 'stays'})
    stores[0].create('image', 'k', lambda present: {'name': 'k'})
    for to, source in itertools.permutations(stores, 2):
        pull(to, Peer(source))
    return stores


@pytest.mark.parametrize('how', DAMAGES)
@pytest.mark.parametrize('name, count', [('memory', 3), ('sqlite', 2)])
def test_p4_a_damaged_row_is_repaired_and_removed_nowhere(
    name, how, count, tmp_path, rng
):
    stores = sites(count, str(tmp_path), name)
    good = stores[1].get('image', 'i')
    damage(stores[0], 'image/i', how)
    with pytest.raises((errors.RecordCorrupt, errors.RecordTooNew)):
        stores[0].get('image', 'i')
    # The other sites first pull from and audit against the damaged site.
    for _ in range(2):
        for to in stores[1:]:
            pull(to, Peer(stores[0]))
            audits.audit(to, Peer(stores[0]))
            assert to.get('image', 'i') == good
    digest_of(stores[0])
    assert list(stores[0].unreadable) == ['image/i']
    pairs = list(itertools.permutations(stores, 2))
    rng.shuffle(pairs)
    for to, source in pairs:
        audits.audit(to, Peer(source))
    assert all(store.get('image', 'i') == good for store in stores)
    assert not stores[0].unreadable
    assert len({digest_of(store) for store in stores}) == 1
    (entry,) = stores[0].quarantine.pending()
    assert (entry.kind, entry.key) == ('damaged', 'image/i')
    for store in stores:
        store.backend.close()


@pytest.mark.parametrize('how', DAMAGES)
def test_p4_the_vector_does_not_cover_an_unsent_record(how):
    paris, rennes = sites(2)
    paris.update('image', 'i', lambda present: {'name': 'stays'})
    paris.create('image', 'last', lambda present: {'name': 'x'})
    last = paris.replication.vector()[paris.replication.incarnation]
    pull(rennes, Peer(paris))
    damage(paris, 'image/i', how)
    nantes = memory_store('nantes')
    notices = []
    pull(nantes, Peer(paris), unsent=notices.append)
    assert [(notice.key, notice.dot) for notice in notices] == [
        ('image/i', (paris.replication.incarnation, last - 1))
    ]
    # Later records arrived, but the vector stops before the unreadable one.
    assert resolved_values(nantes.get('image', 'last'))['name'] == 'x'
    assert (
        nantes.replication.vector()[paris.replication.incarnation] == last - 2
    )
    assert list(rennes.replication.newer(nantes.replication.vector()))
    pull(nantes, Peer(rennes))
    assert nantes.get('image', 'i') == rennes.get('image', 'i')
    assert nantes.replication.vector()[paris.replication.incarnation] == last
    pull(nantes, Peer(paris), unsent=notices.append)
    assert len(notices) == 1  # nantes now has the record


@pytest.mark.parametrize('how', DAMAGES)
def test_p4_a_bootstrap_from_a_damaged_site_lists_missing_records(how):
    paris, rennes = sites(2)
    damage(paris, 'image/i', how)
    nantes = memory_store('nantes')
    result = bootstrap.run(SystemClock(), nantes, Peer(paris))
    assert result.lacking == ['image/i']
    assert nantes.get('image', 'k')
    # The bootstrapped site cannot make other sites remove the record.
    audits.audit(rennes, Peer(nantes))
    assert rennes.get('image', 'i')
    pull(nantes, Peer(rennes))
    assert nantes.get('image', 'i') == rennes.get('image', 'i')


@pytest.mark.parametrize('count, losers', [(2, 1), (3, 1), (4, 2)])
def test_p4_a_lost_row_is_refetched_and_removed_nowhere(count, losers):
    """A majority vote on the record would never end with two against two."""
    stores = sites(count)
    good = stores[-1].get('image', 'i')
    for store in stores[:losers]:
        store.backend.delete('image/i')
    for to, source in itertools.permutations(stores, 2):
        audits.audit(to, Peer(source))
    assert [store.get('image', 'i') for store in stores] == [good] * count


def test_p4_tombstones_wait_for_a_site_that_the_index_lost():
    paris, rennes = (memory_store(name) for name in NAMES[:2])
    for store in (paris, rennes):
        store.update(
            'site', store.site, lambda present: {'site': {'name': 'x'}}
        )
    pull(paris, Peer(rennes))
    gc.exchange_round(paris, Peer(rennes))
    paris.update('image', 'i', lambda present: {'name': 'x'})
    image = paris.get('image', 'i')
    assert not paris.rounds.is_stable(image)
    for positions in paris.backend._indexes.values():
        positions[:] = [
            position for position in positions if position[1] != 'site/rennes'
        ]
    assert not paris.rounds.is_stable(image)
    pull(rennes, Peer(paris))
    gc.exchange_round(paris, Peer(rennes))
    assert paris.rounds.is_stable(image)


@given(histories(), st.data())
def test_any_flipped_bit_is_detected(states, data):
    value = codec.encode(states[0])
    at = data.draw(st.integers(8, 8 * len(value) - 1))
    flipped = bytearray(value)
    flipped[at // 8] ^= 1 << at % 8
    with pytest.raises(errors.RecordCorrupt):
        codec.decode(bytes(flipped))


@given(st.binary(max_size=300))
def test_decoding_arbitrary_bytes_raises_only_record_errors(data):
    for value in (data, b'\1' + data, b'\2' + data):
        try:
            codec.decode(value)
        except (errors.RecordCorrupt, errors.RecordTooNew):
            pass


@pytest.mark.parametrize('name', ('vector', 'round'))
@pytest.mark.parametrize('value', (b'', b'\x81', b'\x93\1\2\3', b'\xc1'))
def test_p4_a_damaged_vector_claims_nothing(name, value):
    paris, rennes = sites(2)
    gc.exchange_round(rennes, Peer(paris))
    at = f'local/rennes/{name}'
    rennes.backend.put(at, value, rennes.backend.get(at).token, ())
    before = rennes.replication.vector()
    assert includes(
        rennes.replication.vector(), {rennes.replication.incarnation: 0}
    )
    pull(rennes, Peer(paris))
    gc.exchange_round(rennes, Peer(paris))
    assert includes(rennes.replication.vector(), before)
    assert (
        rennes.replication.vector()[paris.replication.incarnation]
        == paris.replication.vector()[paris.replication.incarnation]
    )
    assert load_round(rennes.local_state, 'going').entered == {
        'paris',
        'rennes',
    }


def test_a_record_unreadable_at_both_sites_is_reported_not_fetched():
    paris, rennes = sites(2)
    for store in (paris, rennes):
        damage(store, 'image/i', 'zeros')
    listed, _ = rennes.audit.list_digests('kind/image', b'', 10)
    assert listed['image/i'] == digests.UNREADABLE
    result = audits.audit(rennes, Peer(paris))
    assert (result.merged, result.dropped, result.unreadable) == (0, 0, 1)


def test_a_record_too_long_to_be_sent_holds_up_no_other(monkeypatch):
    paris, rennes = sites(2)
    paris.create(
        'image', 'long', lambda present: {'tag:' + 'x' * 5000: [0, 0]}
    )
    paris.create('image', 'last', lambda present: {'name': 'x'})
    monkeypatch.setattr(framing, 'RECORD_MAXIMUM', 2000)
    sent = [
        codec.decode_frame(frame)
        for frame in record_handlers.encode_for_peer(
            paris.replication.newer(rennes.replication.vector()),
            rennes.replication.vector(),
            paris.sign,
        )
    ]
    assert [type(result) for result in sent] == [Unreadable, Record]
    assert sent[0].dot == (
        paris.replication.incarnation,
        paris.replication.vector()[paris.replication.incarnation] - 1,
    )


def test_p4_a_copy_of_a_damaged_backend_claims_no_more_than_it_has():
    paris, rennes = sites(2)
    damage(paris, 'image/i', 'cut short')
    target = memory_store('paris')
    source = copy.RecordSource(paris)
    assert source.count() == 2
    source.copy_to(target, lambda: None)
    assert not list(source.find_differences(target, lambda: None))
    assert list(source.unreadable) == ['image/i']
    assert list(rennes.replication.newer(target.replication.vector()))
    pull(target, Peer(rennes))
    assert target.get('image', 'i') == rennes.get('image', 'i')


@pytest.mark.parametrize('noted', [True, False])
def test_p8_data_of_an_unindexed_or_unreadable_image_is_not_released(noted):
    """A displaced image still has its data under its original id."""
    paris, rennes = (memory_store(name) for name in NAMES[:2])
    paris.create('image', 'i', lambda present: {'name': 'x'})
    rennes.create('image', 'i', lambda present: {'name': 'y'})
    pull(paris, Peer(rennes))
    (displaced,) = [
        record for record in paris.list('image') if record.id != 'i'
    ]
    paris.update(
        'image',
        'i',
        lambda present: {
            'deletion': {'deleted': True, 'deleted_at': 1, 'status': 'deleted'}
        },
    )
    if not noted:  # written by an earlier version, or damaged
        paris.backend.delete('local/paris/moved')
        paris.audit.check_index()
    for positions in paris.backend._indexes.values():
        positions[:] = [
            position for position in positions if position[1] != displaced.key
        ]
    assert displaced in paris.images_of('i')
    assert paris.audit.check_index().missing_entries == [displaced.key]
    assert len(paris.images_of('i')) == 2
    damage(paris, displaced.key, 'cut short')
    with pytest.raises(errors.RecordCorrupt):
        paris.images_of('i')
