# SPDX-License-Identifier: Apache-2.0
"""P4: rounds find out what all sites have, in whatever order they meet."""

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
copies = st.lists(entries, max_size=4, unique_by=lambda entry: entry.site)


def of(entered):
    found = Round(1, 'paris')
    for entry in entered:
        found = found.enter(entry)
    return found


@given(copies, copies, copies)
def test_copies_unite_in_any_order(one, two, three):
    a, b, c = (
        # What a site says of itself is one thing.
        of([entry for entry in each if entry.site in SITES[place:]])
        for place, each in enumerate((one, two, three))
    )
    assert a.merge(a) == a
    assert a.merge(b) == b.merge(a)
    assert a.merge(b).merge(c) == a.merge(b.merge(c))


@given(st.data())
def test_p4_nothing_counts_as_passed_that_a_site_lacks(data):
    """Generated: sites write, read each other's writes, and talk of rounds,
    in any order."""
    has = {site: {f'{site}.1': 1} for site in SITES}
    kept = dict.fromkeys(SITES, RoundHistory())

    def enter(site, theirs, begins=False):
        kept[site] = stability_rounds.advance(
            kept[site], theirs, RoundEntry(site, has[site], {}), SITES, begins
        )
        return kept[site].current

    for _ in range(data.draw(st.integers(0, 60))):
        act = data.draw(st.sampled_from(['write', 'read', 'talk', 'talk']))
        site, other = data.draw(
            st.sampled_from(list(itertools.permutations(SITES, 2)))
        )
        if act == 'write':
            number = has[site][f'{site}.1'] + 1
            has[site] = {**has[site], f'{site}.1': number}
        if act == 'read':
            has[site] = {
                name: max(has[site].get(name, 0), has[other].get(name, 0))
                for name in has[site].keys() | has[other].keys()
            }
        if act == 'talk':
            enter(site, enter(other, enter(site, None, begins=True)))
        for each in SITES:
            passed = stability_rounds.stable_vector(
                kept[each].done, kept[each].current, has[each], SITES
            )
            assert passed is None or all(
                includes(vector, passed) for vector in has.values()
            )
        # No round overtakes the news of the one before, however much is
        # written.
        newest = max(
            its.current.number if its.current else 0 for its in kept.values()
        )
        assert all(
            newest <= 1 + (its.done.number if its.done else 0)
            for its in kept.values()
        )
    # In the end all know what all have.
    everything = {f'{site}.1': has[site][f'{site}.1'] for site in SITES}
    has = dict.fromkeys(SITES, everything)
    for _ in range(3):
        for site, other in itertools.permutations(SITES, 2):
            begins = kept[
                site
            ].entered_digest != stability_rounds.vectors.digest(everything)
            enter(site, enter(other, enter(site, None, begins=begins)))
    for each in SITES:
        assert (
            stability_rounds.stable_vector(
                kept[each].done, kept[each].current, has[each], SITES
            )
            == everything
        )


@given(vectors, st.builds(of, copies))
def test_a_round_is_read_as_it_was_sent(base, its):
    assert (
        stability_rounds.from_document(
            stability_rounds.to_document(its, base), base
        )
        == its
    )
