# SPDX-License-Identifier: Apache-2.0
"""Imports the chunks of a bundle into the local chunk store.

The chunks are treated like a download from another site: they are stored as
replicas of specific images, and only within the space available for replicas.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from glance_geo.core import errors, units
from glance_geo.core.images import compression
from glance_geo.core.interfaces.progress import ProgressReporter
from glance_geo.operations import bundle_files
from glance_geo.operations.bundle_files import Bundle, BundleImage, ChunkFile
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.session import WriteSession

NeededChunks = dict[str, set[bytes]]
"""Project ID -> names of the chunks that the project's images are missing."""


@dataclasses.dataclass(frozen=True)
class ImportCandidate:
    """An image whose data is to be imported from a bundle.

    A bundle is a directory that carries images between sites on removable
    media. Instances are kept small, because a bundle can contain very many
    images.

    :ivar entry: the image's entry in the bundle's table of contents
    :ivar location_image_id: image ID under which the chunk store keeps the
        data
    :ivar project: ID of the project within which the chunks are deduplicated;
        '' if they are deduplicated across all projects
    :ivar is_new: the node had no replica of the image before the import
    """

    entry: BundleImage
    location_image_id: str
    project: str
    is_new: bool

    @property
    def id(self) -> str:
        """The image's ID."""
        return self.entry.image

    @property
    def key(self) -> tuple[str, bytes]:
        """The key that identifies the image's data in the chunk store.

        The key is (image ID under which the data is stored, hash of the
        image's manifest).
        """
        return self.location_image_id, self.entry.manifest


class _LocalStatus(NamedTuple):
    """The local availability of an image's chunks.

    :ivar total: number of chunks in the locally available parts of the
        manifest
    :ivar missing: names of those chunks that are not stored locally
    :ivar is_complete: the manifest and all chunks are stored locally
    """

    image: ImportCandidate
    total: int
    missing: set[bytes]
    is_complete: bool


