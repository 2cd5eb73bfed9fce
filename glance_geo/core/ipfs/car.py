# SPDX-License-Identifier: Apache-2.0
"""Reads and writes CAR version 1, the format that carries many IPFS blocks in
one stream.

A stream starts with a header. Each block follows as a varint length, the
block's CID and the block's content.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from glance_geo.core import errors
from glance_geo.core.ipfs import cids
from glance_geo.core.ipfs.cids import CID
from glance_geo.core.ipfs.unixfs import varint

# {"roots": [], "version": 1} in CBOR. The archive declares no root blocks.
_HEADER = b'\xa2\x65roots\x80\x67version\x01'
_CID_BYTES = 36
_HEADER_MAXIMUM = 4096


def write(blocks: Iterable[tuple[CID, bytes]]) -> Iterator[bytes]:
    """Encode (CID, content) pairs of IPFS blocks as a CAR stream, and yield
    the stream in pieces.
    """
    yield varint(len(_HEADER)) + _HEADER
    for cid, block in blocks:
        yield varint(_CID_BYTES + len(block)) + cid.binary
        yield block


class _Stream:
    """Reads exact numbers of bytes from an iterator of byte strings."""

    def __init__(self, pieces: Iterable[bytes]):
        self._pieces = iter(pieces)
        self._buffer = bytearray()

    def take(self, length: int) -> bytes:
        """Return the next ``length`` bytes, or fewer at the end of the
        stream.
        """
        while len(self._buffer) < length:
            piece = next(self._pieces, None)
            if piece is None:
                break
            self._buffer += piece
        taken = bytes(self._buffer[:length])
        del self._buffer[:length]
        return taken

    def varint(self) -> int | None:
        """Read the next varint, or return None at the end of the stream."""
        value = shift = 0
        while True:
            byte = self.take(1)
            if not byte:
                if shift:
                    raise errors.PeerMisbehaved(
                        'the CAR stream from IPFS is truncated'
                    )
                return None
            value |= (byte[0] & 0x7F) << shift
            if not byte[0] & 0x80:
                return value
            shift += 7
            if shift > 35:
                raise errors.PeerMisbehaved(
                    'the CAR stream from IPFS contains an oversized length '
                    'field'
                )


def read(pieces: Iterable[bytes]) -> Iterator[tuple[CID, bytes]]:
    """Decode a CAR stream, and yield (CID, content) of each IPFS block without
    verifying the content.

    :raises PeerMisbehaved: the stream is truncated or is not in CAR format
    :raises CIDInvalid: a block has an unsupported type of CID
    """
    stream = _Stream(pieces)
    header = stream.varint()
    if (
        header is None
        or header > _HEADER_MAXIMUM
        or len(stream.take(header)) != header
    ):
        raise errors.PeerMisbehaved(
            'the CAR stream from IPFS has no valid header'
        )
    while (length := stream.varint()) is not None:
        if not _CID_BYTES <= length <= _CID_BYTES + cids.BLOCK_MAXIMUM:
            raise errors.PeerMisbehaved(
                'the CAR stream from IPFS contains a block with an invalid '
                f'size of {length} bytes'
            )
        data = stream.take(length)
        if len(data) != length:
            raise errors.PeerMisbehaved(
                'the CAR stream from IPFS is truncated'
            )
        yield cids.from_binary(data[:_CID_BYTES]), data[_CID_BYTES:]
