# SPDX-License-Identifier: Apache-2.0
"""The state that all chunk store operations share: files, index, references
and capacity.
"""

from __future__ import annotations

import fcntl
import os
import threading
from collections import OrderedDict
from collections.abc import Callable, Container
from pathlib import Path
from typing import Any, Generic, TypeVar

from glance_geo.core import errors
from glance_geo.core.images.manifest import Extent
from glance_geo.core.placement.capacity import Capacity
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.damaged import DamagedChunks
from glance_geo.store.chunks.decoded_blocks import DecodedBlocks
from glance_geo.store.chunks.directory import RESERVE, StoreDirectory
from glance_geo.store.chunks.epochs import Epochs
from glance_geo.store.chunks.index import ChunkIndex
from glance_geo.store.chunks.open_packs import OpenPacks
from glance_geo.store.chunks.references import References

# Parsed manifest segments cached for range reads: at most 10 MB.
_PARSED_SEGMENTS = 16

Value = TypeVar('Value')


class LRUCache(Generic[Value]):
    """A thread-safe cache that keeps the ``capacity`` most recently used
    values.
    """

    def __init__(self, capacity: int):
        self._capacity = capacity
        self._lock = threading.Lock()
        self._values: OrderedDict[bytes, Value] = OrderedDict()

    def get(self, name: bytes) -> Value | None:
        """Return the cached value and mark it as recently used, or return
        None.
        """
        with self._lock:
            if name in self._values:
                self._values.move_to_end(name)
            return self._values.get(name)

    def put(self, name: bytes, value: Value) -> None:
        """Add a value, and evict the least recently used one if the cache is
        full.
        """
        with self._lock:
            self._values[name] = value
            if len(self._values) > self._capacity:
                self._values.popitem(last=False)


