# SPDX-License-Identifier: Apache-2.0
"""Writing into the chunk store: one upload, or fetches from other nodes.

Chunks become findable after ``flush``, and are kept for good by the reference
that ``commit`` enters. A session whose process died is recognised by its lock.
"""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from contextlib import suppress

from glance_geo.core.images import manifest
from glance_geo.core.images.chunker import Data
from glance_geo.store.chunks import compression, packs, references
from glance_geo.store.chunks.directory import disk_errors
from glance_geo.store.chunks.packs import Entry, PackWriter
from glance_geo.store.chunks.shared_state import OpenStore

# After so many bytes a writer looks again whether there is room.
_LOOK_AGAIN = 2 * 1024 * 1024
# So many writers of copies may take what room is left, unaware of each other.
_WRITERS = 16
_FLUSH_CHUNKS = 16384


class WriteSession:
    """One writer, for one project.

    :param project: whose chunks it may share; '' for what all share
    :param copies: from other sites: they leave room for uploads
    :ivar stored_bytes: stored bytes that were not here before
    """

    def __init__(
        self, store: OpenStore, project: str = '', copies: bool = False
    ):
        self._store = store
        self._copies = copies
        self.project = project
        self.id = uuid.uuid4().hex
        self._lock = packs.locked_file(store.folder.sessions / self.id)
        self.domain = store.index.dedup_domain(project)
        self._pack = store.roomy.acquire()
        self.epoch = store.epochs.begin(
            self.id, self._pack.file if self._pack else None
        )
        self._fresh: dict[bytes, Entry] = {}
        self.stored_bytes = 0
        self._look_at = 0 if copies else _LOOK_AGAIN

    def unknown(self, names: Sequence[bytes]) -> list[bytes]:
        """Return those of the chunks that must be put; keep the others."""
        asked = [
            name for name in dict.fromkeys(names) if name not in self._fresh
        ]
        present = self._store.index.protect_existing(
            self.epoch, self.domain, asked
        )
        return [name for name in asked if name not in present]

    def put(
        self,
        name: bytes,
        codec: int,
        stored: Data,
        raw: int,
        kind: int = packs.DATA,
        last: bool = False,
    ) -> None:
        """Append a chunk whose bytes were verified against its name.

        :param last: it is entered with its reference
        :raises StoreFull: no room; the session must be aborted
        """
        if name in self._fresh:
            return
        with disk_errors(str(self._store.path)):
            if self._pack is None:
                self._pack = PackWriter(
                    self._store.folder.packs,
                    lambda file: self._store.index.register(file, self.id),
                )
            self._fresh[name] = self._pack.append(
                name, kind, codec, stored, raw
            )
        self.stored_bytes += len(stored)
        if self.stored_bytes >= self._look_at:
            self._look_at = self.stored_bytes + self._check_room(self._pack)
        if not last and (
            self._pack.size >= packs.PACK_MAXIMUM
            or len(self._fresh) >= _FLUSH_CHUNKS
        ):
            self.flush()

    def _check_room(self, pack: PackWriter) -> int:
        """Return after how many bytes to look again. What copies leave to
        uploads may be very little, so they look often before their end.

        :raises StoreFull: there is no room
        """
        with disk_errors(str(self._store.path)):
            pack.write_out()
        room = self._store.check_space(self._copies)
        if self._copies:
            return min(_LOOK_AGAIN, room.copies // _WRITERS)
        return _LOOK_AGAIN

    def put_blob(self, data: bytes, kind: int = packs.PART) -> bytes:
        """Store a manifest's part like a chunk; return its name."""
        name = manifest.name_of(data)
        if self.unknown([name]):
            self.put(name, *compression.compress(data), len(data), kind)
        return name

    def flush(self) -> None:
        """Make what was put durable, and findable by everyone."""
        if not self._fresh or self._pack is None:
            return
        self._sync()
        self._store.index.add(
            self.epoch, self.domain, self._pack.file, self._fresh.values()
        )
        self._fresh = {}
        if self._copies:
            # Something else may take the disk before more of them come.
            self._look_at = 0
        if self._pack.size >= packs.PACK_MAXIMUM:
            self._pack.close()
            self._pack = None

    def _sync(self) -> None:
        if self._pack is not None:
            with disk_errors(str(self._store.path)):
                self._pack.sync()

    def commit(
        self, ref: tuple[str, bytes, str] | None = None, moved: bool = False
    ) -> None:
        """Keep what was put: durable when this returns.

        :param ref: (image, manifest, nonce) that keeps it from collection
        :param moved: only if there is such a reference, of another domain
        :raises StoreFull, StoreUnusable: the session must be aborted
        """
        if ref is None:
            self.flush()
            self._store.epochs.end(self.id)
        else:
            self._keep(ref, moved)
        if self._pack is not None:
            self._store.roomy.release(self._pack)
            self._pack = None
        self._end()

    def _keep(self, ref: tuple[str, bytes, str], moved: bool) -> None:
        # The reference's own entry and the reference are entered in one
        # step, so that an entry without a reference tells of one that the
        # index lost.
        data = references.blob(*ref, self.project)
        blob = manifest.name_of(data)
        if self.unknown([blob]):
            self.put(
                blob,
                *compression.compress(data),
                len(data),
                packs.REFERENCE,
                last=True,
            )
        self._sync()
        self._store.refs.finish(
            self.id,
            *ref,
            self.domain,
            blob,
            moved,
            self.epoch,
            self._pack.file if self._pack else '',
            self._fresh.values(),
        )
        self._fresh = {}

    def abort(self) -> None:
        """Give up what was not flushed; a collection removes the rest.

        Also on a disk that fails: the error that led here is what counts.
        """
        self._fresh = {}
        try:
            if self._pack is not None:
                with suppress(OSError):
                    self._pack.give_up()
            last = None if self._pack is None else self._pack.file
            self._store.epochs.abort(
                self.id,
                None
                if last is None
                else (last, self._store.folder.pack_size(last)),
            )
        finally:
            self._pack = None
            self._end()

    def _end(self) -> None:
        with suppress(OSError):  # without its lock it is garbage
            self._store.remove_session_file(self.id)
        self._lock.close()
