# SPDX-License-Identifier: Apache-2.0
"""What all that works on a chunk store shares: its files, its index, its
references, and how much room there is."""

from __future__ import annotations

import fcntl
import os
import threading
from collections import OrderedDict
from collections.abc import Callable
from pathlib import Path
from typing import Any, Generic, TypeVar

from glance_geo.core import errors
from glance_geo.core.images.manifest import Extent
from glance_geo.core.placement.capacity import Capacity
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.damaged import DamagedChunks
from glance_geo.store.chunks.directory import RESERVE, StoreDirectory
from glance_geo.store.chunks.epochs import Epochs
from glance_geo.store.chunks.index import ChunkIndex
from glance_geo.store.chunks.open_packs import OpenPacks
from glance_geo.store.chunks.references import References

# Segments kept parsed for readers of ranges: 10 MB at most.
_PARSED_SEGMENTS = 16

Value = TypeVar('Value')


class LRUCache(Generic[Value]):
    """Keeps what was used last. Safe for several threads."""

    def __init__(self, keep: int):
        self._keep = keep
        self._lock = threading.Lock()
        self._values: OrderedDict[bytes, Value] = OrderedDict()

    def get(self, name: bytes) -> Value | None:
        with self._lock:
            if name in self._values:
                self._values.move_to_end(name)
            return self._values.get(name)

    def put(self, name: bytes, value: Value) -> None:
        with self._lock:
            self._values[name] = value
            if len(self._values) > self._keep:
                self._values.popitem(last=False)


class OpenStore:
    """The folder of a chunk store, opened.

    :param owner: the one store that may use the folder; '' does not say
    :param limit: bytes that the packs may take; 0: as many as there are
    :param index: file of the index; another one while it is made anew
    :param upload_share: of what the packs may take, what copies from other
        sites leave to uploads
    :ivar awaited: bytes that are to come and have no room yet
    :ivar ask_room: asked for room when an upload finds none; says whether
        there is some now
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        owner: str,
        limit: int,
        index: str,
        upload_share: float,
    ):
        self.folder = StoreDirectory(path, owner)
        self.path = self.folder.path
        self.limit = limit
        self.awaited = 0
        self.ask_room: Callable[[], bool] = lambda: False
        self._upload_share = upload_share
        beside = index != self.folder.index.name
        self.index = ChunkIndex(
            self.path / index,
            (lambda: None) if beside else self.folder.check_no_packs,
        )
        self.damaged = DamagedChunks(self.index)
        self.epochs = Epochs(self.index)
        self.refs = References(self.index, self.epochs)
        self.roomy = OpenPacks(self.index)
        self.parsed: LRUCache[tuple[list[Extent], list[int]]] = LRUCache(
            _PARSED_SEGMENTS
        )

    def close(self) -> None:
        self.roomy.close()
        self.index.close()

    # -- room -------------------------------------------------------------
    def used_bytes(self) -> int:
        """Return what the packs take on the disk."""
        # Asked often: counted as they are entered, and only of those that
        # are being written is more there.
        entered = self.index.pack_bytes()
        if entered is None:
            return sum(self.folder.pack_sizes().values())
        return entered + sum(
            max(0, self.folder.pack_size(file) - size)
            for file, size in self.index.active_packs()
        )

    def live_bytes(self) -> int:
        """Return what the packs would take without what is dead in them.

        As far as the last collection knew; what came since counts whole.
        """
        live = dict(
            self.index.query(
                'SELECT file, live FROM packs WHERE live IS NOT NULL'
            )
        )
        return sum(
            min(size, live.get(file, size))
            for file, size in self.folder.pack_sizes().items()
        )

    def capacity(self) -> Capacity:
        """Return what the packs take and may take."""
        used = self.used_bytes()
        most = used + max(0, self.folder.free_bytes())
        if self.limit:
            most = min(most, self.limit)
        return Capacity(
            used, most, int(most * self._upload_share), self.awaited
        )

    def has_disk_pressure(self) -> bool:
        """Say whether the packs take nearly what they may."""
        return self.capacity().is_under_pressure

    def statistics(self) -> dict[str, Any]:
        """Return what the last collection counted."""
        return self.index.get_meta('statistics') or {}

    def check_reserve(self) -> None:
        """Refuse early what the disk would refuse late.

        :raises StoreFull: only the reserve is left
        """
        if self.folder.free_bytes() < 0:
            raise errors.StoreFull(
                f'{self.path}: less than {RESERVE >> 20} MiB free, which '
                f'are kept for deletions'
            )

    def check_space(self, copies: bool = False) -> Capacity:
        """Return the room if more may come; for an upload, some is made if
        need be.

        :param copies: from other sites, not by an upload
        :raises StoreFull: only the reserve is left, or the store's limit is
            reached
        """
        try:
            return self._check_room(copies)
        except errors.StoreFull:
            if copies or not self.ask_room():
                raise
            return self._check_room(copies)

    def _check_room(self, copies: bool) -> Capacity:
        self.check_reserve()
        room = self.capacity()
        if room.free_for_uploads < 0:
            raise errors.StoreFull(
                f'{self.path}: geo_store_size_limit of {self.limit >> 20} '
                f'MiB is reached: delete images, or raise the limit'
            )
        if copies and room.copies < 0:
            raise errors.StoreFull(
                f'{self.path}: of {room.most >> 20} MiB that the store may '
                f'take, the last {room.reserve >> 20} are kept for uploads'
            )
        return room

    # -- files ------------------------------------------------------------
    def dead_sessions(self) -> list[str]:
        """Return the sessions whose process is gone."""
        return [
            path.name
            for path in self.folder.sessions.iterdir()
            if path.suffix != packs.UNNAMED and not self.alive(path.name)
        ]

    def alive(self, session: str) -> bool:
        """Say whether the process that began a session still runs."""
        try:
            with open(self.folder.sessions / session, 'rb') as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        except FileNotFoundError:
            return False
        return False

    def remove_session_file(self, session: str) -> None:
        (self.folder.sessions / session).unlink(missing_ok=True)

    def pack_files(self) -> list[Path]:
        return sorted(self.folder.pack_paths())

    def remove_pack(self, file: str) -> None:
        (self.folder.packs / f'{file}.pack').unlink(missing_ok=True)
