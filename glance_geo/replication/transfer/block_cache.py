# SPDX-License-Identifier: Apache-2.0
"""Keeps encoded blocks on disk, so that each is made only once.

The blocks of one image and base share a directory, and are evicted together.
A block's file starts with the hash of its content, and is not synced to disk.
The cache is optional: any file may be deleted or damaged at any time, and a
disk error counts as a miss.
"""

import contextlib
import os
import shutil
import threading
from pathlib import Path

from glance_geo.core import errors
from glance_geo.core.images.manifest import NAME_BYTES, name_of
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.transfer.blocks import ImageData
from glance_geo.disk import ownership

# The cache takes at most this fraction of the space that is free for replicas.
_FREE_SPACE_FRACTION = 0.25
_FILE_OVERHEAD = 4096

EncodingKey = tuple[ImageData, ImageData | None]
"""An image, and the base against which it is encoded, if any."""


def _digest(data: ImageData) -> str:
    """Return a file name for an image. It includes the ID, because knowing a
    manifest's hash must not give access to another image's data (P10).
    """
    return name_of(data.manifest + data.image.encode()).hex()[:32]


def _name(key: EncodingKey) -> str:
    return '-'.join(_digest(data) for data in key if data)


class BlockCache:
    """A cache of encoded blocks, bounded in size. Thread-safe.

    :param limit: the maximum size in bytes; 0 disables the cache
    """

    def __init__(self, store: LocalChunks, limit: int):
        self._store = store
        self._limit = limit if store.cache_directory else 0
        self._path = Path(store.cache_directory or os.devnull)
        self._lock = threading.Lock()
        # The bytes in each directory, least recently used first.
        self._sizes: dict[str, int] = {}
        self._scan()

    def budget(self) -> int:
        """Return the number of bytes that the cache may use now."""
        try:
            free = self._limit and self._store.capacity().free_for_replicas
        except (errors.GeoError, OSError):
            return 0
        return max(0, min(self._limit, int(free * _FREE_SPACE_FRACTION)))

    def get(self, key: EncodingKey, number: int) -> bytes | None:
        """Return a block, b'' if it is not worth encoding, or None."""
        name = _name(key)
        with self._lock:
            if name not in self._sizes:
                return None
            self._sizes[name] = self._sizes.pop(name)
        path = self._path / name / str(number)
        with contextlib.suppress(OSError):
            content = path.read_bytes()
            if name_of(data := content[NAME_BYTES:]) == content[:NAME_BYTES]:
                return data
            path.unlink()
        return None

    def numbers(self, key: EncodingKey) -> list[int]:
        """Return the numbers of the cached blocks of an image and base."""
        with contextlib.suppress(OSError):
            files = os.listdir(self._path / _name(key))
            return [int(file) for file in files if file.isdecimal()]
        return []

    def put(self, key: EncodingKey, number: int, data: bytes) -> bool:
        """Add a block; return False if there is no space for it."""
        name, budget = _name(key), self.budget()
        path = self._path / name / str(number)
        with self._lock:
            size = self._sizes.get(name, 0) + len(data) + _FILE_OVERHEAD
            if size > budget:
                return False
            self._sizes.pop(name, None)
            self._shrink(budget - size)
            self._sizes[name] = size
            try:
                ownership.make_directory(path.parent, 0o700)
                temporary = path.with_suffix('.new')
                with open(temporary, 'wb', opener=ownership.opener) as file:
                    file.write(name_of(data) + data)
                temporary.replace(path)
            except OSError:
                return False
        return True

    def trim(self) -> None:
        """Evict encodings as the store's free space shrinks."""
        budget = self.budget() if self._sizes else 0
        with self._lock:
            self._shrink(budget)

    def clear(self) -> None:
        """Evict everything, because image data needs the space."""
        with self._lock:
            self._shrink(-1)

    def remove_obsolete(self) -> None:
        """Evict the encodings whose image or base is no longer stored."""
        self._scan()
        replicas = self._store.replicas() if self._sizes else ()
        stored = {_digest(ImageData(*replica)) for replica in replicas}
        with self._lock:
            for name in list(self._sizes):
                if not stored.issuperset(name.split('-')):
                    self._remove(name)

    def _scan(self) -> None:
        """Measure the directories, which an operator may have deleted."""
        with self._lock, contextlib.suppress(OSError):
            known, self._sizes = self._sizes, {}
            present = set(os.listdir(self._path))
            for name in [
                *sorted(present - {*known}),
                *filter(present.__contains__, known),
            ]:
                self._sizes[name] = 0
                with contextlib.suppress(OSError):
                    self._sizes[name] = sum(
                        file.stat().st_size + _FILE_OVERHEAD
                        for file in (self._path / name).iterdir()
                    )

    def _shrink(self, budget: int) -> None:
        while self._sizes and sum(self._sizes.values()) > budget:
            self._remove(next(iter(self._sizes)))

    def _remove(self, name: str) -> None:
        del self._sizes[name]
        shutil.rmtree(self._path / name, ignore_errors=True)
