# SPDX-License-Identifier: Apache-2.0
"""Image references and deletion requests in the chunk index.

A reference protects the chunks of one manifest from garbage collection. The
reference of an upload is also written into a pack, so that it survives the
loss of the index.
"""

from __future__ import annotations

import dataclasses
import logging
import sqlite3
import struct
import time
from collections.abc import Callable, Collection, Iterable
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.unreferenced import COPY, obsolete_references
from glance_geo.store.chunks.epochs import Epochs
from glance_geo.store.chunks.index import ChunkIndex
from glance_geo.store.chunks.packs import PackEntry
from glance_geo.store.chunks.schema import SHARED

LOG = logging.getLogger(__name__)

# Minimum seconds between updates of a reference's time of last use.
_TOUCH_INTERVAL_SECONDS = 60
# Marks the pack entry of a reference as released, as opposed to lost.
_RELEASE_ENTRY = 'UPDATE chunks SET epoch = -1 WHERE scope = ? AND name = ?'
_BLOB = struct.Struct('<4s36s32s16s')
_BLOB_MAGIC = b'GGR1'
PROJECT_MAXIMUM = 1024


@dataclasses.dataclass(frozen=True)
class Reference:
    """A record that protects the chunks of one image from garbage collection.

    :ivar manifest: hash of the manifest that lists the chunks
    :ivar nonce: identifies the upload, or is the constant ``COPY`` for a
        downloaded replica
    :ivar domain: number of the deduplication domain (per-project or shared
        chunk namespace) that contains the chunks
    :ivar used: Unix time of the last read
    """

    image: str
    manifest: bytes
    nonce: str
    domain: int = 0
    used: int = 0


def blob(image: str, manifest: bytes, nonce: str, project: str) -> bytes:
    """Serialize the record that links an upload to its image.

    This record, the image's reference, protects the chunks from garbage
    collection. It is stored in a pack, so that it survives the loss of the
    index.

    :param manifest: hash of the image's manifest
    :param nonce: distinguishes this upload from others of the same image
    :param project: project to deduplicate with; '' for the data that all
        projects share
    """
    return (
        _BLOB.pack(_BLOB_MAGIC, image.encode(), manifest, nonce.encode())
        + project.encode()
    )


def parse_blob(data: bytes) -> tuple[str, bytes, str, str]:
    """Parse a pack entry that links an upload to its image.

    Such an entry is a backup of the image's reference, the index record that
    protects its chunks from garbage collection.

    :returns: (image id, manifest hash, nonce that identifies the upload,
        project to deduplicate with)
    :raises ManifestInvalid: the data is not a valid reference
    """
    try:
        magic, image, manifest, nonce = _BLOB.unpack_from(data)
        if magic != _BLOB_MAGIC:
            raise ValueError
        return (
            image.rstrip(b'\0').decode(),
            manifest,
            nonce.rstrip(b'\0').decode(),
            data[_BLOB.size :].decode(),
        )
    except (struct.error, ValueError) as error:
        raise errors.ManifestInvalid(
            'a pack file of the chunk store is corrupt: an entry is not a '
            'valid image reference'
        ) from error


