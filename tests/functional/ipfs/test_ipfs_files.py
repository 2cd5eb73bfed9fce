# SPDX-License-Identifier: Apache-2.0
"""Files on real IPFS nodes: reads return exactly the stored data, and
incomplete data is never presented as complete (P2).
"""

import hashlib
import random
import uuid

import pytest

from glance_geo.core import errors
from glance_geo.core.ipfs import cids
from glance_geo.store.ipfs import writing
from glance_geo.store.ipfs.node import IPFSNode
from glance_geo.store.ipfs.pins import PinReferences
from tests.support.image_data.ipfs_files import (
    MIB,
    NONCE,
    data_of,
    read,
    reader,
    remove,
    store,
)
from tests.support.servers.kubo_proxy import Proxy

pytestmark = pytest.mark.real_servers


@pytest.mark.parametrize(
    'size', [0, 1, MIB - 1, MIB, MIB + 1, 5 * MIB, 5_000_001]
)
def test_an_ipfs_file_is_read_back_unchanged(nodes, size):
    node, data = nodes[0].node(), data_of(size)
    added = store(node, data, size)
    assert (added.size, added.checksum, added.multihash) == (
        size,
        hashlib.md5(data).hexdigest(),
        hashlib.sha512(data).hexdigest(),
    )
    for peer in nodes:
        assert read(peer.node(), added.cid) == data
    assert reader(node, added.cid).size() == size
    # Kubo itself resolves the CID to the image data.
    assert b''.join(node.stream(cids.parse(added.cid), 0, size + 1)) == data


def test_ranges(here):
    node, data = here.node(), data_of(6_000_000, 2)
    cid = store(node, data).cid
    rng = random.Random(3)
    cases = [
        (0, 1),
        (MIB - 1, 2),
        (5_999_999, 1),
        (5_999_999, 100),
        (6_000_000, 5),
        (MIB, MIB),
    ]
    cases += [
        (rng.randrange(6_000_000), rng.randrange(1, 3_000_000))
        for _ in range(20)
    ]
    for start, length in cases:
        assert read(node, cid, start, length) == data[start : start + length]


@pytest.mark.long
def test_a_large_image_has_intermediate_nodes_and_bounded_memory(lossy):
    import tracemalloc

    block = data_of(MIB, 4)

    def pieces():
        for number in range(200):
            yield number.to_bytes(4) + block[4:]

    class Source:
        def __init__(self):
            self.left, self.pieces = b'', pieces()

        def read(self, size):
            self.left = self.left or next(self.pieces, b'')
            part, self.left = self.left[:size], self.left[size:]
            return part

    node = lossy.node(timeout=1.0)
    tracemalloc.start()
    added = writing.write(
        node,
        PinReferences(node, 'swarm'),
        str(uuid.uuid4()),
        NONCE,
        Source(),
        0,
        'sha512',
    )
    digest = hashlib.md5()
    stream, size = reader(node, added.cid).read()
    for piece in stream:
        digest.update(piece)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert size == 200 * MIB and digest.hexdigest() == added.checksum
    assert peak < 60 * MIB
    root = reader(node, added.cid).root()
    assert any(link.cid.codec == cids.DAG_PB for link in root.links)
    # A missing intermediate node is detected like a missing leaf.
    remove(node, root.links[1].cid, added.cid)
    with pytest.raises(
        errors.ImageDataUnavailable, match=str(root.links[1].cid)
    ):
        read(node, added.cid)
    assert read(node, added.cid, 5, 10) == block[5:15]


# -- P2: no corrupt or truncated reads -------------------------------------


def test_p2_each_removed_block_is_detected(lossy):
    node = lossy.node(timeout=1.0)
    data = data_of(2 * MIB + 77, 20)
    cid = store(node, data).cid
    for leaf in list(reader(node, cid).leaves()):
        remove(node, leaf.cid, cid)
        received = b''
        with pytest.raises(
            errors.ImageDataUnavailable, match=str(leaf.cid)
        ) as caught:
            for piece in reader(node, cid).read()[0]:
                received += piece
        assert 'image-1' in str(caught.value) and 'within 1 s' in str(
            caught.value
        )
        assert data[: leaf.offset].startswith(received)
        if leaf.offset:
            assert read(node, cid, 0, 100) == data[:100]
        store(node, data)
    remove(node, cids.parse(cid), cid)
    with pytest.raises(errors.ImageDataUnavailable, match=cid):
        reader(node, cid).size()


def test_p2_an_upload_of_which_a_block_is_lost_is_not_acknowledged(lossy):
    """The node's response is compared with the data that was sent."""
    data = data_of(3 * MIB, 21)

    class Losing(IPFSNode):
        def add(self, pieces, name):
            super().add(pieces, name)
            return super().add(iter([data[:MIB], data[MIB : 2 * MIB]]), name)

    node = Losing(f'{lossy.site["ipfs_api"]}/http', lossy.secret, timeout=2)
    image = str(uuid.uuid4())
    with pytest.raises(errors.IPFSFailed, match='different data'):
        store(node, data, image=image)
    assert image not in {
        ref.image for ref in PinReferences(node, 'swarm').all()
    }


def short(path, pieces):
    if not path.startswith('/api/v0/cat'):
        yield from pieces
        return
    left = 1_500_000
    for piece in pieces:
        yield piece[:left]
        left -= len(piece)
        if left <= 0:
            return


def broken(path, pieces):
    left = 1_500_000 if path.startswith('/api/v0/cat') else 1 << 60
    for piece in pieces:
        yield piece
        left -= len(piece)
        if left <= 0:
            raise ConnectionAbortedError


def wrong(path, pieces):
    at = 0
    for piece in pieces:
        if path.startswith('/api/v0/cat') and at <= 1_500_000 < at + len(
            piece
        ):
            piece = bytearray(piece)
            piece[1_500_000 - at] ^= 1
        at += len(piece)
        yield bytes(piece)


@pytest.mark.parametrize('change', [short, broken, wrong])
def test_p2_a_bad_stream_is_repaired_leaf_by_leaf(here, change):
    data = data_of(5 * MIB + 5, 22)
    cid = store(here.node(), data).cid
    with Proxy(here, change).running() as proxy:
        assert read(here.node(address=proxy.address), cid) == data
    assert any('/block/get' in path for path in proxy.calls)


def test_p2_wrong_bytes_everywhere_are_an_error(here):
    data = data_of(3 * MIB, 23)
    cid = store(here.node(), data).cid

    def change(path, pieces):
        body = bytearray(b''.join(pieces))
        if len(body) > 1_000_000:
            body[len(body) // 2] ^= 1
        yield bytes(body)

    with (
        Proxy(here, change).running() as proxy,
        pytest.raises(
            errors.ImageDataUnavailable, match='does not match its CID'
        ),
    ):
        read(here.node(address=proxy.address), cid)


def test_p7_an_endless_block_response_is_aborted(here):
    cid = store(here.node(), data_of(3 * MIB, 24)).cid

    def change(path, pieces):
        if path.startswith('/api/v0/block/get'):
            while True:
                yield bytes(65536)
        yield from pieces

    with (
        Proxy(here, change).running() as proxy,
        pytest.raises(errors.ImageDataUnavailable, match='maximum block size'),
    ):
        read(here.node(address=proxy.address), cid)
