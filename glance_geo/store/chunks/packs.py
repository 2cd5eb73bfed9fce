# SPDX-License-Identifier: Apache-2.0
"""Packs: files of many chunks, only ever appended to, by one writer at a time.

The format, byte by byte, is in ``doc/source/formats.rst``. An entry's header
carries a checksum and its data has its name, so that the index can be rebuilt
from packs alone, also from damaged ones.
"""

import dataclasses
import errno
import fcntl
import os
import struct
import threading
import uuid
import zlib
from collections import OrderedDict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO

from glance_geo import green
from glance_geo.core import errors
from glance_geo.core.images.chunker import Data
from glance_geo.disk import ownership
from glance_geo.store.chunks.directory import sync_directory

MAGIC = b'GGPACK2\n'
_ENTRY = b'GGCE'
_FIELDS = struct.Struct('<4s32sBBII')
_CRC = struct.Struct('<I')
HEADER_BYTES = _FIELDS.size + _CRC.size

DATA, PART, REFERENCE = 0, 1, 2
"""What an entry holds: image bytes, a manifest's part, or a reference."""

PACK_MAXIMUM = 256 * 1024 * 1024
ENTRY_MAXIMUM = 8 * 1024 * 1024
OFFSET_MAXIMUM = 2**40
"""Beyond the end of any pack, however it was written."""

_OPEN_PACKS = 64
_BUFFER = 1024 * 1024


@dataclasses.dataclass(frozen=True, slots=True)
class Place:
    """Where a chunk's stored bytes are: in which pack of the index."""

    pack: int
    offset: int
    stored: int
    raw: int
    codec: int


@dataclasses.dataclass(frozen=True, slots=True)
class Entry:
    """An entry of a pack, as its header tells."""

    name: bytes
    kind: int
    codec: int
    offset: int
    stored: int
    raw: int


UNNAMED = '.new'
"""Suffix of a file whose writer has not locked and named it yet."""


def remove_unnamed(folder: Path) -> None:
    """Remove the files of writers that died before they had named them."""
    for path in folder.glob(f'*{UNNAMED}'):
        try:
            with open(path, 'rb') as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                path.unlink(missing_ok=True)
        except (BlockingIOError, FileNotFoundError):
            continue


def locked_file(
    path: Path, buffering: int = -1, before: Callable[[], None] = lambda: None
) -> IO[bytes]:
    """Create a file that is locked from the moment it has its name.

    The lock goes when its process does: that is how others know.

    :param before: done while it is locked, and has no name yet
    """
    temporary = path.with_name(f'{path.name}{UNNAMED}')
    while True:
        file = open(
            temporary, 'xb', buffering=buffering, opener=ownership.opener
        )
        fcntl.flock(file, fcntl.LOCK_EX)
        try:
            if os.fstat(file.fileno()).st_nlink:
                before()
                temporary.rename(path)
                return file
        except FileNotFoundError:
            pass
        except BaseException:
            temporary.unlink(missing_ok=True)
            file.close()
            raise
        # A collector took it for a dead writer's before it was locked.
        file.close()


class PackWriter:
    """Appends chunks to a new pack file.

    :param enter: told its name before there is such a file: one that the
        index does not know says that the index is older than it
    :ivar file: its name among the packs
    """

    def __init__(
        self, folder: Path, enter: Callable[[str], None] = lambda file: None
    ):
        self.file = uuid.uuid4().hex
        self._path = folder / f'{self.file}.pack'
        # Locked while this writer lives, which tells a collector to keep
        # off, and locked before a collector can see it.
        self._stream = locked_file(
            self._path, _BUFFER, lambda: enter(self.file)
        )
        self._stream.write(MAGIC)
        self._durable = 0
        self.size = len(MAGIC)

    @property
    def is_whole(self) -> bool:
        """Say whether its file is there, with all that was synced."""
        found = os.fstat(self._stream.fileno())
        return found.st_nlink > 0 and found.st_size >= self._durable

    def append(
        self, name: bytes, kind: int, codec: int, stored: Data, raw: int
    ) -> Entry:
        fields = _FIELDS.pack(_ENTRY, name, kind, codec, len(stored), raw)
        self._stream.write(fields + _CRC.pack(zlib.crc32(fields)))
        self._stream.write(stored)
        entry = Entry(
            name, kind, codec, self.size + HEADER_BYTES, len(stored), raw
        )
        self.size += HEADER_BYTES + len(stored)
        return entry

    def write_out(self) -> None:
        """Have all that was appended count in the size of the file."""
        self._stream.flush()

    def sync(self) -> None:
        """Return when all that was appended is on stable storage."""
        self.write_out()
        green.blocking(os.fdatasync, self._stream.fileno())
        if not self.is_whole:
            raise errors.StoreUnusable(
                f'{self._path} was removed while it was written'
            )
        if not self._durable:
            sync_directory(self._path.parent)
        self._durable = self.size

    def give_up(self) -> None:
        """Let go of the file, and of what was never synced.

        :raises OSError: that is still there
        """
        # The file stays locked until then: nobody is to ask its end.
        still = os.dup(self._stream.fileno())
        try:
            self.close()
            if self._durable:
                os.ftruncate(still, self._durable)
            else:
                self._path.unlink(missing_ok=True)
        finally:
            os.close(still)

    def close(self) -> None:
        """Let go of the file; what was not synced may be lost."""
        try:
            self._stream.close()
        except OSError:
            pass  # a full disk can't take what is being thrown away


