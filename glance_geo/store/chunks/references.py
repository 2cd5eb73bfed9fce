# SPDX-License-Identifier: Apache-2.0
"""What keeps chunks: references, the deletions asked for, and leases.

A reference is written into a pack as well, so that it survives the index.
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
from glance_geo.core.images.unreferenced import COPY, unwanted_references
from glance_geo.store.chunks.epochs import Epochs
from glance_geo.store.chunks.index import ChunkIndex
from glance_geo.store.chunks.packs import Entry
from glance_geo.store.chunks.schema import SHARED

LOG = logging.getLogger(__name__)

# How old the time of last use may be before it is written again: seconds.
_USED_GRAIN = 60
# An entry whose reference went, and was not lost.
_GIVEN_UP = 'UPDATE chunks SET epoch = -1 WHERE scope = ? AND name = ?'
_BLOB = struct.Struct('<4s36s32s16s')
_BLOB_MAGIC = b'GGR1'
PROJECT_MAXIMUM = 1024


@dataclasses.dataclass(frozen=True)
class Reference:
    """What keeps one manifest's chunks for one image.

    :ivar domain: number of the domain that its chunks are entered under
    :ivar used: when it was read last, seconds since 1970
    """

    image: str
    manifest: bytes
    nonce: str
    domain: int = 0
    used: int = 0


def blob(image: str, manifest: bytes, nonce: str, project: str) -> bytes:
    """Return an upload's reference as it is stored in a pack."""
    return (
        _BLOB.pack(_BLOB_MAGIC, image.encode(), manifest, nonce.encode())
        + project.encode()
    )


