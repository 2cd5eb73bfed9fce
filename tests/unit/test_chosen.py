# SPDX-License-Identifier: Apache-2.0
"""Decisions which sites hold an image are records, which every release keeps
and passes on (P4)."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from studylib import releases

from glance_geo.core import errors
from glance_geo.core.placement import chosen, room
from glance_geo.core.placement.chosen import Chosen
from glance_geo.core.records import codec, digests, record, validation
from glance_geo.core.records.record import Record, Sealed
from glance_geo.core.records.resolution import shown
from glance_geo.db.engines.memory import MemoryEngine
from glance_geo.db.records.record_store import RecordStore

ID = '00000000-0000-4000-8000-000000000000'
NAMES = [f's{n}' for n in range(6)]
names = st.sets(st.sampled_from(NAMES))


def decide(log, *sites):
    found = chosen.document(Chosen(sites, 'geo_replicas=2', 2))
    return log.update('placement', ID, lambda present: {chosen.FIELD: found})


def decided(log):
    return chosen.of_document(
        shown(log.get('placement', ID)).get(chosen.FIELD)
    )


@pytest.fixture
def earlier():
    """A site of the release before, and what it does with a frame."""
    try:
        store = releases.module(releases.BEFORE, 'db.recordstore')
    except releases.ReleaseAbsent as error:
        pytest.skip(str(error))
    memory = releases.module(releases.BEFORE, 'db.engines.memory')
    its = releases.module(releases.BEFORE, 'core.codec')
    check = releases.module(releases.BEFORE, 'core.validation')
    log = store.RecordStore(memory.MemoryEngine(), 'lyon')

    def take(frame):
        record = its.decode(frame)
        check.record(record)
        return log.absorb(record)

    def passed():
        return [its.encode(record) for record in log.newer({})]

    return take, passed


def test_p4_an_earlier_release_passes_decisions_on(earlier):
    take, passed = earlier
    paris, rennes, nantes = (
        RecordStore(MemoryEngine(), name)
        for name in ('paris', 'rennes', 'nantes')
    )
    decide(paris, 'paris', 'brest')
    sent = codec.encode(paris.get('placement', ID))
    assert take(sent) and not take(sent)
    # Audits find no difference between the two.
    assert passed() == [sent]
    # Another site decided at the same time: both come, and are one here.
    decide(rennes, 'rennes')
    assert take(codec.encode(rennes.get('placement', ID)))
    for frame in passed():
        found = codec.decode(frame)
        validation.record(found)
        assert nantes.absorb(found)
    assert decided(nantes).sites == ('rennes',)
    assert len(nantes.get('placement', ID).fields[chosen.FIELD]) == 2
    # What has seen both takes their place there, too.
    decide(nantes, 'nantes')
    last = codec.encode(nantes.get('placement', ID))
    assert take(last)
    assert passed() == [last]


def test_p4_an_earlier_release_takes_what_sites_say_of_themselves(earlier):
    take, passed = earlier
    paris = RecordStore(MemoryEngine(), 'paris')
    said = {'name': 'paris', 'node': 'paris/paris', 'reads': 1, 'peers': []}
    found = paris.update(
        'site',
        'paris',
        lambda present: {'site': {**said, 'zone': 'eu', 'free': 1 << 40}},
    )
    assert take(codec.encode(found))
    assert passed() == [codec.encode(found)]


def test_a_decision_is_stored_as_it_was_made():
    log = RecordStore(MemoryEngine(), 'paris')
    record = decide(log, 'paris', 'brest')
    again = codec.decode(codec.encode(record))
    assert again == record == log.get('placement', ID)
    assert digests.digest(again) == digests.digest(record)
    validation.record(again)
    assert decided(log) == Chosen(('paris', 'brest'), 'geo_replicas=2', 2)


def test_p7_a_state_of_another_record_is_refused():
    log = RecordStore(MemoryEngine(), 'paris')
    part = codec.decode(codec.encode(decide(log, 'paris')))
    inner = bytes([codec.VERSION + 1]) + codec._encoded(part)[1:]
    lie = Record('placement', 'other', sealed=(Sealed(inner, 2, ()),))
    with pytest.raises(errors.RecordCorrupt, match='another record'):
        codec.decode(codec._encoded(lie))


def test_p7_many_states_of_a_decision_cost_little_more_than_their_size(
    monkeypatch,
):
    sizes = []

    def merge(one, other):
        sizes.append(len(one.context) + len(other.context))
        return join(one, other)

    join = record.merge
    monkeypatch.setattr(record, 'merge', merge)
    states = []
    for number in range(256):
        dot = f's{number}.1-aaaaaaaaaaaa', 1
        field = {dot: record.Sibling(number, None)}
        state = Record(
            'placement', ID, None, dict([dot]), {chosen.FIELD: field}
        )
        states += codec._closed(state).sealed
    sent = codec._encoded(Record('placement', ID, sealed=tuple(states)))
    assert len(codec.decode(sent).fields[chosen.FIELD]) == len(states)
    assert sum(sizes) < 10 * len(states)


def test_a_decision_goes_with_its_image():
    log = RecordStore(MemoryEngine(), 'paris')
    log.create('image', ID, lambda present: {'owner': 'one'})
    record = decide(log, 'paris')
    assert not log.is_gone(record) and not log.is_dead(record)
    record = log.update('placement', ID, lambda _: {chosen.FIELD: None})
    assert log.is_gone(record)
    entry = log.engine.get(f'placement/{ID}')
    assert not log.bury(record, entry.token)  # it may come back yet
    deletion = {'deletion': {'deleted': True, 'deleted_at': 1}}
    image = log.update('image', ID, lambda present: deletion)
    assert log.bury(image, log.engine.get(f'image/{ID}').token)
    assert log.bury(record, entry.token)
    assert log.engine.get(f'placement/{ID}') is None


@given(names, names, st.none() | st.sampled_from(NAMES), st.uuids().map(str))
def test_one_site_decides_and_it_is_the_home_if_it_can(
    sites, silent, home, image
):
    silent &= sites
    found = chosen.deciding(image, home, sites, silent)
    # Who reaches only half of them is cut off himself.
    able = sites - silent if 2 * len(silent) < len(sites) else sites
    assert found in able if able else found is None
    if home in able:
        assert found == home
    # Who goes changes nothing unless he decided.
    for gone in able - {found}:
        assert chosen.deciding(image, home, able - {gone}, ()) == found


def test_homes_are_found_without_a_look_at_all_sites(monkeypatch):
    # Each site asks for thousands of images whenever a site changes.
    monkeypatch.setattr(chosen, 'hashlib', None)
    assert chosen.deciding(ID, 's1', NAMES, {'s2'}) == 's1'


@given(names, st.text(max_size=20), st.integers(0, 9), st.integers(0, 9))
def test_decisions_are_told_as_they_are(sites, why, copies, lacking):
    found = Chosen(tuple(sorted(sites)), why, copies, lacking)
    assert chosen.of_document(chosen.document(found)) == found
    assert not found.replaces(Chosen(found.sites, 'nearer', copies, lacking))


sizes = st.integers(0, 1 << 50)


@given(sizes, st.none() | sizes)
def test_room_is_told_about_right_and_seldom(free, before):
    told = room.told(free, before)
    assert told <= free * 4 / 3
    assert told >= free / 2 - (1 << 26)
    assert room.told(free, told) == told
    # A little more or less is no news.
    assert room.told(free * 9 // 10, told) in (told, 0) or told != free
