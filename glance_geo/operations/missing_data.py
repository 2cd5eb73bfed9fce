# SPDX-License-Identifier: Apache-2.0
"""What a site lacks of the images that it should have, as far as is known
here: by its last holdings, or by a list that it wrote."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable, Iterator, Set

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    chunk_project,
    read_image_info,
)
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.operations.bundle_files import Carried
from glance_geo.operations.site_inventory import SiteChunks
from glance_geo.replication.replicas import replica_status
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.view import LocalChunkView

Place = tuple[LocalChunkView, bytes]
"""(where a chunk can be read, its name)"""


def find_images(
    records: RecordReader,
    site: str,
    others: Collection[str] = (),
    has_list: bool = False,
) -> tuple[list[ImageInfo], list[ImageInfo]]:
    """Return the images that a site should have and has not, and those that
    it is known to have whole.

    :param others: ids of images that it is to have too
    :param has_list: the site has listed its chunks: what it told counts less
    :raises ConfigurationInvalid: it may not have one of the others, or there
        is nothing to carry of it
    """
    whole = {} if has_list else replica_status.complete_at(records)
    lacking, held, left = [], [], {*others}
    for record in records.list('image'):
        bits = read_image_info(record)
        if not (bits.ready and bits.manifests):
            continue
        left.discard(bits.image)
        if site in whole.get(bits.image, ()):
            held.append(bits)
            continue
        decision = decisions.decide(records, bits, site)
        if bits.image in others and not decision.allowed:
            raise errors.ConfigurationInvalid(
                f'image {bits.image} may not be at site {site}: {decision.reason}'
            )
        if decision.required or bits.image in others:
            lacking.append(bits)
    if left:
        raise errors.ConfigurationInvalid(
            f'image {min(left)} is not active, or has no bits in a chunk store'
        )
    return lacking, held


@dataclasses.dataclass(frozen=True)
class _Listed:
    """A manifest that is to be carried."""

    carried: Carried
    project: str
    view: LocalChunkView


class Lacking:
    """The chunks that a site lacks of some images.

    :ivar left_bytes: once it has begun, what the chunks that are left take in
        a chunk store
    :ivar not_here: from then on, ids of images that are whole neither there,
        nor at this node
    """

    def __init__(self, store: ChunkStore, images: Iterable[ImageInfo]):
        self._store = store
        self._listed: list[_Listed] = []
        # Project -> name -> stored bytes. What all projects share is under ''.
        self._by_project: dict[str, dict[bytes, int]] = {}
        self._left: dict[bytes, int] = {}
        self.left_bytes = 0
        self._partial: list[tuple[str, str, bytes]] = []
        self.not_here: list[str] = []
        for bits in images:
            for manifest in bits.manifests:
                self._add(bits, manifest)

    def _add(self, bits: ImageInfo, manifest: bytes) -> None:
        project = chunk_project(bits, site_wide=False)
        its = self._by_project.setdefault(project, {})
        view = self._store.view(bits.names, manifest)
        stored, is_whole = 0, True
        for names, has_all in view.walk():
            present = view.locate(names)
            is_whole &= has_all and len(present) == len(names)
            for name, place in present.items():
                its[name] = place.stored
                stored += place.stored
        if not is_whole:
            its.setdefault(manifest, 0)
            self._partial.append((bits.image, project, manifest))
        if stored:
            self._listed.append(
                _Listed(Carried(bits.image, manifest, stored), project, view)
            )

    # -- what the site has ------------------------------------------------
    def leave_out_images(self, held: Iterable[ImageInfo]) -> None:
        """Leave out what images have that are whole at the site; of those of
        which nothing is here, it is not known."""
        for bits in held if self._by_project else ():
            project = chunk_project(bits, site_wide=False)
            if project and project not in self._by_project:
                continue
            for manifest in bits.manifests:
                for names, _ in self._store.view(bits.names, manifest).walk():
                    self._leave_out(project, names)

    def leave_out_listed(self, listed: SiteChunks) -> None:
        """Leave out what a site has listed."""
        for project, names in listed.chunks():
            self._leave_out(project, names)

    def _leave_out(self, project: str, names: Collection[bytes]) -> None:
        # What all share is held against each project, of which some have
        # next to nothing here.
        left_out = set(names)
        for other, its in self._by_project.items():
            if project in ('', other):
                for name in its.keys() & left_out:
                    del its[name]

    # -- what is left -----------------------------------------------------
    def begin(self) -> None:
        """Begin to take what is left: each chunk goes once, whoever needs it.
        May be repeated."""
        for image, project, manifest in self._partial:
            if manifest in self._by_project[project]:
                self.not_here.append(image)
        for _, project, manifest in self._partial:
            if self._by_project[project].get(manifest) == 0:
                del self._by_project[project][manifest]
        for its in self._by_project.values():
            # There may be millions: mostly they are of one project.
            if self._left:
                self._left.update(its)
            else:
                self._left = its
        self._by_project, self._partial = {}, []
        self.left_bytes = sum(self._left.values())

    @property
    def images(self) -> list[Carried]:
        """The images, also those of which nothing is left: the site has their
        chunks, and need not know it."""
        return [each.carried for each in self._listed]

    @property
    def count(self) -> int:
        """How many chunks are left."""
        return len(self._left)

    def fit(self, room: int) -> list[str]:
        """Leave out the images for which a medium has no room, once it has
        begun; return their ids.

        :param room: in bytes
        """
        if self.left_bytes <= room:
            return []
        fitting, left_out, chosen = [], [], dict[bytes, int]()
        for each in self._listed:
            its = {
                name: self._left[name]
                for names, _ in each.view.walk()
                for name in names
                if name in self._left and name not in chosen
            }
            size = sum(its.values())
            if size > room:
                left_out.append(each.carried.image)
                continue
            room -= size
            chosen.update(its)
            fitting.append(each)
        self._listed, self._left = fitting, chosen
        self.left_bytes = sum(chosen.values())
        return left_out

    def needing(self, names: Set[bytes]) -> Iterator[str]:
        """Yield the ids of the images that need any of some chunks."""
        for each in self._listed if names else ():
            if any(
                not has_all or not names.isdisjoint(its)
                for its, has_all in each.view.walk()
            ):
                yield each.carried.image

    def lacks(self, names: Iterable[bytes]) -> bool:
        """Say whether all of some chunks are left."""
        return all(name in self._left for name in names)

    def take(self, names: Iterable[bytes]) -> int:
        """Take chunks that are in the bundle already; return their stored
        bytes."""
        before = self.left_bytes
        for name in names:
            self._pop(name)
        return before - self.left_bytes

    def _pop(self, name: bytes) -> bool:
        stored = self._left.pop(name, None)
        self.left_bytes -= stored or 0
        return stored is not None

    def tables(self) -> Iterator[Place]:
        """Yield the parts of manifests that are left, and take them."""
        for view, names in self._walk():
            yield from self._take(view, names[:1])

    def chunks(self) -> Iterator[Place]:
        """Yield all else that is left, and take it."""
        for view, names in self._walk():
            yield from self._take(view, names[1:])

    def _walk(self) -> Iterator[tuple[LocalChunkView, list[bytes]]]:
        for each in self._listed:
            for names, _ in each.view.walk():
                yield each.view, names

    def _take(
        self, view: LocalChunkView, names: Iterable[bytes]
    ) -> Iterator[Place]:
        for name in names:
            if self._pop(name):
                yield view, name
