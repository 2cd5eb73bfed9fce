# SPDX-License-Identifier: Apache-2.0
"""Image references, deletion requests and leases in the chunk index.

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
    :ivar nonce: identifies the upload, or is ``COPY`` for a downloaded replica
    :ivar domain: number of the deduplication domain that contains the chunks
    :ivar used: Unix time of the last read
    """

    image: str
    manifest: bytes
    nonce: str
    domain: int = 0
    used: int = 0


def blob(image: str, manifest: bytes, nonce: str, project: str) -> bytes:
    """Serialize the reference of an uploaded image for storage in a pack."""
    return (
        _BLOB.pack(_BLOB_MAGIC, image.encode(), manifest, nonce.encode())
        + project.encode()
    )


def parse_blob(data: bytes) -> tuple[str, bytes, str, str]:
    """Parse a serialized reference into (image id, manifest hash, nonce,
    project).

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
            'the pack entry is not a valid image reference'
        ) from error


class References:
    """The index tables that record which images a chunk store must keep."""

    def __init__(self, index: ChunkIndex, epochs: Epochs):
        self._index = index
        self._epochs = epochs

    def all(self, image: str | None = None) -> list[Reference]:
        """Return the references of one image, or of all images if ``image`` is
        None.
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
        """Return up to ``limit`` references to complete images, most recently
        used first.

        Searches the given deduplication domain and the one that all projects
        share. Each manifest appears once.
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
        """Return a reference's (deduplication domain, pack entry hash), or
        None if absent.

        The hash is None if the reference is not stored in a pack.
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
        """Return the deduplication domains in which any of the images
        references a manifest.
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
        """Index a session's last chunks and its image reference, and end the
        session.

        A single transaction ensures that a reference's pack entry is never
        indexed without the reference.

        :param stored_as: hash of the pack entry that stores the reference
        :param moved: True if an existing reference changes its deduplication
            domain; it is not recreated if it was dropped meanwhile
        :param file: name of the pack that contains ``entries``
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
        """Add a reference that protects an image's chunks in a deduplication
        domain.

        :param stored_as: hash of the pack entry that stores the reference;
            without it, an existing reference is left unchanged
        """
        with self._index.transaction() as connection:
            connection.execute(
                f'INSERT OR {"REPLACE" if stored_as else "IGNORE"} INTO refs '
                'VALUES (?, ?, ?, ?, ?, ?)',
                (image, manifest, nonce, domain, stored_as, int(time.time())),
            )

    def add_replica(self, image: str, manifest: bytes, domain: int) -> None:
        """Add a reference for a downloaded replica, unless the image already
        references the manifest.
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
        """Remove a reference, so that its chunks can be garbage-collected.

        Leases on the replica are removed together with its last reference.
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
        if not connection.execute(
            'SELECT 1 FROM refs WHERE image = ? AND manifest = ?',
            (image, manifest),
        ).fetchone():
            connection.execute(
                'DELETE FROM leases WHERE image = ? AND manifest = ?',
                (image, manifest),
            )
        self._index.flag_garbage(connection)

    def convert_to_replica(self, image: str, manifest: bytes) -> None:
        """Replace an image's upload references with one reference of a
        downloaded replica.

        Does nothing if the references are in several deduplication domains.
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
        """Request the removal of a reference, which happens once the metadata
        confirms it.
        """
        with self._index.transaction() as connection:
            connection.execute(
                'INSERT OR IGNORE INTO checks VALUES (?, ?, ?)',
                (image, manifest, nonce),
            )

    def release_obsolete(
        self, image: str, listed: Collection[tuple[bytes, str]], deleted: bool
    ) -> int:
        """Remove those references of an image that the metadata no longer
        needs.

        :param listed: (manifest hash, nonce) of the locations in the image's
            record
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
        """Dequeue up to ``limit`` ids of images to compare with the metadata.

        An image is queued when it gains a reference or its deletion is
        requested.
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
        """Return the next ``limit`` ids of referenced images that sort after
        ``image``.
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
        """Cache the fact that all chunks of an image are stored, with their
        number and size.

        :param stored: total compressed size in bytes
        :param damage: value of the quarantine counter before the chunks were
            counted; the cache entry is valid only while the counter has this
            value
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

    # -- leases -----------------------------------------------------------
    def lease(self, copies: Iterable[tuple[str, bytes]], node: str) -> None:
        """Durably record that this node keeps replicas on behalf of another
        node.

        Each replica is given as (image id, manifest hash). The lease allows
        ``node`` to evict its own replica.
        """
        now = int(time.time())
        with self._index.transaction() as connection:
            connection.executemany(
                'INSERT OR REPLACE INTO leases VALUES (?, ?, ?, ?)',
                [(image, manifest, node, now) for image, manifest in copies],
            )

    def leases(self) -> list[tuple[str, bytes, str, int]]:
        """Return (image id, manifest hash, lessee node, Unix time granted) of
        each lease.
        """
        return self._index.query(
            'SELECT image, manifest, node, granted FROM leases'
        )
