# SPDX-License-Identifier: Apache-2.0
"""Notices that Nova is about to download an image, and makes Nova wait.

Nova takes a lock before it downloads a base, and looks for the base again once
it has the lock. The watcher holds that lock in advance, and inotify reports
when Nova opens the lock file.
"""

import contextlib
import dataclasses
import fcntl
import os
import signal
from pathlib import Path

import inotify_simple

from glance_geo_boot.lazy_base import base_name

# The inotify event for a process that opens the file.
_OPEN = inotify_simple.flags.OPEN
# The inotify event for a change of the file's times, mode or link count.
_ATTRIB = inotify_simple.flags.ATTRIB


@dataclasses.dataclass(frozen=True)
class _Held:
    descriptor: int
    watch: int


class Triggers:
    """The locks that the watcher holds, by image ID."""

    def __init__(self, lock_dir: Path):
        self._lock_dir = lock_dir
        self._inotify = inotify_simple.INotify()
        self._held: dict[str, _Held] = {}
        # The kernel sends SIGIO if Nova opens a file during ``arm``.
        signal.signal(signal.SIGIO, signal.SIG_IGN)

    @property
    def armed(self) -> set[str]:
        return set(self._held)

    def arm(self, image_id: str) -> None:
        """Take an image's lock, unless another process has the file open."""
        path = self._lock_dir / f'nova-{base_name(image_id)}'
        # Any user who could open the file could start a download.
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.fchmod(descriptor, 0o600)
            watch = self._inotify.add_watch(path, _OPEN | _ATTRIB)
        except OSError:
            os.close(descriptor)
            raise
        self._held[image_id] = _Held(descriptor, watch)
        try:
            # If Nova had opened the file before the watch, it would wait for
            # ever. Only the sole user of a file is granted a write lease.
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
            fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            self.release(image_id)
            if not isinstance(error, BlockingIOError):
                raise

    def release(self, image_id: str) -> None:
        """Let Nova continue."""
        held = self._held.pop(image_id)
        with contextlib.suppress(OSError):  # The file may have been removed.
            self._inotify.rm_watch(held.watch)
        os.close(held.descriptor)

    def wait(self, seconds: float) -> set[str]:
        """Return the images whose lock files another process has opened."""
        events = self._inotify.read(round(seconds * 1000))
        opened = {event.wd for event in events if event.mask & _OPEN}
        has_lost_events = any(event.wd == -1 for event in events)
        for image_id, held in list(self._held.items()):
            # Nova's cache cleaner removes lock files.
            if has_lost_events or not os.fstat(held.descriptor).st_nlink:
                self.release(image_id)
        return {i for i, held in self._held.items() if held.watch in opened}
