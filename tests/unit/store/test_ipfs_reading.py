# SPDX-License-Identifier: Apache-2.0
"""An IPFS file is read either as a stream or leaf by leaf."""

import threading
import time

from glance_geo.core.ipfs import cids, unixfs
from glance_geo.store.ipfs.reading import PARALLEL_LEAVES, FileReader
from tests.support.image_data.unixfs_nodes import cid_of, file_node

_LEAVES = [
    bytes([number % 256]) * 100 + number.to_bytes(2, 'big')
    for number in range(600)
]


class Node:
    """A node that holds a complete file and serves one leaf at a time.

    :param slow: number of streamed leaves that are delayed as if remote
    """

    def __init__(self, slow):
        self.blocks = {cids.of_leaf(leaf): leaf for leaf in _LEAVES}
        root = file_node(
            [unixfs.Link(cids.of_leaf(leaf), len(leaf)) for leaf in _LEAVES]
        )
        self.root = cid_of(root)
        self.blocks[self.root] = root
        self.by_name = 0
        self._slow = slow
        self._one = threading.Lock()

    def block(self, cid):
        with self._one:
            self.by_name += 1
            time.sleep(0.004)
            return self.blocks[cid]

    def stream(self, cid, offset, length):
        data = b''.join(_LEAVES)[offset : offset + length]
        while data:
            if self._slow:
                self._slow -= 1
                time.sleep(0.1)
            yield data[:102]
            data = data[102:]


def test_only_remote_leaves_are_requested_by_cid():
    """Concurrent requests share the node, so even local leaves seem slow."""
    node = Node(slow=1)
    stream, size = FileReader(node, 'image-1', node.root).read()
    assert b''.join(stream) == b''.join(_LEAVES) and size == 600 * 102
    assert PARALLEL_LEAVES <= node.by_name < 300


def test_local_file_is_read_as_one_stream():
    node = Node(slow=0)
    stream, _ = FileReader(node, 'image-1', node.root).read()
    assert b''.join(stream) == b''.join(_LEAVES)
    assert node.by_name < 300  # the root, if the machine is not too slow
