# SPDX-License-Identifier: Apache-2.0
"""What the chunk store holds of one image: its chunks, verified.

An image sees the chunks that are entered for it, under its project's domain;
that another project has the same bytes makes no difference to it (P7).
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images import manifest
from glance_geo.core.images.manifest import (
    Coverage,
    Extent,
    Keeps,
    Manifest,
    SegmentRef,
    all_of,
)
from glance_geo.store.chunks import compression, readers
from glance_geo.store.chunks.packs import PackReader, Place
from glance_geo.store.chunks.schema import SHARED
from glance_geo.store.chunks.shared_state import OpenStore

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

# Chunks of one upload lie behind each other: read them in one piece, over
# the headers between them.
_GAP = 1024
_READ_MAXIMUM = 4 * 1024 * 1024
_VERIFIED = 256


def _runs(
    wanted: Iterable[tuple[bytes, Place]],
) -> Iterable[list[tuple[bytes, Place]]]:
    """Group chunks that lie behind each other in one pack."""
    run: list[tuple[bytes, Place]] = []
    for name, place in sorted(wanted, key=lambda w: (w[1].pack, w[1].offset)):
        if run:
            first, last = run[0][1], run[-1][1]
            end = last.offset + last.stored
            if (
                place.pack != first.pack
                or place.offset - end > _GAP
                or place.offset + place.stored - first.offset > _READ_MAXIMUM
            ):
                yield run
                run = []
        run.append((name, place))
    if run:
        yield run


class ChunkView:
    """The chunks of one manifest, as some image ids keep it.

    :param images: the ids that its references may be under
    """

    def __init__(self, store: OpenStore, images: Collection[str], name: bytes):
        self._store = store
        self._images = images
        self._name = name
        self._reader = PackReader(store.folder.packs, store.index.pack_file)
        self._locked: Sequence[int] = ()

    def _domains(self) -> Sequence[int]:
        # Asked each time: a fetch may enter the reference meanwhile.
        current = self._store.refs.domains(self._images, self._name)
        return list(dict.fromkeys([*current, *self._locked]))

    def lock(self) -> ExitStack:
        """Keep the stored chunks readable through this view until the returned
        object is closed, even if the image is deleted or evicted."""
        self._locked = self._domains()
        return readers.lock(self._store, self._name, self._locked)

    def places(self, names: Iterable[bytes]) -> dict[bytes, Place]:
        """Return where those of the chunks are that are here."""
        return self._store.index.locate(names, self._domains())

    def missing(self, names: Iterable[bytes]) -> list[bytes]:
        """Return those of the chunks that are not here, each once."""
        names = list(dict.fromkeys(names))
        present = self.places(names)
        return [name for name in names if name not in present]

    def load(
        self, names: Sequence[bytes]
    ) -> tuple[dict[bytes, bytes], list[bytes]]:
        """Return (verified chunks, those that are missing or corrupt)."""
        wanted = list(dict.fromkeys(names))
        places = self.places(wanted)
        found: dict[bytes, bytes] = {}
        for run in _runs(places.items()):
            self._load_run(run, found)
        lost = [name for name in places if name not in found]
        if lost:
            # Moved by a compaction meanwhile, or damaged.
            for name, place in self.places(lost).items():
                try:
                    found[name] = self._one(name, place)
                except errors.ChunkMissing:
                    continue
        return found, [name for name in wanted if name not in found]

    def _load_run(
        self, run: list[tuple[bytes, Place]], found: dict[bytes, bytes]
    ) -> None:
        start = run[0][1].offset
        end = run[-1][1].offset + run[-1][1].stored
        try:
            data = self._reader.read(run[0][1].pack, start, end - start)
        except errors.ChunkMissing:
            return
        for name, place in run:
            at = place.offset - start
            stored = data[at : at + place.stored]
            try:
                found[name] = compression.unpack(
                    name, place.codec, stored, place.raw
                )
            except errors.ChunkCorrupt:
                continue

    def _one(self, name: bytes, place: Place) -> bytes:
        try:
            stored = self._reader.read(place.pack, place.offset, place.stored)
            if len(stored) != place.stored:
                raise errors.ChunkCorrupt(
                    f'chunk {name.hex()}: its pack is cut short'
                )
            return compression.unpack(name, place.codec, stored, place.raw)
        except (errors.ChunkCorrupt, errors.ChunkMissing) as error:
            # Set aside, so that it can be fetched again.
            said = f'{error}; set aside'
            try:
                if not self._store.damaged.quarantine(name, place, str(error)):
                    said = ''
            except errors.GeoError as refused:
                said = f'{error}; not set aside: {refused}'
            if said:  # a disk that breaks has many
                INCIDENTS.failed(
                    f'Chunk store {self._store.path}, image '
                    f'{min(self._images)}',
                    said,
                    logging.ERROR,
                )
            raise errors.ChunkMissing(str(error)) from error

    def read(self, name: bytes) -> bytes:
        """Return a chunk's bytes, verified.

        :raises ChunkMissing: not here, or set aside just now as corrupt
        """
        found, _ = self.load([name])
        if name not in found:
            raise errors.ChunkMissing(f'chunk {name.hex()} is not here')
        return found[name]

    def manifest(self) -> Manifest:
        """Return the parsed root.

        :raises ChunkMissing: the root is not here
        :raises ManifestInvalid: it does not add up
        """
        return manifest.parse_root(self.read(self._name))

    def segment(self, ref: SegmentRef) -> list[Extent]:
        """Return a segment's extents; raises as ``manifest`` does."""
        return manifest.parse_segment(ref, self.read(ref.name))

    def walk(
        self, keeps: Keeps = all_of
    ) -> Iterator[tuple[list[bytes], bool]]:
        """Yield the names of the manifest's own parts and chunks, segment by
        segment, and whether they are all that is meant of the segment.

        So that an image of any size needs the memory of a segment.

        :param keeps: which chunks are meant, beside the manifest's own parts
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
                yield [ref.name, *dict.fromkeys(filter(keeps, names))], True

    def held(self, keeps: Keeps = all_of) -> tuple[int, int, int]:
        """Return how much of the manifest is here.

        Its own parts count as chunks, so that an image of zeros can be
        whole too. A chunk counts once for each segment that has it.

        :param keeps: see ``walk``
        :returns: (chunks here, chunks in all, stored bytes here); chunks in
            all is 0 while the manifest itself is not whole
        """
        here = total = stored = 0
        everything = True
        for names, whole in self.walk(keeps):
            places = self.places(names)
            here += len(places)
            total += len(names)
            stored += sum(place.stored for place in places.values())
            everything &= whole
        return here, total if everything else 0, stored

    def coverage(self) -> Coverage:
        """Return how many of the image's bytes are here.

        What all projects share is, also before the image came to rely on it.
        """
        try:
            root = self.manifest()
        except (errors.ChunkMissing, errors.ManifestInvalid):
            return Coverage()
        here = data = missing = 0
        domains = [SHARED, *self._domains()]
        for ref, times in root.distinct.items():
            try:
                raw = self.read(ref.name)
                names = set(manifest.parse_names(ref, raw))
            except (errors.ChunkMissing, errors.ManifestInvalid):
                data += ref.length
                missing += ref.length
                continue
            places = self._store.index.locate(names, domains)
            present = sum(place.raw for place in places.values())
            data += present
            here += times * ref.length
            if len(places) < len(names):
                # Chunk by chunk, which takes longer.
                away = [
                    each
                    for each in manifest.parse_segment(ref, raw)
                    if each.name and each.name not in places
                ]
                here -= times * sum(each.length for each in away)
                lacks = sum({each.name: each.length for each in away}.values())
                data += lacks
                missing += lacks
        return Coverage(root.size, here, data, missing)

    def verify(self, keeps: Keeps = all_of) -> bool:
        """Read and verify all of it; say whether it is whole.

        What can't be read is set aside.

        :param keeps: see ``walk``
        """
        for names, whole in self.walk(keeps):
            if not whole:
                return False
            for start in range(0, len(names), _VERIFIED):
                if self.load(names[start : start + _VERIFIED])[1]:
                    return False
        return True


class SnapshotView(ChunkView):
    """A manifest as references kept it when they were read.

    What becomes of the references meanwhile makes no difference.

    :param domains: that they were in
    """

    def __init__(
        self,
        store: OpenStore,
        images: Collection[str],
        name: bytes,
        domains: Sequence[int],
    ):
        super().__init__(store, images, name)
        self._fixed = domains

    def _domains(self) -> Sequence[int]:
        return self._fixed
