# SPDX-License-Identifier: Apache-2.0
"""Decisions which sites hold an image are replicated records (P4)."""

from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.placement import capacity, replica_set
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records import codec, digests, validation
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore

ID = '00000000-0000-4000-8000-000000000000'
NAMES = [f's{n}' for n in range(6)]
names = st.sets(st.sampled_from(NAMES))


def decide(log, *sites):
    found = replica_set.to_document(ReplicaSet(sites, 'geo_replicas=2', 2))
    return log.update(
        'placement', ID, lambda present: {replica_set.FIELD: found}
    )


def decided(log):
    return replica_set.from_document(
        resolved_values(log.get('placement', ID)).get(replica_set.FIELD)
    )


def test_p4_concurrent_decisions_merge_and_a_later_one_replaces_both():
    paris, rennes, nantes = (
        RecordStore(MemoryBackend(), name)
        for name in ('paris', 'rennes', 'nantes')
    )

    def send(source, target):
        received = codec.decode(codec.encode(source.get('placement', ID)))
        validation.check_record(received)
        assert target.merge(received)

    decide(paris, 'paris', 'brest')
    decide(rennes, 'rennes')
    send(paris, nantes)
    send(rennes, nantes)
    assert decided(nantes).sites == ('rennes',)
    assert len(nantes.get('placement', ID).fields[replica_set.FIELD]) == 2
    decide(nantes, 'nantes')
    send(nantes, paris)
    assert paris.get('placement', ID) == nantes.get('placement', ID)


def test_a_decision_is_stored_as_it_was_made():
    log = RecordStore(MemoryBackend(), 'paris')
    record = decide(log, 'paris', 'brest')
    again = codec.decode(codec.encode(record))
    assert again == record == log.get('placement', ID)
    assert digests.digest(again) == digests.digest(record)
    validation.check_record(again)
    assert decided(log) == ReplicaSet(('paris', 'brest'), 'geo_replicas=2', 2)


def test_a_decision_goes_with_its_image():
    log = RecordStore(MemoryBackend(), 'paris')
    log.create('image', ID, lambda present: {'owner': 'one'})
    record = decide(log, 'paris')
    assert not log.is_deleted_or_expired(record) and not log.is_dead(record)
    record = log.update('placement', ID, lambda _: {replica_set.FIELD: None})
    assert log.is_deleted_or_expired(record)
    entry = log.backend.get(f'placement/{ID}')
    assert not log.compact_tombstone(
        record, entry.token
    )  # it may come back yet
    deletion = {'deletion': {'deleted': True, 'deleted_at': 1}}
    image = log.update('image', ID, lambda present: deletion)
    assert log.compact_tombstone(image, log.backend.get(f'image/{ID}').token)
    assert log.compact_tombstone(record, entry.token)
    assert log.backend.get(f'placement/{ID}') is None


@given(names, names, st.none() | st.sampled_from(NAMES), st.uuids().map(str))
def test_one_site_decides_and_it_is_the_home_if_it_can(
    sites, silent, home, image
):
    silent &= sites
    found = replica_set.coordinator_site(image, home, sites, silent)
    # Who reaches only half of them is cut off himself.
    able = sites - silent if 2 * len(silent) < len(sites) else sites
    assert found in able if able else found is None
    if home in able:
        assert found == home
    # Who goes changes nothing unless he decided.
    for gone in able - {found}:
        assert (
            replica_set.coordinator_site(image, home, able - {gone}, ())
            == found
        )


def test_homes_are_found_without_a_look_at_all_sites(monkeypatch):
    # Each site asks for thousands of images whenever a site changes.
    monkeypatch.setattr(replica_set, 'hashlib', None)
    assert replica_set.coordinator_site(ID, 's1', NAMES, {'s2'}) == 's1'


@given(names, st.text(max_size=20), st.integers(0, 9), st.integers(0, 9))
def test_decisions_are_told_as_they_are(sites, why, copies, lacking):
    found = ReplicaSet(tuple(sorted(sites)), why, copies, lacking)
    assert replica_set.from_document(replica_set.to_document(found)) == found
    assert not found.replaces(
        ReplicaSet(found.sites, 'nearer', copies, lacking)
    )


sizes = st.integers(0, 1 << 50)


@given(sizes, st.none() | sizes)
def test_room_is_told_about_right_and_seldom(free, before):
    told = capacity.advertised_free_space(free, before)
    assert told <= free * 4 / 3
    assert told >= free / 2 - (1 << 26)
    assert capacity.advertised_free_space(free, told) == told
    # A little more or less is no news.
    assert (
        capacity.advertised_free_space(free * 9 // 10, told) in (told, 0)
        or told != free
    )