class StoreState:
    """The state that all operations on an opened chunk store share.

    It comprises the directory, the chunk index, the records of which images
    must be kept, and the space accounting.

    :param owner: identifies the store and node that may use the directory; ''
        skips the check
    :param limit: maximum total size of the packs in bytes; 0 for no limit
    :param index: file name of the index, which differs from the default during
        a rebuild
    :param upload_share: fraction of the capacity that is reserved for uploads,
        which replicas from other sites must not use
    :ivar request_space: asks the agent to free space, and waits for it. The
        argument is True for a replica, and False for an upload.
    :ivar sweep_roots: while this process collects garbage, the (image id,
        manifest hash) of the images whose chunks the run keeps; else None
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        owner: str,
        limit: int,
        index: str,
        upload_share: float,
    ):
        self.directory = StoreDirectory(path, owner)
        self.path = self.directory.path
        self.limit = limit
        self.request_space: Callable[[bool], None] = lambda _: None
        self.sweep_roots: Container[tuple[str, bytes]] | None = None
        self._upload_share = upload_share
        is_rebuilding = index != self.directory.index.name
        self.index = ChunkIndex(
            self.path / index,
            (lambda: None) if is_rebuilding else self.directory.check_no_packs,
        )
        self.damaged = DamagedChunks(self.index, self.directory)
        self.epochs = Epochs(self.index)
        self.refs = References(self.index, self.epochs)
        self.open_packs = OpenPacks(self.index)
        self.parsed: LRUCache[tuple[list[Extent], list[int]]] = LRUCache(
            _PARSED_SEGMENTS
        )
        self.decoded = DecodedBlocks()

    def close(self) -> None:
        self.open_packs.close()
        self.index.close()

    # -- capacity ---------------------------------------------------------
    def used_bytes(self) -> int:
        """Return the total size of the pack files in bytes."""
        # This is called often, so use the index's running total. Only the
        # packs that are being written can be larger than their indexed part.
        indexed_bytes = self.index.pack_bytes()
        if indexed_bytes is None:
            return sum(self.directory.pack_sizes().values())
        return indexed_bytes + sum(
            max(0, self.directory.pack_size(file) - size)
            for file, size in self.index.active_packs()
        )

    def live_bytes(self) -> int:
        """Return the size in bytes that the packs would have without their
        garbage.

        Uses the counts of the last garbage collection. Packs written since
        then count in full, and so do those of running uploads.
        """
        live = dict(
            self.index.query(
                'SELECT file, live FROM packs WHERE live IS NOT NULL AND file '
                'NOT IN (SELECT file FROM sessions WHERE file NOT NULL)'
            )
        )
        return sum(
            min(size, live.get(file, size))
            for file, size in self.directory.pack_sizes().items()
        )

    def capacity(self) -> Capacity:
        """Return the space usage and the limits of the store, in bytes.

        The result has the used space, the maximum size, and the space that
        only uploads may use. The maximum is what the disk can hold, or the
        configured limit if that is lower.
        """
        used = self.used_bytes()
        max_bytes = used + max(0, self.directory.free_bytes())
        if self.limit:
            max_bytes = min(max_bytes, self.limit)
        return Capacity(used, max_bytes, int(max_bytes * self._upload_share))

    def statistics(self) -> dict[str, Any]:
        """Return the chunk, byte and image counts of the last garbage
        collection.

        The result is empty if none has run.
        """
        return self.index.get_meta('statistics') or {}

    def check_reserve(self) -> None:
        """Check that the disk has more than 32 MiB free.

        That space is reserved so that images can still be deleted when the
        store is full.

        :raises StoreFull: only that reserve is left
        """
        if self.directory.free_bytes() < 0:
            raise errors.StoreFull(
                f'chunk store {self.path} is full: less than {RESERVE >> 20} '
                'MiB are free on its disk, and that space is reserved for '
                'deletions. Delete images or enlarge the disk'
            )

    def check_space(self, copies: bool = False) -> Capacity:
        """Check that more data can be written, and return the store's
        capacity.

        If the store is too full, this first tries to free space.

        :param copies: True for data that is also stored elsewhere, which must
            not use the space reserved for uploads
        :raises StoreFull: the disk is full, or the store's size limit is
            reached
        """
        try:
            return self._check_space(copies)
        except errors.StoreFull:
            self.request_space(copies)
            return self._check_space(copies)

    def _check_space(self, copies: bool) -> Capacity:
        self.check_reserve()
        capacity = self.capacity()
        if capacity.free_for_uploads < 0:
            raise errors.StoreFull(
                f'chunk store {self.path} is full: geo_store_size_limit of '
                f'{self.limit >> 20} MiB is reached. Delete images or raise '
                'the limit'
            )
        if copies and capacity.free_for_replicas < 0:
            raise errors.StoreFull(
                f'chunk store {self.path} has no space for replicas: the '
                f'last {capacity.reserve >> 20} MiB of its '
                f'{capacity.limit >> 20} MiB are reserved for uploads'
            )
        return capacity

    # -- files ------------------------------------------------------------
    def dead_sessions(self) -> list[str]:
        """Return the names of the lock files that dead processes left behind.

        Each running read or write of the store holds such a file, to protect
        its chunks from garbage collection.
        """
        return [
            path.name
            for path in self.directory.sessions.iterdir()
            if path.suffix != packs.TEMPORARY_SUFFIX
            and not self.is_session_alive(path.name)
        ]

    def is_session_alive(self, session: str) -> bool:
        """Return True if a read or write of the store is still running.

        :param session: name of the lock file that the operation holds while
            its process is alive
        """
        try:
            with open(self.directory.sessions / session, 'rb') as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        except FileNotFoundError:
            return False
        return False

    def remove_session_file(self, session: str) -> None:
        """Delete the lock file of a finished read or write, if it exists.

        :param session: name of the lock file
        """
        (self.directory.sessions / session).unlink(missing_ok=True)

    def pack_files(self) -> list[Path]:
        """Return the sorted paths of all pack files."""
        return sorted(self.directory.pack_paths())

    def remove_pack(self, file: str) -> None:
        """Delete a pack file if it exists, without changing the index."""
        (self.directory.packs / f'{file}.pack').unlink(missing_ok=True)
