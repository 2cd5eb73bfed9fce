# SPDX-License-Identifier: Apache-2.0
"""Two sites find their differing records by comparing sums of record
digests.
"""

import hashlib
import random

from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.records import digests
from glance_geo.core.records.digest_tree import DIGITS, DigestTree, key_hash

keys = st.integers(0, 400).map(lambda number: f'image/{number}')
some_digests = st.one_of(
    st.just(digests.UNREADABLE),
    st.integers(1, 9).map(lambda number: bytes([number]) * digests.BYTES),
)


def hashed(digests_by_key):
    """Return realistic digests that each depend on the key.

    Sums of different digests are then equal only by chance, whereas 1 + 3 is 2
    + 2.
    """
    return {
        key: digest
        and hashlib.sha256(digest + key.encode()).digest()[: digests.BYTES]
        for key, digest in digests_by_key.items()
    }


records = st.dictionaries(keys, some_digests, max_size=300).map(hashed)


def tree_of(digests_by_key, order=None):
    tree = DigestTree()
    for key in (order or random.Random(0)).sample(
        sorted(digests_by_key), len(digests_by_key)
    ):
        tree.set(key, digests_by_key[key])
    return tree


@given(records, st.lists(st.tuples(keys, st.none() | some_digests)))
def test_a_tree_depends_only_on_its_contents(found, changes):
    """Neither the insertion order nor earlier contents affect the tree."""
    tree = tree_of(found)
    for key, digest in changes:
        if digest is None:
            tree.remove(key)
            found.pop(key, None)
        else:
            tree.set(key, digest)
            found[key] = digest
    rebuilt = tree_of(found)
    assert tree.records('') == found and len(tree) == len(found)
    for name in ('', *DIGITS, *(key_hash(key)[:3] for key in found)):
        assert tree.sums(name) == rebuilt.sums(name)
        assert tree.count(name) == rebuilt.count(name)
        assert tree.records(name) == {
            key: digest
            for key, digest in found.items()
            if key_hash(key).startswith(name)
        }


def test_keys_with_a_common_hash_prefix_create_no_large_range(rng):
    """Users can choose ids, and therefore hash prefixes; the tree grows deeper
    there.
    """
    same_prefix = {}
    while len(same_prefix) < 300:
        key = f'image/{rng.getrandbits(128):032x}'
        if key_hash(key).startswith('0'):
            same_prefix[key] = rng.randbytes(16)
    tree = tree_of(same_prefix)
    assert tree.records('0') == same_prefix
    assert all(len(path.records) <= 64 for path in tree._path(key_hash(key)))
