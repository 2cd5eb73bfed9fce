# SPDX-License-Identifier: Apache-2.0
"""Writes an image's bits, and reads them back, against its hashes."""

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
    Advance,
    NotAdopted,
    State,
    columns,
)
from glance_geo.store.body import SizeMismatch
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader, NoSource
from glance_geo.store.upload import upload


class Digest(NamedTuple):
    """A hash of an image's bytes.

    :ivar algorithm: as ``hashlib`` names it
    :ivar value: in hexadecimal; None: it is not known
    """

    algorithm: str
    value: str | None


def recorded(record: Record) -> Digest:
    """Return the best hash that Glance has of an image.

    Images from before Rocky have only an MD5 checksum, and those that were
    created by setting a location may have none.

    :raises NotAdopted: the algorithm is not known here
    """
    image = columns(record)
    if image['os_hash_value']:
        if image['os_hash_algo'] not in hashlib.algorithms_available:
            raise NotAdopted(
                State.FAILED,
                f'it can not be verified: Python at this node lacks the '
                f'os_hash_algo {image["os_hash_algo"]}',
            )
        return Digest(image['os_hash_algo'], image['os_hash_value'].lower())
    if image['checksum']:
        return Digest('md5', image['checksum'].lower())
    return Digest('sha512', None)


def computed(algorithm: str, blocks: Iterable[bytes]) -> Digest:
    """Return the hash of some bytes."""
    found = hashlib.new(algorithm)
    for block in blocks:
        found.update(block)
    return Digest(algorithm, found.hexdigest())


def counting(blocks: Iterable[bytes], advance: Advance) -> Iterator[bytes]:
    """Yield blocks, and tell how many bytes have passed."""
    done = 0
    for block in blocks:
        done += len(block)
        advance(done)
        yield block


class _Stream:
    """Blocks of any size, to be read like a file."""

    def __init__(self, blocks: Iterable[bytes]):
        self._blocks = filter(None, blocks)
        self._rest = memoryview(b'')

    def read(self, size: int) -> bytes:
        block = self._rest or memoryview(next(self._blocks, b''))
        self._rest = block[size:]
        return bytes(block[:size])


def _damaged(how: str) -> NotAdopted:
    return NotAdopted(
        State.DAMAGED,
        f'the old copy {how}; restore it from a backup, or delete the image',
    )


class GeoStore(NamedTuple):
    """This node's geo store.

    :ivar name: as in ``enabled_backends``
    :ivar site_wide: all projects share chunks (``geo_dedup_scope = site``)
    """

    name: str
    chunks: ChunkStore
    site_wide: bool

    def write(
        self, record: Record, nonce: str, blocks: Iterable[bytes]
    ) -> tuple[bytes, Digest]:
        """Store an image's bits durably; return their manifest and hash.

        May be repeated with the same nonce.

        :raises NotAdopted: they are not the image's; nothing is kept
        :raises StoreFull: nothing is kept
        """
        bits, wanted = read_image_info(record), recorded(record)
        try:
            stored = upload(
                self.chunks,
                record.id,
                nonce,
                _Stream(blocks),
                bits.size or 0,
                wanted.algorithm,
                project=chunk_project(bits, self.site_wide),
            )
        except SizeMismatch as error:
            raise _damaged(f'is not {bits.size} bytes long') from error
        if wanted.value not in (None, stored.multihash):
            if stored.manifest not in bits.manifests:
                self.chunks.refs.drop(record.id, stored.manifest, nonce)
            raise _damaged(f'has another {wanted.algorithm} hash')
        return stored.manifest, Digest(wanted.algorithm, stored.multihash)

    def is_complete(self, bits: ImageInfo) -> bool:
        """Return True if the index lists every chunk of an image."""
        counts = (
            self.chunks.view(bits.names, manifest).chunk_counts()
            for manifest in bits.manifests
        )
        return any(here == total > 0 for here, total, _ in counts)

    def holds(
        self, location: GeoLocation, wanted: Digest, advance: Advance
    ) -> bool:
        """Say whether this node alone keeps, and gives back, the right bytes.

        All are read. Chunks that are found damaged are set aside, so that the
        next ``write`` replaces them.
        """
        image, manifest = location.image, location.manifest
        if not self.chunks.refs.domains([image], manifest):
            return False
        reader = ImageReader(self.chunks, image, manifest, NoSource())
        try:
            blocks = counting(reader.read()[0], advance)
            found = computed(wanted.algorithm, blocks)
        except (errors.ImageDataUnavailable, errors.ManifestInvalid):
            return False
        return wanted.value in (None, found.value)
