# SPDX-License-Identifier: Apache-2.0
"""P4: an incarnation that ended with a gap is closed once all that there is
of it is here; never before, and never while somebody writes under it."""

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
from glance_geo.replication.sync import bootstrap, tombstone_gc
from glance_geo.replication.sync.pull import pull as pull_records
from tests.property.sync import Peer
from tests.support.closing import (
    SITES,
    bring,
    check_closed,
    gossip,
    is_closed,
    leak,
    meet,
    put_back,
    sites,
    snapshot,
    still_sent,
    write,
)


def gap(made, id='i'):
    """Let rennes have of paris only what an audit brought; paris is put back
    to before."""
    kept = snapshot(made['paris'])
    write(made['paris'], 'lost')
    write(made['paris'], id)
    old = made['paris'].incarnation
    leak(made, 'rennes', 'paris', f'image/{id}')
    put_back(made, 'paris', kept)
    made['paris'].renew_incarnation()
    return old


def test_p4_nothing_is_closed_while_a_site_is_cut_off():
    made = sites(*SITES[:3])
    old = gap(made)
    near = {site: made[site] for site in ('paris', 'rennes')}
    meet(near, rounds=5)
    assert not is_closed(made['paris'], old)
    assert still_sent(near)
    meet(made, rounds=3)
    assert is_closed(made['nantes'], old)
    assert not still_sent(made)


def test_p4_tombstones_do_not_wait_for_what_is_closed():
    made = sites(*SITES[:3])
    gap(made)
    meet(made, rounds=4)
    uploads.delete(made['nantes'], 'i')
    meet(made)
    for to in made:
        for source in made:
            if to != source:
                gossip(made, to, source)
    found = tombstone_gc.TombstoneStats()
    tombstone_gc.collect(made['nantes'], list(made), 0, found)
    assert (found.waiting, found.collected) == (0, 1)


def test_p4_nothing_is_closed_over_what_a_site_could_not_send():
    """It is not absent: it may still be mended, or come."""
    made = sites(*SITES[:3])
    kept = snapshot(made['paris'])
    for id in ('lost', 'i', 'j'):
        write(made['paris'], id)
    old = made['paris'].incarnation
    for id in ('i', 'j'):
        leak(made, 'rennes', 'paris', f'image/{id}')
    put_back(made, 'paris', kept)
    made['paris'].renew_incarnation()
    dot = (old, made['rennes'].seen_at('image/i')[old])

    def damage(frames):
        return [
            codec.encode(Unreadable('image/i', 'damaged', dot))
            if codec.decode(frame).key == 'image/i'
            else frame
            for frame in frames
        ]

    for _ in range(4):
        pull_records(made['paris'], Peer(made['rennes'], damage))
        for to, source in (('paris', 'nantes'), ('nantes', 'paris')):
            bring(made, to, source)
    assert made['paris'].get('image', 'j') is not None
    assert made['paris'].get('image', 'i') is None
    assert not is_closed(made['paris'], old)
    meet(made, rounds=3)
    assert made['paris'].get('image', 'i') is not None
    assert is_closed(made['paris'], old)


def test_p4_a_site_whose_present_name_was_closed_takes_another():
    """Its memory was put back to when it wrote under that name: nobody would
    ask for what it writes."""
    made = sites(*SITES[:2])
    write(made['paris'], 'before')
    meet(made)
    kept = snapshot(made['paris'])
    old = gap(made)
    meet(made, rounds=4)
    assert is_closed(made['rennes'], old)
    put_back(made, 'paris', kept)
    assert made['paris'].incarnation == old
    for number in range(9):
        write(made['paris'], f'after{number}')
    meet(made, rounds=4)
    assert made['paris'].incarnation != old
    assert not made['paris'].stale_reason
    for number in range(9):
        assert made['rennes'].get('image', f'after{number}') is not None
    check_closed(made)


