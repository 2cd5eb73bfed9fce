# SPDX-License-Identifier: Apache-2.0
"""Riak's index entries are safe in HTTP headers and keep the terms' order."""

import re

from hypothesis import given
from hypothesis import strategies as st

from glance_geo.db.backends.riak import terms

# Few distinct bytes, so that terms are often prefixes of each other.
TERMS = st.binary(max_size=8) | st.lists(
    st.sampled_from((0, 1, 4, 255)), max_size=5
).map(bytes)


@given(st.text(), TERMS, st.booleans())
def test_entry_is_an_http_token_and_decodes(index, term, down):
    entry = terms.position(index, term, down)
    assert re.fullmatch('[-_!~0-9A-Za-z]+', entry)
    assert terms.term_of(entry, down) == term


@given(st.sets(TERMS), st.none() | TERMS, st.none() | TERMS, st.booleans())
def test_query_selects_the_range_in_order(stored, start, stop, down):
    entries = sorted(
        terms.position(index, term, down)
        for index in ('a', 'ab', 'a/b', 'b')
        for term in stored
    )
    low, high = terms.bounds('ab', start, stop, down)
    selected = [terms.term_of(e, down) for e in entries if low <= e <= high]
    assert selected == [
        term
        for term in sorted(stored, reverse=down)
        if term >= (start or b'') and (stop is None or term < stop)
    ]
