# SPDX-License-Identifier: Apache-2.0
"""P7: listing only a few peers admits the same sites as listing all ``peers``,
and keeps the lists short in a large full mesh.
"""

from hypothesis import given
from hypothesis import strategies as st

from glance_geo.replication.cluster import trust
from tests.support.agents.membership import site_record

SITES = [f's{number:02}' for number in range(24)]


def announce(peers, records, order):
    """Let the sites in ``order`` publish their peer lists again."""
    for site in order:
        named = trust.peers_to_list(site, peers[site], records.values())
        assert {*named} <= {*peers[site]}
        records[site] = site_record(site, named)


def admitted_sites(peers, records):
    return {
        site: trust.trusted_sites(site, site_peers, records.values()).keys()
        for site, site_peers in peers.items()
    }


@given(
    st.dictionaries(
        st.sampled_from(SITES),
        st.sets(st.sampled_from(SITES), min_size=1),
        min_size=5,
    ),
    st.sets(st.sampled_from(SITES), max_size=8),
    st.randoms(use_true_random=False),
)
def test_p7_short_peer_lists_admit_the_same_sites(peers, gone, random):
    """This holds for any ``peers``, any retired sites and any sync order, also
    together with sites that list all their peers.
    """
    full_records = {
        site: site_record(site, site_peers, site in gone)
        for site, site_peers in peers.items()
    }
    expected = admitted_sites(peers, full_records)
    for records in (
        dict(full_records),
        {site: full_records[site] for site in gone & {*peers}},
    ):
        for _ in range(4):
            order = [site for site in peers if site not in gone]
            random.shuffle(order)
            announce(peers, records, order)
        assert admitted_sites(peers, records) == expected
        some = random.sample(order, len(order) // 2)
        assert (
            admitted_sites(
                peers,
                {**records, **{site: full_records[site] for site in some}},
            )
            == expected
        )


def test_p7_a_site_with_many_peers_lists_few():
    sites = [f's{number:03}' for number in range(60)]
    peers = {
        site: [other for other in sites if other != site] for site in sites
    }
    records = {site: site_record(site, entry) for site, entry in peers.items()}
    announce(peers, records, sites)
    assert (
        max(len({*trust.vouched_sites(entry)}) for entry in records.values())
        == 8
    )
    assert len(trust.trusted_sites('new', ['s007'], records.values())) == 61
    # This also holds if many sites retire at once, before any list is updated.
    for site in sites[::3]:
        records[site] = site_record(site, (), True)
    assert len(trust.trusted_sites('new', ['s007'], records.values())) == 61
