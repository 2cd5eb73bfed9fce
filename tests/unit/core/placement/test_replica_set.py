# SPDX-License-Identifier: Apache-2.0
"""The replica set of an image is a replicated record (P4)."""

from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.placement import capacity, replica_set
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records import codec, validation
from glance_geo.core.records.resolution import resolved_values
from tests.support.records.stored_records import memory_store

ID = '00000000-0000-4000-8000-000000000000'
NAMES = [f's{n}' for n in range(6)]
names = st.sets(st.sampled_from(NAMES))


def decide(records, *sites):
    result = replica_set.to_document(ReplicaSet(sites, 'geo_replicas=2', 2))
    return records.update(
        'placement', ID, lambda present: {replica_set.FIELD: result}
    )


def decided(records):
    return replica_set.from_document(
        resolved_values(records.get('placement', ID)).get(replica_set.FIELD)
    )


def test_p4_concurrent_decisions_merge_and_a_later_one_replaces_both():
    paris, rennes, nantes = (
        memory_store(name) for name in ('paris', 'rennes', 'nantes')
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


def test_decision_is_deleted_with_its_image():
    records = memory_store('paris')
    records.create('image', ID, lambda present: {'owner': 'one'})
    record = decide(records, 'paris')
    assert not records.gc.is_deleted_or_expired(
        record
    ) and not records.gc.is_dead(record)
    record = records.update(
        'placement', ID, lambda _: {replica_set.FIELD: None}
    )
    assert records.gc.is_deleted_or_expired(record)
    entry = records.backend.get(f'placement/{ID}')
    assert not records.gc.compact_tombstone(
        record, entry.token
    )  # the image may still be restored
    deletion = {'deletion': {'deleted': True, 'deleted_at': 1}}
    image = records.update('image', ID, lambda present: deletion)
    assert records.gc.compact_tombstone(
        image, records.backend.get(f'image/{ID}').token
    )
    assert records.gc.compact_tombstone(record, entry.token)
    assert records.backend.get(f'placement/{ID}') is None


@given(names, names, st.none() | st.sampled_from(NAMES), st.uuids().map(str))
def test_home_is_the_coordinator_if_reachable(sites, silent, home, image):
    silent &= sites
    result = replica_set.coordinator_site(image, home, sites, silent)
    # A site that reaches only half of the sites is itself partitioned.
    able = sites - silent if 2 * len(silent) < len(sites) else sites
    assert result in able if able else result is None
    if home in able:
        assert result == home
    # Removing a site other than the coordinator changes nothing.
    for gone in able - {result}:
        assert (
            replica_set.coordinator_site(image, home, able - {gone}, ())
            == result
        )


@given(
    names,
    st.from_regex(r'[!-~]{0,20}', fullmatch=True),
    st.integers(0, 9),
    st.integers(0, 9),
)
def test_replica_set_round_trips_through_its_document(
    sites, why, copies, lacking
):
    result = ReplicaSet(tuple(sorted(sites)), why, copies, lacking)
    assert replica_set.from_document(replica_set.to_document(result)) == result
    assert not result.replaces(
        ReplicaSet(result.sites, 'nearer', copies, lacking)
    )


sizes = st.integers(0, 1 << 50)


@given(sizes, st.none() | sizes)
def test_advertised_free_space_is_approximate_and_stable(free, before):
    advertised = capacity.advertised_free_space(free, before)
    assert advertised <= free * 4 / 3
    assert advertised >= free / 2 - (1 << 26)
    assert capacity.advertised_free_space(free, advertised) == advertised
    # A small change is not advertised.
    assert (
        capacity.advertised_free_space(free * 9 // 10, advertised)
        in (advertised, 0)
        or advertised != free
    )
