# SPDX-License-Identifier: Apache-2.0
"""Reads a file from IPFS, and verifies every byte against a CID (guarantee
P2).

The inner nodes of the file's DAG are fetched and verified one by one, and
identify the leaf block of each byte. Local data is read as one stream, which
is Kubo's fastest method, and is verified leaf by leaf. If the stream ends
early or has wrong data, the leaf is requested by its CID. A leaf that is still
missing raises an error, so an image is never silently truncated.

For data on other nodes, a stream has too little read-ahead. When leaves arrive
slowly, the reader therefore requests many in parallel by CID, until they
arrive quickly again.
"""

from __future__ import annotations

import dataclasses
import logging
import time
from collections import deque
from collections.abc import Generator, Iterator
from concurrent.futures import Future, ThreadPoolExecutor

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.ipfs import cids, unixfs
from glance_geo.core.ipfs.cids import CID
from glance_geo.core.ipfs.unixfs import FileNode
from glance_geo.store.ipfs.node import IPFSNode

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

# Leaf size of the files that this package writes. In other files, the last
# leaf of a range may need a separate request.
_LEAF = 1024 * 1024
# A leaf that takes longer than this is assumed to be remote.
_SLOW_SECONDS = 0.04
PARALLEL_LEAVES = 16
"""Number of leaves that are fetched in parallel while they arrive slowly."""
# Consecutive fast leaves after which the reader returns to streaming.
_FAST_LEAVES = 16
# Longer than the first attempt to find a block, which may find no peer.
_SILENT_SECONDS = 5.0


@dataclasses.dataclass(frozen=True, slots=True)
class Leaf:
    """A contiguous byte range of an IPFS file that is stored in one block.

    :ivar cid: CID of the raw block; None if the bytes are inline in a DAG node
    :ivar data: the verified inline bytes, if ``cid`` is None
    """

    offset: int
    length: int
    cid: CID | None
    data: bytes = b''


