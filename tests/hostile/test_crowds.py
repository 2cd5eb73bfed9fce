# SPDX-License-Identifier: Apache-2.0
"""P7: what nodes tell of others that fetch an image is checked first."""

import pytest

from glance_geo.core import errors
from glance_geo.core.images.manifest import Extent, ManifestBuilder, parse_root
from glance_geo.core.transfer import bitmaps
from glance_geo.replication.rpc import chunk_positions, framing
from glance_geo.replication.transfer.manifest_index import (
    ManifestIndex,
    TableCache,
)

GIVEN = ['paris/paris', 4096, 1]


def told(*given):
    return chunk_positions.parse_swarm_info(
        framing.pack({'given': list(given), 'seen': 1})
    )


def test_what_others_were_given_is_taken():
    assert told(GIVEN).sent == [tuple(GIVEN)]


@pytest.mark.parametrize(
    'given',
    [
        [GIVEN[:2]],
        [['x' * 300, 4096, 1]],
        [['paris\n', 4096, 1]],
        [['paris/paris', [], 1]],
        [['paris/paris', 4096, {}]],
        [GIVEN] * 10_000,
    ],
    ids=['too few', 'long name', 'two lines', 'no part', 'no mask', 'many'],
)
def test_p7_what_no_honest_node_tells_is_refused(given):
    with pytest.raises(errors.PeerMisbehaved):
        told(*given)


def test_p7_parts_that_a_manifest_can_not_have_are_known_by_its_root():
    builder = ManifestBuilder()
    for number in range(200):  # a first segment of 64, and another one
        list(builder.add(Extent(1, number.to_bytes(32))))
    list(builder.finish())
    root = parse_root(builder.root())

    class View:
        def manifest(self):
            return root

    tables = ManifestIndex(View, TableCache())
    at = [
        bitmaps.position_of(*its)[0]
        for its in ((0, 0), (1, 0), (2, 0), (2, 135))
    ]
    assert all(map(tables.may_have, at))
    beyond = [(0, 64), (1, 128), (2, 256), (3, 0), (1 << 30, 0)]
    assert not any(
        tables.may_have(bitmaps.position_of(*its)[0]) for its in beyond
    )
