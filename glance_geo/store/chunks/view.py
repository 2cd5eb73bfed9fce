# SPDX-License-Identifier: Apache-2.0
"""Reads and verifies the locally stored chunks of one image.

An image sees only the chunks in its own deduplication domain. Whether another
project stores the same data is not observable (guarantee P7).

The root of another manifest is never returned. Every site knows the hashes of
all roots, and could otherwise list one as a chunk of its own image to learn
the hashes of a forbidden image's chunks (P10).
"""

from __future__ import annotations

import logging
import operator
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import cast

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images import compression, manifest
from glance_geo.core.images.chunker import Data
from glance_geo.core.images.compression import StoredChunk
from glance_geo.core.images.manifest import (
    ChunkFilter,
    Coverage,
    Manifest,
    all_chunks,
)
from glance_geo.store.chunks import readers
from glance_geo.store.chunks.packs import ChunkLocation, PackReader
from glance_geo.store.chunks.schema import SHARED
from glance_geo.store.chunks.shared_state import StoreState

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

# The chunks of an upload are adjacent in their pack. Read them in one call,
# across gaps of up to this many bytes for the entry headers.
_GAP = 1024
_READ_MAXIMUM = 4 * 1024 * 1024
_VERIFY_BATCH = 256

_Verified = tuple[bytes, ChunkLocation, Data, Data]
"""The name, the location, the stored form and the data of an intact chunk."""


def _runs(
    locations: Mapping[bytes, ChunkLocation],
) -> Iterable[list[tuple[bytes, ChunkLocation]]]:
    """Group chunks that are adjacent in one pack, so that each group is one
    read.
    """
    run: list[tuple[bytes, ChunkLocation]] = []
    pack = start = end = 0
    for name, location in sorted(
        locations.items(), key=operator.itemgetter(1)
    ):
        gap = location.offset - end
        end = location.offset + location.stored
        if run and (
            location.pack != pack or gap > _GAP or end - start > _READ_MAXIMUM
        ):
            yield run
            run = []
        if not run:
            pack, start = location.pack, location.offset
        run.append((name, location))
    if run:
        yield run


