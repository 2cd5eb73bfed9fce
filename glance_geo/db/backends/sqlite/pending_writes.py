# SPDX-License-Identifier: Apache-2.0
"""What those who wait for their turn to write want written, for others to see.

A file of slots, shared by the threads and processes of a node. Who shows a
write in one has it locked meanwhile; the kernel frees those of processes that
die. Nothing in it has to last: who finds a slot unreadable leaves it to its
owner.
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
"""For which somebody waits at most: what is older was left by the dead."""


class Wanted(NamedTuple):
    """One write that somebody waits for.

    :ivar slot: a number that no other slot has, nor one of another file: it
        may have been removed while some wait who have it open
    """

    slot: int
    id: bytes
    text: bytes


@functools.cache
def _boot() -> bytes:
    with open('/proc/sys/kernel/random/boot_id') as file:
        return bytes.fromhex(file.read().strip().replace('-', ''))


def _number(file: IO[bytes], place: int) -> int:
    return (os.fstat(file.fileno()).st_ino * SLOTS + place) % (1 << 63)


def _take(file: IO[bytes], first: int) -> int:
    """Lock a place in the file for as long as that is open.

    :param first: where to look first
    :raises BlockingIOError: all are taken
    """
    for place in (*range(first, SLOTS), *range(first)):
        with contextlib.suppress(BlockingIOError):
            fcntl.fcntl(
                file,
                fcntl.F_OFD_SETLK,
                _LOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, place, 1, 0),
            )
            return place
    raise BlockingIOError


def _checksum(id: bytes, since: float, text: bytes) -> int:
    return zlib.crc32(
        text, zlib.crc32(_HEAD.pack(0, _boot(), id, since, len(text)))
    )


def _fill(file: IO[bytes], place: int, id: bytes, text: bytes) -> None:
    since = time.clock_gettime(time.CLOCK_BOOTTIME)
    os.pwrite(file.fileno(), text, _FIRST + place * SLOT_BYTES)
    os.pwrite(
        file.fileno(),
        _HEAD.pack(_checksum(id, since, text), _boot(), id, since, len(text)),
        place * _HEAD.size,
    )


def _empty(file: IO[bytes], place: int) -> None:
    with contextlib.suppress(OSError):
        os.pwrite(file.fileno(), bytes(_HEAD.size), place * _HEAD.size)


def _read(file: IO[bytes]) -> Iterator[Wanted]:
    heads = os.pread(file.fileno(), _FIRST, 0)
    if len(heads) < _FIRST:  # nobody has shown anything
        return
    now = time.clock_gettime(time.CLOCK_BOOTTIME)
    for place, (checksum, boot, id, since, length) in enumerate(
        _HEAD.iter_unpack(heads)
    ):
        if (
            0 < length <= SLOT_BYTES
            and boot == _boot()
            and 0 <= now - since < _SECONDS
        ):
            text = os.pread(file.fileno(), length, _FIRST + place * SLOT_BYTES)
            if checksum == _checksum(id, since, text):
                yield Wanted(_number(file, place), id, text)


class WantedWrites:
    """The slots of one file.

    :param path: of the file; where it is missing, nobody shows anything
    """

    def __init__(self, path: str):
        self._path = path

    @contextlib.contextmanager
    def show(self, text: bytes) -> Iterator[Wanted | None]:
        """Show others a write meanwhile; None: there is no room for it, and
        it waits for its own turn."""
        with contextlib.ExitStack() as held:
            wanted = None
            # All slots are taken, a full disk, a file system without locks.
            with contextlib.suppress(OSError):
                if len(text) <= SLOT_BYTES:
                    file = held.enter_context(open(self._path, 'r+b', 0))
                    id = secrets.token_bytes(16)
                    place = _take(file, id[0] % SLOTS)
                    held.callback(_empty, file, place)
                    wanted = Wanted(_number(file, place), id, text)
                    _fill(file, place, id, text)
            yield wanted

    def read(self) -> list[Wanted]:
        """Return what is wanted; what is being posted may be missing."""
        try:
            with open(self._path, 'rb', 0) as file:
                return list(_read(file))
        except OSError:
            return []
