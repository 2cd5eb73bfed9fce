# SPDX-License-Identifier: Apache-2.0
"""P7: sites let in whom they would if each named all of its ``peers``, and
hundreds that have each other there name few."""

from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.records.record import Record, Sibling
from glance_geo.replication.cluster import admission

SITES = [f's{number:02}' for number in range(24)]


def record(name, peers, retired=False):
    """Return what a site says of itself."""
    fields = {'site': {'peers': sorted(peers)}}
    if retired:
        fields['retired'] = {'by': name}
    return Record(
        'site',
        name,
        context={'x.1': 1},
        fields={
            field: {('x.1', 1): Sibling(1, data)}
            for field, data in fields.items()
        },
    )


def announce(peers, found, order):
    """Let some sites say anew whom they name."""
    for site in order:
        named = admission.peers_to_list(site, peers[site], found.values())
        assert {*named} <= {*peers[site]}
        found[site] = record(site, named)


def let_in(peers, found):
    return {
        site: admission.trusted_sites(site, its, found.values()).keys()
        for site, its in peers.items()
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
def test_p7_nobody_is_shut_out_for_being_left_out(peers, gone, random):
    """Whatever ``peers`` are, whoever is retired, in whatever order sites
    learn of each other: also beside sites that name all their peers."""
    whole = {
        site: record(site, its, site in gone) for site, its in peers.items()
    }
    expected = let_in(peers, whole)
    for found in (
        dict(whole),
        {site: whole[site] for site in gone & {*peers}},
    ):
        for _ in range(4):
            order = [site for site in peers if site not in gone]
            random.shuffle(order)
            announce(peers, found, order)
        assert let_in(peers, found) == expected
        some = random.sample(order, len(order) // 2)
        assert (
            let_in(peers, {**found, **{site: whole[site] for site in some}})
            == expected
        )


def test_p7_who_has_hundreds_of_peers_names_few():
    sites = [f's{number:03}' for number in range(60)]
    peers = {site: [each for each in sites if each != site] for site in sites}
    found = {site: record(site, its) for site, its in peers.items()}
    announce(peers, found, sites)
    assert (
        max(len({*admission.vouched_sites(its)}) for its in found.values())
        == 8
    )
    assert len(admission.trusted_sites('new', ['s007'], found.values())) == 61
    # Also when many go at once, before anybody says anything anew.
    for site in sites[::3]:
        found[site] = record(site, (), True)
    assert len(admission.trusted_sites('new', ['s007'], found.values())) == 61
