# SPDX-License-Identifier: Apache-2.0
"""The loader: a process that provides and completes one lazy base.

It holds no state, so the watcher can start it again at any time. Guests wait
in the front meanwhile. The source is a process of its own, because a process
that reads its own FUSE mount cannot always be killed.
"""

import logging
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence

from glance_geo_boot import (
    completion,
    decoder,
    eligibility,
    first_boot,
    mounts,
    profile,
    progress,
    settings,
)
from glance_geo_boot.errors import BootError
from glance_geo_boot.glance import Glance
from glance_geo_boot.lazy_base import LazyBase, write_durably

LOG = logging.getLogger('glance_geo_boot.loader')

_POLL_SECONDS = 0.02
# The download starts when the guests have not read for this long.
_QUIET_SECONDS = 10
# The download starts after this time even if the guests still read.
_MAX_BOOT_SECONDS = 120
_HEAD_BYTES = 256 * 1024  # What the format inspector reads.


def _wait_for(condition: Callable[[], bool]) -> None:
    while not condition():
        time.sleep(_POLL_SECONDS)


def _start(command: Sequence[str]) -> None:
    """Start a child that ends with the loader, and ends the loader."""
    child = subprocess.Popen(['setpriv', '--pdeathsig', 'KILL', *command])

    def watch() -> None:
        LOG.warning('%s ended with status %d', command[0], child.wait())
        os.killpg(0, signal.SIGKILL)

    threading.Thread(target=watch, daemon=True).start()


def _provide(lazy: LazyBase, files: Sequence[str]) -> None:
    """Start the processes behind the view, and check the image.

    :raises BootError: the image is not safe
    """
    mounts.unmount(lazy.view)
    mounts.unmount(lazy.source.parent)
    lazy.view.unlink(missing_ok=True)
    _start(
        [
            sys.executable,
            '-Pm',
            'glance_geo_boot.source',
            lazy.image_id,
            *files,
        ]
    )
    _wait_for(lazy.source.exists)
    eligibility.check_format(lazy.source, lazy.image().disk_format)
    if lazy.converts:
        lazy.view.touch(0o600)
        _start(decoder.command(lazy.source, lazy.view))
        _wait_for(lambda: mounts.is_mounted(lazy.view))
        # Nova probes the base, and would believe a disk that starts like an
        # image file.
        eligibility.check_format(lazy.view, 'raw')
    else:
        lazy.view.symlink_to(lazy.source)
    if lazy.checked.exists():
        return
    size = lazy.view.stat().st_size
    with tempfile.TemporaryFile(dir=lazy.directory) as file:
        file.truncate(size)  # Fails if the file system cannot hold the base.
    with open(lazy.view, 'rb') as view:
        write_durably(lazy.head, view.read(_HEAD_BYTES))
    write_durably(lazy.checked, str(size))


def _may_download(
    lazy: LazyBase, replay: threading.Thread, deadline: float
) -> bool:
    """Return True once the download would no longer slow the boot down."""
    if lazy.urgent.exists() or time.monotonic() > deadline:
        return True
    return (
        lazy.prefetched.exists()
        and not replay.is_alive()
        and lazy.reads.exists()
        and time.time() - lazy.reads.stat().st_mtime > _QUIET_SECONDS
    )


def main(image_id: str, *files: str) -> int:
    """Run the loader of a lazy base, given the configuration files."""
    settings.log_to_stderr()
    host = settings.load(files)
    lazy = LazyBase(host, image_id)
    progress.report(lazy, 'booting')
    progress.report_warnings(lazy)
    try:
        _provide(lazy, files)
    except (BootError, OSError) as error:
        LOG.error('Image %s cannot boot lazily: %s', image_id, error)
        return 1
    disk = profile.plan(lazy.image()).disk
    replay = threading.Thread(
        target=profile.replay, args=(lazy.source, disk), daemon=True
    )
    if disk:
        replay.start()
    deadline = time.monotonic() + _MAX_BOOT_SECONDS
    _wait_for(lambda: _may_download(lazy, replay, deadline))
    glance = Glance(host.session)
    completion.complete(lazy, glance)
    first_boot.record(lazy, glance)
    return 0


if __name__ == '__main__':
    sys.exit(main(*sys.argv[1:]))
