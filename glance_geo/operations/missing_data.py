# SPDX-License-Identifier: Apache-2.0
"""Computes which chunks a bundle must contain for its destination site.

The result is the chunks of the images that the site needs, minus those that it
already has according to its replica reports or its inventory file.
"""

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
from glance_geo.operations.bundle_files import BundleImage
from glance_geo.operations.site_inventory import SiteInventory
from glance_geo.replication.replicas import replica_status
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.view import LocalChunkView

ChunkHandle = tuple[LocalChunkView, bytes]
"""The view from which a chunk can be read, and the chunk's name."""


def find_images(
    records: RecordReader,
    site: str,
    extra_images: Collection[str] = (),
    has_inventory: bool = False,
) -> tuple[list[ImageInfo], list[ImageInfo]]:
    """Determine which images an offline transfer to a site must cover.

    :param extra_images: IDs of images that the site needs in addition to those
        that the placement policy requires
    :param has_inventory: the site has supplied a list of its chunks. The
        replicas that it reported earlier are then ignored, and the second list
        is empty.
    :returns: the images that the site needs, and the images of which it
        already has a complete replica
    :raises ConfigurationInvalid: an extra image is not allowed at the site, is
        not active, or has no data in a chunk store
    """
    complete_at = {} if has_inventory else replica_status.complete_at(records)
    needed, complete_images, unmatched = [], [], {*extra_images}
    for record in records.list('image'):
        image_info = read_image_info(record)
        if not (image_info.ready and image_info.manifests):
            continue
        unmatched.discard(image_info.image)
        if site in complete_at.get(image_info.image, ()):
            complete_images.append(image_info)
            continue
        decision = decisions.decide(records, image_info, site)
        if image_info.image in extra_images and not decision.allowed:
            raise errors.ConfigurationInvalid(
                f'image {image_info.image} is not allowed at site {site}: '
                f'{decision.reason}'
            )
        if decision.required or image_info.image in extra_images:
            needed.append(image_info)
    if unmatched:
        raise errors.ConfigurationInvalid(
            f'cannot select image {min(unmatched)}: it is not active, or has '
            'no data in a chunk store; check it with "glance-geo image list"'
        )
    return needed, complete_images


@dataclasses.dataclass(frozen=True)
class _PlannedManifest:
    """A manifest that is to be included in the bundle."""

    entry: BundleImage
    project: str
    view: LocalChunkView


