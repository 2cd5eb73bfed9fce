# SPDX-License-Identifier: Apache-2.0
"""P9: an image is under-replicated exactly when fewer live sites than required
report a complete replica.
"""

from geolab import uploads
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.images.image_info import read_image_info, report_id
from glance_geo.core.placement import prefetch, replica_set
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records.families import PREFETCHES
from glance_geo.replication.placement.under_replication import (
    Members,
    count_replicas,
)
from tests.support.agents.placement_nodes import MINUTE, PlacementNode
from tests.support.records.markers import ID
from tests.support.records.stored_records import memory_store

SITES = ('paris', 'rennes', 'nantes', 'lyon')
NODES = {site: [f'{site}/{site}'] for site in SITES}
NOW = 1_800_000_000_000_000


def report_replica(records, site, chunk_count, pull=None):
    node = f'{site}/{site}'
    report = {
        'image': ID,
        'site': site,
        'node': node,
        'manifest': bytes(32).hex(),
        'here': chunk_count,
        'total': 4,
        'stored': chunk_count,
        **({'pull': pull} if pull else {}),
    }
    records.update(
        'holding', report_id(ID, node), lambda _: {'holding': report}
    )


def store_with_reports(chunk_counts, **properties):
    """Return a record store with one image and the given chunk counts per
    site.
    """
    records = memory_store('paris')
    uploads.record(records, 'paris', ID, bytes(32), 9, **properties)
    for site, chunk_count in chunk_counts.items():
        if chunk_count is not None:
            report_replica(records, site, chunk_count)
    return records


def find_shortfall(records, dead=()):
    reachable = {NODES[site][0] for site in SITES if site not in dead}
    members = Members(NODES, reachable, set(), dict.fromkeys(dead, 90_000.0))
    image_info = read_image_info(records.get('image', ID))
    return count_replicas(records, image_info, members, NOW).shortfall


@given(
    reported=st.fixed_dictionaries(
        {site: st.sampled_from([None, 0, 3, 4]) for site in SITES}
    ),
    absent=st.frozensets(st.sampled_from(SITES)),
    copies=st.integers(1, 4),
)
def test_p9_too_few_healthy_replicas_are_under_replication(
    reported, absent, copies
):
    records = store_with_reports(
        reported, geo_policy='replicas', geo_replicas=str(copies)
    )
    decision = ReplicaSet(SITES[:copies], 'so it is', copies)
    records.update(
        'placement',
        ID,
        lambda _: {replica_set.FIELD: replica_set.to_document(decision)},
    )
    good = {site for site in SITES if reported[site] == 4} - absent
    shortfall = find_shortfall(records, absent)
    assert (shortfall is None) == (len(good) >= copies)
    if shortfall is not None:
        assert (shortfall.healthy, shortfall.required) == (len(good), copies)
        lacking = {*SITES[:copies]} - good - absent
        assert shortfall.sites.keys() == (lacking if good else set())
        assert shortfall.since <= NOW and shortfall.text()


def test_p9_other_sites_do_not_substitute_for_named_sites():
    records = store_with_reports(
        {'paris': 4, 'lyon': 4}, geo_policy='sites', geo_sites='rennes,nantes'
    )
    report_replica(
        records, 'rennes', 3, {'state': 'failed', 'since': 7, 'error': 'x'}
    )
    shortfall = find_shortfall(records)
    assert (shortfall.healthy, shortfall.required, shortfall.since) == (
        1,
        3,
        7,
    )
    assert shortfall.reason == 'nantes: waiting; rennes: failed (x)'


def test_p7_a_reported_future_time_is_clamped_to_now():
    records = store_with_reports({'paris': 4}, geo_policy='everywhere')
    report_replica(
        records, 'rennes', 0, {'state': 'waiting', 'since': 1 << 57}
    )
    shortfall = find_shortfall(records)
    assert shortfall.since == NOW
    assert shortfall.text()


def test_a_prefetch_counts_as_a_replica_only_when_complete():
    records = store_with_reports(
        {'paris': 4}, geo_policy='replicas', geo_replicas='2'
    )
    decision = ReplicaSet(('paris', 'rennes'), 'so it is', 2)
    records.update(
        'placement',
        ID,
        lambda _: {
            replica_set.FIELD: replica_set.to_document(decision),
            PREFETCHES.field('lyon'): prefetch.to_document(
                PrefetchRequest(2 * NOW)
            ),
        },
    )
    shortfall = find_shortfall(records)
    assert shortfall.sites.keys() == {'rennes'}
    # Once complete, the prefetched replica counts like any other.
    report_replica(records, 'lyon', 4)
    assert find_shortfall(records) is None


def test_a_site_without_space_for_an_image_is_not_excluded():
    """An excluded site would receive no replicas of other images either."""
    records = store_with_reports(
        {'paris': 4}, geo_policy='sites', geo_sites='rennes,nantes'
    )
    report_replica(
        records,
        'rennes',
        0,
        {'state': 'does not fit', 'since': 7, 'error': 'x'},
    )
    for site in SITES:
        records.update(
            'site', site, lambda _, site=site: {'site': {'name': site}}
        )
    node = PlacementNode('paris', records)
    node.peers.dead_after = MINUTE
    node.follow(5 * MINUTE)
    assert [*records.local_state.get('stalled_sites')] == ['nantes']
    (entry,) = node.health.status().oldest.values()
    assert 'rennes: does not fit (x)' in entry.reason
