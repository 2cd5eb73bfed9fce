# SPDX-License-Identifier: Apache-2.0
"""Rollback detection: records the highest sequence number that a node has
seen.

The number is stored outside the database, in a tmpfs directory that a disk
restore does not affect. If the database is a file, a second copy is stored
next to it and survives a reboot. The number is recorded before its write is
acknowledged, so a database with a lower last number must have been rolled
back.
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
_UPDATE_ACTIVITY = 'Recording the last write in fence_dir'

DEFAULT_DIRECTORY = '/run/glance-geo'
_SHARED_MEMORY = '/dev/shm'  # noqa: S108, we own our subdirectory
_BOOT = '/proc/sys/kernel/random/boot_id'
_BYTES = 80


def boot_id() -> str:
    """Return the kernel's ID of the current boot, or 'unknown'."""
    try:
        with open(_BOOT) as file:
            return file.read().strip()
    except OSError:
        return 'unknown'


def _fence_directory(preferred: str) -> str:
    """Return ``preferred`` if it is writable, else a directory in /dev/shm."""
    if os.access(preferred, os.W_OK | os.X_OK):
        return preferred
    fallback = f'{_SHARED_MEMORY}/glance-geo-{os.geteuid()}'
    os.stat(_SHARED_MEMORY)  # must exist: a new one would be on disk
    ownership.make_directory(fallback, 0o700)
    status = os.lstat(fallback)
    if status.st_uid != os.geteuid() or not os.path.isdir(fallback):
        raise PermissionError(
            f'cannot record the last write sequence number: {fallback} is '
            'not a directory owned by the current user. Remove it or change '
            'its owner'
        )
    return fallback


class _File:
    """A text file with a boot ID and a number that never decreases.

    Writes are idempotent, and safe across processes.
    """

    def __init__(self, path: str):
        self._path = path

    @contextlib.contextmanager
    def _locked(self) -> Iterator[int]:
        # Open the file for each use, so that threads do not share a lock and a
        # deleted file is recreated.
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
                # Unlock explicitly. A child forked without the fork hooks
                # would otherwise hold the lock until it exits.
                fcntl.flock(descriptor, fcntl.LOCK_UN)
        finally:
            forks.CLOSE_ON_FORK.discard(descriptor)
            os.close(descriptor)

    def read(self) -> tuple[str, int]:
        """Return the stored boot ID and number, or ('', 0) if there are
        none.
        """
        try:
            with open(self._path, 'rb', buffering=0) as file:
                return _parse(file.read(_BYTES))
        except FileNotFoundError:
            return '', 0

    def write(self, boot: str, number: int) -> None:
        """Store the boot ID and the higher of ``number`` and the stored
        number.
        """
        with self._locked() as descriptor:
            number = max(number, _parse(os.pread(descriptor, _BYTES, 0))[1])
            os.pwrite(descriptor, f'{boot} {number}'.ljust(_BYTES).encode(), 0)


def _parse(text: bytes) -> tuple[str, int]:
    boot, _, number = text.decode('ascii', 'replace').strip().partition(' ')
    return (boot, int(number)) if number.isdecimal() else ('', 0)


class Fence:
    """Detects a database rollback, such as a restore from backup.

    The highest write sequence number is kept in files outside the database. A
    database with a lower last number has been rolled back.

    :param data_location: identifies the database; None if it cannot be rolled
        back
    :param sidecar_path: path of a file next to the database file, which keeps
        the number across reboots
    :param directory: tmpfs directory for a second file, which a disk restore
        does not affect
    """

    def __init__(
        self,
        data_location: str | None,
        sidecar_path: str | None = None,
        directory: str | None = None,
    ):
        self._boot = boot_id()
        self._boot_file: _File | None = None
        self._files = [_File(sidecar_path)] if sidecar_path else []
        self._needed = data_location is not None
        if data_location is None:
            return
        name = hashlib.blake2b(
            data_location.encode(), digest_size=12
        ).hexdigest()
        try:
            self._boot_file = _File(
                f'{_fence_directory(directory or DEFAULT_DIRECTORY)}/'
                f'{name}.number'
            )
            self._files.append(self._boot_file)
        except OSError as error:
            LOG.warning(
                'Cannot use fence_dir, which detects that the metadata was '
                'restored (%s): set [glance_geo] fence_dir to a directory '
                'on a tmpfs. Until then this process uses a new writer ID',
                error,
            )

    def is_of_this_boot(self) -> bool:
        """Return True if the rollback detection file dates from this boot.

        Otherwise the disk may have been restored unnoticed while the host was
        down. Always True for a database that cannot be rolled back.
        """
        if not self._needed:
            return True
        try:
            return (
                self._boot_file is not None
                and self._boot_file.read()[0] == self._boot
            )
        except OSError:
            return False

    def number(self) -> int:
        """Return the highest write sequence number saved outside the database.

        A database with a lower last number has been rolled back. Returns 0 if
        no number was saved.
        """
        highest = 0
        for file in self._files:
            with contextlib.suppress(OSError):
                highest = max(highest, file.read()[1])
        return highest

    def note(self, number: int) -> None:
        """Save a durable write's sequence number, to detect a later rollback.

        The number is kept in files outside the database and never decreases. A
        restored database continues above it, so that a second restore of the
        same backup is also detected. I/O errors are logged.
        """
        failed = ''
        for file in self._files:
            try:
                file.write(self._boot, number)
            except OSError as error:
                failed = str(error)
        if failed:
            INCIDENTS.failed(_UPDATE_ACTIVITY, failed)
        else:
            INCIDENTS.succeeded(_UPDATE_ACTIVITY)
