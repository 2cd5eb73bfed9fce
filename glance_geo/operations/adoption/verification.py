# SPDX-License-Identifier: Apache-2.0
"""Writes image data to the geo store and verifies it against Glance's hash."""

import hashlib
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    chunk_project,
    read_image_info,
)
from glance_geo.core.images.location import GeoLocation
from glance_geo.core.records.record import Record
from glance_geo.operations.adoption.source_store import (
    AdoptionState,
    Advance,
    NotAdopted,
    columns,
)
from glance_geo.store.body import SizeMismatch
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader, NoSource
from glance_geo.store.upload import upload


class Digest(NamedTuple):
    """A hash of an image's data.

    :ivar algorithm: ``hashlib`` algorithm name
    :ivar value: hexadecimal digest; None if unknown
    """

    algorithm: str
    value: str | None


def get_recorded_digest(record: Record) -> Digest:
    """Return the strongest hash that Glance has stored for an image.

    Images from before OpenStack Rocky have only an MD5 checksum. Images that
    were created by adding a location may have no hash; the value is then None.

    :raises NotAdopted: Python on this node does not support the hash algorithm
    """
    image = columns(record)
    if image['os_hash_value']:
        if image['os_hash_algo'] not in hashlib.algorithms_available:
            raise NotAdopted(
                AdoptionState.FAILED,
                'the image cannot be verified: Python on this node does not '
                f'support os_hash_algo {image["os_hash_algo"]}',
            )
        return Digest(image['os_hash_algo'], image['os_hash_value'].lower())
    if image['checksum']:
        return Digest('md5', image['checksum'].lower())
    return Digest('sha512', None)


def compute_digest(algorithm: str, blocks: Iterable[bytes]) -> Digest:
    """Hash a stream of byte blocks with the named ``hashlib`` algorithm."""
    hasher = hashlib.new(algorithm)
    for block in blocks:
        hasher.update(block)
    return Digest(algorithm, hasher.hexdigest())


def count_bytes(blocks: Iterable[bytes], advance: Advance) -> Iterator[bytes]:
    """Yield the blocks unchanged, passing the running byte count to
    ``advance``.
    """
    done = 0
    for block in blocks:
        done += len(block)
        advance(done)
        yield block


class _BlockReader:
    """A file-like reader over an iterable of byte blocks."""

    def __init__(self, blocks: Iterable[bytes]):
        self._blocks = filter(None, blocks)
        self._rest = memoryview(b'')

    def read(self, size: int) -> bytes:
        block = self._rest or memoryview(next(self._blocks, b''))
        self._rest = block[size:]
        return bytes(block[:size])


def _make_damage_error(problem: str) -> NotAdopted:
    return NotAdopted(
        AdoptionState.DAMAGED,
        f'the old copy {problem}; restore it from a backup, or delete the '
        'image',
    )


class GeoStore(NamedTuple):
    """This node's geo store, as the destination of an image migration.

    :ivar name: the store's name in Glance's ``enabled_backends`` option
    :ivar site_wide: all projects share chunks (``geo_dedup_scope = site``)
    """

    name: str
    chunks: ChunkStore
    site_wide: bool

    def write(
        self, record: Record, nonce: str, blocks: Iterable[bytes]
    ) -> tuple[bytes, Digest]:
        """Store an image's data durably, and return its manifest ID and hash.

        Safe to call again with the same nonce. Nothing is kept after an error.

        :param nonce: unique part of the new location, which identifies the
            upload
        :raises NotAdopted: the size or the hash does not match the image's
            record
        :raises StoreFull: the chunk store has too little free space
        """
        image_info, expected = (
            read_image_info(record),
            get_recorded_digest(record),
        )
        try:
            stored = upload(
                self.chunks,
                record.id,
                nonce,
                _BlockReader(blocks),
                image_info.size or 0,
                expected.algorithm,
                project=chunk_project(image_info, self.site_wide),
                is_replica=True,
            )
        except SizeMismatch as error:
            raise _make_damage_error(
                f'is not {image_info.size} bytes long'
            ) from error
        if expected.value not in (None, stored.multihash):
            if stored.manifest not in image_info.manifests:
                self.chunks.refs.drop(record.id, stored.manifest, nonce)
            raise _make_damage_error(
                f"does not match the image's {expected.algorithm} hash"
            )
        return stored.manifest, Digest(expected.algorithm, stored.multihash)

    def is_complete(self, image_info: ImageInfo) -> bool:
        """Return True if this node's chunk store has every chunk of an image.

        Only the store's index is consulted; the image data is not verified.
        """
        counts = (
            self.chunks.view(image_info.names, manifest).chunk_counts()
            for manifest in image_info.manifests
        )
        return any(present == total > 0 for present, total, _ in counts)

    def has_valid_copy(
        self, location: GeoLocation, expected: Digest, advance: Advance
    ) -> bool:
        """Return True if this node has an image's data with the expected hash.

        Reads all of the data without contacting other nodes. Damaged chunks
        are quarantined, so that storing the image again replaces them.

        :param advance: called with the number of bytes read so far
        """
        image, manifest = location.image, location.manifest
        if not self.chunks.refs.domains([image], manifest):
            return False
        reader = ImageReader(self.chunks, image, manifest, NoSource())
        try:
            blocks = count_bytes(reader.read()[0], advance)
            actual = compute_digest(expected.algorithm, blocks)
        except (errors.ImageDataUnavailable, errors.ManifestInvalid):
            return False
        return expected.value in (None, actual.value)
