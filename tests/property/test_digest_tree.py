# SPDX-License-Identifier: Apache-2.0
"""What two sites can tell from the sums of their records' digests."""

import hashlib
import random

import msgpack
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.records import digests
from glance_geo.core.records.digest_tree import (
    DEPTH,
    DIGITS,
    DigestTree,
    key_hash,
)

keys = st.integers(0, 400).map(lambda number: f'image/{number}')
some_digests = st.one_of(
    st.just(digests.UNREADABLE),
    st.integers(1, 9).map(lambda number: bytes([number]) * digests.BYTES),
)


def hashed(found):
    """Return digests as records have them: each depends on its key, and sums
    of different ones are equal by chance only (1 + 3 is 2 + 2)."""
    return {
        key: digest
        and hashlib.sha256(digest + key.encode()).digest()[: digests.BYTES]
        for key, digest in found.items()
    }


records = st.dictionaries(keys, some_digests, max_size=300).map(hashed)


def tree_of(found, order=None):
    made = DigestTree()
    for key in (order or random.Random(0)).sample(sorted(found), len(found)):
        made.set(key, found[key])
    return made


def differing(one, other, name=''):
    """Return the keys that differ, by going down where sums do; and how many
    ranges were looked at."""
    if len(name) == DEPTH or max(one.count(name), other.count(name)) <= 8:
        mine, theirs = one.records(name), other.records(name)
        return {
            key
            for key in mine.keys() | theirs.keys()
            if mine.get(key) != theirs.get(key)
        }, 1
    found, looked = set(), 1
    for digit, mine, theirs in zip(
        DIGITS, one.sums(name), other.sums(name), strict=True
    ):
        if mine != theirs:
            more, steps = differing(one, other, name + digit)
            found |= more
            looked += steps
    return found, looked


@given(records, records, st.randoms())
def test_what_differs_is_found_and_nothing_else(one, other, order):
    assert differing(tree_of(one), tree_of(other, order))[0] == {
        key
        for key in one.keys() | other.keys()
        if one.get(key) != other.get(key)
    }


@given(records, st.lists(st.tuples(keys, st.none() | some_digests)))
def test_a_tree_tells_only_what_is_in_it(found, changes):
    """Not in which order it came, nor what was there before."""
    made = tree_of(found)
    for key, digest in changes:
        if digest is None:
            made.remove(key)
            found.pop(key, None)
        else:
            made.set(key, digest)
            found[key] = digest
    anew = tree_of(found)
    assert made.records('') == found and len(made) == len(found)
    for name in ('', *DIGITS, *(key_hash(key)[:3] for key in found)):
        assert made.sums(name) == anew.sums(name)
        assert made.count(name) == anew.count(name)
        assert made.records(name) == {
            key: digest
            for key, digest in found.items()
            if key_hash(key).startswith(name)
        }


def test_one_difference_among_many_takes_a_few_small_steps(rng):
    found = {
        f'image/{rng.getrandbits(128):032x}': rng.randbytes(16)
        for _ in range(20_000)
    }
    one, other = tree_of(found), tree_of(found)
    key = rng.choice(sorted(found))
    other.set(key, digests.UNREADABLE)
    keys_found, steps = differing(one, other)
    assert keys_found == {key} and steps <= 5
    assert len(msgpack.packb(one.sums(''))) < 200


def test_keys_whose_hashes_begin_alike_make_no_large_range(rng):
    """A user may choose ids, and so places: the tree is deeper there."""
    alike = {}
    while len(alike) < 300:
        key = f'image/{rng.getrandbits(128):032x}'
        if key_hash(key).startswith('0'):
            alike[key] = rng.randbytes(16)
    made = tree_of(alike)
    assert made.records('0') == alike
    assert all(len(path.records) <= 64 for path in made._path(key_hash(key)))
