# SPDX-License-Identifier: Apache-2.0
"""P4: stability rounds find the writes that all sites have, in any gossip
order.
"""

import itertools

from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.records import stability_rounds
from glance_geo.core.records.record import includes
from glance_geo.core.records.stability_rounds import (
    Round,
    RoundEntry,
    RoundHistory,
)

SITES = ('paris', 'rennes', 'nantes', 'lyon')
NAMES = tuple(f'{site}.1' for site in SITES)
vectors = st.dictionaries(st.sampled_from(NAMES), st.integers(1, 5))
entries = st.builds(
    RoundEntry,
    st.sampled_from(SITES),
    vectors,
    st.dictionaries(st.sampled_from(NAMES), st.sampled_from([b'a', b'b'])),
)
entry_lists = st.lists(entries, max_size=4, unique_by=lambda entry: entry.site)


def round_of(round_entries):
    result = Round(1, 'paris')
    for entry in round_entries:
        result = result.enter(entry)
    return result


@given(entry_lists, entry_lists, entry_lists)
def test_rounds_merge_in_any_order(one, two, three):
    a, b, c = (
        # A site has only one entry in a round.
        round_of(
            [entry for entry in site_entries if entry.site in SITES[place:]]
        )
        for place, site_entries in enumerate((one, two, three))
    )
    assert a.merge(a) == a
    assert a.merge(b) == b.merge(a)
    assert a.merge(b).merge(c) == a.merge(b.merge(c))


@given(st.data())
def test_p4_a_write_is_stable_only_if_all_sites_have_it(data):
    """Random histories: sites write, pull each other's writes and gossip about
    rounds in any order.
    """
    site_vectors = {site: {f'{site}.1': 1} for site in SITES}
    histories = dict.fromkeys(SITES, RoundHistory())

    def enter(site, peer_round, begins=False):
        histories[site] = stability_rounds.advance(
            histories[site],
            peer_round,
            RoundEntry(site, site_vectors[site], {}),
            SITES,
            begins,
        )
        return histories[site].current

    for _ in range(data.draw(st.integers(0, 60))):
        action = data.draw(st.sampled_from(['write', 'read', 'talk', 'talk']))
        site, other = data.draw(
            st.sampled_from(list(itertools.permutations(SITES, 2)))
        )
        if action == 'write':
            number = site_vectors[site][f'{site}.1'] + 1
            site_vectors[site] = {**site_vectors[site], f'{site}.1': number}
        if action == 'read':
            site_vectors[site] = {
                name: max(
                    site_vectors[site].get(name, 0),
                    site_vectors[other].get(name, 0),
                )
                for name in site_vectors[site].keys()
                | site_vectors[other].keys()
            }
        if action == 'talk':
            enter(site, enter(other, enter(site, None, begins=True)))
        for observer in SITES:
            stable = stability_rounds.stable_vector(
                histories[observer].done,
                histories[observer].current,
                site_vectors[observer],
                SITES,
            )
            assert stable is None or all(
                includes(vector, stable) for vector in site_vectors.values()
            )
        # A round starts only after all sites know the result of the previous
        # one, regardless of the write rate.
        newest = max(
            history.current.number if history.current else 0
            for history in histories.values()
        )
        assert all(
            newest <= 1 + (history.done.number if history.done else 0)
            for history in histories.values()
        )
    # Eventually every site knows that all writes are stable.
    everything = {
        f'{site}.1': site_vectors[site][f'{site}.1'] for site in SITES
    }
    site_vectors = dict.fromkeys(SITES, everything)
    for _ in range(3):
        for site, other in itertools.permutations(SITES, 2):
            begins = histories[
                site
            ].entered_digest != stability_rounds.vectors.digest(everything)
            enter(site, enter(other, enter(site, None, begins=begins)))
    for observer in SITES:
        assert (
            stability_rounds.stable_vector(
                histories[observer].done,
                histories[observer].current,
                site_vectors[observer],
                SITES,
            )
            == everything
        )


@given(vectors, st.builds(round_of, entry_lists))
def test_a_round_survives_encoding_and_decoding(base, its):
    assert (
        stability_rounds.from_document(
            stability_rounds.to_document(its, base), base
        )
        == its
    )


def test_p4_nothing_is_stable_until_the_writes_of_the_round_have_arrived():
    """One of them may be concurrent with a deletion that all sites have."""
    done = round_of(
        RoundEntry(site, {'paris.1': 1, f'{site}.1': 2}, {}) for site in SITES
    )
    for number, is_stable in ((1, False), (2, True)):
        local = dict.fromkeys(NAMES, 2) | {'lyon.1': number}
        assert (
            bool(stability_rounds.stable_vector(done, done, local, SITES))
            is is_stable
        )
