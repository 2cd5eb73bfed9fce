# SPDX-License-Identifier: Apache-2.0
"""Validation of the swarm information that peers send (P7)."""

import pytest

from glance_geo.core import errors
from glance_geo.core.images.manifest import Extent, ManifestBuilder, parse_root
from glance_geo.core.transfer import bitmaps
from glance_geo.replication.rpc import framing, peer_client
from glance_geo.replication.transfer.manifest_index import (
    ManifestIndex,
    create_table_cache,
)

GIVEN = ['paris/paris', 4096, 1]


def parse_sent(*given):
    return peer_client.parse_swarm_info(
        framing.pack({'given': list(given), 'seen': 1})
    )


def test_valid_swarm_info_is_accepted():
    assert parse_sent(GIVEN).sent == [tuple(GIVEN)]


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
def test_p7_invalid_swarm_info_is_rejected(given):
    with pytest.raises(errors.PeerMisbehaved):
        parse_sent(*given)


def test_p7_manifest_root_rules_out_impossible_parts(runtime):
    builder = ManifestBuilder()
    for number in range(200):  # a first segment of 64, and another one
        list(builder.add(Extent(1, number.to_bytes(32))))
    list(builder.finish())
    root = parse_root(builder.root())

    class View:
        def manifest(self):
            return root

    tables = ManifestIndex(View, create_table_cache(runtime))
    at = [
        bitmaps.position_of(*position)[0]
        for position in ((0, 0), (1, 0), (2, 0), (2, 135))
    ]
    assert all(map(tables.may_have, at))
    beyond = [(0, 64), (1, 128), (2, 256), (3, 0), (1 << 30, 0)]
    assert not any(
        tables.may_have(bitmaps.position_of(*position)[0])
        for position in beyond
    )