class LocalChunkView:
    """Read access to the locally stored chunks of one image.

    :param images: all image ids under which the data may be stored
    :param name: hash of the image's manifest
    """

    def __init__(
        self, store: StoreState, images: Collection[str], name: bytes
    ):
        self._store = store
        self._images = images
        self._name = name
        self._reader = PackReader(store.directory.packs, store.index.pack_file)
        self._locked: Sequence[int] = ()

    def _domains(self) -> Sequence[int]:
        # Not cached, because a concurrent download may add the reference.
        current = self._store.refs.domains(self._images, self._name)
        return list(dict.fromkeys([*current, *self._locked]))

    def lock(self) -> ExitStack:
        """Keep the stored chunks readable through this view until the returned
        object is closed, even if the image is deleted or evicted."""
        self._locked = self._domains()
        return readers.lock(self._store, self._name, self._locked)

    def locate(self, names: Iterable[bytes]) -> dict[bytes, ChunkLocation]:
        """Return hash -> pack location for those of the chunks that are stored
        locally.
        """
        return self._store.index.locate(names, self._domains())

    def missing(self, names: Iterable[bytes]) -> list[bytes]:
        """Return the hashes of the chunks that are not stored locally, without
        duplicates.
        """
        names = list(dict.fromkeys(names))
        present = self._store.index.find(names, self._domains())
        return [name for name in names if name not in present]

    def load(
        self, names: Sequence[bytes]
    ) -> tuple[dict[bytes, bytes], list[bytes]]:
        """Read and verify chunks by hash, and quarantine the corrupt ones.

        :returns: (hash -> data, hashes of the missing or corrupt chunks)
        """
        requested = list(dict.fromkeys(names))
        chunks = {
            name: bytes(data) for name, _, _, data in self._read_all(requested)
        }
        return chunks, [name for name in requested if name not in chunks]

    def load_stored(self, names: Sequence[bytes]) -> dict[bytes, StoredChunk]:
        """Like ``load``, but return the stored form of the intact chunks."""
        return {
            name: StoredChunk(location.codec, bytes(stored), location.raw)
            for name, location, stored, _ in self._read_all(names)
        }

    def load_unverified(
        self, locations: Mapping[bytes, ChunkLocation]
    ) -> dict[bytes, StoredChunk]:
        """Read chunks for a node that verifies them; omit unreadable ones.

        :param locations: entries of the result of ``locate``
        """
        chunks, doubtful = {}, {}
        for name, location, stored in self._read_stored(locations):
            # Only its content tells whether a chunk must be hidden.
            if manifest.has_root_length(location.raw):
                doubtful[name] = location
            elif len(stored) == location.stored:
                # The view is only encoded in a message, so it is not copied.
                chunks[name] = StoredChunk(
                    location.codec, cast(bytes, stored), location.raw
                )
        for name, location, stored, _ in self._read_intact(doubtful):
            chunks[name] = StoredChunk(
                location.codec, bytes(stored), location.raw
            )
        unread = [name for name in locations if name not in chunks]
        return chunks | self.load_stored(unread) if unread else chunks

    def load_located(
        self, locations: Mapping[bytes, ChunkLocation]
    ) -> dict[bytes, Data]:
        """Read and verify chunks without looking them up or copying them.

        :param locations: a result of ``locate``, which may be outdated
        :returns: hash -> data for the chunks that are intact at their
            location; call ``load`` to find or quarantine the other chunks
        """
        return {
            name: data for name, _, _, data in self._read_intact(locations)
        }

    def _read_all(self, names: Sequence[bytes]) -> Iterator[_Verified]:
        unread = self.locate(names)
        for name, location, stored, data in self._read_intact(dict(unread)):
            del unread[name]
            yield name, location, stored, data
        if unread:
            # These chunks were moved by a concurrent compaction, or are
            # damaged.
            for name, location in self.locate(unread).items():
                with suppress(errors.ChunkMissing):
                    verified = self._read_or_quarantine(name, location)
                    if not self._is_hidden(name, verified[-1]):
                        yield verified

    def _is_hidden(self, name: bytes, data: Data) -> bool:
        return manifest.is_root(data) and name != self._name

    def _read_stored(
        self, locations: Mapping[bytes, ChunkLocation]
    ) -> Iterator[tuple[bytes, ChunkLocation, Data]]:
        for run in _runs(locations):
            first, last = run[0][1], run[-1][1]
            length = last.offset + last.stored - first.offset
            try:
                block = memoryview(
                    self._reader.read(first.pack, first.offset, length)
                )
            except errors.ChunkMissing:
                continue
            for name, location in run:
                offset = location.offset - first.offset
                yield name, location, block[offset : offset + location.stored]

    def _read_intact(
        self, locations: Mapping[bytes, ChunkLocation]
    ) -> Iterator[_Verified]:
        for name, location, stored in self._read_stored(locations):
            try:
                data = compression.unpack(
                    name, location.codec, stored, location.raw
                )
            except errors.ChunkCorrupt:
                continue
            if not self._is_hidden(name, data):
                yield name, location, stored, data

    def _read_or_quarantine(
        self, name: bytes, location: ChunkLocation
    ) -> _Verified:
        try:
            stored = self._reader.read(
                location.pack, location.offset, location.stored
            )
            if len(stored) != location.stored:
                raise errors.ChunkCorrupt(
                    f'chunk {name.hex()} is incomplete: its pack is truncated'
                )
            data = compression.unpack(
                name, location.codec, stored, location.raw
            )
            return name, location, stored, data
        except (errors.ChunkCorrupt, errors.ChunkMissing) as error:
            # Quarantine the chunk, so that it can be downloaded again.
            message = f'{error}; the chunk was quarantined'
            try:
                if not self._store.damaged.quarantine(
                    name, location, str(error)
                ):
                    message = ''
            except errors.GeoError as quarantine_error:
                message = (
                    f'{error}; the chunk could not be quarantined: '
                    f'{quarantine_error}'
                )
            if message:  # Rate-limited: a failing disk has many errors.
                INCIDENTS.failed(
                    f'Chunk store {self._store.path}, image '
                    f'{min(self._images)}',
                    message,
                    logging.ERROR,
                )
            raise errors.ChunkMissing(str(error)) from error

    def read(self, name: bytes) -> bytes:
        """Return the verified data of the chunk with hash ``name``.

        :raises ChunkMissing: the chunk is not stored locally, or is corrupt
            and has been quarantined
        """
        chunks, _ = self.load([name])
        if name not in chunks:
            raise errors.ChunkMissing(
                f'chunk {name.hex()} is not stored on this node'
            )
        return chunks[name]

    def manifest(self) -> Manifest:
        """Read and parse the top level of the image's manifest.

        This level, the root, holds the image size and lists the segments,
        which are separately stored blocks that each list the chunks of one
        byte range.

        :raises ChunkMissing: the root is not stored locally
        :raises ManifestInvalid: the root is malformed
        """
        return manifest.parse_root(self.read(self._name))

    def walk(
        self, chunk_filter: ChunkFilter = all_chunks
    ) -> Iterator[tuple[list[bytes], bool]]:
        """Yield the hashes of all chunks that the image needs, in batches.

        The manifest is itself stored as chunks: a root that lists segments,
        each of which lists data chunks. One (hashes, is_readable) pair is
        yielded for the root and one for each segment. The list starts with the
        hash of the root or segment itself, followed by the segment's data
        chunks. If the root or segment cannot be read, the list has only that
        first hash. Only one segment is in memory at a time.

        :param chunk_filter: predicate that selects the data chunks to include
        """
        try:
            root = self.manifest()
        except (errors.ChunkMissing, errors.ManifestInvalid):
            yield [self._name], False
            return
        yield [self._name], True
        for ref in root.distinct:
            try:
                names = manifest.parse_names(ref, self.read(ref.name))
            except (errors.ChunkMissing, errors.ManifestInvalid):
                yield [ref.name], False
            else:
                yield (
                    [ref.name, *dict.fromkeys(filter(chunk_filter, names))],
                    True,
                )

    def chunk_counts(
        self, chunk_filter: ChunkFilter = all_chunks
    ) -> tuple[int, int, int]:
        """Count how many of the image's chunks are stored on this node.

        The count uses the index, and does not read the data chunks. The blocks
        in which the manifest is stored count as chunks, so that an image of
        only zeros can be complete too. A data chunk counts once for each
        manifest block that lists it.

        :param chunk_filter: predicate that selects the data chunks to count
        :returns: (chunks present, total chunks, stored bytes present); the
            total is 0 if a block of the manifest is missing
        """
        present = total = stored = 0
        has_manifest = True
        for names, is_readable in self.walk(chunk_filter):
            locations = self.locate(names)
            present += len(locations)
            total += len(names)
            stored += sum(location.stored for location in locations.values())
            has_manifest &= is_readable
        return present, total if has_manifest else 0, stored

    def coverage(self) -> Coverage:
        """Return how many bytes of the image are stored locally and how many
        are missing.

        Chunks that all projects share count as present, even before this image
        references them.
        """
        try:
            root = self.manifest()
        except (errors.ChunkMissing, errors.ManifestInvalid):
            return Coverage()
        covered_bytes = data = missing = 0
        domains = [SHARED, *self._domains()]
        for ref, occurrences in root.distinct.items():
            try:
                extents = manifest.parse_segment(ref, self.read(ref.name))
            except (errors.ChunkMissing, errors.ManifestInvalid):
                data += ref.length
                missing += ref.length
                continue
            lengths = {name: length for length, name in extents if name}
            absent = lengths.keys() - self._store.index.find(lengths, domains)
            data += sum(lengths.values())
            missing += sum(lengths[name] for name in absent)
            holes = sum(length for length, name in extents if name in absent)
            covered_bytes += occurrences * (ref.length - holes)
        return Coverage(root.size, covered_bytes, data, missing)

    def verify(self, chunk_filter: ChunkFilter = all_chunks) -> bool:
        """Read and verify the image's chunks, and return True if all are
        intact.

        Stops at the first batch with a missing or corrupt chunk, and
        quarantines the corrupt ones.

        :param chunk_filter: predicate that selects the data chunks to verify
        """
        for names, is_readable in self.walk(chunk_filter):
            if not is_readable:
                return False
            for start in range(0, len(names), _VERIFY_BATCH):
                if self.load(names[start : start + _VERIFY_BATCH])[1]:
                    return False
        return True


class SnapshotView(LocalChunkView):
    """Reads an image's chunks even if the image is deleted or moved meanwhile.

    Garbage collection uses this view to work on the state that it saw when it
    started.

    :param images: all image ids under which the data may be stored
    :param name: hash of the image's manifest
    :param domains: the fixed deduplication domains (per-project or shared
        chunk namespaces) in which chunks are looked up
    """

    def __init__(
        self,
        store: StoreState,
        images: Collection[str],
        name: bytes,
        domains: Sequence[int],
    ):
        super().__init__(store, images, name)
        self._fixed = domains

    def _domains(self) -> Sequence[int]:
        return self._fixed

    def _is_hidden(self, name: bytes, data: Data) -> bool:
        return False  # A hidden part would count as damage.

    def is_malformed(self, name: bytes) -> bool:
        """Return True if a part of the manifest is intact, but invalid."""
        try:
            for ref in self.manifest().distinct:
                if ref.name == name:
                    manifest.parse_names(ref, self.read(name))
        except errors.ManifestInvalid:
            return True
        except errors.ChunkMissing:
            pass
        return False