class References:
    """The index tables that record which images a chunk store must keep."""

    def __init__(self, index: ChunkIndex, epochs: Epochs):
        self._index = index
        self._epochs = epochs

    def all(self, image: str | None = None) -> list[Reference]:
        """List the records that protect images from garbage collection.

        :param image: id of the image to list; None lists all images
        """
        # A single statement for both cases would always scan the table.
        condition, arguments = (
            ('', ()) if image is None else ('WHERE image = ?', (image,))
        )
        return [
            Reference(*row)
            for row in self._index.query(
                'SELECT image, manifest, nonce, scope, used FROM refs '
                f'{condition}',
                arguments,
            )
        ]

    def list_complete(self, domain: int, limit: int) -> list[Reference]:
        """List completely stored images, as candidates for deduplication.

        The result has at most ``limit`` entries, one per manifest, most
        recently used first.

        :param domain: number of the deduplication domain (per-project or
            shared chunk namespace) to search, in addition to the one that all
            projects share
        """
        return [
            Reference(*row)
            for row in self._index.query(
                'SELECT image, manifest, nonce, scope, max(used) AS last FROM '
                'refs JOIN counts USING (image, manifest) WHERE scope IN '
                '(?, ?) GROUP BY manifest ORDER BY last DESC LIMIT ?',
                (SHARED, domain, limit),
            )
        ]

    def stored_as(
        self, image: str, manifest: bytes, nonce: str
    ) -> tuple[int, bytes | None] | None:
        """Look up where an image's reference is stored; None if it is absent.

        A reference is the index record that protects an image's chunks from
        garbage collection.

        :param nonce: identifies the upload, or is the constant ``COPY`` for a
            downloaded replica
        :returns: (number of the deduplication domain (per-project or shared
            chunk namespace) that contains the chunks, hash of the pack entry
            that backs up the reference); the hash is None if there is no such
            entry
        """
        return next(
            iter(
                self._index.query(
                    'SELECT scope, blob FROM refs WHERE image = ? '
                    'AND manifest = ? AND nonce = ?',
                    (image, manifest, nonce),
                )
            ),
            None,
        )

    def domains(self, images: Collection[str], manifest: bytes) -> list[int]:
        """Return the deduplication domains that contain an image's chunks.

        :param images: all image ids under which the data may be stored
        :param manifest: hash of the image's manifest
        """
        placeholders = ','.join('?' * len(images))
        return [
            row[0]
            for row in self._index.query(
                'SELECT DISTINCT scope FROM refs WHERE image IN '
                f'({placeholders}) AND manifest = ?',
                [*images, manifest],
            )
        ]

    def finish(
        self,
        session: str,
        image: str,
        manifest: bytes,
        nonce: str,
        domain: int,
        stored_as: bytes,
        moved: bool,
        epoch: int,
        file: str,
        entries: Collection[PackEntry],
    ) -> None:
        """Commit a write: index its last chunks and its image, and end it.

        The image is recorded as a reference, which protects its chunks from
        garbage collection and has a backup copy in a pack. A single
        transaction ensures that this copy is never indexed without the
        reference.

        :param session: id of the write session to end
        :param nonce: identifies the upload, or is the constant ``COPY`` for a
            downloaded replica
        :param domain: number of the deduplication domain (per-project or
            shared chunk namespace) for the chunks
        :param stored_as: hash of the pack entry that backs up the reference
        :param moved: True if an existing reference moves to ``domain``; it is
            not recreated if it was dropped meanwhile
        :param epoch: the writer's logical start time; chunks stamped with it
            are safe from garbage collection while the writer runs
        :param file: name of the pack that contains ``entries``
        :param entries: the chunks that are not indexed yet
        :raises StoreUnusable: the session is no longer registered
        """
        with self._index.transaction() as connection:
            self._epochs.end_in_transaction(connection, session)
            self._index.insert_chunks(connection, epoch, domain, file, entries)
            existed = self._release_entry(
                connection, image, manifest, nonce, (domain, stored_as)
            )
            if existed or moved:
                # The rows in the previous domain are now garbage.
                self._index.flag_garbage(connection)
            if moved and not existed:
                connection.execute(_RELEASE_ENTRY, (domain, stored_as))
                return
            connection.execute(
                'INSERT OR REPLACE INTO refs VALUES (?, ?, ?, ?, ?, ?)',
                (image, manifest, nonce, domain, stored_as, int(time.time())),
            )

    @staticmethod
    def _release_entry(
        connection: sqlite3.Connection,
        image: str,
        manifest: bytes,
        nonce: str,
        other_than: tuple[int, bytes | None] | None = None,
    ) -> bool:
        """Mark a reference's pack entry as released; return True if the
        reference exists.
        """
        row = connection.execute(
            'SELECT scope, blob FROM refs WHERE image = ? AND manifest = ? '
            'AND nonce = ?',
            (image, manifest, nonce),
        ).fetchone()
        if row is not None and row != other_than:
            connection.execute(_RELEASE_ENTRY, row)
        return row is not None

    def add(
        self,
        image: str,
        manifest: bytes,
        nonce: str,
        domain: int,
        stored_as: bytes | None = None,
    ) -> None:
        """Add a record that protects an image's chunks from garbage
        collection.

        :param nonce: identifies the upload, or is the constant ``COPY`` for a
            downloaded replica
        :param domain: number of the deduplication domain (per-project or
            shared chunk namespace) that contains the chunks
        :param stored_as: hash of the pack entry that backs up the record;
            without it, an existing record is left unchanged
        """
        with self._index.transaction() as connection:
            connection.execute(
                f'INSERT OR {"REPLACE" if stored_as else "IGNORE"} INTO refs '
                'VALUES (?, ?, ?, ?, ?, ?)',
                (image, manifest, nonce, domain, stored_as, int(time.time())),
            )

    def add_replica(self, image: str, manifest: bytes, domain: int) -> None:
        """Protect the chunks of a downloaded replica from garbage collection.

        Does nothing if the image is already recorded with this manifest.

        :param domain: number of the deduplication domain (per-project or
            shared chunk namespace) that contains the chunks
        """
        if self.domains([image], manifest):
            return
        self.add(image, manifest, COPY, domain)

    def mark_used(self, image: str, manifest: bytes) -> None:
        """Update an image's time of last use, at most once a minute.

        Errors are only logged, because a read must not depend on this update.
        """
        now = int(time.time())
        try:
            stale = self._index.query(
                'SELECT 1 FROM refs WHERE image = ? AND manifest = ? AND '
                'used < ? LIMIT 1',
                (image, manifest, now - _TOUCH_INTERVAL_SECONDS),
            )
            if stale:
                with self._index.transaction(durable=False) as connection:
                    connection.execute(
                        'UPDATE refs SET used = ? WHERE image = ? AND '
                        'manifest = ?',
                        (now, image, manifest),
                    )
        except errors.GeoError as error:
            LOG.debug(
                'Image %s: cannot record the time of last use: %s',
                image,
                error,
            )

    def drop(self, image: str, manifest: bytes, nonce: str) -> None:
        """Remove a record that protects an image from garbage collection.

        An image has one such record for each upload or download.

        :param nonce: identifies the upload, or is the constant ``COPY`` for a
            downloaded replica
        """
        with self._index.transaction() as connection:
            self._drop(connection, image, manifest, nonce)

    def _drop(
        self,
        connection: sqlite3.Connection,
        image: str,
        manifest: bytes,
        nonce: str,
    ) -> None:
        self._release_entry(connection, image, manifest, nonce)
        for table in ('refs', 'checks'):
            connection.execute(
                f'DELETE FROM {table} WHERE image = ? '  # noqa: S608
                'AND manifest = ? AND nonce = ?',
                (image, manifest, nonce),
            )
        self._index.flag_garbage(connection)

    def convert_to_replica(self, image: str, manifest: bytes) -> None:
        """Treat an image that was uploaded here as a downloaded replica.

        Garbage collection may then reduce the image to a partial replica. The
        records of the image's uploads are replaced with one record of a
        download. Does nothing if the uploads are in several deduplication
        domains (per-project or shared chunk namespaces).
        """
        with self._index.transaction() as connection:
            rows = connection.execute(
                'SELECT nonce, scope FROM refs WHERE image = ? AND '
                'manifest = ?',
                (image, manifest),
            ).fetchall()
            if len({scope for _, scope in rows}) != 1:
                return  # Each domain may have chunks that the others lack.
            connection.execute(
                'INSERT OR IGNORE INTO refs VALUES (?, ?, ?, ?, NULL, ?)',
                (image, manifest, COPY, rows[0][1], int(time.time())),
            )
            for nonce, _ in rows:
                if nonce != COPY:
                    self._drop(connection, image, manifest, nonce)
            # The next garbage collection may make the replica partial.
            connection.execute(
                'DELETE FROM counts WHERE image = ? AND manifest = ?',
                (image, manifest),
            )
            self._index.flag_garbage(connection)

    # -- deletions --------------------------------------------------------
    def queue_check(self, image: str, manifest: bytes, nonce: str) -> None:
        """Request the deletion of one upload or replica of an image.

        The data stays protected from garbage collection until a later check
        confirms that the image's metadata no longer lists it.

        :param nonce: identifies the upload, or is the constant ``COPY`` for a
            downloaded replica
        """
        with self._index.transaction() as connection:
            connection.execute(
                'INSERT OR IGNORE INTO checks VALUES (?, ?, ?)',
                (image, manifest, nonce),
            )

    def has_removal_request(self, image: str) -> bool:
        """Return True if ``queue_check`` was called for data of an image."""
        return any(
            self._index.query(
                'SELECT 1 FROM checks WHERE image = ? LIMIT 1', (image,)
            )
        )

    def release_obsolete(
        self, image: str, listed: Collection[tuple[bytes, str]], deleted: bool
    ) -> int:
        """Release an image's deleted data for garbage collection.

        Each upload or downloaded replica has a reference that protects its
        chunks. A reference is removed if the metadata no longer lists its
        data, and either the image is deleted or the removal was requested.

        :param listed: (manifest hash, nonce that identifies the upload) of
            each location in the image's metadata
        :param deleted: True if every image with this id is permanently deleted
        :returns: number of references removed
        """

        def find_obsolete(
            query: Callable[..., Iterable[Any]],
        ) -> list[tuple[bytes, str]]:
            references, requested = (
                list(
                    map(
                        tuple,
                        query(
                            f'SELECT manifest, nonce FROM {table} '  # noqa: S608
                            'WHERE image = ?',
                            (image,),
                        ),
                    )
                )
                for table in ('refs', 'checks')
            )
            return obsolete_references(
                references, listed, set(requested), deleted
            )

        if not find_obsolete(self._index.query):
            return 0
        with self._index.transaction() as connection:
            # Check again inside the transaction that removes them.
            obsolete = find_obsolete(connection.execute)
            for pair in obsolete:
                self._drop(connection, image, *pair)
        return len(obsolete)

    def take_unchecked(self, limit: int) -> list[str]:
        """Dequeue up to ``limit`` ids of images whose data may be obsolete.

        The caller compares each image with the metadata, to release the data
        that is no longer needed. An image is queued when it is uploaded or
        downloaded to this node, or when its deletion is requested.
        """
        images = [
            image
            for (image,) in self._index.query(
                'SELECT image FROM unsettled LIMIT ?', (limit,)
            )
        ]
        if images:
            # Dequeue before the check, so that a concurrent change queues the
            # image again.
            with self._index.transaction(durable=False) as connection:
                connection.executemany(
                    'DELETE FROM unsettled WHERE image = ?',
                    [(image,) for image in images],
                )
        return images

    def after(self, image: str, limit: int) -> list[str]:
        """Return one page of the sorted ids of the images in the store.

        :param image: the page starts after this id
        :param limit: maximum number of ids
        """
        return [
            image_id
            for (image_id,) in self._index.query(
                'SELECT DISTINCT image FROM refs WHERE image > ? '
                'ORDER BY image LIMIT ?',
                (image, limit),
            )
        ]

    # -- counts -----------------------------------------------------------
    def cached_count(
        self, image: str, manifest: bytes
    ) -> tuple[int, int, int] | None:
        """Return the cached chunk count of a complete image.

        :returns: (chunks present, total chunks, stored bytes); None if there
            is no count, or a chunk was quarantined or restored since
        """
        rows = self._index.query(
            'SELECT chunks, stored FROM counts, meta WHERE image = ? AND '
            "manifest = ? AND key = 'damage' AND damage = value",
            (image, manifest),
        )
        return (rows[0][0], *rows[0]) if rows else None

    def mark_complete(
        self,
        image: str,
        manifest: bytes,
        chunks: int,
        stored: int,
        damage: int,
    ) -> None:
        """Record that an image is completely stored, to avoid recounting it.

        :param chunks: number of the image's chunks
        :param stored: their total compressed size in bytes
        :param damage: value, before the chunks were counted, of the store's
            counter that changes whenever a chunk is quarantined or restored;
            the record is valid only while the counter has this value
        """
        with self._index.transaction(durable=False) as connection:
            # Skip the insert if the reference was removed meanwhile.
            connection.execute(
                'INSERT OR REPLACE INTO counts SELECT ?1, ?2, ?3, ?4, ?5 '
                'WHERE EXISTS (SELECT 1 FROM refs WHERE image = ?1 AND '
                'manifest = ?2)',
                (image, manifest, chunks, stored, damage),
            )

    def mark_partial(self, image: str, manifest: bytes) -> None:
        """Remove the cached chunk count of an image that is no longer
        complete.
        """
        with self._index.transaction(durable=False) as connection:
            connection.execute(
                'DELETE FROM counts WHERE image = ? AND manifest = ?',
                (image, manifest),
            )
