# SPDX-License-Identifier: Apache-2.0
"""The swarm lists in a peer's response are validated and bounded (P7)."""

import pytest

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.transfer import blocks
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.rpc.messages import BlockRequest, BlockResponse

pytestmark = pytest.mark.hostile

VALID = {'announced': [8192], 'referred': {8193: 0}, 'members': ['a/a']}


def parse(document):
    return messages.decode(framing.pack(document), BlockResponse, 'a block')


@pytest.mark.parametrize(
    'change',
    [
        {'members': ['x' * 300]},
        {'members': ['paris\n']},
        {'members': ['paris/paris'] * 1000},
        {'announced': [-1]},
        {'announced': list(range(10_000))},
        {'referred': {8193: -1}},
        {'referred': dict.fromkeys(range(10_000))},
    ],
    ids=lambda change: str(change)[:24],
)
def test_p7_invalid_swarm_info_is_rejected(change):
    assert parse(VALID).members == VALID['members']
    with pytest.raises(errors.PeerMisbehaved):
        parse(VALID | change)


def test_p7_a_sender_remembers_only_blocks_that_exist(cloud, rng):
    paris, rennes, nantes = cloud
    image = paris.images.create(rng.randbytes(200_000))
    (root,) = read_image_info(paris.records.get('image', image)).manifests
    first = blocks.number_of(blocks.FIRST_CHUNK_LIST, 0)

    def request(node, number):
        mask = messages.pack_mask(1)
        return node.client(paris).block(
            BlockRequest(image, root, number, mask, is_direct=False)
        )

    for number in (1, first + 1, first + 4096, 1 << 62):
        with pytest.raises(errors.PeerRefused, match='outside the manifest'):
            request(nantes, number)
    assert request(nantes, first).chunks
    assert request(rennes, 0).referred == {first: 0}
