# SPDX-License-Identifier: Apache-2.0
"""The chunk store of a node: chunks under their names, in a folder.

Several processes may use one folder. Reading goes through a ``ChunkView``,
writing through a ``WriteSession``.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Container, Iterable, Mapping
from contextlib import suppress

from glance_geo.core import errors
from glance_geo.core.images import chunker
from glance_geo.core.images.chunker import Data
from glance_geo.core.images.manifest import Keeps, name_of
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.placement.capacity import UPLOAD_RESERVE_FRACTION
from glance_geo.store.chunks import (
    compact,
    compression,
    consistency,
    gc,
    locks,
)
from glance_geo.store.chunks.directory import disk_errors
from glance_geo.store.chunks.mark import NOTHING
from glance_geo.store.chunks.references import Reference, blob
from glance_geo.store.chunks.scrub import Scrub, Scrubbed
from glance_geo.store.chunks.session import WriteSession
from glance_geo.store.chunks.shared_state import OpenStore
from glance_geo.store.chunks.view import ChunkView


class ChunkStore(OpenStore):
    """Chunks in a folder; see ``OpenStore`` for the parameters.

    :raises StoreUnusable: the folder is not writable, lies on a network file
        system, belongs to another store, or holds something else
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        owner: str = '',
        limit: int = 0,
        index: str = 'index.db',
        upload_share: float = UPLOAD_RESERVE_FRACTION,
    ):
        chunker.check_library()
        super().__init__(path, owner, limit, index, upload_share)
        if index == self.folder.index.name:
            files = self.folder.pack_sizes()
            consistency.refuse_unknown(
                self, files, set(self.index.packs().values())
            )
        self._scrub: Scrub | None = None
        self.index.close_idle()  # some servers fork here, and tell nobody

    # -- reading ----------------------------------------------------------
    def view(self, images: Collection[str], manifest: bytes) -> ChunkView:
        """Return what is here of a manifest, as some image ids keep it."""
        return ChunkView(self, images, manifest)

    # -- references -------------------------------------------------------
    def add_replica(self, image: str, manifest: bytes, project: str) -> str:
        """Keep the chunks of a manifest for an image whose bits come here.

        :param project: whose chunks it may share; '' for what all share
        :returns: the project under which it is kept, perhaps since long
        """
        self.refs.add_replica(
            image, manifest, self.index.dedup_domain(project)
        )
        domains = self.refs.domains([image], manifest)
        return self.index.project(domains[0]) if domains else project

    def drop_replica(self, image: str, manifest: bytes) -> None:
        """Give up a copy that was fetched from elsewhere."""
        self.refs.drop(image, manifest, COPY)

    def mark_partial(self, image: str, manifest: bytes) -> None:
        """Have an image's data count as a copy, of which a part may be here:
        others keep the rest from now on."""
        self.refs.become_copy(image, manifest)

    def cached_replicas(self, image: str | None = None) -> list[Reference]:
        """Return what is kept here only because it was fetched, of one
        image or of all."""
        refs = self.refs.all(image)
        own = {(r.image, r.manifest) for r in refs if r.nonce != COPY}
        return [
            r
            for r in refs
            if r.nonce == COPY and (r.image, r.manifest) not in own
        ]

    def shareable(self, project: str, limit: int) -> list[Reference]:
        """Return images that were whole when they were counted last, and whose
        chunks a project may share; those that were read last first."""
        return self.refs.whole(self.index.dedup_domain(project), limit)

    def find_image_id(
        self, images: Collection[str], manifest: bytes
    ) -> str | None:
        """Return the id, among some, under which a manifest is kept."""
        return next(
            (
                image
                for image in sorted(images)
                if self.refs.domains([image], manifest)
            ),
            None,
        )

    def lease(self, copies: Iterable[tuple[str, bytes]], node: str) -> None:
        """Promise another node, durably, to keep the copies of some images."""
        self.refs.lease(copies, node)

    def replicas(self) -> set[tuple[str, bytes]]:
        """Return (image, manifest) of everything that is kept."""
        return {(ref.image, ref.manifest) for ref in self.refs.all()}

    def take_unchecked(self, limit: int) -> list[str]:
        """Return images to be checked, each once: they got references, or a
        deletion was asked for."""
        return self.refs.take_unchecked(limit)

    def images_after(self, image: str, limit: int) -> list[str]:
        """Return the images that are kept and follow one in their order."""
        return self.refs.after(image, limit)

    def release_obsolete(
        self, image: str, listed: Collection[tuple[bytes, str]], deleted: bool
    ) -> int:
        return self.refs.release_obsolete(image, listed, deleted)

    def share(self, image: str, project: str) -> None:
        """Let an image's chunks be shared with a project ('': with all).

        An image that was made public, or is so no more, changes its domain.
        """
        domain = self.index.dedup_domain(project)
        for ref in self.refs.all(image):
            if ref.domain != domain:
                self._move(ref, project)

    def _move(self, ref: Reference, project: str) -> None:
        session = WriteSession(self, project)
        try:
            own = name_of(blob(ref.image, ref.manifest, ref.nonce, project))
            for names in (
                [own],
                *(
                    names
                    for names, _ in self.view([ref.image], ref.manifest).walk()
                ),
            ):
                self.index.enter(
                    session.epoch, session.domain, ref.domain, names
                )
            session.commit((ref.image, ref.manifest, ref.nonce), moved=True)
        except BaseException:
            session.abort()
            raise

    # -- counts -----------------------------------------------------------
    def cached_count(
        self, image: str, manifest: bytes
    ) -> tuple[int, int, int] | None:
        """Return what ``count`` found, if that was all of the manifest, and
        nothing was set aside or taken back since."""
        return self.refs.cached_count(image, manifest)

    def count(
        self, images: Collection[str], manifest: bytes
    ) -> tuple[int, int, int]:
        """Return how much of a manifest is here, as ``ChunkView.held``: by
        looking for each chunk. Notes whether it is whole."""
        damage = self.damaged.changes()
        found = here, total, stored = self.view(
            images, manifest
        ).chunk_counts()
        holder = self.find_image_id(images, manifest)
        is_whole = total > 0 and here == total
        if holder is not None and self.cached_count(holder, manifest) != (
            found if is_whole else None
        ):
            with suppress(errors.StoreFull, errors.StoreUnusable):
                if is_whole:
                    self.refs.note_whole(
                        holder, manifest, here, stored, damage
                    )
                else:
                    self.refs.note_partial(holder, manifest)
        return found

    def damage_count(self) -> int:
        """Return how often something was set aside or taken back."""
        return self.damaged.changes()

    # -- space ------------------------------------------------------------
    def check_consistency(self) -> bool:
        """Hold index and packs against each other.

        What lies in packs that are lost is set aside, what can be read again
        is taken back: what ``ChunkView.held`` says then was looked for.

        :returns: whether anything changed
        :raises StoreUnusable: packs that the index does not know
        """
        with locks.exclusive(self) as free:
            if not free:
                return False
            changed = consistency.agree(self)
            return consistency.take_back(self) or changed

    def collect(
        self,
        evictable: Container[tuple[str, bytes]] = (),
        always: bool = True,
        kept: Mapping[tuple[str, bytes], Keeps] = NOTHING,
    ) -> gc.Collected:
        """Remove what no reference and no writer needs.

        :param evictable: (image, manifest) of copies that could go, for the
            statistics
        :param always: also if nothing became garbage since the last time
        :param kept: (image, manifest) of those of which only some chunks are
            needed -> which
        """
        return gc.collect(self, evictable, always, kept)

    def compact(
        self, rate: float = 0, stopped: Callable[[], bool] = lambda: False
    ) -> compact.Compacted:
        """Rewrite packs that are partly dead; see ``compact.compact``."""
        return compact.compact(self, rate, stopped)

    def scrub(self, most: int) -> Scrubbed:
        """Read and verify about so many bytes more of what the packs hold, and
        set aside what is damaged; see ``scrub``."""
        if self._scrub is None:
            self._scrub = Scrub(self)
        return self._scrub.step(most)

    # -- writing ----------------------------------------------------------
    @staticmethod
    def compress(data: Data) -> tuple[int, Data]:
        """Return (codec, stored bytes) for ``WriteSession.put``."""
        return compression.compress(data)

    def session(self, project: str = '', copies: bool = False) -> WriteSession:
        """Begin writing; ``commit`` or ``abort`` the session.

        :param project: whose chunks it may share; '' for what all share
        :param copies: from other sites: they leave room for uploads
        :raises StoreFull: there is no room
        """
        self.check_space(copies)
        with disk_errors(str(self.path)):
            return WriteSession(self, project, copies)
