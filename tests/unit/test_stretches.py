# SPDX-License-Identifier: Apache-2.0
"""P4: audits in pieces. One request reads no more than so many records,
whatever there is; what was cut off goes on where it was; and what it comes to
is the same as in one piece."""

import itertools

import pytest

from glance_geo.core import errors
from glance_geo.core.records.record import Unreadable
from glance_geo.replication.sync import anti_entropy
from glance_geo.replication.sync import peer_maintenance as sync_upkeep
from glance_geo.replication.sync.peer_maintenance import PeerMaintenance
from tests.support import audits, stretches
from tests.support.stretches import STRETCH, Link, sites, together

each_way = audits.each_way  # a fixture

small = stretches.small  # a fixture, of every test


def disturb(rng, made, times):
    """Lose, damage and exchange rows, behind everybody's back."""
    for _ in range(times):
        engine = rng.choice(made).backend
        key = rng.choice(
            [key for key in engine._entries if not key.startswith('local/')]
        )
        entry = engine._entries[key]
        if rng.random() < 0.5:
            engine.delete(key)
        else:
            engine._entries[key] = type(entry)(
                (b'',), entry.stamp, entry.token
            )


def alike(made):
    return len({store.digests() for store in made}) == 1 and not any(
        store.unreadable for store in made
    )


def test_p4_an_audit_in_stretches_heals_what_one_in_one_piece_does(
    rng, each_way
):
    for _ in range(6):
        made = sites(rng, rng.choice((2, 3)))
        every = {record.key for record in made[0].everything()}
        disturb(rng, made, rng.randrange(1, 25))
        lost = every - {
            found.key
            for store in made
            for found in store.all_states()
            if not isinstance(found, Unreadable)
        }
        for _ in made:
            for to, source in itertools.permutations(made, 2):
                link = Link(source)
                found = anti_entropy.audit(to, link)
                most = 4 * STRETCH if each_way == audits.BY_RECORD else 16 * 64
                assert link.most <= most, 'of one request'
        if not lost:
            assert alike(made)
        assert {
            found.key
            for found in made[0].all_states()
            if not isinstance(found, Unreadable)
        } == every - lost
        assert found.compared >= len(every - lost) - len(lost)


def test_p4_an_audit_that_is_cut_off_goes_on_where_it_was(rng):
    paris, rennes = sites(rng, 2)
    whole = Link(paris)
    anti_entropy.audit(rennes, whole)
    disturb(rng, [rennes], 12)
    link = Link(paris)
    upkeep = PeerMaintenance(rennes, link, 60.0, 3600.0)
    cuts = audits.in_spite_of_cuts(upkeep, link, rng, 4)
    assert alike([paris, rennes])
    assert upkeep.last.merged == upkeep.repaired > 0
    # Each stretch takes three calls at most, and is begun anew when cut.
    assert link.calls <= 3 * whole.calls + 3 * cuts
    # One that was not cut off compares all there is.
    link.left = None
    upkeep.audit()
    assert upkeep.last.compared == sum(1 for _ in rennes.all_states())


def test_p4_an_audit_lets_pulls_come_between(rng, monkeypatch):
    """And is not due again before it is through; what can't be asked holds
    up no later one."""
    monkeypatch.setattr(sync_upkeep, '_AUDIT_STEPS', 2)
    paris, rennes = sites(rng, 2)
    upkeep = PeerMaintenance(rennes, Link(paris), 60.0, 3600.0)
    upkeep._audit_due = 0.0
    steps = 0
    while not upkeep.audits:
        upkeep.once()
        steps += 1
        assert upkeep.unfinished or upkeep.audits
    assert steps > 2 and not upkeep.once() and not upkeep.unfinished
    upkeep._audit_due = 0.0
    with monkeypatch.context() as patch:
        patch.setattr(anti_entropy, 'answer', lambda *_: {'indexes': 7})
        with pytest.raises(errors.PeerMisbehaved):
            upkeep.once()
    assert not upkeep.unfinished
    upkeep.audit()
    assert upkeep.audits == 2


def test_p4_what_is_written_between_two_stretches_is_no_difference(rng):
    paris, rennes = sites(rng, 2)
    running = anti_entropy.FullScanAudit(rennes, Link(paris))
    while running.step():
        for store in (paris, rennes):
            for _ in range(STRETCH + 2):
                store.create(
                    'image',
                    f'{rng.getrandbits(64):016x}',
                    lambda present: {'name': 'new'},
                )
    together([paris, rennes])
    assert alike([paris, rennes])
    assert {
        len({record.key for record in store.everything()})
        for store in (paris, rennes)
    } == {sum(1 for _ in paris.everything())}


@pytest.mark.parametrize('order', ['counts', 'each', 'digest'])
def test_p7_a_peer_that_goes_backwards_or_beyond_is_refused(order, rng):
    paris, rennes = sites(rng, 2)
    before = rennes.digests()

    class Wrong(Link):
        def digest(self, document):
            said = super().digest(document)
            if 'index' in document and (
                'digest' in said if order == 'digest' else order in document
            ):
                said['through'] = rng.choice(
                    (b'', document['after'], b'\xff' * 9, 7)
                )
                if order == 'counts' and said['through'] == b'\xff' * 9:
                    said['through'] = None
                    said['count'] = -1
            elif 'digest' in said:
                said['digest'] = bytes(16)
            return said

    with pytest.raises(errors.PeerMisbehaved):
        if order == 'counts':
            anti_entropy.total(Wrong(paris), ['kind/image'])
        else:
            anti_entropy.audit(rennes, Wrong(paris))
    assert rennes.digests() == before


# -- what an index lost ---------------------------------------------------
def hide(rng, engine):
    """Take some records out of the index by kind."""
    for key, its in list(engine._terms.items()):
        if rng.random() < 0.6:
            continue
        for index, term in its:
            if index.startswith('kind/'):
                engine._indexes[index].remove((term, key))
        engine._terms[key] = type(its)(
            each for each in its if not each[0].startswith('kind/')
        )


def test_p8_what_an_index_lost_is_not_taken_for_absent(rng, each_way):
    """Of either site, any number of postings: no record goes, and none is
    asked for that is there alike."""
    for _ in range(6):
        made = sites(rng, 2)
        every = {record.key for record in made[0].everything()}
        for store in made:
            hide(rng, store.backend)
        for to, source in itertools.permutations(made, 2):
            link = Link(source)
            found = anti_entropy.audit(to, link)
            assert (found.merged, found.dropped, link.asked) == (0, 0, 0)
        for store in made:
            assert {one.key for one in store.everything()} == every


def test_p4_entries_that_both_sites_lost_do_not_end_an_audit(rng, each_way):
    """Their places in the index are left; what is behind them is compared."""
    made = sites(rng, 2)
    kind = rng.choice(('image', 'task', 'namespace'))
    keys = sorted(
        record.key for record in made[0].everything() if record.kind == kind
    )
    assert len(keys) > STRETCH
    for store in made:
        for key in rng.sample(keys[:STRETCH], 3):
            del store.backend._entries[key]
    id = keys[-1].partition('/')[2]
    made[0].update(kind, id, lambda present: {'name': 'newer'})
    anti_entropy.audit(made[1], Link(made[0]))
    assert made[1].get(kind, id) == made[0].get(kind, id)
