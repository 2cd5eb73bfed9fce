# SPDX-License-Identifier: Apache-2.0
"""IPFS content identifiers (CIDs), which name blocks by their hash.

A version 1 CID consists of the byte 1, a codec (the block's type), a hash
function and a digest. Its text form is ``b`` followed by lower-case base32
(see the multiformats specification). Only the types that this package writes
are supported: raw blocks and dag-pb nodes, with a 32-byte SHA-256 digest.
"""

from __future__ import annotations

import base64
import dataclasses
import hashlib

from glance_geo.core import errors

RAW = 0x55
DAG_PB = 0x70
_SHA2_256 = 0x12
BLOCK_MAXIMUM = 2 * 1024 * 1024
"""The size in bytes of the largest block that IPFS nodes exchange."""
_VERSION = 1
_DIGEST_BYTES = 32
_BINARY_BYTES = 4 + _DIGEST_BYTES


@dataclasses.dataclass(frozen=True, slots=True)
class CID:
    """An IPFS content identifier, which names a block by its type and hash.

    :ivar codec: multicodec code of the block's type
    :ivar digest: SHA-256 hash of the block
    """

    codec: int
    digest: bytes

    @property
    def binary(self) -> bytes:
        """The 36-byte binary encoding of the CID."""
        return (
            bytes((_VERSION, self.codec, _SHA2_256, _DIGEST_BYTES))
            + self.digest
        )

    def __str__(self) -> str:
        return 'b' + base64.b32encode(self.binary).decode().lower().rstrip('=')


def from_binary(data: bytes) -> CID:
    """Parse the binary encoding of an IPFS content identifier (CID).

    :raises CIDInvalid: the CID is malformed or of an unsupported type
    """
    if (
        len(data) != _BINARY_BYTES
        or data[0] != _VERSION
        or data[1] not in (RAW, DAG_PB)
        or data[2] != _SHA2_256
        or data[3] != _DIGEST_BYTES
    ):
        raise errors.CIDInvalid(
            'unsupported IPFS CID: expected version 1, a raw or dag-pb '
            'block, and a SHA-256 hash'
        )
    return CID(data[1], data[4:])


def parse(text: str) -> CID:
    """Parse the base32 text form of an IPFS content identifier (CID).

    :raises CIDInvalid: the CID is malformed or of an unsupported type
    """
    if not text.startswith('b') or len(text) > 100:
        raise errors.CIDInvalid(
            f'{text[:100]!r} is not a version 1 IPFS CID in base32'
        )
    try:
        data = base64.b32decode(
            text[1:].upper() + '=' * (-(len(text) - 1) % 8)
        )
    except ValueError as error:
        raise errors.CIDInvalid(
            f'{text!r} is not a valid IPFS CID: {error}'
        ) from error
    cid = from_binary(data)
    if str(cid) != text:  # each block must have only one text form
        raise errors.CIDInvalid(
            f'{text!r} is not an IPFS CID in canonical lower-case base32'
        )
    return cid


def of_leaf(block: bytes) -> CID:
    """Compute the IPFS CID of a raw block using SHA-256, as Kubo's ``ipfs
    add`` does.
    """
    return CID(RAW, hashlib.sha256(block).digest())


def verify(cid: CID, block: bytes | bytearray | memoryview) -> None:
    """Verify that an IPFS block's content matches the hash in its CID.

    :raises ChunkCorrupt: the hash does not match
    """
    if hashlib.sha256(block).digest() != cid.digest:
        raise errors.ChunkCorrupt(
            f'IPFS block {cid} is corrupt: its content does not match its CID'
        )