def read_at(descriptor: int, offset: int, length: int) -> bytes:
    """Return so many bytes of an open pack, or fewer if it ends before.

    :raises OSError: the disk fails there, or no pack has such a place, which
        a damaged index may name
    """
    if not (0 <= offset <= OFFSET_MAXIMUM and 0 <= length <= ENTRY_MAXIMUM):
        raise OSError(errno.EINVAL, f'no pack has {length} bytes at {offset}')
    return os.pread(descriptor, length, offset)


class _Open:
    """An open pack; closed when nobody uses it any more."""

    def __init__(self, path: Path):
        self.descriptor = os.open(path, os.O_RDONLY)

    def __del__(self) -> None:
        if hasattr(self, 'descriptor'):
            os.close(self.descriptor)


class PackReader:
    """Reads stored bytes from packs; keeps the latest ones open.

    Meant to live as long as one read: a removed pack's space is free only
    when everyone has closed it.

    :param file_of: returns the file name of a pack's number, None if unknown
    """

    def __init__(self, folder: Path, file_of: Callable[[int], str | None]):
        self._folder = folder
        self._file_of = file_of
        self._lock = threading.Lock()
        self._open: OrderedDict[int, _Open] = OrderedDict()

    def _pack(self, pack: int) -> _Open:
        with self._lock:
            found = self._open.get(pack)
            if found is None:
                file = self._file_of(pack)
                try:
                    if file is None:
                        raise FileNotFoundError
                    found = _Open(self._folder / f'{file}.pack')
                except FileNotFoundError as error:
                    raise errors.ChunkMissing(
                        f'pack {file or pack} is gone'
                    ) from error
                self._open[pack] = found
                if len(self._open) > _OPEN_PACKS:
                    self._open.popitem(last=False)
            self._open.move_to_end(pack)
            return found

    def read(self, pack: int, offset: int, length: int) -> bytes:
        """Return so many bytes of a pack, or fewer if it ends before them.

        :raises ChunkMissing: the pack is gone, the disk fails there, or no
            pack has such a place: the index that names it is damaged
        """
        try:
            return read_at(self._pack(pack).descriptor, offset, length)
        except OSError as error:  # a bad block reads as a missing chunk
            raise errors.ChunkMissing(
                f'pack {self._file_of(pack)}: {error.strerror}'
            ) from error


def _header(data: bytes) -> tuple[bytes, int, int, int, int] | None:
    """Return (name, kind, codec, stored, raw), or None for a bad header."""
    if len(data) < HEADER_BYTES:
        return None
    magic, name, kind, codec, stored, raw = _FIELDS.unpack_from(data)
    (crc,) = _CRC.unpack_from(data, _FIELDS.size)
    good = magic == _ENTRY and crc == zlib.crc32(data[: _FIELDS.size])
    if not good or stored > ENTRY_MAXIMUM or raw > ENTRY_MAXIMUM:
        return None
    return name, kind, codec, stored, raw


def entries(
    path: Path,
    damage: Callable[[int, str], None] = lambda *_: None,
    start: int = len(MAGIC),
) -> Iterator[Entry]:
    """Yield the entries of a pack in order, past damaged headers.

    :param damage: told the offset and what is wrong there
    :param start: where the first entry begins; the pack's first one if that
        is before it, as a damaged index may say
    """
    with open(path, 'rb') as file:
        size = os.fstat(file.fileno()).st_size
        if file.read(len(MAGIC)) != MAGIC:
            damage(0, 'no pack of a known version')
        position = max(start, len(MAGIC))
        while position < size:
            found = _header(os.pread(file.fileno(), HEADER_BYTES, position))
            if found is None:
                damage(position, 'damaged entry header')
                following = _resync(file.fileno(), position + 1)
                if following is None:
                    return
                position = following
                continue
            name, kind, codec, stored, raw = found
            offset = position + HEADER_BYTES
            if offset + stored > size:
                damage(position, 'the pack ends within an entry')
                return
            yield Entry(name, kind, codec, offset, stored, raw)
            position = offset + stored


def _resync(descriptor: int, start: int) -> int | None:
    """Return where the next good entry header begins."""
    while True:
        data = os.pread(descriptor, _BUFFER, start)
        at = data.find(_ENTRY)
        while at >= 0:
            header = os.pread(descriptor, HEADER_BYTES, start + at)
            if _header(header) is not None:
                return start + at
            at = data.find(_ENTRY, at + 1)
        if len(data) < _BUFFER:
            return None
        start += len(data) - len(_ENTRY) + 1
