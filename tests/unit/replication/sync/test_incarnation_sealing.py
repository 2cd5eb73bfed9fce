# SPDX-License-Identifier: Apache-2.0
"""P4: an incarnation that ended with a gap is sealed only after all its
surviving writes have arrived, and never while a site writes under it.
"""

import itertools

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.records import codec, validation, vectors
from glance_geo.core.records.record import (
    Creation,
    Record,
    Unreadable,
    includes,
    join,
)
from glance_geo.replication.cluster import retirement
from glance_geo.replication.sync import bootstrap, gc
from glance_geo.replication.sync.pull import pull as pull_records
from tests.support.harness import seeds
from tests.support.records.sealing import (
    SITES,
    check_sealed,
    gossip,
    is_sealed,
    leak,
    pending_transfers,
    pull_unless_retired,
    restore_snapshot,
    sites,
    snapshot,
    sync_stores,
    write,
)
from tests.support.records.sync import Peer


def restore_paris(stores, backup):
    """Restore a backup of paris, which then begins a new incarnation."""
    restore_snapshot(stores, 'paris', backup)
    stores['paris'].rollbacks.renew_incarnation()


def gap(stores, *ids):
    """Give rennes some writes of paris by anti-entropy, but not the write
    before them, then roll paris back. Return the ended incarnation.
    """
    backup = snapshot(stores['paris'])
    write(stores['paris'], 'lost')
    for id in ids:
        write(stores['paris'], id)
        leak(stores, 'rennes', 'paris', f'image/{id}')
    old = stores['paris'].replication.incarnation
    restore_paris(stores, backup)
    return old


def test_p4_nothing_is_sealed_during_a_partition():
    stores = sites(*SITES[:3])
    old = gap(stores, 'i')
    near = {site: stores[site] for site in ('paris', 'rennes')}
    sync_stores(near, rounds=5)
    assert not is_sealed(stores['paris'], old)
    assert pending_transfers(near)
    sync_stores(stores, rounds=3)
    assert is_sealed(stores['nantes'], old)
    assert not pending_transfers(stores)


def test_p4_tombstone_gc_does_not_wait_for_sealed_incarnations():
    stores = sites(*SITES[:3])
    gap(stores, 'i')
    sync_stores(stores, rounds=4)
    uploads.delete(stores['nantes'], 'i')
    sync_stores(stores)
    for to, source in itertools.permutations(stores, 2):
        gossip(stores, to, source)
    stats = gc.TombstoneStats()
    gc.collect_tombstones(stores['nantes'], list(stores), stats)
    assert (stats.waiting, stats.collected) == (0, 1)


def test_p4_unreadable_record_prevents_sealing():
    """The record is not lost: it may still be repaired or arrive later."""
    stores = sites(*SITES[:3])
    old = gap(stores, 'i', 'j')
    dot = (old, stores['rennes'].seen_at('image/i')[old])

    def damage(frames):
        return [
            codec.encode(Unreadable('image/i', 'damaged', dot))
            if codec.decode(frame).key == 'image/i'
            else frame
            for frame in frames
        ]

    for _ in range(4):
        pull_records(stores['paris'], Peer(stores['rennes'], damage))
        for to, source in (('paris', 'nantes'), ('nantes', 'paris')):
            pull_unless_retired(stores, to, source)
    assert stores['paris'].get('image', 'j') is not None
    assert stores['paris'].get('image', 'i') is None
    assert not is_sealed(stores['paris'], old)
    sync_stores(stores, rounds=3)
    assert stores['paris'].get('image', 'i') is not None
    assert is_sealed(stores['paris'], old)


def test_p4_site_renews_its_incarnation_if_it_was_sealed():
    """The site was rolled back to that incarnation, and no peer would request
    new writes under it.
    """
    stores = sites(*SITES[:2])
    write(stores['paris'], 'before')
    sync_stores(stores)
    backup = snapshot(stores['paris'])
    old = gap(stores, 'i')
    sync_stores(stores, rounds=4)
    assert is_sealed(stores['rennes'], old)
    restore_snapshot(stores, 'paris', backup)
    assert stores['paris'].replication.incarnation == old
    for number in range(9):
        write(stores['paris'], f'after{number}')
    sync_stores(stores, rounds=4)
    assert stores['paris'].replication.incarnation != old
    assert not stores['paris'].replication.stale_reason
    for number in range(9):
        assert stores['rennes'].get('image', f'after{number}') is not None
    check_sealed(stores)


def test_p4_current_incarnation_is_never_sealed():
    """This holds even if anti-entropy returns a write lost in a rollback."""
    stores = sites(*SITES[:2])
    backup = snapshot(stores['paris'])
    for id in ('lost', 'i'):
        write(stores['paris'], id)
    leak(stores, 'rennes', 'paris', 'image/i')
    restore_snapshot(stores, 'paris', backup)
    present = stores['paris'].replication.incarnation
    leak(stores, 'paris', 'rennes', 'image/i')
    for _ in range(3):
        pull_unless_retired(stores, 'paris', 'rennes')
        assert not is_sealed(
            stores['paris'], stores['paris'].replication.incarnation
        )
    # A record that depends on a missing local write reveals the rollback,
    # although the sender's vector does not include that write.
    assert stores['paris'].replication.incarnation != present
    check_sealed(stores)


