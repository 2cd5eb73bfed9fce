# SPDX-License-Identifier: Apache-2.0
"""Uploads an image into an IPFS node.

Before the upload is acknowledged, the hash of each leaf block that the node
stored is compared with the data that was sent.
"""

from __future__ import annotations

import dataclasses
import hashlib
from collections.abc import Iterator
from concurrent.futures import Executor, Future
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.pins import PinReference
from glance_geo.core.ipfs.cids import CID
from glance_geo.store.body import ImageBody, Readable
from glance_geo.store.ipfs.node import IPFSNode
from glance_geo.store.ipfs.pins import PinReferences
from glance_geo.store.ipfs.reading import FileReader

_LEAF = 1024 * 1024


@dataclasses.dataclass(frozen=True)
class IPFSUploadResult:
    """The result of an upload into IPFS: the file's CID, size and checksums.

    :ivar checksum: MD5 in hex
    :ivar multihash: Glance's ``os_hash_value`` in hex
    """

    cid: str
    size: int
    checksum: str
    multihash: str


class _Leaves:
    """Splits an upload into 1 MiB leaves, and records their hashes.

    :ivar failure: the original exception from reading the upload, which the
        client library may replace with its own
    """

    def __init__(self, body: ImageBody, hashing: Executor):
        self._body = body
        self._hashing = hashing
        self.digests: list[Future[bytes]] = []
        self.failure: BaseException | None = None

    def __iter__(self) -> Iterator[bytes]:
        try:
            for block in self._body:
                for offset in range(0, len(block), _LEAF):
                    piece = block[offset : offset + _LEAF]
                    self.digests.append(
                        self._hashing.submit(
                            lambda leaf_data: hashlib.sha256(
                                leaf_data
                            ).digest(),
                            piece,
                        )
                    )
                    yield piece
        except BaseException as error:
            self.failure = error
            raise

    def check(self, reader: FileReader, size: int) -> None:
        """Compare the recorded hashes and the size with the file that the node
        stored.

        :raises IPFSFailed: the stored file differs
        """
        expected = [future.result() for future in self.digests]
        if size <= _LEAF:
            expected = expected or [hashlib.sha256().digest()]
        root = reader.root()
        if root.links:
            stored = [
                leaf.cid.digest if leaf.cid else b''
                for leaf in reader.leaves()
            ]
        else:
            stored = [hashlib.sha256(root.data).digest()]
        if root.size != size or stored != expected:
            raise errors.IPFSFailed(
                'the IPFS node stored different data than it was sent '
                f'({root.size} bytes stored, {size} bytes sent)'
            )


def write(
    node: IPFSNode,
    refs: PinReferences,
    image: str,
    nonce: str,
    source: Readable,
    size: int,
    hashing_algo: str,
    verifier: Any = None,
) -> IPFSUploadResult:
    """Upload an image into IPFS, and verify and pin the resulting file.

    :param refs: the persistent list of the IPFS files that images need; the
        new file is added to it, so that the file stays pinned
    :param nonce: distinguishes this upload from others of the same image
    :param size: declared size in bytes; 0 if unknown
    :param hashing_algo: ``hashlib`` name of Glance's multihash algorithm
    :param verifier: Glance's signature verifier, which is updated with the
        data
    :raises SizeMismatch: the data does not have the declared size; nothing is
        kept
    :raises StoreFull: the repository is full; nothing is kept
    """
    refs.check_space(size, is_replica=False)
    with ImageBody(image, source, size, hashing_algo, verifier) as body:
        leaves = _Leaves(body, body.create_executor(1))
        try:
            cid = node.add(leaves, refs.pin_name)
        except Exception:
            if leaves.failure is not None:
                raise leaves.failure from None
            raise
        _check_and_pin(node, refs, image, nonce, cid, leaves, body.size)
        return IPFSUploadResult(
            str(cid), body.size, body.checksum, body.multihash
        )


def _check_and_pin(
    node: IPFSNode,
    refs: PinReferences,
    image: str,
    nonce: str,
    cid: CID,
    leaves: _Leaves,
    size: int,
) -> None:
    try:
        leaves.check(FileReader(node, image, cid), size)
        refs.pin(PinReference(image, str(cid), nonce))
    except BaseException:
        refs.release(str(cid))
        raise
