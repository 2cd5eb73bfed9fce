# SPDX-License-Identifier: Apache-2.0
"""Shared queue in which blocked writers publish their writes for group commit.

The queue is a file of fixed-size slots that all threads and processes of a
node share. A writer locks its slot while it waits, and the kernel releases the
lock if the process dies. The file need not be durable: an unreadable slot is
skipped, and its owner commits the write itself.
"""

import contextlib
import fcntl
import functools
import os
import secrets
import struct
import time
import zlib
from collections.abc import Iterator
from typing import IO, NamedTuple

SLOTS = 64
SLOT_BYTES = 16 << 10
_HEAD = struct.Struct('<I16s16sdI')  # checksum, boot, id, since, length
_LOCK = struct.Struct('hhqqi4x')  # struct flock of 64-bit Linux
_FIRST = SLOTS * _HEAD.size
_SECONDS = 120.0
"""The longest wait of a writer. Older slots were left by dead processes."""


class PendingWrite(NamedTuple):
    """A serialized write that is waiting for the database's write lock.

    :ivar slot: identifies the queue slot. It includes the file's inode,
        because the file can be replaced while writers still have the old one
        open.
    :ivar id: random ID of the write
    :ivar text: the serialized write
    """

    slot: int
    id: bytes
    text: bytes


@functools.cache
def _boot() -> bytes:
    with open('/proc/sys/kernel/random/boot_id') as file:
        return bytes.fromhex(file.read().strip().replace('-', ''))


def _number(file: IO[bytes], slot_index: int) -> int:
    return (os.fstat(file.fileno()).st_ino * SLOTS + slot_index) % (1 << 63)


def _lock_slot(file: IO[bytes], first: int) -> int:
    """Lock a free slot until the file is closed, and return its index.

    :param first: the slot to try first
    :raises BlockingIOError: all slots are locked
    """
    for slot_index in (*range(first, SLOTS), *range(first)):
        with contextlib.suppress(BlockingIOError):
            fcntl.fcntl(
                file,
                fcntl.F_OFD_SETLK,
                _LOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, slot_index, 1, 0),
            )
            return slot_index
    raise BlockingIOError


def _checksum(id: bytes, since: float, text: bytes) -> int:
    return zlib.crc32(
        text, zlib.crc32(_HEAD.pack(0, _boot(), id, since, len(text)))
    )


def _fill(file: IO[bytes], slot_index: int, id: bytes, text: bytes) -> None:
    since = time.clock_gettime(time.CLOCK_BOOTTIME)
    os.pwrite(file.fileno(), text, _FIRST + slot_index * SLOT_BYTES)
    os.pwrite(
        file.fileno(),
        _HEAD.pack(_checksum(id, since, text), _boot(), id, since, len(text)),
        slot_index * _HEAD.size,
    )


def _empty(file: IO[bytes], slot_index: int) -> None:
    with contextlib.suppress(OSError):
        os.pwrite(file.fileno(), bytes(_HEAD.size), slot_index * _HEAD.size)


def _read(file: IO[bytes]) -> Iterator[PendingWrite]:
    heads = os.pread(file.fileno(), _FIRST, 0)
    if len(heads) < _FIRST:  # no write has been published yet
        return
    now = time.clock_gettime(time.CLOCK_BOOTTIME)
    for slot_index, (checksum, boot, id, since, length) in enumerate(
        _HEAD.iter_unpack(heads)
    ):
        if (
            0 < length <= SLOT_BYTES
            and boot == _boot()
            and 0 <= now - since < _SECONDS
        ):
            text = os.pread(
                file.fileno(), length, _FIRST + slot_index * SLOT_BYTES
            )
            if checksum == _checksum(id, since, text):
                yield PendingWrite(_number(file, slot_index), id, text)


class PendingWriteQueue:
    """A file-backed queue of writes that are waiting for the SQLite write
    lock.

    The holder of the lock reads the queue and commits these writes together
    with its own.

    :param path: the queue file; if it is missing, no writes are published
    """

    def __init__(self, path: str):
        self._path = path

    @contextlib.contextmanager
    def publish(self, text: bytes) -> Iterator[PendingWrite | None]:
        """Offer a write to the holder of SQLite's write lock for group commit.

        The write stays in a shared queue file for the duration of the ``with``
        block, so that another writer can commit it. Yields the queue entry, or
        None if the write is too large or the queue is full. After None,
        the caller must commit the write itself.

        :param text: the serialized write
        """
        with contextlib.ExitStack() as stack:
            pending = None
            # Tolerate a full queue, a full disk, or a file system without
            # locks.
            with contextlib.suppress(OSError):
                if len(text) <= SLOT_BYTES:
                    file = stack.enter_context(open(self._path, 'r+b', 0))
                    id = secrets.token_bytes(16)
                    slot_index = _lock_slot(file, id[0] % SLOTS)
                    stack.callback(_empty, file, slot_index)
                    pending = PendingWrite(_number(file, slot_index), id, text)
                    _fill(file, slot_index, id, text)
            yield pending

    def read(self) -> list[PendingWrite]:
        """Return the queued writes that wait for SQLite's write lock.

        The holder of the lock commits them together with its own write. A
        write that is being added to the queue at this moment may be omitted.
        """
        try:
            with open(self._path, 'rb', 0) as file:
                return list(_read(file))
        except OSError:
            return []
