# SPDX-License-Identifier: Apache-2.0
"""Reads and writes packs: append-only files that each contain many chunks.

A pack has one writer at a time. ``doc/source/formats.rst`` specifies the
format. Each entry has a header with a checksum and the hash of its data, so
the index can be rebuilt from the packs alone, even from damaged ones.
"""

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
from typing import IO, NamedTuple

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

DATA = 0
"""The kind of an entry that holds image data."""
PART = 1
"""The kind of an entry that holds a part of a manifest."""
REFERENCE = 2
"""The kind of an entry that holds an image reference."""

PACK_MAXIMUM = 256 * 1024 * 1024
ENTRY_MAXIMUM = 8 * 1024 * 1024
OFFSET_MAXIMUM = 2**40
"""An upper bound for any valid offset in a pack."""

_OPEN_PACKS = 64
_BUFFER = 1024 * 1024


class ChunkLocation(NamedTuple):
    """The location of a chunk in a pack file.

    :ivar pack: the pack's number in the index
    :ivar offset: byte position of the data in the file
    :ivar stored: size in the file, in bytes
    :ivar raw: uncompressed size in bytes
    :ivar codec: compression codec, ``RAW`` or ``ZSTD``
    """

    pack: int
    offset: int
    stored: int
    raw: int
    codec: int


class PackEntry(NamedTuple):
    """The parsed header of one entry in a pack file.

    :ivar name: hash of the uncompressed data
    :ivar kind: ``DATA`` (image data), ``PART`` (a block of a manifest) or
        ``REFERENCE`` (a record of which image an upload belongs to)
    :ivar offset: byte position of the data, after the header
    :ivar stored: size in the file, in bytes
    :ivar raw: uncompressed size in bytes
    """

    name: bytes
    kind: int
    codec: int
    offset: int
    stored: int
    raw: int


TEMPORARY_SUFFIX = '.new'
"""Suffix of a new file until its writer has locked and renamed it."""


def remove_stale_temporary_files(directory: Path) -> None:
    """Delete the unlocked ``*.new`` files that crashed writers left in a
    directory.
    """
    for path in directory.glob(f'*{TEMPORARY_SUFFIX}'):
        try:
            with open(path, 'rb') as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                path.unlink(missing_ok=True)
        except (BlockingIOError, FileNotFoundError):
            continue


def create_locked_file(
    path: Path, buffering: int = -1, before: Callable[[], None] = lambda: None
) -> IO[bytes]:
    """Create and open a file that is already locked when it appears at
    ``path``.

    The kernel releases the lock when the process exits, which lets other
    processes detect a dead writer.

    :param before: called after the temporary file is locked and before it is
        renamed
    """
    temporary = path.with_name(f'{path.name}{TEMPORARY_SUFFIX}')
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
        # Garbage collection removed the file before it was locked; try again.
        file.close()


class PackWriter:
    """Appends chunks to a new pack file.

    :param register: called with the pack's name before the file appears, so
        that a pack missing from the index proves that the index is outdated
    :ivar file: the pack's file name, without suffix
    :ivar size: bytes written so far, including buffered ones
    """

    def __init__(
        self,
        directory: Path,
        register: Callable[[str], None] = lambda file: None,
    ):
        self.file = uuid.uuid4().hex
        self._path = directory / f'{self.file}.pack'
        # The lock keeps garbage collection away while this writer lives. It is
        # taken before the file becomes visible.
        self._stream = create_locked_file(
            self._path, _BUFFER, lambda: register(self.file)
        )
        self._stream.write(MAGIC)
        self._durable = 0
        self.size = len(MAGIC)

    @property
    def is_intact(self) -> bool:
        """True if the pack file still exists and is at least as long as its
        synced part.
        """
        stats = os.fstat(self._stream.fileno())
        return stats.st_nlink > 0 and stats.st_size >= self._durable

    def append(
        self, name: bytes, kind: int, codec: int, stored: Data, raw: int
    ) -> PackEntry:
        """Append one entry to the pack without syncing it, and return its
        header.

        :param name: hash of the uncompressed data
        :param kind: ``DATA`` (image data), ``PART`` (a block of a manifest) or
            ``REFERENCE`` (a record of which image an upload belongs to)
        :param stored: the data, encoded with ``codec``
        :param raw: uncompressed size in bytes
        """
        fields = _FIELDS.pack(_ENTRY, name, kind, codec, len(stored), raw)
        self._stream.write(fields + _CRC.pack(zlib.crc32(fields)))
        self._stream.write(stored)
        entry = PackEntry(
            name, kind, codec, self.size + HEADER_BYTES, len(stored), raw
        )
        self.size += HEADER_BYTES + len(stored)
        return entry

    def flush(self) -> None:
        """Flush the write buffer to the file, without syncing it to disk."""
        self._stream.flush()

    def sync(self) -> None:
        """Write all appended entries to stable storage.

        :raises StoreUnusable: the file was removed or truncated
        """
        self.flush()
        green.run_blocking(os.fdatasync, self._stream.fileno())
        if not self.is_intact:
            raise errors.StoreUnusable(
                f'pack {self._path} was removed or truncated while it was '
                'being written'
            )
        if not self._durable:
            sync_directory(self._path.parent)
        self._durable = self.size

    def abort(self) -> None:
        """Close the pack, and discard everything that was appended since the
        last sync.

        A pack that was never synced is deleted.

        :raises OSError: the unsynced data could not be removed
        """
        # Keep the lock until then, so that no image is recovered from the
        # tail.
        lock_descriptor = os.dup(self._stream.fileno())
        try:
            self.close()
            if self._durable:
                os.ftruncate(lock_descriptor, self._durable)
            else:
                self._path.unlink(missing_ok=True)
        finally:
            os.close(lock_descriptor)

    def close(self) -> None:
        """Close the pack and release its lock; unsynced data may be lost."""
        try:
            self._stream.close()
        except OSError:
            pass  # A full disk rejected data that is being discarded anyway.


