# SPDX-License-Identifier: Apache-2.0
"""Publishes and downloads the geo store's chunks as IPFS blocks.

``doc/decisions/0014-ipfs-blocks.rst`` explains why chunks are stored a second
time in the IPFS repository, and what that costs.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images import publication
from glance_geo.core.images.manifest import SegmentRef
from glance_geo.core.images.publication import Block
from glance_geo.core.interfaces.chunks import ChunkView
from glance_geo.core.interfaces.pins import PinReference
from glance_geo.core.ipfs import car, cids
from glance_geo.core.ipfs.cids import CID
from glance_geo.core.ipfs.unixfs import Link
from glance_geo.core.transfer.priority import Priority
from glance_geo.store.ipfs.node import PIN, IPFSNode
from glance_geo.store.ipfs.pins import PinReferences

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)
_DOWNLOAD_TASK = 'Download of chunks from IPFS'

# Number of chunks read from the chunk store at a time.
_READ = 64
_FETCH_PIN = f'{PIN} fetch'


class IPFSChunkPublisher:
    """Makes the chunks of local images available to peers through IPFS.

    :param refs: the persistent list of the IPFS content that is pinned for
        each image. The publisher records each published image there, and
        stores the hexadecimal manifest hash in the entry's ``nonce`` field.
    """

    def __init__(self, node: IPFSNode, refs: PinReferences):
        self._node = node
        self._refs = refs

    def published(self) -> set[tuple[str, bytes]]:
        return {
            (ref.image, bytes.fromhex(ref.nonce)) for ref in self._refs.all()
        }

    def publish(
        self,
        image: str,
        manifest: bytes,
        view: ChunkView,
        stopped: Callable[[], bool],
    ) -> None:
        """Copy the chunks of a complete local image into the IPFS node, and
        pin them.

        Safe to run again.

        :param stopped: polled regularly; return True to stop early
        :raises StoreFull: the IPFS repository does not have enough free space
        :raises ChunkMissing: the image is incomplete, or blocks that were sent
            cannot be found
        """
        self._refs.check_space(view.manifest().size)
        # First skip the segments that the node already has. If pinning shows
        # that blocks are missing, send everything.
        for resend_all in (False, True):
            root = self._send(manifest, view, resend_all, stopped)
            if root is None:
                return
            try:
                self._refs.pin(
                    PinReference(image, str(root), manifest.hex()), stopped
                )
            except errors.ChunkMissing:
                if resend_all:
                    raise
                continue
            LOG.info(
                'Image %s: published at IPFS node %s as %s',
                image,
                self._node.address,
                root,
            )
            return

    def _send(
        self,
        name: bytes,
        view: ChunkView,
        resend_all: bool,
        stopped: Callable[[], bool],
    ) -> CID | None:
        """Import an image's blocks into the IPFS node; return the root CID, or
        None if stopped.
        """
        parsed_manifest = view.manifest()
        root: list[CID] = []

        def blocks() -> Iterator[Block]:
            yield cids.of_chunk(name), view.read(name)
            links = {}
            for ref in parsed_manifest.distinct:
                if stopped():
                    return
                links[ref] = yield from self._segment(ref, view, resend_all)
            image, nodes = publication.build_file(
                [links[ref] for ref in parsed_manifest.segments]
            )
            yield from nodes
            directory = publication.build_directory(
                name, parsed_manifest.segments, image
            )
            root.append(directory[0])
            yield directory

        self._node.import_car(car.write(blocks()))
        return root[0] if root else None

    def _segment(
        self, ref: SegmentRef, view: ChunkView, resend_all: bool
    ) -> Generator[Block, None, Link]:
        extents = view.segment(ref)
        link, nodes = publication.build_segment(extents)
        if not resend_all and self._has(link.cid):
            return link
        yield cids.of_chunk(ref.name), view.read(ref.name)
        names = list(
            dict.fromkeys(extent.name for extent in extents if extent.name)
        )
        for start in range(0, len(names), _READ):
            batch = names[start : start + _READ]
            chunks, missing = view.load(batch)
            if missing:
                raise errors.ChunkMissing(
                    f'chunk {missing[0].hex()} is not stored on this node'
                )
            for name in batch:
                yield cids.of_chunk(name), chunks[name]
        # Send these last, so that a segment's root block proves that it is
        # complete.
        yield from nodes
        return link

    def _has(self, cid: CID) -> bool:
        try:
            self._node.block(cid, offline=True)
        except (errors.ChunkMissing, errors.ChunkCorrupt):
            return False
        return True

    def withdraw(self, image: str, manifest: bytes) -> None:
        for ref in self._refs.all():
            if (ref.image, ref.nonce) == (image, manifest.hex()):
                self._refs.unpin(ref)

    def repair(self) -> None:
        """Repair the IPFS pins of the images that this node offers to peers.

        Missing pins are restored, and the pins that interrupted downloads left
        are removed. An image whose IPFS blocks are lost is no longer recorded
        as published, so that it is copied into IPFS again.
        """
        for cid, name in self._node.pins().items():
            if name == _FETCH_PIN and cid not in FETCHING:
                self._node.unpin(cids.parse(cid))
        for lost in self._refs.repair():
            for ref in self._refs.all():
                if ref.cid == lost:  # It will be published again.
                    self._refs.unpin(ref)


FETCHING: set[str] = set()
"""The CIDs of the batches that this process is currently downloading."""


class IPFSChunkProvider:
    """A ``ChunkProvider`` that downloads chunks from any IPFS peer that has
    them.
    """

    label = 'IPFS'

    def __init__(self, node: IPFSNode):
        self._node = node
        self._lock = threading.Lock()

    @contextmanager
    def chunks(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        priority: Priority = Priority.READ,
    ) -> Iterator[Iterator[bytes]]:
        """Download chunks through IPFS, and yield an iterator over their data
        in order.

        The IPFS node fetches the batch from many peers in parallel and returns
        it as one stream. An unavailable chunk is returned as empty bytes. The
        caller must verify each chunk.
        """
        # IPFS requests a block by its hash alone.
        del image, manifest, priority
        batch = self._node.put_node(publication.build_batch(names))
        with self._lock:
            FETCHING.add(str(batch))
        try:
            try:
                self._node.pin(batch, _FETCH_PIN)
                is_complete = True
                INCIDENTS.succeeded(_DOWNLOAD_TASK)
            except errors.ChunkMissing as error:
                # Reconnect to lost peers, then return the chunks that arrived.
                INCIDENTS.failed(_DOWNLOAD_TASK, error, logging.INFO)
                self._node.reconnect()
                is_complete = False
            yield (
                self._stream(batch, names)
                if is_complete
                else self._read_local_blocks(names)
            )
        except errors.IPFSFailed as error:
            raise errors.PeerMisbehaved(str(error)) from error
        finally:
            with self._lock:
                FETCHING.discard(str(batch))
            self._node.unpin(batch)

    def _stream(self, batch: CID, names: Sequence[bytes]) -> Iterator[bytes]:
        stream = car.read(self._node.export(batch))
        waiting: dict[bytes, bytes] = {}
        for name in names:
            while name not in waiting:
                cid, block = next(stream, (None, b''))
                if cid is None:
                    # The stream ended early; the caller tries other sources.
                    yield b''
                    break
                if cid.hash == cids.BLAKE3:
                    waiting[cid.digest] = block
            else:
                yield waiting.pop(name)

    def _read_local_blocks(self, names: Sequence[bytes]) -> Iterator[bytes]:
        for name in names:
            try:
                yield self._node.block(cids.of_chunk(name), offline=True)
            except (errors.ChunkMissing, errors.ChunkCorrupt):
                yield b''