def parse_blob(data: bytes) -> tuple[str, bytes, str, str]:
    """Return (image, manifest, nonce, project).

    :raises ManifestInvalid: no reference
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
        raise errors.ManifestInvalid('not a reference') from error


class References:
    """The references of a chunk store."""

    def __init__(self, index: ChunkIndex, epochs: Epochs):
        self._index = index
        self._epochs = epochs

    def all(self, image: str | None = None) -> list[Reference]:
        """Return the references, of one image or of all."""
        # Not one statement for both: it would read all for one, too.
        which, arguments = (
            ('', ()) if image is None else ('WHERE image = ?', (image,))
        )
        return [
            Reference(*row)
            for row in self._index.query(
                'SELECT image, manifest, nonce, scope, used FROM refs '
                f'{which}',
                arguments,
            )
        ]

    def whole(self, domain: int, limit: int) -> list[Reference]:
        """Return references of a domain, or of what all share, whose manifests
        were found whole; one of each manifest, the last used first."""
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
        """Return (domain, entry in a pack) of a reference, if there is one."""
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
        """Return the domains under which images keep a manifest here."""
        marks = ','.join('?' * len(images))
        return [
            row[0]
            for row in self._index.query(
                'SELECT DISTINCT scope FROM refs WHERE image IN '
                f'({marks}) AND manifest = ?',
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
        entries: Collection[Entry],
    ) -> None:
        """Enter a writer's last chunks and its reference, and end it.

        In one step, so that the reference is there whenever the entry is
        that stands for it in a pack.

        :param moved: enter no reference that was dropped meanwhile
        :raises StoreUnusable: the writer was forgotten
        """
        with self._index.transaction() as connection:
            self._epochs.end_in_transaction(connection, session)
            self._index.insert_chunks(connection, epoch, domain, file, entries)
            here = self._give_up(
                connection, image, manifest, nonce, (domain, stored_as)
            )
            if here or moved:
                # Its rows of another domain are not needed any more.
                self._index.flag_garbage(connection)
            if moved and not here:
                connection.execute(_GIVEN_UP, (domain, stored_as))
                return
            connection.execute(
                'INSERT OR REPLACE INTO refs VALUES (?, ?, ?, ?, ?, ?)',
                (image, manifest, nonce, domain, stored_as, int(time.time())),
            )

    @staticmethod
    def _give_up(
        connection: sqlite3.Connection,
        image: str,
        manifest: bytes,
        nonce: str,
        other_than: tuple[int, bytes | None] | None = None,
    ) -> bool:
        """Note that a reference's entry goes; say if there is a reference."""
        row = connection.execute(
            'SELECT scope, blob FROM refs WHERE image = ? AND manifest = ? '
            'AND nonce = ?',
            (image, manifest, nonce),
        ).fetchone()
        if row is not None and row != other_than:
            connection.execute(_GIVEN_UP, row)
        return row is not None

    def enter(
        self,
        image: str,
        manifest: bytes,
        nonce: str,
        domain: int,
        stored_as: bytes | None = None,
    ) -> None:
        """Enter a reference whose chunks are in a domain."""
        with self._index.transaction() as connection:
            connection.execute(
                f'INSERT OR {"REPLACE" if stored_as else "IGNORE"} INTO refs '
                'VALUES (?, ?, ?, ?, ?, ?)',
                (image, manifest, nonce, domain, stored_as, int(time.time())),
            )

    def add_replica(self, image: str, manifest: bytes, domain: int) -> None:
        """Enter the reference of a copy, unless there is any reference."""
        if self.domains([image], manifest):
            return
        self.enter(image, manifest, COPY, domain)

    def used(self, image: str, manifest: bytes) -> None:
        """Note that an image is read now, if that is news, and can be.

        Never fails: a read does not depend on it.
        """
        now = int(time.time())
        try:
            stale = self._index.query(
                'SELECT 1 FROM refs WHERE image = ? AND manifest = ? AND '
                'used < ? LIMIT 1',
                (image, manifest, now - _USED_GRAIN),
            )
            if stale:
                with self._index.transaction(durable=False) as connection:
                    connection.execute(
                        'UPDATE refs SET used = ? WHERE image = ? AND '
                        'manifest = ?',
                        (now, image, manifest),
                    )
        except errors.GeoError as error:
            LOG.debug('Image %s: its use is not noted: %s', image, error)

    def drop(self, image: str, manifest: bytes, nonce: str) -> None:
        with self._index.transaction() as connection:
            self._drop(connection, image, manifest, nonce)

    def _drop(
        self,
        connection: sqlite3.Connection,
        image: str,
        manifest: bytes,
        nonce: str,
    ) -> None:
        self._give_up(connection, image, manifest, nonce)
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

    def become_copy(self, image: str, manifest: bytes) -> None:
        """Have what keeps an image's chunks be a copy's reference alone."""
        with self._index.transaction() as connection:
            rows = connection.execute(
                'SELECT nonce, scope FROM refs WHERE image = ? AND '
                'manifest = ?',
                (image, manifest),
            ).fetchall()
            if len({scope for _, scope in rows}) != 1:
                return  # each of several domains may have what others lack
            connection.execute(
                'INSERT OR IGNORE INTO refs VALUES (?, ?, ?, ?, NULL, ?)',
                (image, manifest, COPY, rows[0][1], int(time.time())),
            )
            for nonce, _ in rows:
                if nonce != COPY:
                    self._drop(connection, image, manifest, nonce)
            # It may be whole no more when the next collection is over.
            connection.execute(
                'DELETE FROM counts WHERE image = ? AND manifest = ?',
                (image, manifest),
            )
            self._index.flag_garbage(connection)

    # -- deletions --------------------------------------------------------
    def queue_check(self, image: str, manifest: bytes, nonce: str) -> None:
        """Ask for the removal of a reference, if metadata agrees."""
        with self._index.transaction() as connection:
            connection.execute(
                'INSERT OR IGNORE INTO checks VALUES (?, ?, ?)',
                (image, manifest, nonce),
            )

    def release_obsolete(
        self, image: str, listed: Collection[tuple[bytes, str]], deleted: bool
    ) -> int:
        """Drop an image's references that metadata has given up.

        :param listed: (manifest, nonce) of the locations in the image's
            record
        :param deleted: every image that the id stands for is deleted for
            good
        :returns: how many references went
        """

        def gone(
            query: Callable[..., Iterable[Any]],
        ) -> list[tuple[bytes, str]]:
            kept, asked = (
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
            return unwanted_references(kept, listed, set(asked), deleted)

        if not gone(self._index.query):
            return 0
        with self._index.transaction() as connection:
            # Looked at again in the step that drops them.
            found = gone(connection.execute)
            for pair in found:
                self._drop(connection, image, *pair)
        return len(found)

    def take_unchecked(self, limit: int) -> list[str]:
        """Return images that nobody has checked since they got a
        reference, or a deletion was asked for; each is told once."""
        found = [
            image
            for (image,) in self._index.query(
                'SELECT image FROM unsettled LIMIT ?', (limit,)
            )
        ]
        if found:
            # Before they are checked: what comes meanwhile is told again.
            with self._index.transaction(durable=False) as connection:
                connection.executemany(
                    'DELETE FROM unsettled WHERE image = ?',
                    [(image,) for image in found],
                )
        return found

    def after(self, image: str, limit: int) -> list[str]:
        """Return the images that follow one, in their order."""
        return [
            found
            for (found,) in self._index.query(
                'SELECT DISTINCT image FROM refs WHERE image > ? '
                'ORDER BY image LIMIT ?',
                (image, limit),
            )
        ]

    # -- counts -----------------------------------------------------------
    def cached_count(
        self, image: str, manifest: bytes
    ) -> tuple[int, int, int] | None:
        """Return what ``ChunkView.held`` said of a whole manifest, if
        nothing was set aside or taken back since."""
        found = self._index.query(
            'SELECT chunks, stored FROM counts, meta WHERE image = ? AND '
            "manifest = ? AND key = 'damage' AND damage = value",
            (image, manifest),
        )
        return (found[0][0], *found[0]) if found else None

    def note_whole(
        self,
        image: str,
        manifest: bytes,
        chunks: int,
        stored: int,
        damage: int,
    ) -> None:
        """Note that all of a manifest is here.

        :param damage: as it was before that was looked for
        """
        with self._index.transaction(durable=False) as connection:
            # Not if the reference went meanwhile.
            connection.execute(
                'INSERT OR REPLACE INTO counts SELECT ?1, ?2, ?3, ?4, ?5 '
                'WHERE EXISTS (SELECT 1 FROM refs WHERE image = ?1 AND '
                'manifest = ?2)',
                (image, manifest, chunks, stored, damage),
            )

    def note_partial(self, image: str, manifest: bytes) -> None:
        """Note that a manifest is whole here no more, though it was."""
        with self._index.transaction(durable=False) as connection:
            connection.execute(
                'DELETE FROM counts WHERE image = ? AND manifest = ?',
                (image, manifest),
            )

    # -- leases -----------------------------------------------------------
    def lease(self, copies: Iterable[tuple[str, bytes]], node: str) -> None:
        """Promise another node, durably, to keep the copies of some images.

        :param copies: (image, manifest) of each
        """
        now = int(time.time())
        with self._index.transaction() as connection:
            connection.executemany(
                'INSERT OR REPLACE INTO leases VALUES (?, ?, ?, ?)',
                [(image, manifest, node, now) for image, manifest in copies],
            )

    def leases(self) -> list[tuple[str, bytes, str, int]]:
        """Return (image, manifest, node, when granted)."""
        return self._index.query(
            'SELECT image, manifest, node, granted FROM leases'
        )
