# SPDX-License-Identifier: Apache-2.0
"""What a node remembers of the numbers that it saw given out.

Kept outside of the data: in a folder of this boot's (a tmpfs), which nothing
that puts a disk back takes back with it, and, where the data is a file, in a
second file beside it, which outlives the boot. A number is noted before the
write that has it is acknowledged, so that data whose last number is lower is
an older copy, whatever else it looks like.
"""

import contextlib
import fcntl
import hashlib
import logging
import os
from collections.abc import Iterator

from glance_geo import forks, logs
from glance_geo.disk import ownership

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)
_NOTING = 'Noting the numbers that are given out'

FOLDER = '/run/glance-geo'
_SHARED_MEMORY = '/dev/shm'  # noqa: S108, the folder in it is our own
_BOOT = '/proc/sys/kernel/random/boot_id'
_BYTES = 80


def boot_id() -> str:
    """Return the name of this boot of the host."""
    try:
        with open(_BOOT) as file:
            return file.read().strip()
    except OSError:
        return 'unknown'


def _folder(wanted: str) -> str:
    """Return the folder for this boot's files; the wanted one, if it can be
    written to."""
    if os.access(wanted, os.W_OK | os.X_OK):
        return wanted
    made = f'{_SHARED_MEMORY}/glance-geo-{os.geteuid()}'
    os.stat(_SHARED_MEMORY)  # made here, it would be on a disk
    ownership.make_directory(made, 0o700)
    found = os.lstat(made)
    if found.st_uid != os.geteuid() or not os.path.isdir(made):
        raise PermissionError(f"{made} is another user's")
    return made


class _File:
    """One number in one file, of which the highest counts.

    Text: the boot in which it was noted, and the number. Repeatable; other
    processes may do the same at once.
    """

    def __init__(self, path: str):
        self._path = path

    @contextlib.contextmanager
    def _locked(self) -> Iterator[int]:
        # Opened for each use: threads share no lock then, and a file that was
        # removed is made again.
        with forks.FORK_GUARD:
            descriptor = ownership.opener(
                self._path,
                os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW,
                0o640,
            )
            forks.CLOSE_ON_FORK.add(descriptor)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            try:
                yield descriptor
            finally:
                # Closing would leave the lock with a process that was forked
                # meanwhile, and untold, for as long as that lives.
                fcntl.flock(descriptor, fcntl.LOCK_UN)
        finally:
            forks.CLOSE_ON_FORK.discard(descriptor)
            os.close(descriptor)

    def read(self) -> tuple[str, int]:
        """Return the boot and the number; ('', 0) if there is none."""
        try:
            with open(self._path, 'rb') as file:
                return _parse(file.read(_BYTES))
        except FileNotFoundError:
            return '', 0

    def write(self, boot: str, number: int) -> None:
        """Note a number, unless a higher one is there."""
        with self._locked() as descriptor:
            number = max(number, _parse(os.pread(descriptor, _BYTES, 0))[1])
            os.pwrite(descriptor, f'{boot} {number}'.ljust(_BYTES).encode(), 0)


def _parse(text: bytes) -> tuple[str, int]:
    boot, _, number = text.decode('ascii', 'replace').strip().partition(' ')
    return (boot, int(number)) if number.isdecimal() else ('', 0)


class Fence:
    """The highest number that this node saw given out in some data.

    :param place: names the data; None: data that can't be put back
    :param beside: a path beside the data, where it is a file
    :param folder: for this boot's file
    """

    def __init__(
        self,
        place: str | None,
        beside: str | None = None,
        folder: str | None = None,
    ):
        self._boot = boot_id()
        self._here: _File | None = None
        self._files = [_File(beside)] if beside else []
        self._needed = place is not None
        if place is None:
            return
        name = hashlib.blake2b(place.encode(), digest_size=12).hexdigest()
        try:
            self._here = _File(f'{_folder(folder or FOLDER)}/{name}.number')
            self._files.append(self._here)
        except OSError as error:
            LOG.warning(
                'There is no folder for what must not be put back with the '
                'metadata (%s): set [glance_geo] fence_dir to one on a '
                'tmpfs. Until then this process numbers writes under a name '
                'of its own',
                error,
            )

    def is_of_this_boot(self) -> bool:
        """Say whether numbers that were given out since the host came up are
        known here."""
        if not self._needed:
            return True
        try:
            return (
                self._here is not None and self._here.read()[0] == self._boot
            )
        except OSError:
            return False

    def number(self) -> int:
        """Return the highest number that was noted."""
        found = 0
        for file in self._files:
            with contextlib.suppress(OSError):
                found = max(found, file.read()[1])
        return found

    def note(self, number: int) -> None:
        """Note a number that is given out, and durable.

        It is never taken back: data that was put back goes on above it, or
        the same copy could be put back once more unnoticed.
        """
        failed = ''
        for file in self._files:
            try:
                file.write(self._boot, number)
            except OSError as error:
                failed = str(error)
        if failed:
            INCIDENTS.failed(_NOTING, failed)
        else:
            INCIDENTS.succeeded(_NOTING)
