# SPDX-License-Identifier: Apache-2.0
"""Stores an uploaded image as chunks, a manifest and a reference.

The stages run in parallel, a few blocks apart, because the libraries release
the GIL: MD5, the multihash, chunking with hashing and index lookups,
compression, and writing. The number of blocks in flight bounds the memory use.
"""

import dataclasses
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Executor, Future
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.core.images.chunker import Chunker, Data, Hole
from glance_geo.core.images.manifest import (
    Extent,
    ManifestBuilder,
    extent_of,
    name_of,
    split_roots,
)
from glance_geo.store.body import ImageBody, Readable
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.session import WriteSession

_BLOCKS_IN_FLIGHT = 5
_COMPRESS = 32
_CLAIMS = 200_000


@dataclasses.dataclass(frozen=True)
class ChunkUploadResult:
    """The result of an upload into the chunk store.

    :ivar manifest: hash of the image's manifest
    :ivar size: image size in bytes
    :ivar checksum: MD5 in hex
    :ivar multihash: Glance's ``os_hash_value`` in hex
    :ivar new_bytes: compressed bytes added to the store, after deduplication
    """

    manifest: bytes
    size: int
    checksum: str
    multihash: str
    new_bytes: int


@dataclasses.dataclass
class _Split:
    """The extents of one block, and its new chunks while they are being
    compressed.
    """

    extents: list[Extent]
    names: list[bytes]
    raw: list[int]
    compressed: list[Future[Any]]


class _Splitter:
    """Splits blocks into chunks, stores the new chunks, and builds the
    manifest.
    """

    def __init__(self, session: WriteSession, compressors: Executor):
        self._session = session
        self._compressors = compressors
        self._chunker = Chunker()
        self._builder = ManifestBuilder()
        self._claimed: set[bytes] = set()

    def split(self, data: bytes | None) -> _Split:
        """Split a block into chunks, and start compressing the new ones; None
        ends the input.
        """
        pieces = list(
            split_roots(
                self._chunker.finish()
                if data is None
                else self._chunker.feed(data)
            )
        )
        extents = [extent_of(piece) for piece in pieces]
        # Skip the chunks that an earlier block of this image is already
        # writing.
        new_names = set(
            self._session.unknown(
                [
                    e.name
                    for e in extents
                    if e.name and e.name not in self._claimed
                ]
            )
        )
        if len(self._claimed) > _CLAIMS:
            self._claimed.clear()
        self._claimed |= new_names
        names: list[bytes] = []
        new: list[Data] = []
        for extent, piece in zip(extents, pieces, strict=True):
            if extent.name in new_names:
                assert extent.name is not None and not isinstance(piece, Hole)
                new_names.discard(extent.name)
                names.append(extent.name)
                new.append(piece)
        return _Split(
            extents,
            names,
            [len(piece) for piece in new],
            [
                self._compressors.submit(
                    compression.compress_all, new[start : start + _COMPRESS]
                )
                for start in range(0, len(new), _COMPRESS)
            ],
        )

    def store(self, split: Future[Any]) -> None:
        """Write a block's new chunks in order, and add its extents to the
        manifest.
        """
        block: _Split = split.result()
        compressed = (
            item for future in block.compressed for item in future.result()
        )
        for name, raw, (codec, stored) in zip(
            block.names, block.raw, compressed, strict=True
        ):
            self._session.put(name, codec, stored, raw)
        for extent in block.extents:
            for segment in self._builder.add(extent):
                self._session.put_blob(segment)

    def finish(self) -> bytes:
        for segment in self._builder.finish():
            self._session.put_blob(segment)
        return self._session.put_blob(self._builder.root())


def write_chunks(session: WriteSession, body: ImageBody) -> bytes:
    """Write an image's new chunks and its manifest, without committing them.

    :returns: the hash of the manifest
    :raises StoreFull: the store is full; the caller must abort the session
    """
    splits, writes = body.create_executor(1), body.create_executor(1)
    splitter = _Splitter(session, body.create_executor(2))
    in_flight: deque[list[Future[Any]]] = deque()

    def take(block: bytes | None) -> list[Future[Any]]:
        split = splits.submit(splitter.split, block)
        return [split, writes.submit(splitter.store, split)]

    for block in body:
        in_flight.append(take(block))
        while len(in_flight) >= _BLOCKS_IN_FLIGHT:
            for future in in_flight.popleft():
                future.result()
    in_flight.append(take(None))
    for futures in in_flight:
        for future in futures:
            future.result()
    return splitter.finish()


def compute_manifest(blocks: Iterable[bytes]) -> bytes:
    """Return the hash that ``write_chunks`` would, but store nothing."""
    chunker, builder = Chunker(), ManifestBuilder()

    def pieces() -> Iterator[Hole | Data]:
        for block in blocks:
            yield from chunker.feed(block)
        yield from chunker.finish()

    # The builder works only as the segments that it yields are consumed.
    for piece in split_roots(pieces()):
        list(builder.add(extent_of(piece)))
    list(builder.finish())
    return name_of(builder.root())


def upload(
    store: ChunkStore,
    image: str,
    nonce: str,
    source: Readable,
    size: int,
    hashing_algo: str,
    verifier: Any = None,
    project: str = '',
    is_replica: bool = False,
) -> ChunkUploadResult:
    """Split an image into chunks, and durably store them with a manifest.

    :param nonce: distinguishes this upload from others of the same image
    :param size: declared size in bytes; 0 if unknown
    :param hashing_algo: ``hashlib`` name of Glance's multihash algorithm
    :param verifier: Glance's signature verifier, which is updated with the
        data
    :param project: project to deduplicate with; '' for the data that all
        projects share
    :param is_replica: the data is also stored elsewhere, so it neither uses
        the space reserved for uploads nor causes an early purge of the trash
    :raises SizeMismatch: the data does not have the declared size; nothing is
        kept
    :raises StoreFull: the store is full; nothing is kept
    """
    session = store.session(project, is_replica)
    try:
        with ImageBody(image, source, size, hashing_algo, verifier) as body:
            root = write_chunks(session, body)
        session.commit((image, root, nonce))
    except errors.StoreFull:
        session.abort()
        # Free the space that the failed upload has filled.
        store.collect(always=False)
        raise
    except BaseException:
        session.abort()  # Garbage collection removes its flushed chunks.
        raise
    return ChunkUploadResult(
        root, body.size, body.checksum, body.multihash, session.stored_bytes
    )
