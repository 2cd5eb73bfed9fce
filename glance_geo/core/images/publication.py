# SPDX-License-Identifier: Apache-2.0
"""Represents an image of the geo store as IPFS blocks.

Each chunk is a raw block whose CID is derived from the chunk's name
(``cids.of_chunk``), so a chunk that two images share is also one block in
IPFS. UnixFS nodes link the chunks into a file that any IPFS node can read: one
node for each manifest segment, and one above them. A hole links to the same
block of zeros repeatedly.

``directory`` builds the root that is pinned. It contains the image and the
parts of its manifest, which other sites need to find the chunks.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterable, Iterator, Sequence

from glance_geo.core.images import manifest
from glance_geo.core.images.manifest import Extent, SegmentRef
from glance_geo.core.ipfs import cids, unixfs
from glance_geo.core.ipfs.cids import CID
from glance_geo.core.ipfs.unixfs import Link

# A run of zeros is a tree over one block of zeros. Each node links to its
# child _ZERO_LINKS times.
_ZERO_BLOCK = 64 * 1024
_ZERO_LINKS = 1024
# The maximum number of links per node. A link takes 60 bytes, and a block is
# limited to 2 MiB.
_LINKS = 16384

Block = tuple[CID, bytes]


@functools.cache
def _zeros(level: int) -> tuple[Block, int]:
    """Return the block at a level of the tree of zeros, and the number of zero
    bytes that it represents.
    """
    if not level:
        data = bytes(_ZERO_BLOCK)
        return (cids.of_chunk(manifest.name_of(data)), data), _ZERO_BLOCK
    (cid, _), size = _zeros(level - 1)
    node = unixfs.file_node([Link(cid, size)] * _ZERO_LINKS)
    return (cids.of_node(node), node), size * _ZERO_LINKS


def _hole(length: int) -> Iterator[tuple[Link, list[Block]]]:
    """Yield the links that represent a hole, each with the blocks that it
    refers to.
    """
    level = 3
    while length:
        (cid, _), size = _zeros(level)
        if length < size:
            if not level:
                data = bytes(length)
                cid = cids.of_chunk(manifest.name_of(data))
                yield Link(cid, length), [(cid, data)]
                return
            level -= 1
            continue
        blocks = [_zeros(lower_level)[0] for lower_level in range(level + 1)]
        for _ in range(length // size):
            yield Link(cid, size), blocks
        length %= size


def build_segment(extents: Iterable[Extent]) -> tuple[Link, list[Block]]:
    """Represent a sequence of chunks and zeros as a UnixFS file for IPFS.

    :param extents: the chunks and runs of zeros in one section (segment) of an
        image's manifest
    :returns: the link to the file, and the blocks that the file needs in
        addition to the chunks, which are in the chunk store
    """
    links: list[Link] = []
    blocks: dict[CID, bytes] = {}
    # A manifest splits a long hole into several extents, so adjacent holes are
    # merged.
    for hole, run in itertools.groupby(
        extents, lambda extent: extent.name is None
    ):
        if not hole:
            links += [
                Link(cids.of_chunk(extent.name or b''), extent.length)
                for extent in run
            ]
            continue
        for link, hole_blocks in _hole(sum(extent.length for extent in run)):
            links.append(link)
            blocks.update(hole_blocks)
    link, nodes = build_file(links)
    return link, [*blocks.items(), *nodes]


def build_file(links: Sequence[Link]) -> tuple[Link, list[Block]]:
    """Build a UnixFS file that concatenates the linked parts.

    :returns: the link to the file, and the blocks of its UnixFS nodes
    """
    nodes: list[Block] = []
    while True:
        parents = []
        for start in range(0, max(len(links), 1), _LINKS):
            part = links[start : start + _LINKS]
            node = unixfs.file_node(part)
            nodes.append((cids.of_node(node), node))
            parents.append(Link(nodes[-1][0], sum(link.size for link in part)))
        if len(parents) == 1:
            return parents[0], nodes
        links = parents


def build_directory(
    name: bytes, refs: Sequence[SegmentRef], image: Link
) -> Block:
    """Build the IPFS directory block that is pinned to publish an image.

    The directory links to the image's file and to its manifest, which other
    sites need to find the chunks.

    :param name: content hash of the manifest
    :param refs: the separately stored sections (segments) of the manifest
    :param image: link to the image's UnixFS file
    """
    node = unixfs.directory(
        [
            ('image', image.cid),
            ('manifest', cids.of_chunk(name)),
            *(
                (f'segment-{number:06}', cids.of_chunk(ref.name))
                for number, ref in enumerate(refs)
            ),
        ]
    )
    return cids.of_node(node), node


def build_batch(names: Iterable[bytes]) -> bytes:
    """Build an IPFS directory block that links to some chunks, so that they
    can be fetched in one request.

    A directory is used because a file would need the sizes of the chunks,
    which are not known.
    """
    return unixfs.directory(
        (f'{number:06}', cids.of_chunk(name))
        for number, name in enumerate(names)
    )