class FileReader:
    """Reads and verifies one file through an IPFS node.

    :param image: image id, for error messages
    """

    def __init__(self, node: IPFSNode, image: str, cid: CID):
        self._node = node
        self._image = image
        self._cid = cid
        self._root: FileNode | None = None

    def _block(self, cid: CID, offset: int) -> bytes:
        try:
            return self._node.block(cid)
        except (errors.ChunkMissing, errors.ChunkCorrupt) as error:
            failure: Exception = error
        # After an outage, the node may not have reconnected to its peers yet.
        if self._node.reconnect():
            try:
                return self._node.block(cid)
            except (errors.ChunkMissing, errors.ChunkCorrupt) as error:
                failure = error
        raise errors.ImageDataUnavailable(
            f'image {self._image}: cannot retrieve block {cid} at byte '
            f'{offset} from IPFS: {failure}'
        ) from failure

    def root(self) -> FileNode:
        """Fetch, parse and cache the root node of the file's DAG.

        :raises ImageDataUnavailable: no IPFS node provides the root block
        :raises CIDInvalid: the CID does not refer to a file
        """
        if self._root is None:
            block = self._block(self._cid, 0)
            self._root = (
                FileNode(len(block), block)
                if self._cid.codec == cids.RAW
                else unixfs.parse_file(block)
            )
        return self._root

    def size(self) -> int:
        """Return the file's size in bytes.

        :raises ImageDataUnavailable: no IPFS node provides the root block
        :raises CIDInvalid: the CID does not refer to a file
        """
        return self.root().size

    def is_stalled(self) -> bool:
        """Return True if the IPFS node may lack blocks of the file, and has
        received next to nothing from its peers for five seconds.
        """
        try:
            return (
                self._node.silent_seconds() >= _SILENT_SECONDS
                and not self._node.is_pinned(self._cid)
            )
        except errors.GeoError as error:
            return isinstance(error, errors.Unreachable)

    def leaves(
        self, start: int = 0, stop: int | None = None
    ) -> Iterator[Leaf]:
        """Yield the file's leaf blocks that overlap the byte range [start,
        stop), in order.

        :raises ImageDataUnavailable: no IPFS node provides an inner block of
            the file
        :raises CIDInvalid: the CID does not refer to a valid file
        """
        root = self.root()
        return self._walk_leaves(
            root, 0, start, root.size if stop is None else stop, 0
        )

    def _walk_leaves(
        self, node: FileNode, offset: int, start: int, stop: int, depth: int
    ) -> Iterator[Leaf]:
        if depth > unixfs.DEPTH_MAXIMUM:
            raise errors.CIDInvalid(
                f'image {self._image}: the IPFS file is invalid because its '
                'blocks are nested too deeply'
            )
        if node.data and offset < stop and offset + len(node.data) > start:
            yield Leaf(offset, len(node.data), None, node.data)
        offset += len(node.data)
        for link in node.links:
            if offset >= stop:
                return
            if offset + link.size > start:
                if link.cid.codec == cids.RAW:
                    if link.size > cids.BLOCK_MAXIMUM:
                        raise errors.CIDInvalid(
                            f'image {self._image}: the IPFS file is invalid '
                            'because a leaf block is too large'
                        )
                    yield Leaf(offset, link.size, link.cid)
                else:
                    inner = unixfs.parse_file(self._block(link.cid, offset))
                    if inner.size != link.size:
                        raise errors.CIDInvalid(
                            f'image {self._image}: the IPFS file is invalid '
                            'because the sizes of its blocks do not add up'
                        )
                    yield from self._walk_leaves(
                        inner, offset, start, stop, depth + 1
                    )
            offset += link.size

    def read(
        self, start: int = 0, length: int | None = None
    ) -> tuple[Iterator[bytes], int]:
        """Start reading a byte range, and return (iterator over its data, file
        size).

        :param length: number of bytes to read; None reads to the end
        :raises ImageDataUnavailable, CIDInvalid, Unreachable: either
            immediately or from the iterator, which never ends early without an
            error
        """
        size = self.size()
        stop = size if length is None else min(size, start + length)
        pieces = self._verified(start, max(start, stop))
        # Read now, so that an early failure can still become an HTTP status.
        first = next(pieces, b'')

        def stream() -> Iterator[bytes]:
            if first:
                yield first
            yield from pieces

        return stream(), size

    def _verified(self, start: int, stop: int) -> Iterator[bytes]:
        for leaf, data in self._read_leaves(start, stop):
            low = max(start - leaf.offset, 0)
            high = min(stop - leaf.offset, leaf.length)
            yield data if (low, high) == (0, leaf.length) else data[low:high]

    def _read_leaves(
        self, start: int, stop: int
    ) -> Iterator[tuple[Leaf, bytes]]:
        """Yield (leaf, its complete verified data) for each leaf of a
        range.
        """
        leaves = self.leaves(start, stop)
        source: _LeafStream | None = None
        try:
            for leaf in leaves:
                if leaf.cid is None:
                    yield leaf, leaf.data
                    continue
                if source is None or source.offset != leaf.offset:
                    source = self._open_stream(leaf.offset, stop, source)
                started_at = time.monotonic()
                data = source.take(leaf)
                is_slow = time.monotonic() - started_at > _SLOW_SECONDS
                if data is None:
                    data = self._fetch_leaf(leaf)
                yield leaf, data
                if is_slow:
                    source.close()
                    yield from self._fetch_in_parallel(leaves)
        finally:
            if source is not None:
                source.close()

    def _fetch_in_parallel(
        self, leaves: Iterator[Leaf]
    ) -> Iterator[tuple[Leaf, bytes]]:
        """Fetch leaves in parallel and yield them in order, for as long as
        they are slow.
        """
        pending: deque[tuple[Leaf, Future[tuple[bytes, bool]]]] = deque()
        fast_leaves = 0

        def fetch(leaf: Leaf, concurrent: int) -> tuple[bytes, bool]:
            started_at = time.monotonic()
            data = leaf.data if leaf.cid is None else self._fetch_leaf(leaf)
            # Parallel requests share the node and the CPUs, so allow more
            # time.
            return data, (
                time.monotonic() - started_at
                < _SLOW_SECONDS * (1 + concurrent)
            )

        pool = ThreadPoolExecutor(
            PARALLEL_LEAVES, thread_name_prefix='ipfs-read'
        )
        try:
            while True:
                while (
                    len(pending) < PARALLEL_LEAVES
                    and fast_leaves < _FAST_LEAVES
                ):
                    leaf = next(leaves, None)
                    if leaf is None:
                        break
                    concurrent = sum(
                        not future.done() for _, future in pending
                    )
                    pending.append(
                        (leaf, pool.submit(fetch, leaf, concurrent))
                    )
                if not pending:
                    return
                leaf, future = pending.popleft()
                data, fast = future.result()
                fast_leaves = fast_leaves + 1 if fast else 0
                yield leaf, data
        finally:
            pool.shutdown(wait=False, cancel_futures=True)

    def _open_stream(
        self, offset: int, stop: int, old: _LeafStream | None
    ) -> _LeafStream:
        if old is not None:
            old.close()
        # Read to the end of the last leaf, which can only be verified in full.
        end = min(self.size(), -(-stop // _LEAF) * _LEAF)
        return _LeafStream(
            self._node.stream(self._cid, offset, end - offset), offset
        )

    def _fetch_leaf(self, leaf: Leaf) -> bytes:
        """Fetch and verify one leaf by its CID."""
        assert leaf.cid is not None
        data = self._block(leaf.cid, leaf.offset)
        if len(data) != leaf.length:
            raise errors.CIDInvalid(
                f'image {self._image}: IPFS block {leaf.cid} has {len(data)} '
                f'bytes, but the file lists {leaf.length} bytes for it'
            )
        return data


class _LeafStream:
    """Splits a byte stream from an IPFS node into verified leaves.

    :ivar offset: position in the file of the next byte
    """

    def __init__(self, pieces: Generator[bytes, None, None], offset: int):
        self._pieces = pieces
        self.offset = offset
        self._buffer = bytearray()

    def take(self, leaf: Leaf) -> bytes | None:
        """Return the verified data of the next leaf, or None if the stream
        fails.
        """
        assert leaf.cid is not None
        try:
            while len(self._buffer) < leaf.length:
                piece = next(self._pieces, None)
                if piece is None:
                    return None
                self._buffer += piece
            data = bytes(memoryview(self._buffer)[: leaf.length])
            del self._buffer[: leaf.length]
            cids.verify(leaf.cid, data)
        except (
            errors.Unreachable,
            errors.IPFSFailed,
            errors.ChunkCorrupt,
        ) as error:
            INCIDENTS.failed('Streaming of a file from IPFS', error)
            return None
        self.offset += leaf.length
        return data

    def close(self) -> None:
        self._pieces.close()