def test_p4_retirement_during_a_pull_does_not_seal_early():
    """The response predates the retirement, so the site may have more now."""
    stores = sites(*SITES)
    write(stores['paris'], 'lost')
    write(stores['paris'], 'i')
    leak(stores, 'nantes', 'paris', 'image/i')
    retirement.retire(stores['lyon'], 'paris', 'lyon', force=True)
    pull_unless_retired(stores, 'nantes', 'lyon')
    gossip(stores, 'nantes', 'lyon')

    def meanwhile(frames):
        write(stores['paris'], 'late')
        for source in ('paris', 'lyon'):
            pull_unless_retired(stores, 'rennes', source)
        gossip(stores, 'nantes', 'rennes')
        return frames

    pull_records(stores['nantes'], Peer(stores['rennes'], meanwhile))
    for _ in range(3):
        pull_unless_retired(stores, 'nantes', 'lyon')
        check_sealed(stores)
    sync_stores(stores)
    assert not pending_transfers(stores)
    check_sealed(stores)


def test_p4_peer_cannot_seal_our_own_incarnation():
    stores = sites(*SITES[:3])
    old = gap(stores, 'i')
    paris, rennes = stores['paris'], stores['rennes']
    sync_stores({'paris': paris, 'rennes': rennes})
    rennes.replication.advance({old: vectors.SEALED})
    pull_unless_retired(stores, 'paris', 'rennes')
    assert paris.replication.vector()[old] == 1


def test_p7_record_context_must_not_contain_a_seal():
    record = Record(
        'image',
        'i',
        Creation(1, 'paris', 'n'),
        {'paris.1': vectors.SEALED | 3},
    )
    with pytest.raises(errors.RecordInvalid):
        validation.check_record(record)
    assert validation.parse_vector({'paris.1': vectors.SEALED | 3})


def test_p4_sealed_writes_only_at_a_retired_site_are_exported():
    stores = sites(*SITES[:3])
    backup = snapshot(stores['paris'])
    write(stores['paris'], 'a')
    write(stores['paris'], 'b')
    leak(stores, 'rennes', 'paris', 'image/b')
    leak(stores, 'nantes', 'paris', 'image/a')
    old = stores['paris'].replication.incarnation
    restore_paris(stores, backup)
    retirement.retire(stores['paris'], 'nantes', 'paris', force=True)
    pull_unless_retired(stores, 'rennes', 'paris')
    sync_stores(stores, rounds=3)
    assert is_sealed(stores['rennes'], old)
    assert [
        record.key
        for record in bootstrap.unseen(
            stores['nantes'], stores['rennes'].replication.expanded_vector()
        )
    ] == ['image/a']


def test_p4_round_includes_writes_made_while_reading_the_vector(monkeypatch):
    """Such a write has not seen a deletion that the vector includes."""
    (paris,) = sites('paris').values()
    beyond = paris.rounds._gap_digests

    def late():
        write(paris, 'late')
        return beyond()

    monkeypatch.setattr(paris.rounds, '_gap_digests', late)
    entered = paris.rounds.join_round(None, begin=True)
    last = paris.backend.last_number()
    assert entered.wrote[paris.replication.incarnation] == last
    assert entered.least[paris.replication.incarnation] == last - 1


def test_sealed_vectors_join_and_compare_normally():
    closed = {'a.1': vectors.SEALED | 3}
    assert join(closed, {'a.1': 9}) == closed
    assert includes(closed, {'a.1': 9})
    assert vectors.without_seals(closed) == {'a.1': 3}
    assert validation.parse_vector(closed) == closed


@pytest.mark.parametrize('ends', ('restored', 'retired'))
def test_p4_a_sealed_incarnation_is_fully_replicated(rng, ends):
    """Random histories: the writes of paris reach the other sites partially,
    paris is restored or retired, and pulls and gossip continue in any order.
    """
    for _ in range(seeds.examples(12, 30)):
        stores = sites(
            *SITES[: rng.randint(2 if ends == 'restored' else 3, 4)]
        )
        paris, others = stores['paris'], list(stores)[1:]
        backup = snapshot(paris)
        for number in range(rng.randint(1, 6)):
            write(paris, f'i{rng.randint(0, 3)}', f'{number}')
            for key in {record.key for record in paris.list('image')}:
                if rng.random() < 0.4:
                    leak(stores, rng.choice(others), 'paris', key)
        old = paris.replication.incarnation
        if ends == 'restored':
            restore_paris(stores, backup)
        else:
            retirement.retire(stores['rennes'], 'paris', 'rennes', force=True)
        for _ in range(rng.randint(0, 40)):
            to, source = rng.sample(list(stores), 2)
            rng.choice((pull_unless_retired, pull_unless_retired, gossip))(
                stores, to, source
            )
            check_sealed(stores)
        for _ in range(2):
            for to, source in itertools.permutations(stores, 2):
                gossip(stores, to, source)
            sync_stores(stores, rounds=3)
            check_sealed(stores)
        assert not pending_transfers(stores), (old, pending_transfers(stores))