class ChunkImporter:
    """Copies image data from an offline transfer bundle to the chunk store.

    Only the chunks that the imported images need are copied.

    :ivar stored_bytes: size of the chunks that were added to the store
    :ivar damaged: one error message for each damaged file of the bundle
    """

    def __init__(
        self,
        directory: Path,
        bundle: Bundle,
        store: ChunkStore,
        progress: ProgressReporter,
    ):
        self._directory = directory
        self._bundle = bundle
        self._store = store
        self._progress = progress
        self.stored_bytes = 0
        self.damaged: list[str] = []

    def import_chunks(
        self, images: Sequence[ImportCandidate], rejected: dict[str, str]
    ) -> set[tuple[str, bytes]]:
        """Copy the images' missing chunks from the bundle to the chunk store.

        :param rejected: output parameter; image ID -> reason is added for each
            image that does not fit in the store
        :returns: (image ID, manifest ID) of the images that are still
            incomplete
        :raises StoreFull: the chunk store ran out of space
        """
        images = [
            # An existing replica keeps the project under which it was stored.
            dataclasses.replace(
                image,
                project=self._store.add_replica(*image.key, image.project),
            )
            for image in images
        ]
        for _ in range(2):  # manifests first, then the segments that they list
            needed: NeededChunks = {}
            for status in self._inspect_images(images):
                project_chunks = needed.setdefault(status.image.project, set())
                project_chunks |= status.missing
            self._import_files(bundle_files.TABLES, needed)
        fitting, needed = self._select_fitting(images, rejected)
        self._import_files(bundle_files.CHUNKS, needed)
        return self._find_incomplete(fitting)

    def _inspect_images(
        self, images: Iterable[ImportCandidate]
    ) -> Iterator[_LocalStatus]:
        """Yield each image's local status, and protect its stored chunks from
        GC.
        """
        for project, project_images in itertools.groupby(
            sorted(images, key=lambda image: image.project),
            lambda image: image.project,
        ):
            session = self._store.session(project, True)
            try:
                for image in project_images:
                    yield self._inspect_image(image, session)
                session.commit()
            except BaseException:
                session.abort()
                raise

    def _inspect_image(
        self, image: ImportCandidate, session: WriteSession
    ) -> _LocalStatus:
        view = self._store.view([image.key[0]], image.key[1])
        before = 0
        while True:
            count, missing, is_complete = 0, set[bytes](), True
            for names, has_all in view.walk():
                count += len(names)
                missing.update(session.unknown(names))
                is_complete &= has_all
            # Manifest segments that all projects share have only now become
            # readable for this project, so walk again.
            if is_complete or missing or count == before:
                return _LocalStatus(
                    image, count, missing, is_complete and not missing
                )
            before = count

    def _select_fitting(
        self, images: Iterable[ImportCandidate], rejected: dict[str, str]
    ) -> tuple[list[ImportCandidate], NeededChunks]:
        """Return the images that fit into the store, and their missing chunks.

        An image is not started unless there is enough space to complete it.
        """
        fitting: list[ImportCandidate] = []
        needed: NeededChunks = {}
        free_bytes = self._store.capacity().free_for_replicas
        for image, total, missing, _ in self._inspect_images(images):
            project_chunks = needed.setdefault(image.project, set())
            missing -= project_chunks
            required_bytes = image.entry.stored * len(missing) // max(1, total)
            if required_bytes > free_bytes:
                rejected[image.id] = (
                    f'the image needs {units.size(required_bytes)} more, but '
                    f'only {units.size(max(0, free_bytes))} is free for '
                    'replicas'
                )
                if image.is_new:
                    self._store.drop_replica(*image.key)
                continue
            free_bytes -= required_bytes
            project_chunks |= missing
            fitting.append(image)
        return fitting, needed

    def _find_incomplete(
        self, images: Iterable[ImportCandidate]
    ) -> set[tuple[str, bytes]]:
        """Return the incomplete images, and record the others as complete.

        The agent reads that record from the chunk store.
        """
        incomplete = set()
        for status in self._inspect_images(images):
            image, manifest = status.image.key
            if status.is_complete:
                self._store.count([image], manifest)
            else:
                incomplete.add((image, manifest))
        return incomplete

    # -- files ------------------------------------------------------------
    def _import_files(self, kind: str, needed: NeededChunks) -> None:
        """Store the needed chunks from all files of one kind; skip damaged
        files.
        """
        names = self._bundle.files_of_kind(kind)
        total = sum(self._bundle.files[name] for name in names)
        done = 0
        for name in names:
            if not any(needed.values()):
                break
            self._progress(kind, done, total)
            try:
                with ChunkFile(self._directory / name) as file:
                    self._import_file(file, needed)
            except errors.BundleInvalid as error:
                if str(error) not in self.damaged:
                    self.damaged.append(str(error))
            done += self._bundle.files[name]
        self._progress(kind, total, total)

    def _import_file(self, file: ChunkFile, needed: NeededChunks) -> None:
        """Store the needed chunks of one file durably."""
        needed_from_file = {
            project: in_file
            for project, names in needed.items()
            if (in_file := names.intersection(file.names))
        }
        if not needed_from_file:
            return
        # A chunk that all projects share does not need a copy per project.
        shared = needed_from_file.get('', set())
        writers = _ProjectWriters(self._store)
        try:
            with writers:
                for name, data in file.chunks():
                    for project, names in needed_from_file.items():
                        if name in names and not (project and name in shared):
                            writers.put(project, name, data)
        finally:
            self.stored_bytes += writers.stored_bytes
        for project, names in needed_from_file.items():
            needed[project] -= names


class _ProjectWriters:
    """Writes chunks with one session per project.

    If a bundle file turns out to be damaged, the chunks read so far are
    committed.

    :ivar stored_bytes: size of the chunks that were added to the store
    """

    def __init__(self, store: ChunkStore):
        self._store = store
        self._sessions: dict[str, WriteSession] = {}
        self.stored_bytes = 0

    def put(self, project: str, name: bytes, data: bytes) -> None:
        """Store a chunk whose hash has been verified.

        :raises StoreFull: the chunk store ran out of space
        """
        if project not in self._sessions:
            self._sessions[project] = self._store.session(project, True)
        self._sessions[project].put(
            name, *compression.compress(data), len(data)
        )

    def __enter__(self) -> _ProjectWriters:
        return self

    def __exit__(
        self, kind: object, error: BaseException | None, trace: object
    ) -> None:
        try:
            if error is None or isinstance(error, errors.BundleInvalid):
                for project, session in list(self._sessions.items()):
                    session.commit()
                    self.stored_bytes += session.stored_bytes
                    del self._sessions[project]
        finally:
            for session in self._sessions.values():
                session.abort()