def read_at(descriptor: int, offset: int, length: int) -> bytes:
    """Read ``length`` bytes at ``offset`` of an open pack, or fewer at its
    end.

    :raises OSError: the read failed, or the arguments are out of range for any
        pack, as they can be with a damaged index
    """
    if not (0 <= offset <= OFFSET_MAXIMUM and 0 <= length <= ENTRY_MAXIMUM):
        raise OSError(
            errno.EINVAL,
            f'cannot read {length} bytes at offset {offset} of a pack file: '
            'the location is out of range, so the chunk index may be damaged',
        )
    return os.pread(descriptor, length, offset)


class _PackHandle:
    """A pack's file descriptor, closed when the last reference to it is
    dropped.
    """

    def __init__(self, path: Path):
        self.descriptor = os.open(path, os.O_RDONLY)

    def __del__(self) -> None:
        if hasattr(self, 'descriptor'):
            os.close(self.descriptor)


class PackReader:
    """Reads bytes from pack files, and keeps the most recently used ones open.

    Use one instance per download: the space of a deleted pack is freed only
    after every reader has closed it.

    :param file_of: maps a pack number to its file name, or to None if it is
        unknown
    """

    def __init__(self, directory: Path, file_of: Callable[[int], str | None]):
        self._directory = directory
        self._file_of = file_of
        self._lock = threading.Lock()
        self._open: OrderedDict[int, _PackHandle] = OrderedDict()

    def _pack(self, pack: int) -> _PackHandle:
        with self._lock:
            handle = self._open.get(pack)
            if handle is None:
                file = self._file_of(pack)
                try:
                    if file is None:
                        raise FileNotFoundError
                    handle = _PackHandle(self._directory / f'{file}.pack')
                except FileNotFoundError as error:
                    raise errors.ChunkMissing(
                        f'pack {file or pack} is missing from the chunk store'
                    ) from error
                self._open[pack] = handle
                if len(self._open) > _OPEN_PACKS:
                    self._open.popitem(last=False)
            self._open.move_to_end(pack)
            return handle

    def read(self, pack: int, offset: int, length: int) -> bytes:
        """Read ``length`` bytes at ``offset`` of a pack, or fewer at its end.

        :param pack: the pack's number in the index
        :raises ChunkMissing: the pack is missing, the read failed, or the
            location is invalid because the index is damaged
        """
        try:
            return read_at(self._pack(pack).descriptor, offset, length)
        except OSError as error:  # Treat a bad block as a missing chunk.
            raise errors.ChunkMissing(
                f'cannot read pack {self._file_of(pack)}: {error.strerror}'
            ) from error


def _parse_header(data: bytes) -> tuple[bytes, int, int, int, int] | None:
    """Return (name, kind, codec, stored, raw), or None for a bad header."""
    if len(data) < HEADER_BYTES:
        return None
    magic, name, kind, codec, stored, raw = _FIELDS.unpack_from(data)
    (crc,) = _CRC.unpack_from(data, _FIELDS.size)
    is_valid = magic == _ENTRY and crc == zlib.crc32(data[: _FIELDS.size])
    if not is_valid or stored > ENTRY_MAXIMUM or raw > ENTRY_MAXIMUM:
        return None
    return name, kind, codec, stored, raw


def entries(
    path: Path,
    on_damage: Callable[[int, str], None] = lambda *_: None,
    start: int = len(MAGIC),
) -> Iterator[PackEntry]:
    """Yield the entry headers of a pack file in order, skipping damaged ones.

    :param on_damage: called with the byte offset and a description of each
        damaged part
    :param start: offset of the first header to read; a value before the pack's
        first entry, as from a damaged index, starts at that entry
    """
    with open(path, 'rb') as file:
        size = os.fstat(file.fileno()).st_size
        if file.read(len(MAGIC)) != MAGIC:
            on_damage(0, 'unrecognized pack format or version')
        position = max(start, len(MAGIC))
        while position < size:
            header = _parse_header(
                os.pread(file.fileno(), HEADER_BYTES, position)
            )
            if header is None:
                on_damage(position, 'damaged entry header')
                next_header = _resync(file.fileno(), position + 1)
                if next_header is None:
                    return
                position = next_header
                continue
            name, kind, codec, stored, raw = header
            offset = position + HEADER_BYTES
            if offset + stored > size:
                on_damage(position, 'the pack is truncated inside an entry')
                return
            yield PackEntry(name, kind, codec, offset, stored, raw)
            position = offset + stored


def _resync(descriptor: int, start: int) -> int | None:
    """Return the offset of the next valid entry header from ``start``, or
    None.
    """
    while True:
        data = os.pread(descriptor, _BUFFER, start)
        position = data.find(_ENTRY)
        while position >= 0:
            header = os.pread(descriptor, HEADER_BYTES, start + position)
            if _parse_header(header) is not None:
                return start + position
            position = data.find(_ENTRY, position + 1)
        if len(data) < _BUFFER:
            return None
        start += len(data) - len(_ENTRY) + 1
