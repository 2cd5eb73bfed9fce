# SPDX-License-Identifier: Apache-2.0
"""The public interface of a node's chunk store.

Several processes may use the same directory. Callers read through a
``ChunkView`` and write through a ``WriteSession``.
"""

from __future__ import annotations

import os
import uuid
from collections.abc import Callable, Collection, Container, Mapping
from contextlib import suppress

from glance_geo.core import errors
from glance_geo.core.images import chunker
from glance_geo.core.images.manifest import ChunkFilter, name_of
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.placement.capacity import UPLOAD_RESERVE_FRACTION
from glance_geo.disk import probe
from glance_geo.store.chunks import compact, consistency, gc, locks, readers
from glance_geo.store.chunks.directory import disk_errors
from glance_geo.store.chunks.mark import NOTHING
from glance_geo.store.chunks.references import Reference, blob
from glance_geo.store.chunks.scrub import Scrubber, ScrubProgress
from glance_geo.store.chunks.session import WriteSession
from glance_geo.store.chunks.shared_state import StoreState
from glance_geo.store.chunks.view import LocalChunkView


class ChunkStore(StoreState):
    """A deduplicating store of content-addressed chunks in a directory.

    :param owner: identifies the store and node that may use the directory; ''
        skips the check
    :param limit: maximum total size of the packs in bytes; 0 for no limit
    :param index: file name of the SQLite index, which differs from the default
        during a rebuild
    :param upload_share: fraction of the capacity that is reserved for uploads,
        which replicas from other sites must not use
    :raises StoreUnusable: the directory is not writable, is on a network file
        system, belongs to another store, or has an unsupported format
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
        if index == self.directory.index.name:
            files = self.directory.pack_sizes()
            consistency.check_packs_indexed(
                self, files, set(self.index.packs().values())
            )
        self._scrub: Scrubber | None = None
        self.index.close_idle()  # Some servers fork now without running hooks.

    # -- reading ----------------------------------------------------------
    @property
    def cache_directory(self) -> str:
        """The directory of the agent's cache of encoded blocks."""
        return str(self.path / 'encoded')

    def view(self, images: Collection[str], manifest: bytes) -> LocalChunkView:
        """Return a reader for the locally stored chunks of one image.

        :param images: all image ids under which the data may be stored
        :param manifest: hash of the image's manifest
        """
        return LocalChunkView(self, images, manifest)

    # -- references -------------------------------------------------------
    def add_replica(self, image: str, manifest: bytes, project: str) -> str:
        """Protect a replica from garbage collection as its download starts.

        The image is recorded in the store's index as a user of its chunks. An
        existing record is left unchanged.

        :param manifest: hash of the image's manifest
        :param project: project to deduplicate with; '' for the data that all
            projects share
        :returns: the project under which the replica is stored, which may come
            from an earlier call
        """
        self.refs.add_replica(
            image, manifest, self.index.dedup_domain(project)
        )
        domains = self.refs.domains([image], manifest)
        return self.index.project(domains[0]) if domains else project

    def drop_replica(
        self, image: str, manifest: bytes, uploads: Collection[str] = ()
    ) -> None:
        """Release a downloaded replica's chunks for garbage collection.

        :param uploads: the nonces of the uploads to release too; other uploads
            of the same image to this node are not affected
        """
        for nonce in (*uploads, COPY):
            self.refs.drop(image, manifest, nonce)

    def mark_partial(self, image: str, manifest: bytes) -> None:
        """Allow this node to keep only some chunks of an image uploaded here.

        This is for an image whose chunks are distributed over several nodes.
        The image is then treated like a downloaded replica, so garbage
        collection may remove the chunks that other nodes are responsible for.
        """
        self.refs.convert_to_replica(image, manifest)

    def cached_replicas(self, image: str | None = None) -> list[Reference]:
        """List the replicas that were downloaded to this node, not uploaded.

        :param image: id of the image to list; None lists all images
        :returns: for each replica, the record that protects it from garbage
            collection
        """
        refs = self.refs.all(image)
        uploaded = {(r.image, r.manifest) for r in refs if r.nonce != COPY}
        return [
            r
            for r in refs
            if r.nonce == COPY and (r.image, r.manifest) not in uploaded
        ]

    def shareable(self, project: str, limit: int) -> list[Reference]:
        """List up to ``limit`` local images whose chunks a project may reuse.

        These are the project's own images and those that all projects share,
        most recently read first. Only images that were complete when their
        chunks were last counted are included.
        """
        return self.refs.list_complete(self.index.dedup_domain(project), limit)

    def find_image_id(
        self, images: Collection[str], manifest: bytes
    ) -> str | None:
        """Return the image id under which this node stores a manifest's data.

        :param images: the candidate ids; an image has several if it was
            renamed after an id collision
        :param manifest: hash of the manifest
        :returns: the lowest matching id, or None if there is none
        """
        return next(
            (
                image
                for image in sorted(images)
                if self.refs.domains([image], manifest)
            ),
            None,
        )

    def sync(self) -> None:
        """Make all earlier changes of the index survive a power failure."""
        # A durable commit also flushes the commits before it, but only if it
        # changes a row. A later epoch has no other effect.
        with self.index.transaction() as connection:
            connection.execute(
                "UPDATE meta SET value = value + 1 WHERE key = 'epoch'"
            )

    def replicas(self) -> set[tuple[str, bytes]]:
        """Return (image id, manifest hash) of every image stored on this
        node.
        """
        return {(ref.image, ref.manifest) for ref in self.refs.all()}

    def take_unchecked(self, limit: int) -> list[str]:
        """Dequeue up to ``limit`` ids of images whose data may be obsolete.

        The caller compares each image with the metadata, to release the data
        that is no longer needed. An image is queued when it is uploaded or
        downloaded to this node, or when its deletion is requested.
        """
        return self.refs.take_unchecked(limit)

    def images_after(self, image: str, limit: int) -> list[str]:
        """Return the next ``limit`` ids of stored images that sort after
        ``image``.
        """
        return self.refs.after(image, limit)

    def has_removal_request(self, image: str) -> bool:
        return self.refs.has_removal_request(image)

    def release_obsolete(
        self, image: str, listed: Collection[tuple[bytes, str]], deleted: bool
    ) -> int:
        return self.refs.release_obsolete(image, listed, deleted)

    def share(self, image: str, project: str) -> None:
        """Change which projects may deduplicate against an image's chunks.

        Call this when an image becomes public or stops being public.

        :param project: id of the only project that may reuse the chunks; ''
            allows all projects
        """
        domain = self.index.dedup_domain(project)
        for ref in self.refs.all(image):
            if ref.domain != domain:
                self._move_to_domain(ref, project)

    def _move_to_domain(self, ref: Reference, project: str) -> None:
        session = WriteSession(self, project)
        try:
            reference_entry = name_of(
                blob(ref.image, ref.manifest, ref.nonce, project)
            )
            for names in (
                [reference_entry],
                *(
                    names
                    for names, _ in self.view([ref.image], ref.manifest).walk()
                ),
            ):
                self.index.copy_to_domain(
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
        """Return the cached chunk count of a complete image.

        :returns: (chunks present, total chunks, stored bytes); None if the
            image is not known to be complete, or a chunk was quarantined or
            restored since it was counted
        """
        return self.refs.cached_count(image, manifest)

    def count(
        self, images: Collection[str], manifest: bytes
    ) -> tuple[int, int, int]:
        """Count an image's local chunks in the index, and cache the result if
        it is complete.

        :param images: all image ids under which the data may be stored
        :returns: (chunks present, total chunks, stored bytes); the total is 0
            if part of the manifest is missing
        """
        damage = self.damaged.changes()
        counts = present, total, stored = self.view(
            images, manifest
        ).chunk_counts()
        stored_id = self.find_image_id(images, manifest)
        is_complete = total > 0 and present == total
        if stored_id is not None and self.cached_count(
            stored_id, manifest
        ) != (counts if is_complete else None):
            with suppress(errors.StoreFull, errors.StoreUnusable):
                if is_complete:
                    self.refs.mark_complete(
                        stored_id, manifest, present, stored, damage
                    )
                else:
                    self.refs.mark_partial(stored_id, manifest)
        return counts

    def has_lost_chunks(self, image: str, manifest: bytes) -> bool:
        """Return True if an incomplete replica lacks chunks that it once had.

        An upload had all its chunks. A downloaded replica may be partial, so
        only its quarantined chunks count as lost.
        """
        view = self.view([image], manifest)
        return any(
            ref.manifest == manifest and ref.nonce != COPY
            for ref in self.refs.all(image)
        ) or self.damaged.has_any(
            name for names, _ in view.walk() for name in view.missing(names)
        )

    def damage_count(self) -> int:
        """Return a counter for detecting that cached chunk counts are stale.

        The counter changes whenever a chunk is quarantined or restored. The
        result is negative if the store's index has lost the counter.
        """
        return self.damaged.changes()

    # -- space ------------------------------------------------------------
    def check_consistency(self) -> bool:
        """Reconcile the index with the pack files on disk.

        Chunks in missing or truncated packs are quarantined, and quarantined
        chunks that are readable again are restored. Does nothing while a
        garbage collection or compaction is running.

        :returns: True if the index changed
        :raises StoreUnusable: the directory has packs that the index does not
            list
        """
        with locks.exclusive(self) as is_locked:
            if not is_locked:
                return False
            changed = consistency.reconcile(self)
            return consistency.restore_readable(self) or changed

    def collect(
        self,
        evictable: Container[tuple[str, bytes]] = (),
        always: bool = True,
        chunk_filters: Mapping[tuple[str, bytes], ChunkFilter] = NOTHING,
    ) -> gc.ChunkGCResult:
        """Remove the chunks that no image and no running transfer needs.

        Safe to run during uploads and downloads.

        :param evictable: (image id, manifest hash) of the replicas that could
            be evicted; affects only the statistics
        :param always: if True, run even if there is no new garbage, and wait
            up to a minute for other maintenance to finish; if False, skip the
            run in both cases
        :param chunk_filters: for partial replicas, maps (image id, manifest
            hash) to a predicate that selects the chunks to keep
        :raises StoreUnusable: the index is damaged or does not match the packs
        """
        return gc.collect(self, evictable, always, chunk_filters)

    def is_exposed_to_gc(self, image: str, manifest: bytes) -> bool:
        """Return True if a running garbage collection may remove chunks of a
        replica, because the replica was added after the run began.
        """
        roots = self.sweep_roots
        return roots is not None and (image, manifest) not in roots

    def manifests_being_read(self) -> set[bytes]:
        """Return the manifests that any process of this node is streaming."""
        return {manifest for manifest, _ in readers.locked(self)}

    def compact(
        self,
        rate: float = 0,
        stopped: Callable[[], bool] = lambda: False,
        pending: int = 0,
    ) -> compact.CompactionResult:
        """Rewrite packs that contain garbage, to free disk space.

        :param rate: maximum bytes copied per second; 0 for no limit
        :param stopped: polled regularly; return True to stop early
        :param pending: bytes that a waiting download needs; if the store lacks
            that space, packs with little garbage are rewritten too
        """
        return compact.compact(self, rate, stopped, pending)

    def scrub(self, max_bytes: int) -> ScrubProgress:
        """Check about ``max_bytes`` bytes of stored chunks for corruption.

        Each call continues where the previous one ended, and quarantines
        damaged chunks.

        :returns: the progress of the current pass over the store
        """
        if self._scrub is None:
            self._scrub = Scrubber(self)
        return self._scrub.step(max_bytes)

    # -- writing ----------------------------------------------------------
    def probe(self) -> None:
        """Test that the disk and the index accept writes.

        :raises StoreFull, StoreUnusable: an upload would fail
        """
        directory = self.directory
        directory.check_mounted()
        with disk_errors(str(self.path)):
            self.check_reserve()
            probe.write(directory.index, directory.packs, directory.sessions)
        # SQLite does not write a row that is unchanged.
        self.index.set_meta('probe', uuid.uuid4().hex)

    def session(
        self, project: str = '', is_replica: bool = False
    ) -> WriteSession:
        """Start writing chunks to the store, and return the writer.

        The caller must commit or abort the returned session.

        :param project: project to deduplicate with; '' for the data that all
            projects share
        :param is_replica: True if the data is also stored elsewhere, so that
            it must not use the space reserved for uploads
        :raises StoreFull: there is not enough free space
        :raises StoreUnusable: the disk was unmounted or is not writable
        """
        self.directory.check_mounted()
        self.check_space(is_replica)
        with disk_errors(str(self.path)):
            return WriteSession(self, project, is_replica)
