# SPDX-License-Identifier: Apache-2.0
"""Taking the chunks of a bundle that images here need, as if these were
pulled: kept for each image, within the room for copies."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from glance_geo.core import errors, units
from glance_geo.core.interfaces.progress import ProgressReporter
from glance_geo.operations import bundle_files
from glance_geo.operations.bundle_files import Bundle, Carried, ChunkFile
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.session import WriteSession

Wanted = dict[str, set[bytes]]
"""Project -> names of chunks that its images lack."""


@dataclasses.dataclass(frozen=True)
class Image:
    """An image whose bits are taken. There may be very many.

    :ivar read_as: the id by which readers have them
    :ivar fresh: nothing of it was kept here before
    """

    carried: Carried
    read_as: str
    project: str
    fresh: bool

    @property
    def id(self) -> str:
        return self.carried.image

    @property
    def key(self) -> tuple[str, bytes]:
        return self.read_as, self.carried.manifest


class _Look(NamedTuple):
    """What is here of an image.

    :ivar total: how many chunks it has, as far as its manifest is here
    :ivar missing: those of them that are not here
    :ivar is_whole: all of it is here
    """

    image: Image
    total: int
    missing: set[bytes]
    is_whole: bool


class Bits:
    """Takes the chunks of a bundle that images here need.

    :ivar stored_bytes: of those that were not here
    :ivar damaged: what is wrong with the files
    """

    def __init__(
        self,
        folder: Path,
        bundle: Bundle,
        store: ChunkStore,
        progress: ProgressReporter,
    ):
        self._folder = folder
        self._bundle = bundle
        self._store = store
        self._progress = progress
        self.stored_bytes = 0
        self.damaged: list[str] = []

    def take(
        self, images: Sequence[Image], refused: dict[str, str]
    ) -> set[tuple[str, bytes]]:
        """Take what images need; return those that lack something still.

        :param refused: gets those that do not fit
        """
        images = [
            # Some of it may be here since long, among other chunks.
            dataclasses.replace(
                each, project=self._store.add_replica(*each.key, each.project)
            )
            for each in images
        ]
        for _ in range(2):  # manifests first, then the segments that they name
            wanted: Wanted = {}
            for found in self._look(images):
                its = wanted.setdefault(found.image.project, set())
                its |= found.missing
            self._bring(bundle_files.TABLES, wanted)
        fitting, wanted = self._fit(images, refused)
        self._bring(bundle_files.CHUNKS, wanted)
        return self._incomplete(fitting)

    def _look(self, images: Iterable[Image]) -> Iterator[_Look]:
        """Yield what is here of each image. That stays from now on."""
        for project, its in itertools.groupby(
            sorted(images, key=lambda each: each.project),
            lambda each: each.project,
        ):
            session = self._store.session(project, True)
            try:
                for each in its:
                    yield self._look_at(each, session)
                session.commit()
            except BaseException:
                session.abort()
                raise

    def _look_at(self, image: Image, session: WriteSession) -> _Look:
        view = self._store.view([image.key[0]], image.key[1])
        before = 0
        while True:
            count, missing, is_whole = 0, set[bytes](), True
            for names, has_all in view.walk():
                count += len(names)
                missing.update(session.unknown(names))
                is_whole &= has_all
            # Parts of the manifest that all projects share can be read for
            # this one only now.
            if is_whole or missing or count == before:
                return _Look(image, count, missing, is_whole and not missing)
            before = count

    def _fit(
        self, images: Iterable[Image], refused: dict[str, str]
    ) -> tuple[list[Image], Wanted]:
        """Return the images for which there is room, and what they lack: none
        is begun that can't become whole."""
        fitting: list[Image] = []
        wanted: Wanted = {}
        room = self._store.capacity().free_for_replicas
        for each, total, missing, _ in self._look(images):
            its = wanted.setdefault(each.project, set())
            missing -= its
            need = each.carried.stored * len(missing) // max(1, total)
            if need > room:
                refused[each.id] = (
                    f'it takes {units.size(need)} more, and there is room for '
                    f'{units.size(max(0, room))} of copies'
                )
                if each.fresh:
                    self._store.drop_replica(*each.key)
                continue
            room -= need
            its |= missing
            fitting.append(each)
        return fitting, wanted

    def _incomplete(self, images: Iterable[Image]) -> set[tuple[str, bytes]]:
        """Return the images that lack something; note that the others are
        whole, for the agent to know."""
        found = set()
        for each in self._look(images):
            image, manifest = each.image.key
            if each.is_whole:
                self._store.count([image], manifest)
            else:
                found.add((image, manifest))
        return found

    # -- files ------------------------------------------------------------
    def _bring(self, kind: str, wanted: Wanted) -> None:
        """Store what is wanted of the files of a kind; one that is damaged
        holds up no other."""
        names = self._bundle.of(kind)
        total = sum(self._bundle.files[name] for name in names)
        done = 0
        for name in names:
            if not any(wanted.values()):
                break
            self._progress(kind, done, total)
            try:
                with ChunkFile(self._folder / name) as file:
                    self._take_file(file, wanted)
            except errors.BundleInvalid as error:
                if str(error) not in self.damaged:
                    self.damaged.append(str(error))
            done += self._bundle.files[name]
        self._progress(kind, total, total)

    def _take_file(self, file: ChunkFile, wanted: Wanted) -> None:
        """Store what is wanted of a file; durable when this returns."""
        needs = {
            project: found
            for project, its in wanted.items()
            if (found := its.intersection(file.names))
        }
        if not needs:
            return
        # What all projects share, each of them finds.
        shared = needs.get('', set())
        writers = _Writers(self._store)
        try:
            with writers:
                for name, data in file.chunks():
                    for project, its in needs.items():
                        if name in its and not (project and name in shared):
                            writers.put(project, name, data)
        finally:
            self.stored_bytes += writers.stored_bytes
        for project, its in needs.items():
            wanted[project] -= its


class _Writers:
    """Writes chunks of several projects. What came is kept, also of a file
    that is damaged further on.

    :ivar stored_bytes: of chunks that were not here
    """

    def __init__(self, store: ChunkStore):
        self._store = store
        self._sessions: dict[str, WriteSession] = {}
        self.stored_bytes = 0

    def put(self, project: str, name: bytes, data: bytes) -> None:
        """Take a chunk that was verified.

        :raises StoreFull: there is no room
        """
        if project not in self._sessions:
            self._sessions[project] = self._store.session(project, True)
        self._sessions[project].put(
            name, *self._store.compress(data), len(data)
        )

    def __enter__(self) -> _Writers:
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