class MissingChunks:
    """The chunks that remain to be written to an offline transfer bundle.

    A bundle is a directory that carries data to another site on removable
    media. The set starts with all local chunks of ``images``. Call the
    ``exclude_*`` methods for the data that the destination site has, then
    ``finalize``, and then consume the chunks with ``pop_manifest_chunks`` and
    ``pop_data_chunks``.

    :ivar remaining_bytes: stored size of the remaining chunks; set by
        ``finalize``
    :ivar unavailable: IDs of the images that are complete neither at the
        destination nor on this node; set by ``finalize``
    """

    def __init__(self, store: ChunkStore, images: Iterable[ImageInfo]):
        self._store = store
        self._manifests: list[_PlannedManifest] = []
        # Project -> chunk name -> stored bytes; '' is for chunks that all
        # projects share.
        self._by_project: dict[str, dict[bytes, int]] = {}
        self._remaining: dict[bytes, int] = {}
        self.remaining_bytes = 0
        self._partial: list[tuple[str, str, bytes]] = []
        self.unavailable: list[str] = []
        for image_info in images:
            for manifest in image_info.manifests:
                self._add(image_info, manifest)

    def _add(self, image_info: ImageInfo, manifest: bytes) -> None:
        project = chunk_project(image_info, site_wide=False)
        sizes = self._by_project.setdefault(project, {})
        view = self._store.view(image_info.names, manifest)
        stored, is_complete = 0, True
        for names, has_all in view.walk():
            present = view.locate(names)
            is_complete &= has_all and len(present) == len(names)
            for name, location in present.items():
                sizes[name] = location.stored
                stored += location.stored
        if not is_complete:
            sizes.setdefault(manifest, 0)
            self._partial.append((image_info.image, project, manifest))
        if stored:
            self._manifests.append(
                _PlannedManifest(
                    BundleImage(image_info.image, manifest, stored),
                    project,
                    view,
                )
            )

    # -- excluding the data that the site has -----------------------------
    def exclude_images(self, complete_images: Iterable[ImageInfo]) -> None:
        """Omit the chunks of some images from an offline transfer to a site.

        An image is ignored if its manifest is not available on this node.

        :param complete_images: the images of which the destination site
            already has a complete replica
        """
        for image_info in complete_images if self._by_project else ():
            project = chunk_project(image_info, site_wide=False)
            if project and project not in self._by_project:
                continue
            for manifest in image_info.manifests:
                for names, _ in self._store.view(
                    image_info.names, manifest
                ).walk():
                    self._exclude(project, names)

    def exclude_inventory(self, inventory: SiteInventory) -> None:
        """Omit from an offline transfer the chunks that its destination has.

        :param inventory: the file in which the destination site listed its
            chunks
        """
        for project, names in inventory.chunks():
            self._exclude(project, names)

    def _exclude(self, project: str, names: Collection[bytes]) -> None:
        # Shared chunks are compared with every project, and many projects have
        # few chunks. A set intersection iterates over the smaller side.
        excluded = set(names)
        for chunk_project_id, sizes in self._by_project.items():
            if project in ('', chunk_project_id):
                for name in sizes.keys() & excluded:
                    del sizes[name]

    # -- consuming the remaining chunks -----------------------------------
    def finalize(self) -> None:
        """Compute the final set of chunks for an offline transfer to a site.

        Call this after excluding the data that the destination site already
        has. The chunks, which were tracked per project until now, are merged
        into one set, so that each is written once. Also sets
        ``remaining_bytes`` (their stored size) and ``unavailable`` (the images
        that are complete neither at the destination nor on this node). Safe to
        call again.
        """
        for image, project, manifest in self._partial:
            if manifest in self._by_project[project]:
                self.unavailable.append(image)
        for _, project, manifest in self._partial:
            if self._by_project[project].get(manifest) == 0:
                del self._by_project[project][manifest]
        for sizes in self._by_project.values():
            # Avoid a copy: there may be millions of chunks, usually of one
            # project.
            if self._remaining:
                self._remaining.update(sizes)
            else:
                self._remaining = sizes
        self._by_project, self._partial = {}, []
        self.remaining_bytes = sum(self._remaining.values())

    @property
    def images(self) -> list[BundleImage]:
        """The images to list in an offline transfer's table of contents.

        Images with no missing chunks are included, because the destination
        site may have all chunks of an image without having a replica of it.
        """
        return [manifest.entry for manifest in self._manifests]

    @property
    def count(self) -> int:
        """The number of chunks still to be written for an offline transfer."""
        return len(self._remaining)

    def fit(self, free_bytes: int) -> list[str]:
        """Reduce an offline transfer bundle to the images that fit its medium.

        ``MissingChunks.finalize`` must have been called.

        :param free_bytes: space available on the removable medium
        :returns: the IDs of the omitted images
        """
        if self.remaining_bytes <= free_bytes:
            return []
        fitting, omitted, selected = [], [], dict[bytes, int]()
        for manifest in self._manifests:
            sizes = {
                name: self._remaining[name]
                for names, _ in manifest.view.walk()
                for name in names
                if name in self._remaining and name not in selected
            }
            size = sum(sizes.values())
            if size > free_bytes:
                omitted.append(manifest.entry.image)
                continue
            free_bytes -= size
            selected.update(sizes)
            fitting.append(manifest)
        self._manifests, self._remaining = fitting, selected
        self.remaining_bytes = sum(selected.values())
        return omitted

    def find_images_using(self, names: Set[bytes]) -> Iterator[str]:
        """Find the images of an offline transfer that use any of some chunks.

        An image whose manifest cannot be read completely also counts as a
        match.

        :param names: the chunks' content hashes
        :returns: an iterator over the image IDs
        """
        for manifest in self._manifests if names else ():
            if any(
                not has_all or not names.isdisjoint(segment_names)
                for segment_names, has_all in manifest.view.walk()
            ):
                yield manifest.entry.image

    def contains_all(self, names: Iterable[bytes]) -> bool:
        """Return True if an offline transfer still needs all the given chunks.

        :param names: the chunks' content hashes
        """
        return all(name in self._remaining for name in names)

    def mark_written(self, names: Iterable[bytes]) -> int:
        """Record that chunks of an offline transfer are already on the medium.

        The chunks are removed from the set that remains to be written.

        :param names: the chunks' content hashes
        :returns: the size of those chunks in the chunk store, in bytes
        """
        before = self.remaining_bytes
        for name in names:
            self._pop(name)
        return before - self.remaining_bytes

    def _pop(self, name: bytes) -> bool:
        stored = self._remaining.pop(name, None)
        self.remaining_bytes -= stored or 0
        return stored is not None

    def pop_manifest_chunks(self) -> Iterator[ChunkHandle]:
        """Yield the manifest chunks that an offline transfer still needs.

        These chunks contain pieces of the images' manifests instead of image
        data. Each yielded chunk is removed from the set that remains to be
        written to the removable medium.
        """
        for view, names in self._walk():
            yield from self._pop_all(view, names[:1])

    def pop_data_chunks(self) -> Iterator[ChunkHandle]:
        """Yield the image data chunks that an offline transfer still needs.

        Each yielded chunk is removed from the set that remains to be written
        to the removable medium.
        """
        for view, names in self._walk():
            yield from self._pop_all(view, names[1:])

    def _walk(self) -> Iterator[tuple[LocalChunkView, list[bytes]]]:
        for manifest in self._manifests:
            for names, _ in manifest.view.walk():
                yield manifest.view, names

    def _pop_all(
        self, view: LocalChunkView, names: Iterable[bytes]
    ) -> Iterator[ChunkHandle]:
        for name in names:
            if self._pop(name):
                yield view, name
