# SPDX-License-Identifier: Apache-2.0
"""Parses UnixFS, the format in which IPFS stores files as trees of blocks.

A node is a dag-pb block: the Protocol Buffers message ``PBNode {Data=1,
Links=2}``, with the links encoded first, each as ``PBLink {Hash=1, Name=2,
Tsize=3}``. The node's data is the UnixFS message ``{Type=1, Data=2,
filesize=3, blocksizes=4}`` (see the UnixFS specification). A raw block is a
file that consists of the block's content.

Blocks come from untrusted sources. Callers must verify a block against its CID
before parsing it, and the parser checks that the sizes are consistent.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from glance_geo.core import errors
from glance_geo.core.ipfs import cids
from glance_geo.core.ipfs.cids import CID

# The UnixFS data type of a directory.
_DIRECTORY = 1
# The UnixFS data type of a file.
_FILE = 2
_RAW_TYPE = 0
DEPTH_MAXIMUM = 32
"""The maximum depth of a file's tree. Real files have fewer than ten levels.
"""


@dataclasses.dataclass(frozen=True, slots=True)
class Link:
    """A link from a UnixFS node to one part of a file.

    :ivar size: number of file bytes in the linked part
    """

    cid: CID
    size: int


@dataclasses.dataclass(frozen=True, slots=True)
class FileNode:
    """A parsed UnixFS node, which represents a file or a part of a file in
    IPFS.

    :ivar size: number of file bytes in this node and its descendants
    :ivar data: the leading bytes, if the node contains any itself
    :ivar links: the parts that contain the remaining bytes, in order
    """

    size: int
    data: bytes = b''
    links: tuple[Link, ...] = ()


def _read_varint(data: bytes, offset: int) -> tuple[int, int]:
    value = shift = 0
    while shift < 63:
        byte = data[offset]
        offset += 1
        value |= (byte & 0x7F) << shift
        if not byte & 0x80:
            return value, offset
        shift += 7
    raise errors.CIDInvalid(
        'the IPFS block is malformed: it contains an oversized varint (an '
        'integer of more than 63 bits)'
    )


def _fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield (field number, value) of a Protocol Buffers message."""
    offset = 0
    try:
        while offset < len(data):
            key, offset = _read_varint(data, offset)
            if key & 7 == 0:
                value, offset = _read_varint(data, offset)
                yield key >> 3, value
            elif key & 7 == 2:
                length, offset = _read_varint(data, offset)
                if offset + length > len(data):
                    raise IndexError
                yield key >> 3, data[offset : offset + length]
                offset += length
            else:
                raise errors.CIDInvalid(
                    'the IPFS block is not a valid dag-pb node: a field has '
                    'an unsupported wire type'
                )
    except IndexError:
        raise errors.CIDInvalid(
            'the IPFS block is not a valid dag-pb node: it is truncated'
        ) from None


def _bytes(value: int | bytes) -> bytes:
    if not isinstance(value, bytes):
        raise errors.CIDInvalid(
            'the IPFS block is not a valid dag-pb node: a bytes field '
            'contains a number'
        )
    return value


def _number(value: int | bytes) -> int:
    if not isinstance(value, int):
        raise errors.CIDInvalid(
            'the IPFS block is not a valid dag-pb node: a number field '
            'contains bytes'
        )
    return value


def _numbers(value: int | bytes) -> Iterator[int]:
    """Yield the numbers of a repeated field, packed or unpacked."""
    if isinstance(value, int):
        yield value
        return
    offset = 0
    while offset < len(value):
        number, offset = _read_varint(value, offset)
        yield number


def _link(data: bytes) -> CID:
    for number, value in _fields(data):
        if number == 1:
            return cids.from_binary(_bytes(value))
    raise errors.CIDInvalid(
        'the IPFS block is not a valid dag-pb node: a link has no CID'
    )


def parse_file(block: bytes) -> FileNode:
    """Parse a dag-pb block as a UnixFS file node. The caller must have
    verified the block against its CID.

    :raises CIDInvalid: the block is not a file node, or its sizes are
        inconsistent
    """
    links: list[CID] = []
    message: bytes | None = None
    for number, value in _fields(block):
        if number == 1:
            message = _bytes(value)
        elif number == 2:
            links.append(_link(_bytes(value)))
    if message is None:
        raise errors.CIDInvalid(
            'the IPFS block is not a file: it has no UnixFS data'
        )
    kind, size, data, sizes = None, None, b'', []
    for number, value in _fields(message):
        if number == 1:
            kind = _number(value)
        elif number == 2:
            data = _bytes(value)
        elif number == 3:
            size = _number(value)
        elif number == 4:
            sizes += list(_numbers(value))
    if kind == _DIRECTORY:
        raise errors.CIDInvalid('the IPFS block is a directory, not a file')
    if kind not in (_FILE, _RAW_TYPE):
        raise errors.CIDInvalid(
            'the IPFS block is not a file: it has another UnixFS type'
        )
    if len(sizes) != len(links) or (
        size is not None and size != sum(sizes) + len(data)
    ):
        raise errors.CIDInvalid(
            'the IPFS file is invalid: its size does not match the sizes of '
            'its parts'
        )
    return FileNode(
        sum(sizes) + len(data),
        data,
        tuple(Link(*pair) for pair in zip(links, sizes, strict=True)),
    )