def test_p4_the_present_name_is_never_closed():
    """Also where an audit brought what the data has not any more."""
    made = sites(*SITES[:2])
    kept = snapshot(made['paris'])
    for id in ('lost', 'i'):
        write(made['paris'], id)
    leak(made, 'rennes', 'paris', 'image/i')
    put_back(made, 'paris', kept)
    present = made['paris'].incarnation
    leak(made, 'paris', 'rennes', 'image/i')
    for _ in range(3):
        bring(made, 'paris', 'rennes')
        assert not is_closed(made['paris'], made['paris'].incarnation)
    # A record that has seen a write which is not here shows that this is an
    # older copy, though its sender's vector does not name that write.
    assert made['paris'].incarnation != present
    check_closed(made)


def test_p4_a_site_that_hears_of_a_retirement_while_it_is_asked():
    """What it answers is of before: it may have taken in more since."""
    made = sites(*SITES)
    write(made['paris'], 'lost')
    write(made['paris'], 'i')
    leak(made, 'nantes', 'paris', 'image/i')
    retirement.retire(made['lyon'], 'paris', 'lyon', force=True)
    bring(made, 'nantes', 'lyon')
    gossip(made, 'nantes', 'lyon')

    def meanwhile(frames):
        write(made['paris'], 'late')
        for source in ('paris', 'lyon'):
            bring(made, 'rennes', source)
        gossip(made, 'nantes', 'rennes')
        return frames

    pull_records(made['nantes'], Peer(made['rennes'], meanwhile))
    for _ in range(3):
        bring(made, 'nantes', 'lyon')
        check_closed(made)
    meet(made)
    assert not still_sent(made)
    check_closed(made)


def test_p4_a_mark_of_a_peer_on_ones_own_names_proves_nothing():
    made = sites(*SITES[:3])
    old = gap(made)
    paris, rennes = made['paris'], made['rennes']
    meet({'paris': paris, 'rennes': rennes})
    rennes.advance({old: vectors.SEALED})
    bring(made, 'paris', 'rennes')
    assert paris.vector()[old] == 1


def test_p7_no_record_has_seen_a_write_with_a_mark():
    made = Record(
        'image',
        'i',
        Creation(1, 'paris', 'n'),
        {'paris.1': vectors.SEALED | 3},
    )
    with pytest.raises(errors.RecordInvalid):
        validation.check_record(made)
    assert validation.parse_vector({'paris.1': vectors.SEALED | 3})


def test_p4_what_a_retired_site_alone_has_of_a_closed_name_is_exported():
    made = sites(*SITES[:3])
    kept = snapshot(made['paris'])
    write(made['paris'], 'a')
    write(made['paris'], 'b')
    leak(made, 'rennes', 'paris', 'image/b')
    leak(made, 'nantes', 'paris', 'image/a')
    old = made['paris'].incarnation
    put_back(made, 'paris', kept)
    made['paris'].renew_incarnation()
    retirement.retire(made['paris'], 'nantes', 'paris', force=True)
    bring(made, 'rennes', 'paris')
    meet(made, rounds=3)
    assert is_closed(made['rennes'], old)
    assert [
        record.key
        for record in bootstrap.unseen(
            made['nantes'], made['rennes'].expanded_vector()
        )
    ] == ['image/a']


def test_p4_a_round_knows_what_was_written_while_the_vector_was_read(
    monkeypatch,
):
    """Such a write has not seen a deletion that the vector has."""
    (paris,) = sites('paris').values()
    beyond = paris._gap_digests

    def late():
        write(paris, 'late')
        return beyond()

    monkeypatch.setattr(paris, '_gap_digests', late)
    entered = paris.join_round(None, begin=True)
    last = paris.backend.last_number()
    assert entered.wrote[paris.incarnation] == last
    assert entered.least[paris.incarnation] == last - 1


def test_a_vector_with_marks_joins_and_compares_as_any():
    closed = {'a.1': vectors.SEALED | 3}
    assert join(closed, {'a.1': 9}) == closed
    assert includes(closed, {'a.1': 9})
    assert vectors.without_seals(closed) == {'a.1': 3}
    assert validation.parse_vector(closed) == closed
